# shellcheck shell=bash
# The programs under test, from the built packages: the coordinator in its own container, and an
# agent as a service on every node.

# The machine of the coordinator. Scenarios may name a node.
COORDINATOR_ON=coordinator

# artifact VARIABLE PATTERN: prints the path in VARIABLE. If VARIABLE is empty, prints the newest
# file that matches PATTERN.
artifact() {
  local file=${!1:-}
  # shellcheck disable=SC2012,SC2086 # names of our own making
  [ -n "$file" ] || file=$(cd "$ROOT" && ls -t $PWD/$2 2>/dev/null | head -n 1)
  [ -f "$file" ] || die "there is no package ${file:-$ROOT/$2}: run \`deploy/package liftlock liftlock-agent\`, or set $1 to the path of a package"
  realpath "$file"
}

# liftlock VERB ARGUMENT...: runs `liftlock` on the coordinator's machine. If $SIGNED is set, it
# adds --sign to the verbs that need a signature.
liftlock() {
  local sign=()
  [[ -z ${SIGNED:-} || ! $1 =~ ^(apply|maintain|replace|rollback|undo)$ ]] || sign=(--sign /root/signing-key)
  on "$COORDINATOR_ON" liftlock "$@" "${sign[@]}"
}

# The next functions follow the README's instructions for operators, with the same commands where
# possible.

# coordinator_start: installs and starts the coordinator
coordinator_start() {
  local file
  file=$(artifact COORDINATOR_DEB 'target/debian/liftlock_*_amd64.deb')
  [ "$COORDINATOR_ON" != coordinator ] || machine coordinator
  docker cp "$file" "$PREFIX$COORDINATOR_ON:/srv/liftlock.deb"
  on "$COORDINATOR_ON" apt-get install --yes /srv/liftlock.deb
  # The nodes cannot look up the coordinator's name, so they use its address.
  liftlock init --name "$(node_address "$COORDINATOR_ON")"
  liftlock nodes
  [ -n "${SIGNED:-}" ] || return 0
  rm -f "$STATE"/signing-key*
  ssh-keygen -q -t ed25519 -N '' -f "$STATE/signing-key"
  docker cp "$STATE/signing-key" "$PREFIX$COORDINATOR_ON:/root/signing-key"
}

# agent_start NODE: installs the agent and connects it to the coordinator
agent_start() {
  local node=$1 file role=()
  file=$(artifact AGENT_DEB 'target/debian/liftlock-agent_*_amd64.deb')
  copy_to "$node" "$file" /srv/agent.deb
  on "$node" apt-get install --yes /srv/agent.deb
  if [ -n "${SIGNED:-}" ]; then
    printf '[signing]\nkeys = ["%s"]\n' "$(cat "$STATE/signing-key.pub")" | on "$node" tee --append /etc/liftlock/agent.toml
    [[ $node == cp* ]] && role=(--role control-plane) || role=(--role worker)
  fi
  # The shell of the node runs the printed command, as if an operator had pasted it.
  liftlock token create --nodes "$(named "$node")" "${role[@]}" | on "$node" sh
  on "$node" systemctl is-active liftlock-agent
}

# operator_logs_in: logs in to the coordinator as an ordinary user, from a separate machine that is
# not a node
operator_logs_in() {
  local file
  file=$(artifact COORDINATOR_DEB 'target/debian/liftlock_*_amd64.deb')
  machine operator
  docker cp "$file" "${PREFIX}operator:/srv/liftlock.deb"
  on operator apt-get install --yes /srv/liftlock.deb
  on operator useradd --create-home alice
  liftlock token create --operator alice |
    as_alice liftlock login --coordinator "https://$(node_host "$COORDINATOR_ON"):7443" --token-file -
  as_alice liftlock nodes
}

as_alice() { on operator setpriv --reuid alice --regid alice --init-groups env HOME=/home/alice "$@"; }

liftlock_start() {
  [ -z "${SIGNED:-}" ] || need openssh-client
  say "starting the coordinator and an agent on every node"
  logged coordinator-start coordinator_start
  # The login needs a machine of its own and is the same in every scenario. So only the runs with
  # the complete setup, which includes signatures, test it.
  [ -z "${SIGNED:-}" ] || logged operator-logs-in operator_logs_in
  # shellcheck disable=SC2046 # one word a node
  together agent_start $(nodes)
  within 60 "the agents of all nodes to connect" agents_connected
}

agents_connected() { liftlock nodes -o json | holds "map(select(.connected)) | length == $((CONTROL_PLANES + WORKERS))"; }

# gates_to_accept: prints the rules that an operator must accept with this number of control planes and
# workers
gates_to_accept() {
  # Three control planes avoid an API outage, because etcd keeps its quorum while one of three
  # members restarts. With an external etcd, only the API server restarts, so two control planes are
  # enough.
  local enough=3
  [ -z "$EXTERNAL_ETCD" ] || enough=2
  ((CONTROL_PLANES >= enough)) || echo api-outage
  # Ordinary pods do not run on control planes. If there is only one worker, its pods have nowhere
  # to go during a drain.
  ((WORKERS != 1)) || echo drain-only-node
}

# planned ARGUMENT...: runs `liftlock plan` with `--accept` for each rule that `gates_to_accept` prints
planned() {
  local name policy=()
  for name in $(gates_to_accept); do policy+=(--accept "$name"); done
  for name in $(passed_over "$TO"); do policy+=(--ignore-preflight-errors "$name"); done
  liftlock plan "$TO" "${policy[@]}" "$@"
}

# with_consent VERB ARGUMENT...: runs a verb that starts a rollout, with what this cluster must accept
with_consent() {
  local name policy=()
  for name in $(gates_to_accept); do policy+=(--accept "$name"); done
  for name in $(passed_over "$TO"); do policy+=(--ignore-preflight-errors "$name"); done
  liftlock "$@" --yes "${policy[@]}"
}

# refused RULES: dies unless exactly these rules refuse the plan. RULES is a sorted list of names,
# separated by spaces.
refused() {
  local status=0 rules
  rules=$(planned -o json | jq --raw-output '[.refusals[].rule] | unique | join(" ")') || status=$?
  [ "$rules" = "$1" ] || die "liftlock plan is refused by the gates \"$rules\" (exit status $status), not by \"$1\""
}

# liftlock_logs: saves the services' logs in $LOGS
liftlock_logs() {
  local node
  on "$COORDINATOR_ON" journalctl --no-pager --unit liftlock --unit 'liftlock-hook@*' > "$LOGS/coordinator.log" 2>&1 || true
  for node in $(nodes); do
    on "$node" journalctl --no-pager --unit liftlock-agent --unit liftlock-agent-network > "$LOGS/agent-$node.log" 2>&1 || true
    on "$node" journalctl --no-pager --unit kubelet --lines 500 > "$LOGS/kubelet-$node.log" 2>&1 || true
    on "$node" sh -c 'tail --lines 200 /var/log/pods/kube-system_*/*/*.log' > "$LOGS/pods-$node.log" 2>&1 || true
  done
}
