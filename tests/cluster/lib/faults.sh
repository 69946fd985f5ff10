# shellcheck shell=bash
# The faults that scenarios inject during an upgrade, and the functions that check their effects.

# at_step NODE STEP: whether the node is at that step under its lease
at_step() {
  liftlock status -o json 2>/dev/null |
    jq --exit-status --arg node "$(named "$1")" --arg step "$2" 'any(.nodes[]; .name == $node and .phase == "leased" and .step == $step)' > /dev/null
}

# kubeadm_upgrade_pid NODE: prints the host's pid for the `kubeadm upgrade` process on the node. The
# arguments must match as well as the program's name, because a step also runs kubeadm for short
# queries.
kubeadm_upgrade_pid() {
  docker top "$PREFIX$1" -eo pid,args |
    awk '$2 ~ /(^|\/)kubeadm$/ && $3 == "upgrade" && $4 ~ /^(apply|node)$/ && !/--dry-run/ && !found++ { print $1 }
      END { exit !found }'
}

# kubeadm_upgrades NODE STEP: waits until the step runs `kubeadm upgrade` on the node
kubeadm_upgrades() {
  within 600 "$2 on $1" at_step "$1" "$2"
  within 60 "kubeadm upgrade on $1" kubeadm_upgrade_pid "$1"
}

# kill_between_renames NODE COMPONENT: kills the running kubeadm after it has moved the component's
# manifest away and before it moves the new one in. strace stops kubeadm at the entry of the second
# rename, makes the call fail and sends SIGKILL, so the result does not depend on timing.
kill_between_renames() {
  local pid
  pid=$(kubeadm_upgrade_pid "$1") || die "kubeadm upgrade does not run on $1"
  timeout 300 strace --follow-forks --attach "$pid" --output "$LOGS/strace.txt" --trace-path "/etc/kubernetes/manifests/$2.yaml" \
    --trace rename,renameat,renameat2 --inject rename,renameat,renameat2:error=EIO:signal=SIGKILL:when=2 || true
  # Check that the first rename returned and the second did not. The patterns also match a call that
  # strace has split into two lines, which it does if another thread makes a call in between.
  if ! grep -qE "\"/etc/kubernetes/manifests/$2\.yaml\"(\) += \?| <unfinished \.\.\.>)" "$LOGS/strace.txt" ||
    grep -qE 'rename[a-z0-9]* resumed>.* = -?[0-9]' "$LOGS/strace.txt"; then
    die "kubeadm on $1 was not killed between its renames of $2.yaml"
  fi
}

# lease_resumed NODE: how often the node's lease was resumed
lease_resumed() { jq --arg node "$(named "$1")" '[.[] | select(.kind == "lease-resumed" and .node == $node)] | length' "$LOGS/history.json"; }

# leases_of NODE: how many leases the node was granted
leases_of() { jq --arg node "$(named "$1")" '[.[] | select(.kind == "lease-granted" and .node == $node)] | length' "$LOGS/history.json"; }

# agent_said NODE TEXT
agent_said() { grep -qF -- "$2" "$LOGS/agent-$1.log"; }

# undone NODE STEP: how often the step was undone
undone() {
  jq --arg node "$(named "$1")" --arg step "$2" '[.[] | select(.kind == "step-undone" and .node == $node and (.text | contains($step)))] | length' "$LOGS/history.json"
}

# starts_of NODE STEP: how often the step was started
starts_of() {
  jq --arg node "$(named "$1")" --arg step "$2" '[.[] | select(.kind == "step-started" and .node == $node and (.text | contains($step)))] | length' "$LOGS/history.json"
}

# unmanaged_pod NODE: creates a pod without a controller, so that the node's drain fails. A drain
# deletes such a pod only if the operator allows it.
unmanaged_pod() {
  kubectl_ apply -f - << POD
apiVersion: v1
kind: Pod
metadata: {name: debug, namespace: default}
spec:
  nodeName: $(named "$1")
  tolerations: [{operator: Exists}]
  containers: [{name: app, image: "liftlock.test/app:1", imagePullPolicy: Never}]
POD
  kubectl_ wait --for=condition=Ready pod/debug --timeout=60s
}
