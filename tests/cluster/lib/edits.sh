# shellcheck shell=bash
# An operator's edits of the files that kubeadm rewrites.

SCHEDULER=/etc/kubernetes/manifests/kube-scheduler.yaml

edit_kubeadms_files() {
  local node
  for node in $(nodes); do on "$node" tee --append /var/lib/kubelet/config.yaml <<< 'maxPods: 99'; done
  for node in $(control_planes); do
    # sed's temporary file must not be in the folder that the kubelet watches.
    # shellcheck disable=SC2016 # the node's shell expands this
    on "$node" sh -c 'sed "/- kube-scheduler$/a\    - --kube-api-burst=99" "$0" > /etc/kubernetes/edited && mv /etc/kubernetes/edited "$0"' "$SCHEDULER"
  done
}

# It waits, because a scheduler exits if it loses its leadership while an API server restarts.
edited_schedulers_run() {
  local node
  for node in $(control_planes); do
    within 120 "the edited scheduler on $node" on "$node" pgrep --full '^kube-scheduler .*--kube-api-burst=99'
  done
}

check_edits_in_use() {
  kubectl_ get nodes -o json | holds '[.items[].status.capacity.pods] | unique == ["99"]' || echo "a kubelet does not use its edit"
  edited_schedulers_run
}
