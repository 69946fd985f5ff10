# shellcheck shell=bash disable=SC2034
ABOUT="the plan is an UpgradePlan in the cluster: kubectl creates it, waits for its condition, and shows why other plans are refused"
MANIFESTS=/usr/share/doc/liftlock/kubernetes

# Runs the commands from docs/guides/objects.md, except that kubectl runs on cp1.
before() {
  local manifest
  for manifest in upgradeplans rbac; do on coordinator cat "$MANIFESTS/$manifest.yaml" | kubectl_ apply -f -; done
  kubectl_ wait --for=condition=Established --timeout=60s crd/upgradeplans.liftlock.dev
  within 30 "the token of the coordinator's account" has_token
  kubeconfig | on coordinator install -o liftlock -g liftlock -m 0600 /dev/stdin /etc/liftlock/plans.kubeconfig
  on coordinator sed -i 's|^#plans-kubeconfig = .*|plans-kubeconfig = "/etc/liftlock/plans.kubeconfig"|' /etc/liftlock/coordinator.toml
  on coordinator systemctl restart liftlock
  within 60 "the agents of all nodes to connect again" agents_connected

  # The coordinator's account has only the rights that it needs.
  [ "$(may list upgradeplans)" = yes ] || die "the coordinator's account may not list upgradeplans"
  [ "$(may update upgradeplans --subresource=status)" = yes ] || die "the coordinator's account may not write their status"
  [ "$(may update upgradeplans)$(may get nodes)$(may create pods --subresource=eviction)$(may list secrets)" = nononono ] ||
    die "the coordinator's account may do more than it needs"

  ! wanted banana latest | kubectl_ apply -f - || die "the API server accepted an invalid version"
  wanted back v1.18.0 | kubectl_ apply -f -
  wanted misspelt "$TO" acepted | kubectl_ apply -f -
  within 60 "a downgrade to be refused" is back Accepted False Downgrade
  within 60 "an unknown field to be refused" is misspelt Accepted False Unreadable
  kubectl_ get upgradeplan misspelt -o json |
    holds 'any(.status.conditions[]; .type == "Accepted" and (.message | names("spec.policy.acepted")))' || die "the unknown field is not named"
}

begun() {
  wanted autumn "$TO" | kubectl_ apply -f -
  # kubectl gets no answer while the only API server is upgraded, so `within` repeats the command.
  within 900 "upgradeplan autumn to have succeeded" kubectl_ wait --for=condition=Succeeded --timeout=60s upgradeplan/autumn
  kubectl_ get upgradeplans -o wide
}

fault() {
  within 300 "the object's status to show the rollout" is autumn Progressing True Running
  kubectl_ get upgradeplan autumn -o yaml
}

proof() {
  local plan
  kubectl_ get upgradeplans -o json > "$LOGS/upgradeplans.json"
  is autumn Accepted True Begun || echo "autumn is not accepted"
  is autumn Progressing False Raised || echo "autumn is still in progress"
  is autumn Degraded False Raised || echo "autumn is degraded"
  is back Accepted False Downgrade || echo "the downgrade is no longer refused"
  plan=$(jq --raw-output .plan "$LOGS/status.json")
  jq --exit-status --arg plan "$plan" 'any(.items[]; .metadata.name == "autumn" and .status.planId == $plan
    and .status.nodes.raised == .status.nodes.total and .status.endedAt)' "$LOGS/upgradeplans.json" > /dev/null ||
    echo "autumn's status is not that of plan $plan"
  [ "$(jq --raw-output '[.[] | select(.kind == "plan-applied") | .operator] | join(" ")' "$LOGS/history.json")" = upgradeplan:autumn ] ||
    echo "autumn did not apply exactly one plan"
  kubectl_ get events --field-selector involvedObject.kind=UpgradePlan,involvedObject.name=autumn -o json > "$LOGS/events.json"
  jq --exit-status '[.items[] | "\(.type) \(.reason)"] | contains(["Normal Running", "Normal Raised"])' "$LOGS/events.json" > /dev/null ||
    echo "events for the start and the end of autumn's rollout are missing"
}

# wanted NAME VERSION [FIELD]: prints an UpgradePlan. FIELD names the field that lists the accepted
# rules; the default is `accepted`.
wanted() {
  printf 'apiVersion: liftlock.dev/v1\nkind: UpgradePlan\nmetadata: {name: %s}\nspec:\n  toVersion: %s\n  policy: {%s: [%s], ignorePreflightErrors: [%s]}\n' \
    "$1" "$2" "${3:-accepted}" "$(gates_to_accept | paste --serial --delimiters=,)" "$(passed_over "$TO" | paste --serial --delimiters=,)"
}

# is NAME CONDITION STATUS REASON: whether this condition of the UpgradePlan NAME has this status
# and reason
is() {
  [ "$(kubectl_ get upgradeplan "$1" -o "jsonpath={.status.conditions[?(@.type==\"$2\")].status} {.status.conditions[?(@.type==\"$2\")].reason}")" = "$3 $4" ]
}

may() { kubectl_ auth can-i "$@" --as system:serviceaccount:kube-system:liftlock-plans 2> /dev/null || true; }

secret() { kubectl_ --namespace kube-system get secret liftlock-plans -o "jsonpath={.data.$1}"; }
has_token() { [ -n "$(secret token)" ]; }

kubeconfig() {
  cat << END
apiVersion: v1
kind: Config
current-context: plans
clusters: [{name: kubernetes, cluster: {server: "https://$(node_address cp1):6443", certificate-authority-data: $(secret 'ca\.crt')}}]
contexts: [{name: plans, context: {cluster: kubernetes, user: liftlock-plans}}]
users: [{name: liftlock-plans, user: {token: $(secret token | base64 --decode)}}]
END
}
