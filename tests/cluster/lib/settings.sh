# shellcheck shell=bash
# Changes the cluster's settings as operators and other installers do, and asks for a rehearsal.

# config_map_edit NAME KEY FILTER: changes a text in a ConfigMap of kube-system with jq
config_map_edit() {
  kubectl_ --namespace kube-system get configmap "$1" -o json | jq ".data[\"$2\"] |= ($3)" | kubectl_ replace --filename -
}

# dns_service_renamed: gives the DNS Service the name that Kubespray and Helm use
dns_service_renamed() {
  kubectl_ --namespace kube-system get service kube-dns -o json | jq '.metadata |= {name: "coredns", namespace}' > "$LOGS/dns.json"
  kubectl_ --namespace kube-system delete service kube-dns
  kubectl_ create --filename - < "$LOGS/dns.json"
}

coredns_pods() { kubectl_ --namespace kube-system get deployment coredns -o 'jsonpath={.spec.template}'; }

# rehearsed NAME [ARGUMENT...]: runs `liftlock plan --rehearse`, and saves its answer as $LOGS/NAME.json
rehearsed() {
  local name accepted=()
  for name in "${ACCEPT[@]}"; do accepted+=(--accept "$name"); done
  planned --rehearse ${SIGNED:+--sign /root/signing-key} "${accepted[@]}" -o json "${@:2}" > "$LOGS/$1.json" || (($? == 3))
}

# verdicts_are NAME VERDICT NODE:SUBJECT...: dies unless exactly these checks of that answer have the
# verdict
verdicts_are() {
  holds '[.rehearsal[] | .node as $node | .checks[] | select(.verdict == $verdict) | "\($node | ltrimstr($prefix)):\(.subject)"]
    | sort == ($ARGS.positional | sort)' --arg verdict "$2" --arg prefix "$PREFIX" --args "${@:3}" < "$LOGS/$1.json" ||
    die "other checks than ${*:3} are $2: see $LOGS/$1.json"
}

# sandbox_runs NODE PROGRAM: prints the pid of the program in the node's sandbox, or fails
sandbox_runs() {
  # shellcheck disable=SC2016 # the shell on the node expands this
  on "$1" sh -c 'for pid in $(pgrep --full "^$0 "); do grep -qs liftlock-rehearsal "/proc/$pid/cgroup" && echo "$pid" && exit; done; exit 1' "$2"
}
