# shellcheck shell=bash
# The faults that scenarios inject during an upgrade.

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
  reaches "$1" "$2"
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
