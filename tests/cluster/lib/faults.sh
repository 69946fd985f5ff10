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

# kubeadm_upgrades NODE STEP: waits until the step runs `kubeadm upgrade` on the node. The step may
# first restart the node's API server, for which the agent allows five minutes.
kubeadm_upgrades() {
  reaches "$1" "$2"
  within 300 "kubeadm upgrade on $1" kubeadm_upgrade_pid "$1"
}

# kill_between_renames NODE COMPONENT: kills the running kubeadm after it has moved the component's
# manifest away and before it moves the new one in. strace does not let the first rename return, so
# the result does not depend on timing. It cannot pick the second rename instead: strace counts
# calls for each thread, and kubeadm may make the two calls on different threads.
kill_between_renames() {
  local pid tracer manifest=/etc/kubernetes/manifests/$2.yaml
  pid=$(kubeadm_upgrade_pid "$1") || die "kubeadm upgrade does not run on $1"
  strace --follow-forks --attach "$pid" --output "$LOGS/strace.txt" --trace-path "$manifest" \
    --trace rename,renameat,renameat2 --inject rename,renameat,renameat2:delay_exit=300s &
  tracer=$!
  within 300 "the first rename of $manifest on $1" test ! -e "/proc/$pid/root$manifest"
  kill -KILL "$pid" || die "kubeadm on $1 ended before it moved $manifest"
  # Otherwise strace would sit out the delay, and the killed kubeadm could not exit.
  kill -KILL "$tracer" || true
  wait "$tracer" || true
  if ! grep -q kubeadm-backup-manifests "$LOGS/strace.txt" || grep -q kubeadm-upgraded-manifests "$LOGS/strace.txt"; then
    die "kubeadm on $1 was not killed between its renames of $manifest"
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
