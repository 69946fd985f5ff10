# shellcheck shell=bash disable=SC2034
ABOUT="the first worker loses ip_forward in its reboot, then its registry mirror, then its network plug-in: each time the rollout stops there, until the operator uncordons it. The second worker passes behind a firewall that has always blocked the probe"
WORKERS=2 REGISTRY=yes ASKS_FIRST=yes APP_MAY_FAIL=yes
POLICY=(--reboot if-needed)
MIRRORS=/etc/containerd/certs.d/registry.k8s.io/hosts.toml

firewall() { # --insert | --delete
  local protocol
  for protocol in tcp udp; do on w2 iptables "$1" FORWARD --in-interface cni0 --protocol "$protocol" --dport 53 --jump DROP; done
}

# Maintenance keeps the node's own file, so it does not help that kubelet-config allows swap.
swap_is_refused() {
  on w2 sh -c 'cp /etc/fstab /var/lib/kubelet/config.yaml /srv/ && echo "/swap.img none swap sw 0 0" >> /etc/fstab'
  on w2 sed -i /failSwapOn/d /var/lib/kubelet/config.yaml
  ! liftlock maintain "$(named w2)" --reboot always --dry-run &> "$LOGS/swap.txt" || die "the reboot would turn swap on"
  grep swap-at-boot "$LOGS/swap.txt" || die "another gate has refused the reboot"
  on w2 sh -c 'cat /srv/fstab > /etc/fstab && cat /srv/config.yaml > /var/lib/kubelet/config.yaml'
}

before() {
  docker update --restart always "${PREFIX}w1"
  own_boot_id w1
  on w1 sh -e << 'NODE'
touch /run/reboot-required
# As a gateway, the plug-in would turn forwarding on by itself.
sed -i 's/"isGateway": true/"isGateway": false/' /etc/cni/net.d/10-pods.conflist
sed -i '$i ip link add cni0 type bridge; ip address add "${NODE_PODS%.*}.1/24" dev cni0; echo 0 > /proc/sys/net/ipv4/ip_forward' /usr/local/sbin/node-boot
NODE
  firewall --insert
  swap_is_refused
  # A node without packages lacks this folder.
  on w2 rm -r /etc/kubernetes/manifests
  kubelet_restart w2
}

# stopped PATTERN: w1 has failed its proof for this reason and has no pods, and w2 is untouched
stopped() {
  liftlock status | tee --append "$LOGS/said.txt"
  node_is w1 ".phase == \"failed\" and (.failure | names(\"restore-schedulability\") and test(\"$1\"))" || die "w1 has not failed because of: $1"
  node_is w2 '.phase == "prepared"' || die "w2 has not waited"
  kubectl_ get node "$(named w1)" -o json | holds .spec.unschedulable || die "w1 is not cordoned"
}

fails_again() { # PATTERN
  liftlock retry "$(named w1)"
  ! liftlock status --watch || die "the rollout has ended despite: $1"
  stopped "$1"
}

after() {
  stopped 'net.ipv4.ip_forward'
  on w1 sh -c 'echo 1 > /proc/sys/net/ipv4/ip_forward'
  on w1 sed -i s/:5000/:5001/g "$MIRRORS"
  fails_again ':5001'
  on w1 sed -i s/:5001/:5000/g "$MIRRORS"
  on w1 mv /usr/lib/cni/bridge /srv/
  fails_again 'plugin.*bridge'
  on w1 mv /srv/bridge /usr/lib/cni/
  # The operator goes on although the mirror is broken again.
  on w1 sed -i s/:5000/:5001/g "$MIRRORS"
  kubectl_ uncordon "$(named w1)"
  liftlock retry "$(named w1)"
  liftlock status --watch
  on w1 sed -i s/:5001/:5000/g "$MIRRORS"
  firewall --delete
}

has_no_probe() {
  local node
  for node in $(nodes); do
    lacks liftlock-probe on "$node" ls --almost-all /etc/kubernetes/manifests || return
  done
  lacks liftlock-probe kubectl_ get pods --namespace kube-system
}

# probes NODE STEP: the history's texts about the probes of this step
probes() {
  jq --arg node "$(named "$1")" --arg step "$2" \
    "$JQ_NAMES"'map(select(.node == $node).text | select(names($step) and test("probe|fails already")))' < "$LOGS/history.json"
}

proof() {
  has_rebooted w1 || echo "w1 has not rebooted"
  grep --fixed-strings net.ipv4.ip_forward=1 "$LOGS/plan.txt" > /dev/null || echo "the plan has not named ip_forward"
  probes w2 back-up-node | holds 'any(test(":53: "))' || echo "the firewall has not blocked the probe of w2"
  probes w2 restore-schedulability | holds 'any(names("kubernetes"))' || echo "w2 was not proved"
  within 60 "the end of the probes' pods" has_no_probe
}

figures() {
  jq '{probe_s: [.[].text | capture("in (?<s>[0-9.]+) s, the probe").s | tonumber]}' < "$LOGS/history.json"
}
