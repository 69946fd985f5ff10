# shellcheck shell=bash disable=SC2034
ABOUT="one node has an external CA, kube-proxy with nftables, and umask 077 for all of Liftlock. It is upgraded, and the upgrade is undone. Edits of the ConfigMaps that kubeadm is about to overwrite stay"
WORKERS=0 UNDONE=yes
# The app's pods have no other node.
APP_MAY_FAIL=yes POLICY=(--no-drain "$(named cp1)")
PROXY_MODE=nftables

before_kubeadm() {
  # systemd applies this to every unit whose name starts like that, also to the transient ones.
  on "$1" install -D /dev/stdin /etc/systemd/system/liftlock-.service.d/umask.conf <<< $'[Service]\nUMask=0077'
}

certificates() { on cp1 sh -c "sha256sum $CERTIFICATES/ca.crt $CERTIFICATES/apiserver.crt /etc/kubernetes/admin.conf"; }

before() {
  since 31 "$FROM" || die "kube-proxy has no nftables before 1.31: run this with --programs"
  on cp1 nft list table ip kube-proxy
  on cp1 rm "$CERTIFICATES/ca.key"
  # As kubeadm sets it for a cluster without the key.
  on cp1 sh -c 'cd /etc/kubernetes && sed -E "s/(--cluster-signing-(cert|key)-file=).*/\\1/" manifests/kube-controller-manager.yaml > edited &&
    mv edited manifests/kube-controller-manager.yaml'
  within 120 "the controller manager without the key" on cp1 pgrep --full -- '--cluster-signing-key-file= '
  within 120 "the open gates" planned "${POLICY[@]}"
  certificates > "$LOGS/certificates.txt"
}

# Each entry has a ConfigMap, its key, and a line for the document there.
EDITS=("kubeadm-config ClusterConfiguration certificateValidityPeriod: 4380h0m0s"
  "kubelet-config kubelet containerLogMaxFiles: 7" "kube-proxy config.conf oomScoreAdj: -998")

config_map() { kubectl_ --namespace kube-system get configmap "$1" -o json; }

# add_line CONFIGMAP KEY LINE: replaces the line that has the same field, if there is one
add_line() {
  config_map "$1" | jq --arg key "$2" --arg line "$3" '($line | split(" ")[0]) as $field |
    .data[$key] |= (split("\n") | map(select(. != "" and (startswith($field) | not))) + [$line, ""] | join("\n"))' |
    kubectl_ replace --filename -
}

fault() {
  local name key line edit
  kubeadm_upgrades cp1 kubeadm-upgrade-apply
  # kubeadm has read the ConfigMaps when it creates this folder.
  within 120 "kubeadm's new manifests" on cp1 sh -c 'ls -d /etc/kubernetes/tmp/kubeadm-upgraded-manifests*'
  for edit in "${EDITS[@]}"; do
    read -r name key line <<< "$edit"
    within 240 "the edit of $name" add_line "$name" "$key" "$line"
  done
  config_map kubeadm-config | grep "kubernetesVersion: $FROM" > /dev/null || die "the edits came after kubeadm's own"
}

lost_edits() {
  local name key line edit
  for edit in "${EDITS[@]}"; do
    read -r name key line <<< "$edit"
    config_map "$name" | grep --fixed-strings "$line" > /dev/null || echo "$name has lost its edit of $key"
  done
}

after() {
  lost_edits > "$LOGS/lost-edits.txt"
  check_raised "$TO"
  with_consent undo "${POLICY[@]}"
}

proof() {
  cat "$LOGS/lost-edits.txt"
  lost_edits
  certificates | diff "$LOGS/certificates.txt" - || echo "a certificate of the external CA has changed"
  on cp1 test ! -e "$CERTIFICATES/ca.key" || echo "the node has a key of the CA"
  status_of cp1 liftlock-agent | grep '^Umask:.0077' > /dev/null || echo "the agent has another umask"
  on cp1 nft list table ip kube-proxy > /dev/null || echo "kube-proxy does not use nftables"
  kubectl_ rollout status deployment app --timeout=120s > /dev/null || echo "the app is not ready"
}
