# shellcheck shell=bash disable=SC2034
ABOUT="one of three healthy control planes is replaced, although the new machine loses power during kubeadm join, and again while the quorum hangs on its member"
CONTROL_PLANES=4 WORKERS=1 FRESH=cp4 SIGNED=yes
AT=$FROM
# Requests to the app fail if they are routed through a node that is off or was removed.
APP_MAY_FAIL=yes

disk_of() { [ "$1" != cp4 ] || echo xfs; }

shown() { replace_ cp2 cp4 --dry-run; }
begun() { replace_ cp2 cp4 --yes; }

before() { is_spare cp4 || die "cp4 has joined already"; }

fault() {
  reaches cp4 kubeadm-join
  # kubeadm adds the new member to etcd before that member runs. From then on, the quorum needs
  # three of the four members.
  within 120 "the fourth member of etcd" has_members 4
  power_cut join cp4
  cut_while_needed
}

# Holds the second kubeadm until its member has a vote, and stops the member of cp3. The agent must
# not reset cp4 before that member is back.
cut_while_needed() {
  local manifest=/etc/kubernetes/manifests/etcd.yaml
  on cp4 timeout 600 sh -c 'while [ -e "$0" ]; do sleep 0.05; done; until [ -e "$0" ]; do sleep 0.05; done; kill -STOP $(pidof kubeadm)' "$manifest"
  within 120 "a vote for the member of cp4" has_vote
  on cp3 mv "$manifest" /srv/etcd.yaml
  within 120 "etcd on cp3 to stop" on cp3 sh -c '! pidof etcd'
  power_cut needed-member cp4
  node_becomes cp4 '.last_output // "" | contains("the quorum needs 3 other healthy members, but etcd has 2")'
  etcdctl_ cp1 put /liftlock-test/quorum kept || die "etcd has not regained its quorum with the member of cp4"
  on cp3 mv /srv/etcd.yaml "$manifest"
}

has_vote() {
  local member
  member=$(etcdctl_ cp1 member list | grep "started, ${PREFIX}cp4, ") || return
  [[ $member == *false ]] || etcdctl_ cp1 member promote "${member%%,*}"
}

has_members() { [ "$(etcdctl_ cp1 member list | wc -l)" = "$1" ]; }

after() { echo cp2 > "$STATE/gone"; }

proof() {
  [ "$(lease_resumed cp4)" -ge 1 ] || echo "the lease was not resumed"
  [ "$(starts_of cp4 kubeadm-join)" -ge 3 ] || echo "kubeadm join was not run again after each cut"
  has_no_node cp2 || echo "the Node of cp2 is still there"
  on cp2 test ! -e /etc/kubernetes/kubelet.conf || echo "cp2 was not reset"
  on cp2 test ! -e /var/lib/etcd/member || echo "cp2 keeps etcd's data"
  lacks "${PREFIX}cp2, " etcdctl_ cp1 member list || echo "etcd still has the member of cp2"
  api_server_is_ready cp4 || echo "the API server of cp4 is not ready"
  jq --exit-status --arg old "${PREFIX}cp2" --arg new "${PREFIX}cp4" 'map(select(.kind == "lease-granted" or .kind == "lease-ended")
    | select(.node == $old or .node == $new) | [.kind, .node]) | . == [["lease-granted", $new], ["lease-ended", $new], ["lease-granted", $old], ["lease-ended", $old]]' \
    "$LOGS/history.json" > /dev/null || echo "the leases do not show that first cp4 joined and then cp2 left, each under one lease"
  keeps_secrets
}
