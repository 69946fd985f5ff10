# shellcheck shell=bash disable=SC2034
ABOUT="a DaemonSet breaks on the first worker during its upgrade, and later on the control plane: the second worker is untouched until both pods are repaired"
CONTROL_PLANES=1 WORKERS=2
# The only API server has just been down. A worker's kubelet can need 90 s to watch its pods again,
# and until then it ends no evicted pod.
POLICY=(--drain-timeout 150s)
ASKS_FIRST=yes

before() {
  kubectl_ apply -f - << END
apiVersion: v1
kind: Namespace
metadata: {name: network}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: plug-in, namespace: network}
spec:
  selector: {matchLabels: {app: plug-in}}
  template:
    metadata: {labels: {app: plug-in}}
    spec:
      tolerations: [{operator: Exists}]
      containers:
        - name: plug-in
          image: liftlock.test/app:1
          imagePullPolicy: Never
          resources: {requests: {cpu: 50m}}
          # The pod is ready while it serves this file of its node. The long period leaves time in
          # which a restarted kubelet reports the broken pod as ready.
          readinessProbe: {httpGet: {path: /host/works, port: 8080}, periodSeconds: 20, timeoutSeconds: 5, failureThreshold: 1}
          volumeMounts: [{name: host, mountPath: /www/host}]
      volumes: [{name: host, hostPath: {path: /srv/plug-in, type: DirectoryOrCreate}}]
END
  local node
  for node in cp1 w1 w2; do repair "$node"; done
  kubectl_ --namespace network rollout status daemonset plug-in --timeout=120s
}

repair() { on "$1" install -D /dev/null /srv/plug-in/works; } # NODE
damage() { on "$1" rm /srv/plug-in/works; }                   # NODE

fault() {
  reaches w1 drain
  damage w1
}

# w2_now: prints what the rollout and Kubernetes say about w2
w2_now() {
  liftlock status -o json | jq --join-output --arg node "$(named w2)" '.nodes[] | select(.name == $node).phase + " "'
  kubectl_ get node "$(named w2)" -o 'jsonpath={.spec.unschedulable}{.status.nodeInfo.kubeletVersion}{"\n"}'
}

after() {
  liftlock status -o json | tee "$LOGS/status-halted.json"
  w2_now > "$LOGS/w2"
  damage cp1
  kubectl_ --namespace network wait pod --selector app=plug-in --field-selector "spec.nodeName=$(named cp1)" \
    --for condition=Ready=false --timeout=60s
  repair w1
  liftlock retry "$(named w1)"
  within 300 "w2 to wait for the DaemonSet" status_is '.reason | names("workloads-worse") and names("network/plug-in")'
  w2_now >> "$LOGS/w2"
  repair cp1
  liftlock status --watch
}

proof() {
  holds 'any(.nodes[]; .name == $w1 and .phase == "failed" and .step == "restore-schedulability" and (.failure | names("network/plug-in")))' \
    --arg w1 "$(named w1)" < "$LOGS/status-halted.json" || echo "w1 did not fail because of the DaemonSet: see $LOGS/status-halted.json"
  [ "$(uniq --count "$LOGS/w2" | xargs)" = "2 prepared $FROM" ] || echo "w2 was touched while the DaemonSet was broken: see $LOGS/w2"
}
