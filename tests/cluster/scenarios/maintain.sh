# shellcheck shell=bash disable=SC2034
ABOUT="without a new Kubernetes, containerd goes from 1.x to 2.x, each node is updated and reboots, and the certificates are renewed"
CONTROL_PLANES=3 WORKERS=2 SIGNED=yes UNDONE=yes
# The client sends some requests to the node port of a node that is off.
APP_MAY_FAIL=yes
WORK=(--runtime 2 --system-updates --reboot always --renew-certificates)

before() {
  local node
  for node in $(nodes); do maintainable "$node"; runs_containerd "$node" 1; done
  on w1 apt-mark hold containerd
  # The updates must leave Kubernetes alone even without a hold.
  on w1 apt-mark unhold kubeadm kubelet kubectl
  served > "$LOGS/served.txt"
}

shown() { liftlock maintain "${WORK[@]}" --dry-run --commands; }
begun() { with_consent maintain "${WORK[@]}"; }

after() {
  on w1 apt-mark showhold > "$LOGS/held.txt"
  on w1 apt-mark unhold containerd
  on w1 apt-mark hold kubeadm kubelet kubectl
}

proof() {
  local node
  for node in $(nodes); do
    [[ $(node_info "$node" containerRuntimeVersion) == containerd://2.* ]] || echo "$node does not run containerd 2"
    has_rebooted "$node" || echo "$node has not rebooted"
    [ "$(on "$node" dpkg-query --show motd | cut -f2)" = 2 ] || echo "$node lacks its update"
  done
  [ "$(cat "$LOGS/held.txt")" = containerd ] || echo "the holds of w1 have changed"
  [ "$(served | sort --unique - "$LOGS/served.txt" | wc --lines)" = $((6 * CONTROL_PLANES)) ] || echo "a server has its old certificate"
  holds 'all(.warnings[]?; test("upgrade-runtime|reboot|renew-certificates") | not)' < "$LOGS/status.json" || echo "a step has warned"
}

figures() { jq --null-input --arg runtime "$(node_info w1 containerRuntimeVersion)" '{$runtime}'; }
