# shellcheck shell=bash disable=SC2034
ABOUT="the upgrade waits for kured's lock and for a health check. A single replica with an autoscaler and a budget gets its new pod first, and keeps its old pod when the new one does not start"
CONTROL_PLANES=1 WORKERS=2 SIGNED=yes ASKS_FIRST=yes
LOCK=weave.works/kured-node-lock

shown() { liftlock plan -f /srv/plan.yaml; }
begun() { liftlock apply -f /srv/plan.yaml --yes; }

before() {
  kubectl_ apply -f - << END
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: kured, namespace: default, annotations: {$LOCK: '{"nodeID": "$(named w2)"}'}}
spec:
  selector: {matchLabels: {app: kured}}
  template:
    metadata: {labels: {app: kured}}
    spec: {nodeSelector: {runs: nowhere}, containers: [{name: kured, image: "liftlock.test/kured:1"}]}
END
  on coordinator tee /srv/plan.yaml << END
apiVersion: liftlock.dev/v1
kind: UpgradePlan
spec:
  toVersion: $TO
  policy: {accepted: [api-outage], newPodFirst: true, drainTimeoutSeconds: 45, ignorePreflightErrors: [$(passed_over "$TO")]}
  healthChecks:
    - {apiVersion: apps/v1, kind: Deployment, labelSelector: "checked in (now)", expr: "status.readyReplicas == object.spec.replicas"}
END
  # The app's only pod is on w1, and is ready only where /srv/works exists.
  on w1 touch /srv/works
  kubectl_ cordon "$(named w2)"
  kubectl_ patch deployment app --patch '{"spec": {"replicas": 1, "template": {"spec": {
    "volumes": [{"name": "host", "hostPath": {"path": "/srv"}}],
    "containers": [{"name": "app", "volumeMounts": [{"name": "host", "mountPath": "/www/host"}], "readinessProbe": {"httpGet": {"path": "/host/works"}}}]}}}}'
  kubectl_ rollout status deployment app --timeout=120s
  kubectl_ uncordon "$(named w2)"
  kubectl_ autoscale deployment app --min 1 --max 1
  kubectl_ create service loadbalancer front --tcp 80
  refused drain-will-halt
  generation > "$LOGS/generation"
  client_stop > /dev/null 2>&1
  client_start > /dev/null
}

generation() { kubectl_ get deployment app -o 'jsonpath={.metadata.generation}'; }
lock() { kubectl_ get daemonset kured -o json | jq --raw-output --arg lock "$LOCK" '.metadata.annotations[$lock] // ""'; }
is_unlocked() { lacks . lock; }
excluded() { kubectl_ get nodes --selector node.kubernetes.io/exclude-from-external-load-balancers=liftlock -o name; }
has_its_old_pod() {
  kubectl_ get pods --selector app=app -o json |
    holds '[.items[] | [.spec.nodeName, .metadata.ownerReferences[0].kind]] == [[$node, "ReplicaSet"]]' --arg node "$(named w1)"
}

fault() {
  within 180 "the gate kured-lock" status_is '.reason | names("kured-lock")'
  kubectl_ annotate daemonset kured "$LOCK-"
  within 60 "the gate health-checks" status_is '.reason | names("health-checks")'
  lock | holds '.nodeID == "liftlock.dev/upgrade"'
  kubectl_ label deployment app checked=now
}

after() {
  node_is w1 '.phase == "failed"' || die "w1 has not failed"
  [ "$(excluded)" = "node/$(named w1)" ] || die "w1 has not left the load balancers"
  within 60 "the Deployment to get its pod back" has_its_old_pod
  on w2 touch /srv/works
  liftlock retry "$(named w1)"
  liftlock status --watch
  within 30 "the release of kured's lock" is_unlocked
}

proof() {
  [ "$(generation)" = "$(cat "$LOGS/generation")" ] || echo "the Deployment was changed"
  lacks . excluded || echo "a node is still out of the load balancers"
}
