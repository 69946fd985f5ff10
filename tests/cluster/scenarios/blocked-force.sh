# shellcheck shell=bash disable=SC2034
ABOUT="disruption budgets block the drains of both workers: as the plan says, the pod on w1 is deleted, and w2 is skipped and rolled back; after its budget is deleted, w2 is upgraded"
CONTROL_PLANES=1 WORKERS=2
POLICY=(--drain-timeout 40s --on-blocked "${PREFIX}w1=force" --on-blocked "${PREFIX}w2=skip")
ASKS_FIRST=yes

before() {
  local worker
  for worker in w1 w2; do pinned "$worker" | kubectl_ apply -f -; done
  for worker in w1 w2; do
    kubectl_ rollout status deployment "last-$worker" --timeout=120s
    within 60 "a healthy pod in the budget of $worker" is_counted "$worker"
  done
  pod w1 > "$LOGS/pod-w1"
  pod w2 > "$LOGS/pod-w2"
  planned "${POLICY[@]}" -o json > "$LOGS/forecast.json"
}

after() {
  liftlock status -o json | tee "$LOGS/status-halted.json"
  kubectl_ get node "${PREFIX}w2" -o 'jsonpath={.spec.unschedulable}{.status.nodeInfo.kubeletVersion}' > "$LOGS/w2-halted"
  pod w2 > "$LOGS/pod-w2-halted"
  kubectl_ delete poddisruptionbudget last-w2
  liftlock retry "${PREFIX}w2"
  liftlock status --watch
}

proof() {
  holds '.phase == "halted" and (.reason | names($w2)) and [.nodes[] | select(.role == "worker").phase] == ["raised", "quarantined"]' \
    --arg w2 "${PREFIX}w2" < "$LOGS/status-halted.json" && happened node-quarantined w2 ||
    echo "w1 was not upgraded, or w2 was not skipped: see $LOGS/status-halted.json"
  [ "$(cat "$LOGS/w2-halted")" = "$FROM" ] || echo "w2 was not rolled back: $(cat "$LOGS/w2-halted")"
  [ "$(cat "$LOGS/pod-w2")" = "$(cat "$LOGS/pod-w2-halted")" ] || echo "the pod of w2 was moved although its budget allows no disruption"
  lacks "$(cat "$LOGS/pod-w1")" pod w1 || echo "the pod of w1 was never deleted"
  # w1 has one lease, for its upgrade. w2 has three: for the attempt in which it was skipped, for
  # its rollback, and for its upgrade.
  [ "$(leases_of w1) $(leases_of w2)" = "1 3" ] || echo "the workers had $(leases_of w1) and $(leases_of w2) leases"
  holds '[.forecast.findings[] | select(.kind == "blocked") | "\(.budgets[].name) \(.on_blocked)"] | ["last-w1 force", "last-w2 skip"] - . == []' \
    < "$LOGS/forecast.json" || echo "the forecast did not name both budgets: see $LOGS/forecast.json"
}

is_counted() { [ "$(kubectl_ get poddisruptionbudget "last-$1" -o 'jsonpath={.status.currentHealthy}')" = 1 ]; }

# pod WORKER: prints the uid of the pod that is pinned to this worker
pod() { kubectl_ get pods --selector "app=last-$1" -o 'jsonpath={.items[*].metadata.uid}'; }

# pinned WORKER: prints the manifests of a Deployment whose pod can run only on this worker, and of
# a disruption budget that never allows the pod's eviction
pinned() {
  cat << END
apiVersion: apps/v1
kind: Deployment
metadata: {name: last-$1, namespace: default}
spec:
  replicas: 1
  selector: {matchLabels: {app: last-$1}}
  template:
    metadata: {labels: {app: last-$1}}
    spec:
      nodeSelector: {kubernetes.io/hostname: $PREFIX$1}
      terminationGracePeriodSeconds: 1
      containers: [{name: last, image: "liftlock.test/app:1", imagePullPolicy: Never}]
---
apiVersion: $(budget_api "$FROM")
kind: PodDisruptionBudget
metadata: {name: last-$1, namespace: default}
spec:
  minAvailable: 1
  selector: {matchLabels: {app: last-$1}}
END
}
