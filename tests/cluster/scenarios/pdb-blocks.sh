# shellcheck shell=bash disable=SC2034
ABOUT="a PodDisruptionBudget allows no eviction for half a minute during the worker's drain"
CONTROL_PLANES=1 WORKERS=2

fault() {
  reaches cp1 install-kubelet
  budget 2
  reaches w1 drain
  sleep 30
  at_step w1 drain || die "the drain did not wait for the budget"
  budget 1
}

budget() { kubectl_ patch poddisruptionbudget app --type merge --patch "{\"spec\": {\"minAvailable\": $1}}"; }

proof() { [ "$(leases_of w1)" = 1 ] || echo "w1 had more than one lease"; }
