# shellcheck shell=bash disable=SC2034
# For comparison, LIFTLOCK_CLUSTER_TAINT=no runs the same scenario without Liftlock's taint.
ABOUT="twelve pods run on three workers, and the first worker has the least free room: a pod that moves to an upgraded node stays there"
CONTROL_PLANES=1 WORKERS=3
TAINT=${LIFTLOCK_CLUSTER_TAINT:-yes}

before() {
  if [ "$TAINT" = no ]; then
    on coordinator sh -c 'echo "taint-not-raised = false" >> /etc/liftlock/coordinator.toml'
    on coordinator systemctl restart liftlock
    within 60 "the agents of all nodes to connect" agents_connected
  fi
  kubectl_ apply -f - << END_OF_SHOP
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop, namespace: default}
spec:
  replicas: 0
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      terminationGracePeriodSeconds: 5
      containers:
        - {name: shop, image: "liftlock.test/app:1", imagePullPolicy: Never, resources: {requests: {cpu: 10m, memory: 16Mi}}}
END_OF_SHOP
  four_each
  # This pod loads w1 and can run only there. Without Liftlock's taint, the scheduler therefore
  # prefers the other workers, whether they are upgraded or not. The pod's CPU request lowers w1's
  # score. The taint lowers the scores of the other workers twice as much. With a larger request,
  # the scores could be equal, and the scheduler would choose at random.
  kubectl_ apply -f - << END_OF_BALLAST
apiVersion: apps/v1
kind: Deployment
metadata: {name: ballast, namespace: default}
spec:
  replicas: 1
  selector: {matchLabels: {app: ballast}}
  template:
    metadata: {labels: {app: ballast}}
    spec:
      nodeSelector: {kubernetes.io/hostname: ${PREFIX}w1}
      terminationGracePeriodSeconds: 5
      containers:
        - {name: ballast, image: "liftlock.test/app:1", imagePullPolicy: Never, resources: {requests: {cpu: 750m, memory: 1Gi}}}
END_OF_BALLAST
  kubectl_ rollout status deployment ballast --timeout=120s
  of_first > "$LOGS/of-first"
  bound | wc -l > "$LOGS/bound-before"
}

# four_each: starts four pods on each worker. The other workers are cordoned meanwhile, so that
# every run starts with the same placement and runs can be compared.
four_each() {
  local worker other pods=0
  for worker in $(workers); do
    for other in $(workers); do [ "$other" = "$worker" ] || kubectl_ cordon "$PREFIX$other"; done
    pods=$((pods + 4))
    kubectl_ scale deployment shop --replicas "$pods"
    kubectl_ rollout status deployment shop --timeout=120s
    for other in $(workers); do kubectl_ uncordon "$PREFIX$other"; done
  done
}

# of_first: the number of the shop's pods on the worker that is drained first
of_first() { kubectl_ get pods -l app=shop --field-selector "spec.nodeName=${PREFIX}w1" -o name | wc -l; }

# bound: prints a line for each time that the scheduler assigned a shop pod to a node. The line has
# the time and the node.
bound() {
  kubectl_ get events --field-selector reason=Scheduled -o json |
    jq --raw-output '.items[] | select(.message | test("assigned default/shop-"))
      | "\(.eventTime // .firstTimestamp) \(.message | sub(".* to "; ""))"' | sort
}

moves() { echo $(($(bound | wc -l) - $(cat "$LOGS/bound-before"))); }

# drains: prints how many seconds each worker's drain took, according to the coordinator's history
drains() {
  local node
  for node in $(nodes); do
    happened step-succeeded "$node" drain || continue
    echo "{\"$(named "$node")\": $(($(time_of -1 step-succeeded "$node" drain) - $(time_of -1 step-started "$node" drain)))}"
  done | jq --slurp --compact-output add
}

figures() {
  bound > "$LOGS/bound"
  jq --null-input --compact-output --arg taint "$TAINT" --argjson moves "$(moves)" --argjson first "$(cat "$LOGS/of-first")" --argjson drains "$(drains)" \
    '{taint: $taint, pods: 12, moves: $moves, moves_per_pod: ($moves / 12 * 100 | round / 100), least_moves: (12 + $first), drain_s: $drains}'
}

proof() {
  local moves
  lacks liftlock.dev/not-raised kubectl_ get nodes -o 'jsonpath={.items[*].spec.taints[*].key}' || echo "a node still has Liftlock's taint"
  moves=$(moves)
  ((moves > 0)) || echo "the events show no move of a pod"
  # The pods of the first worker move twice, because no upgraded worker exists yet when that worker
  # is drained.
  [ "$TAINT" = no ] || ((moves <= 12 + $(cat "$LOGS/of-first"))) || echo "pods were moved $moves times, but $((12 + $(cat "$LOGS/of-first"))) times are enough"
}
