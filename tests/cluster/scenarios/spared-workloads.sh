# shellcheck shell=bash disable=SC2034
ABOUT="the app has no disruption budget and needs 40 s to start, a Job runs on w1, and a pod has an emptyDir: the plan is refused until that pod is safe to evict, the Job finishes, and the app answers every request"
CONTROL_PLANES=1 WORKERS=2 SIGNED=yes
POLICY=(--wait-for-jobs app=report)

before() {
  kubectl_ delete poddisruptionbudget app
  kubectl_ patch deployment app --patch \
    '{"spec": {"strategy": {"rollingUpdate": {"maxSurge": 2}}, "template": {"spec": {"containers": [{"name": "app", "readinessProbe": {"initialDelaySeconds": 40}}]}}}}'
  kubectl_ apply -f - << END
apiVersion: apps/v1
kind: Deployment
metadata: {name: cache, namespace: default}
spec:
  selector: {matchLabels: {app: cache}}
  template:
    metadata: {labels: {app: cache}}
    spec:
      containers: [{name: cache, image: "liftlock.test/app:1", imagePullPolicy: Never}]
      volumes: [{name: tmp, emptyDir: {}}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: report, namespace: default}
spec:
  backoffLimit: 0
  template:
    metadata: {labels: {app: report}}
    spec:
      restartPolicy: Never
      nodeSelector: {kubernetes.io/hostname: $(named w1)}
      containers:
        - name: report
          image: liftlock.test/app:1
          imagePullPolicy: Never
          command: [sh, -c, "until [ -e /host/finished ]; do sleep 1; done"]
          volumeMounts: [{name: host, mountPath: /host}]
      volumes: [{name: host, hostPath: {path: /srv}}]
END
  kubectl_ rollout status deployment cache --timeout=120s
  refused drain-will-halt
  kubectl_ patch deployment cache --patch \
    '{"spec": {"template": {"metadata": {"annotations": {"cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes": "tmp"}}}}}'
  kubectl_ rollout status deployment cache --timeout=120s
  kubectl_ rollout status deployment app --timeout=180s
}

fault() {
  node_becomes w1 '.step == "drain" and (.last_output | names("default/report"))'
  on w1 touch /srv/finished
  node_becomes w2 '.step == "drain" and (.last_output | names("default/app"))'
}

after() { kubectl_ get deployment app -o json > "$LOGS/app.json"; }

proof() {
  holds '.status.readyReplicas == 2' < "$LOGS/app.json" || echo "the upgrade ended before the app had recovered"
  kubectl_ get job report -o json | holds '.status.succeeded == 1' || echo "the Job did not finish"
  holds 'any(.warnings[]; names("default/app"))' < "$LOGS/status.json" || echo "no warning says that the app's pods share a node"
}
