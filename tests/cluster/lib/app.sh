# shellcheck shell=bash
# The apps that must answer during the whole upgrade, and the client of the apps, the API and DNS.

# SLOW_APPS adds the apps `pair` and `single`. MUST_ANSWER lists the kinds of requests, besides those
# to `app`, of which none may fail.
SLOW_APPS='' MUST_ANSWER=()

slow_app() { sed "s/NAME/$1/; s/REPLICAS/$2/; s/PORT/$3/" "$HERE/app/slow.yaml" | kubectl_ apply -f -; } # NAME REPLICAS PORT

apps_ready() {
  local name
  for name in app ${SLOW_APPS:+pair single}; do kubectl_ rollout status deployment "$name" --timeout=180s; done
}

# app_manifest: prints the manifest of the app. If there is only one worker, the app may also run on
# control planes
app_manifest() {
  local everywhere='/^      # A cluster of one worker/,/control-plane, operator/d'
  # An emulated kube-proxy can need 20 s to drop a pod, so the pod must answer for longer.
  local lingering='s/sleep, "5"/sleep, "45"/; s/PeriodSeconds: 30/PeriodSeconds: 70/'
  ((WORKERS > 1)) || everywhere=''
  if [ -z "$VMS" ] || has_kvm; then lingering=''; fi
  sed -e "s|policy/v1beta1|$(budget_api "$FROM")|" -e "$lingering" -e "$everywhere" "$HERE/app/app.yaml"
}

app_start() {
  app_manifest | kubectl_ apply -f -
  [ -z "$SLOW_APPS" ] || { slow_app pair 2 30081; slow_app single 1 30082; }
  apps_ready
  within 60 "two healthy pods in the app's disruption budget" app_has_budget
}

app_has_budget() { [ "$(kubectl_ get poddisruptionbudget app -o 'jsonpath={.status.disruptionsAllowed}')" = 1 ]; }

# kubelet_restart NODE: for a node with a pod of the app. A new kubelet reports this pod as unready
# until it has probed it, and a plan that is made just then is refused because of the budget.
kubelet_restart() {
  on "$1" systemctl restart kubelet
  within 60 "three probes of the app on $1" app_is_probed "$1"
  within 60 "two healthy pods in the app's disruption budget" app_has_budget
}

app_is_probed() { # NODE
  kubectl_ get --raw "/api/v1/nodes/$(named "$1")/proxy/metrics/probes" |
    awk '/^prober_probe_total.*pod="app-.*"Readiness".*"successful"/ && $NF >= 3 { found = 1 } END { exit !found }'
}

# client_start: starts the client in its own container. It counts only after everything has answered
# once. It reaches the addresses of Services through the last node.
client_start() {
  local node ways=() options=(--api "$(api_endpoint)" --services "$(service_subnet)" ${SLOW_APPS:+--slow-apps})
  # shellcheck disable=SC2046 # one word a node
  for node in $(joined $(nodes)); do ways+=("$(node_address "$node")"); done
  ! has_coredns || options+=(--dns)
  ((${#MUST_ANSWER[@]} == 0)) || options+=(--rate 4)
  mkdir -p "$STATE/keys"
  on cp1 cat "$CERTIFICATES/ca.crt" > "$STATE/keys/ca.crt"
  on cp1 sed -nE 's/^ *client-(certificate|key)-data: //p' /etc/kubernetes/admin.conf | base64 --decode > "$STATE/keys/admin.pem"
  # shellcheck disable=SC2016 # the shell in the container expands this
  container client --cap-add NET_ADMIN --volume "$HERE/app:/srv/app:ro" --volume "$STATE/keys:/srv/keys:ro" --entrypoint sh "$NODE_IMAGE" -c '
    ip route add "$0" via "$1"
    shift
    until /srv/app/ask --once "$@" > /run/last; do sleep 1; done
    touch /run/counting
    exec /srv/app/ask "$@"' "$(service_subnet)" "${ways[-1]}" "${options[@]}" "${ways[@]}"
  (within 90 "the first answers to the client" on client test -e /run/counting) || die "$(on client cat /run/last)"
}

# client_stop: prints the failed requests to stderr, and the totals to stdout as a JSON object
client_stop() {
  docker stop --time 10 "${PREFIX}client" > /dev/null
  docker logs "${PREFIX}client" 2>&1 | sed '$d' >&2
  docker logs "${PREFIX}client" 2>&1 | tail -n 1
  docker rm --volumes "${PREFIX}client" > /dev/null
}
