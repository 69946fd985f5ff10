# shellcheck shell=bash disable=SC2034
ABOUT="an object of a kind that 1.32 does not serve makes rollback --cluster and undo refuse, by name. Without it, the aborted upgrade is undone"
ACCEPT=(drain-will-halt)
SIGNED=yes ASKS_FIRST=yes UNDONE=yes

before() {
  [ "$(minor "$FROM")" = 32 ] || die "this scenario must start at 1.32"
  unmanaged_pod w1
}

# refuses_by_name COMMAND...
refuses_by_name() {
  local said status=0
  said=$("$@" 2>&1) || status=$?
  echo "$said"
  [[ $status == 3 && $said == *servicecidrs*more-addresses* && $said != *ipaddresses* && $said != *kubernetes,* ]] || die "$* has not refused because of the ServiceCIDR"
}

after() {
  local node
  day_after
  kubectl_ create --filename - << 'OBJECT'
apiVersion: networking.k8s.io/v1
kind: ServiceCIDR
metadata: {name: more-addresses}
spec: {cidrs: [10.200.0.0/24]}
OBJECT
  refuses_by_name liftlock rollback --cluster
  liftlock abort
  refuses_by_name with_consent undo
  kubectl_ delete servicecidr more-addresses
  # The nodes have kept the earlier packages, so they need no repository.
  for node in $(nodes); do on "$node" sh -c ': > /etc/apt/sources.list && apt-get clean'; done
  with_consent undo || die "the undo has failed"
  is_undone
}
