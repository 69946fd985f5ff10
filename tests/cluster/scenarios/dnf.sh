# shellcheck shell=bash disable=SC2034
ABOUT="nodes with dnf, whose repositories are split by minor: the real dnf upgrades them, and rolls them back because the worker cannot be drained"
END="rolled back"
ACCEPT=(drain-will-halt)
ON_FAILURE=roll-back-cluster

made() {
  # shellcheck disable=SC2046 # one word a version
  rpms $(versions)
}

node_install() { dnf_install "$@"; } # NODE VERSION

check_packages() { check_rpms "$1"; } # VERSION

before() {
  local node
  split_start rpm
  for node in $(nodes); do
    dnf_used "$node"
    repositories_of "$node" > "$LOGS/sources-$node.txt"
  done
  unmanaged_pod w1
  is_offered "$TO" || die "$TO is not offered although its minor has a repository: see $LOGS/versions.json"
  # `nodes` shows the facts that were last collected, here by `versions`.
  liftlock nodes -o json > "$LOGS/nodes.json"
  jq --exit-status '[.[].packages] | unique == ["dnf, split by minor"]' "$LOGS/nodes.json" ||
    die "not every agent reports that its packages come from dnf: see $LOGS/nodes.json"
  for node in $(nodes); do
    diff "$LOGS/sources-$node.txt" <(repositories_of "$node") || die "a check for later minors changed the repositories of $node"
  done
}

# While kubeadm upgrades cp1, the repository file on cp1 names the new minor. w1 has had no lease
# yet, so its file still names the old minor.
fault() {
  kubeadm_upgrades cp1 kubeadm-upgrade-apply
  on cp1 grep -qxF "baseurl=$(split_url "$TO" rpm)" "$REPO_FILE"
  on w1 grep -qxF "baseurl=$(split_url "$FROM" rpm)" "$REPO_FILE"
}

# The kube-proxy DaemonSet is the last thing that kubeadm changed. Wait until its pods are replaced.
after() { kubectl_ --namespace kube-system rollout status daemonset kube-proxy --timeout=120s; }

proof() {
  local node
  for node in $(nodes); do
    [ "$(undone "$node" switch-repository)" -ge 1 ] || echo "the repository of $node was not switched back"
    diff "$LOGS/sources-$node.txt" <(repositories_of "$node") || echo "the repositories of $node have changed"
  done
  [ "$(undone cp1 install-kubelet)" -ge 1 ] || echo "the kubelet of cp1 was not rolled back"
  docker logs "${PREFIX}repository" > "$LOGS/repository.log" 2>&1
}
