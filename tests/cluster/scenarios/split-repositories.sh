# shellcheck shell=bash disable=SC2034
ABOUT="there is an apt repository for each minor version: the node's sources are switched during the lease, and switched back by a rollback, because the worker cannot be drained"
END="rolled back"
ACCEPT=(drain-will-halt)
ON_FAILURE=roll-back-cluster

before() {
  local node
  split_start deb
  for node in $(nodes); do
    split_used "$node"
    sources_of "$node" > "$LOGS/sources-$node.txt"
  done
  unmanaged_pod w1
  is_offered "$TO" || die "$TO is not offered although its minor has a repository: see $LOGS/versions.json"
  for node in $(nodes); do
    diff "$LOGS/sources-$node.txt" <(sources_of "$node") || die "a check for later minors changed the sources of $node"
  done
}

# While kubeadm upgrades cp1, apt's sources on cp1 must name the new minor version. w1 has no lease
# yet, so its sources must still name the old minor version.
fault() {
  kubeadm_upgrades cp1 kubeadm-upgrade-apply
  on cp1 grep -qxF "$(split_line "$TO")" "$SPLIT_LIST"
  on w1 grep -qxF "$(split_line "$FROM")" "$SPLIT_LIST"
}

# The kube-proxy DaemonSet is the last thing that kubeadm changed. Wait until its pods are replaced.
after() { kubectl_ --namespace kube-system rollout status daemonset kube-proxy --timeout=120s; }

proof() {
  local node
  for node in $(nodes); do
    [ "$(undone "$node" switch-repository)" -ge 1 ] || echo "the repository of $node was not switched back"
    diff "$LOGS/sources-$node.txt" <(sources_of "$node") || echo "the sources of $node have changed"
  done
  docker logs "${PREFIX}repository" > "$LOGS/repository.log" 2>&1
}
