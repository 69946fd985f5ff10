# shellcheck shell=bash disable=SC2034
ABOUT="a disruption budget allows no eviction from the last worker: the plan names the budget before the upgrade, and the worker's drain waits for the budget"
CONTROL_PLANES=1 WORKERS=2
ACCEPT=(drain-will-halt)

before() {
  kubectl_ apply -f - << END
apiVersion: apps/v1
kind: Deployment
metadata: {name: last, namespace: default}
spec:
  replicas: 1
  selector: {matchLabels: {app: last}}
  template:
    metadata: {labels: {app: last}}
    spec:
      nodeSelector: {kubernetes.io/hostname: ${PREFIX}w2}
      containers: [{name: last, image: "liftlock.test/app:1", imagePullPolicy: Never}]
---
apiVersion: $(budget_api "$FROM")
kind: PodDisruptionBudget
metadata: {name: last, namespace: default}
spec:
  minAvailable: 1
  selector: {matchLabels: {app: last}}
END
  kubectl_ rollout status deployment last --timeout=120s
  within 60 "a healthy pod in the budget" is_counted
  refused drain-will-halt
  forecast > "$LOGS/forecast.json"
  jq --exit-status --arg node "${PREFIX}w2" '
    [.findings[] | select(.kind == "blocked" or .kind == "refused")]
    | length == 1 and .[0].kind == "blocked" and .[0].node == $node and .[0].workload == "Deployment default/last"
      and .[0].budgets == [{namespace: "default", name: "last", rule: "minAvailable: 1",
                            disruptions_allowed: 0, current_healthy: 1, desired_healthy: 1}]' "$LOGS/forecast.json" > /dev/null ||
    die "the plan does not forecast exactly this budget: see $LOGS/forecast.json"
  check_schedulable || die "the plan cordoned a node"
}

fault() {
  reaches w2 drain
  within 300 "w2's drain to wait for the budget" waits_for_it
  kubectl_ patch poddisruptionbudget last --type merge --patch '{"spec": {"minAvailable": 0}}'
}

proof() { [ "$(leases_of w1)" = 1 ] && [ "$(leases_of w2)" = 1 ] || echo "a worker had more than one lease"; }

is_counted() { [ "$(kubectl_ get poddisruptionbudget last -o 'jsonpath={.status.currentHealthy}')" = 1 ]; }

forecast() { planned --accept drain-will-halt -o json | jq .forecast; }

# The words are those of the API server, which the agent passes on.
waits_for_it() { node_is w2 '.phase == "leased" and .step == "drain" and (.last_output | names("The disruption budget last needs 1 healthy pods"))'; }
