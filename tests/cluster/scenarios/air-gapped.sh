# shellcheck shell=bash disable=SC2034
ABOUT="no repository, no registry and no network to the outside: packages and images come from a folder on each node"

before() {
  local node
  for node in $(nodes); do offline "$node" apt; done
  within 60 "all agents to report their folder" all_offline apt
}

proof() {
  local node
  for node in $(nodes); do
    [ "$(sent_outside "$node")" = 0 ] || echo "$node sent $(sent_outside "$node") packets to the outside"
    lacks . on "$node" find /var/cache/apt -name '*.deb' || echo "apt downloaded packages to $node"
    lacks . on "$node" find /etc/apt -path '*/sources.list*' -type f -exec cat {} + || echo "$node has package sources"
    lacks "PullImage.*:$TO" on "$node" journalctl --unit containerd || echo "$node pulled images"
    on "$node" sh -c "cd $OFFLINE && sha256sum --quiet --check SHA256SUMS" || echo "the folder of $node has changed"
  done
}
