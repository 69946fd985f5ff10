# shellcheck shell=bash
# Reads what `liftlock … -o json` prints. Scenarios check fields and names, and never Liftlock's
# sentences, whose wording may change.

# Some names, such as the step of an event, are only in a text. `names(NAME)` tells whether a text
# has this whole name, wherever it stands.
JQ_NAMES='def names($name): . // "" | test("(?<![\\w-])\\Q\($name)\\E(?![\\w-])");'

# holds FILTER [JQ ARGUMENT...]: whether the filter is true for the document on stdin. Fails if there
# is no document, unlike a plain `jq --exit-status` of version 1.6.
holds() { jq --null-input --exit-status "$JQ_NAMES input | $1" "${@:2}" > /dev/null; }

# status_is FILTER [JQ ARGUMENT...]: whether the filter is true for the status of the rollout
status_is() { liftlock status -o json < /dev/null | holds "$@"; }

# node_is NODE FILTER: whether the filter is true for the node's entry in the status
node_is() { status_is "any(.nodes[]; .name == \$node and ($2))" --arg node "$(named "$1")"; }

# node_becomes NODE FILTER: waits until `node_is` would succeed, and dies if the rollout ends or
# halts first. It follows one stream, because polling for minutes takes CPU time from the cluster.
node_becomes() {
  local changes watcher status=0
  within 300 "the start of the rollout" liftlock status -o json < /dev/null
  exec {changes}< <(exec timeout 900 docker exec "${PREFIX}coordinator" liftlock status --watch -o json)
  watcher=$!
  jq --null-input --exit-status --arg node "$(named "$1")" \
    "$JQ_NAMES first(inputs.nodes[] | select(.name == \$node and ($2))) // false" <&"$changes" > /dev/null || status=$?
  kill "$watcher" 2> /dev/null || true
  exec {changes}<&-
  ((status == 0)) || die "the status of $1 never had $2"
}

# at_step NODE STEP: whether the node is at that step under its lease. `reaches` waits for this.
at_step() { node_is "$1" ".phase == \"leased\" and .step == \"$2\""; }
reaches() { node_becomes "$1" ".phase == \"leased\" and .step == \"$2\""; }

# events KIND NODE [NAME...]: prints the list of the node's events of this kind that have all these
# names, from the saved history
events() {
  jq --arg kind "$1" --arg node "$(named "$2")" "$JQ_NAMES"'
    map(select(.kind == $kind and .node == $node and (.text as $text | all($ARGS.positional[]; . as $name | $text | names($name)))))' \
    --args "${@:3}" < "$LOGS/history.json"
}

happened() { events "$@" | holds 'length > 0'; } # KIND NODE [NAME...]

# These functions print how often something happened.
leases_of() { events lease-granted "$1" | jq length; } # NODE
lease_resumed() { events lease-resumed "$1" | jq length; } # NODE
starts_of() { events step-started "$@" | jq length; } # NODE STEP
undone() { events step-undone "$@" | jq length; } # NODE STEP

# time_of INDEX KIND NODE [NAME...]: the time of one of these `events`, in whole seconds since 1970
time_of() { events "${@:2}" | jq ".[$1].time"' | sub("\\.[0-9]+Z$"; "Z") | fromdate'; }

# is_spare NODE: whether Liftlock knows the machine as one that has not joined the cluster
is_spare() { liftlock nodes -o json | holds 'any(.[]; .name == $node and .not_joined and .in_cluster == false)' --arg node "$(named "$1")"; }

# is_offered VERSION: whether every node can install the version
is_offered() {
  liftlock versions -o json | tee "$LOGS/versions.json" |
    holds '.nodes as $all | any(.versions[]; .version == $version and .offered_by == $all)' --arg version "$1"
}

# stops_are STOP...: whether the plan on stdin has these stops. A stop is a version, or "NEW for OLD"
# if the machine NEW joins and the node OLD is reset.
stops_are() {
  holds 'def with($step): [.nodes[] | select(any(.steps[]; .step == $step)).name] | join(",");
    [.plan, .onward[] | if .membership then "\(with("kubeadm-join")) for \(with("kubeadm-reset"))" else .to_version end]
    == $ARGS.positional' --args "$@"
}
