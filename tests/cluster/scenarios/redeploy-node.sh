# shellcheck shell=bash disable=SC2034
ABOUT="the whole system of each node is replaced: its container is removed with all files, and a container of another image continues the lease as the same node"
POLICY=(--redeploy) SIGNED=yes
# Requests to the app fail if they are routed through a node whose container was removed.
APP_MAY_FAIL=yes

# containerd's folder must survive the replacement of the system. The agent cannot safely copy it,
# because containerd still runs and may write to its database while the agent saves the node's
# files.
kept() {
  echo /var/lib/containerd
  [ "$1" != cp1 ] || echo /var/lib/etcd
}
outlives() { echo "$PERSISTENT"; kept "$1"; }

shown() { liftlock plan "$TO" -o json "$@"; }

before() {
  local node
  next_image
  for node in $(nodes); do
    # shellcheck disable=SC2046 # one word a folder
    replacement_told "$node" $(kept "$node")
    on "$node" bash -euc '
      mkdir -p /mnt/persistent/liftlock /etc/liftlock/protect.d /srv/shop /data
      echo "of the old system" > /etc/old-system
      echo /srv/shop > /etc/liftlock/protect.d/shop.conf
      install --mode 4755 /bin/true /srv/shop/tool
      head --bytes 20M /dev/urandom > /data/orders
      echo "export EDITOR=vi" >> /root/.profile'
    on "$node" systemctl restart liftlock-agent
    identity "$node" > "$LOGS/identity-$node.txt"
  done
  within 60 "all agents to report how their host is replaced" planned "${POLICY[@]}"
}

# identity NODE: prints what must not change on the node: the UID and creation time of its Node, and
# the checksums and attributes of some files
identity() {
  kubectl_ get node "$PREFIX$1" -o 'jsonpath={.metadata.uid} {.metadata.creationTimestamp}{"\n"}'
  on "$1" bash -euc '
    sha256sum /etc/machine-id /etc/kubernetes/{kubelet.conf,pki/ca.crt} /var/lib/kubelet/pki/kubelet-client-current.pem
    sha256sum /var/lib/liftlock/identity/* /etc/liftlock/agent.toml /srv/shop/tool /data/orders /root/.profile
    stat --format "%n %U %a %y" /etc/machine-id /srv/shop/tool /data/orders /root/.profile'
}

fault() {
  local node
  for node in $(nodes); do
    reaches "$node" redeploy
    replaced "$node"
  done
}

proof() {
  local node
  for node in $(nodes); do
    on "$node" test -e /etc/next-system -a ! -e /etc/old-system || echo "$node still has its old system"
    diff "$LOGS/identity-$node.txt" <(identity "$node") || echo "the identity or files of $node have changed"
    imported_first "$node"
    [ -n "$(on "$node" journalctl --quiet --unit liftlock-agent)" ] || echo "journalctl does not show the agent's journal on $node"
    [ "$(leases_of "$node")" = 1 ] || echo "$node had more than one lease"
    [ "$(lease_resumed "$node")" -ge 1 ] || echo "the lease of $node was not resumed"
    liftlock protect verify "$PREFIX$node" > "$LOGS/verify-$node.txt" || echo "a protected path of $node has changed"
    (within 60 "the export's removal on $node" stores_nothing "$node") || echo "the export of $node still exists"
  done
  holds 'all(.plan.nodes[]; any(.steps[] | select(.step == "redeploy").commands[]; . == ["/usr/local/sbin/replace-system"]))' < "$LOGS/plan.txt" ||
    echo "the plan did not show the command"
}

stores_nothing() { lacks . on "$1" ls -A "$PERSISTENT/liftlock"; }
