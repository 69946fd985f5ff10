# shellcheck shell=bash disable=SC2034
ABOUT="the new version's add-ons change a Deployment, add a ConfigMap and remove another: the plan shows the changes, and the upgrade makes them"

# lay VERSION RELEASE MAP: writes the version's add-on manifests on cp1, as an administrator would.
# They contain a Deployment, and a ConfigMap with the name MAP.
lay() {
  local folder=/etc/liftlock/addons/$1
  on cp1 mkdir -p "$folder"
  docker exec -i "${PREFIX}cp1" sh -c "umask 022; cat > $folder/metrics.yaml" << MANIFESTS
apiVersion: v1
kind: Namespace
metadata: {name: metrics}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: metrics, namespace: metrics}
spec:
  replicas: 1
  selector: {matchLabels: {app: metrics}}
  template:
    metadata: {labels: {app: metrics}}
    spec:
      terminationGracePeriodSeconds: 1
      tolerations: [{operator: Exists}]
      containers:
      - name: app
        image: liftlock.test/app:1
        imagePullPolicy: Never
        env: [{name: RELEASE, value: "$2"}]
      volumes: [{name: labels, downwardAPI: {defaultMode: 0400}}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: $3, namespace: metrics}
data: {of: "$1"}
MANIFESTS
}

# Recreates the state that an upgrade to $FROM would have left. The add-ons of that version are
# applied server-side with Liftlock's field manager, and Liftlock's record of them exists.
before() {
  local digest
  lay "$FROM" first old
  kubectl_ create namespace metrics
  on cp1 sh -c "sed 's/^metadata: {/&labels: {liftlock.dev\/addons: \"true\"}, /' /etc/liftlock/addons/$FROM/metrics.yaml" |
    kubectl_ apply --server-side --force-conflicts --field-manager liftlock -f -
  digest=$(printf '0%.0s' {1..64})
  kubectl_ apply --server-side --field-manager liftlock -f - << RECORD
apiVersion: v1
kind: ConfigMap
metadata: {name: liftlock-addons, namespace: kube-system, labels: {liftlock.dev/addons: "true"}}
data:
  applied.json: '{"set":"$FROM","digest":"$digest","plan":"p-0123456789ab","complete":true,"objects":[{"apiVersion":"v1","kind":"Namespace","name":"metrics"},{"apiVersion":"apps/v1","kind":"Deployment","namespace":"metrics","name":"metrics"},{"apiVersion":"v1","kind":"ConfigMap","namespace":"metrics","name":"old"}]}'
RECORD
  kubectl_ rollout status deployment metrics --namespace metrics --timeout=120s
  # This ConfigMap does not belong to an add-on.
  kubectl_ create configmap theirs --namespace metrics
  lay "$TO" second new
}

shown() { liftlock plan "$TO" -o json "$@"; }

proof() {
  local said
  holds '[.addons[].changes[] | "\(.kind) \(.object)"] | sort == ["changed Deployment metrics/metrics", "created ConfigMap metrics/new",
    "pruned ConfigMap metrics/old", "unchanged Namespace metrics"]' < "$LOGS/plan.txt" || echo "the plan did not show the changes of the add-ons"
  holds 'any(.addons[].changes[]; .object == "Deployment metrics/metrics" and .fields[0] == "spec.template.spec.containers[0].env[0].value")' \
    < "$LOGS/plan.txt" || echo "the plan did not name the field"
  said=$(kubectl_ get deployment metrics --namespace metrics -o 'jsonpath={.spec.template.spec.containers[0].env[0].value} {.status.updatedReplicas}')
  [ "$said" = "second 1" ] || echo "the new Deployment is not rolled out: $said"
  said=$(kubectl_ get deployment metrics --namespace metrics -o 'jsonpath={.spec.template.spec.volumes[0].downwardAPI.defaultMode}')
  [ "$said" = $((8#400)) ] || echo "the octal mode 0400 has become $said"
  kubectl_ get configmap new theirs --namespace metrics > /dev/null || echo "a ConfigMap is missing: new or theirs"
  is_gone configmap old --namespace metrics || echo "the ConfigMap old still exists, but is no longer in the manifests"
  said=$(kubectl_ get configmap liftlock-addons --namespace kube-system -o 'jsonpath={.data.applied\.json}' | jq --raw-output '"\(.set) \(.complete) \(.objects | length)"')
  [ "$said" = "$TO true 3" ] || echo "the ConfigMap liftlock-addons says $said, not $TO true 3"
}
