# shellcheck shell=bash
# Runs several scenarios, each on a cluster of its own, and keeps their results in $RESULTS:
#
#   NAME.json   the scenario's result, with the field `total_s`
#   NAME.log    what the scenario printed
#   NAME.logs/  the logs of its cluster, if the scenario failed

scenario_check() { # NAME[+NAME...]
  local name
  for name in ${1//+/ }; do
    [ -f "$HERE/scenarios/$name.sh" ] || die "there is no scenario $name: see tests/cluster/run --list"
  done
}

# scenario_names all|NAME,...: prints each name once
scenario_names() {
  if [ "$1" = all ]; then
    # The longest scenarios start first, so that they do not run alone at the end.
    basename --suffix=.sh power-cuts life three-stops "${SHARED[@]}" "$HERE"/scenarios/*.sh |
      grep --invert-match --line-regexp --fixed-strings "$(printf '%s\n' "${SHARED[@]}" | tr + '\n')"
  else
    tr , '\n' <<< "$1"
  fi | awk '!seen[$0]++'
}

# result_in FILE NAME: prints the scenario's result from the last line of the file. Prints a failure
# if the file is missing or does not end with this result.
result_in() {
  { tail -n 1 "$1" 2> /dev/null || true; } | jq --raw-input --slurp --compact-output --arg name "$2" '
    [fromjson? | objects | select(.scenario == $name and (.ok | type) == "boolean")][0]
    // {scenario: $name, ok: false, failures: ["the scenario ended without a result"]}'
}

has_passed() { [ "$(result_in "$RESULTS/$1.json" "$1" | jq .ok)" = true ]; } # NAME

# is_emulated NAME[+NAME...]: QEMU would emulate the processor of a node. Other work on the host
# starves such a node, and its clients then lose requests that no real node would lose.
is_emulated() {
  local name
  ! has_kvm || return 1
  for name in ${1//+/ }; do
    ! grep --quiet '^VMS=' "$HERE/scenarios/$name.sh" || return 0
  done
  return 1
}

# in_lane [OPTION...] NAME: runs one scenario on the cluster of $LANE, one of the parallel jobs
in_lane() {
  local name=${*: -1} began=$SECONDS status=0 output logs
  export LIFTLOCK_CLUSTER_PREFIX=${PREFIX}lane$LANE- LIFTLOCK_CLUSTER_SUBNET=${SUBNET%.*}.$((${SUBNET##*.} + 1 + LANE))
  logs=$CACHE/clusters/$LIFTLOCK_CLUSTER_PREFIX/logs
  # The lane's previous scenario has left its files here, and no check may read them.
  rm -rf "$logs" "$RESULTS/$name".{json,logs}
  say "started: $name"
  output=$("$HERE/run" "${@:1:$#-1}" --scenario "$name" 2> "$RESULTS/$name.log") || status=$?
  result_in - "$name" <<< "$output" | jq --compact-output --argjson status "$status" --argjson total $((SECONDS - began)) \
    '.ok = (.ok and $status == 0) | .total_s = $total' > "$RESULTS/$name.json"
  if has_passed "$name"; then
    say "ok: $name ($((SECONDS - began)) s)"
  else
    say "FAILED: $name (see $RESULTS/$name.log)"
    cp -r "$logs" "$RESULTS/$name.logs"
  fi
}

# in_lanes COUNT [OPTION...]: runs the scenarios that the input names, COUNT at once
in_lanes() {
  xargs --no-run-if-empty --max-args=1 --max-procs="$1" --process-slot-var=LANE \
    bash -euo pipefail -c 'in_lane "$@"' in_lane "${@:2}" || true
}

# run_several all|NAME,... [OPTION...]: runs the scenarios that have not passed yet, $JOBS at once,
# and continues after a failure. Prints the results, and fails unless all scenarios have passed.
run_several() {
  local name names side_by_side=() alone=() summary
  mapfile -t names < <(scenario_names "$1")
  for name in "${names[@]}"; do scenario_check "$name"; done
  # The lanes cannot run `apt-get update` at the same time.
  need jq gawk strace openssh-client
  if [ -z "$RESULTS" ]; then
    RESULTS=$STATE/results
    rm -rf "$RESULTS"
  fi
  mkdir -p "$RESULTS"
  for name in "${names[@]}"; do
    if has_passed "$name"; then
      say "passed earlier: $name"
    elif is_emulated "$name"; then
      alone+=("$name")
    else
      side_by_side+=("$name")
    fi
  done
  if ((${#side_by_side[@]} + ${#alone[@]})); then
    prepare
    trap 'engine_stop || true' EXIT
    # A lane must not stop the Docker engine, because the other lanes still use it.
    export ENGINE_STAYS=yes PREFIX CACHE RESULTS
    export LIFTLOCK_CLUSTER_PROGRAMS=$RELEASES LIFTLOCK_CLUSTER_FROM=$FROM LIFTLOCK_CLUSTER_TO=$TO
    export -f in_lane result_in has_passed say
    in_lanes "$JOBS" "${@:2}" <<< "${side_by_side[*]}"
    in_lanes 1 "${@:2}" <<< "${alone[*]}"
  fi
  summary=$(for name in "${names[@]}"; do result_in "$RESULTS/$name.json" "$name"; done |
    jq --slurp --compact-output '{ok: all(.[]; .ok), scenarios: .}')
  echo "$summary"
  holds .ok <<< "$summary"
}
