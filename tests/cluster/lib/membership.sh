# shellcheck shell=bash
# Replaces a node with another machine, and checks the result.

# replace_ OLD NEW ARGUMENT...
replace_() {
  local check ignored=()
  for check in Swap $(passed_over "$FROM"); do ignored+=(--ignore-preflight-errors "$check"); done
  liftlock replace "$(named "$1")" --with "$(named "$2")" "${ignored[@]}" "${@:3}"
}

# let_in: prints the secrets of the bootstrap tokens that Liftlock created for joining machines. The
# cluster keeps these tokens for a while.
let_in() {
  kubectl_ --namespace kube-system get secrets --field-selector type=bootstrap.kubernetes.io/token -o json |
    jq --raw-output '.items[] | select(.data.description // "" | @base64d | contains("Liftlock")) | .data["token-secret"] | @base64d'
}

# keeps_secrets: searches for leaked secrets of Liftlock's bootstrap tokens, and prints where it
# finds them. Searches the systemd journals, the files of the coordinator and the agents, and the
# output that the operator sees.
keeps_secrets() {
  local node secret
  secret=$(let_in)
  [ -n "$secret" ] || echo "the cluster has no bootstrap token of Liftlock"
  for secret in $secret; do
    no_file_has "$secret" coordinator /var/lib/liftlock-coordinator || echo "the coordinator's files contain the secret of a bootstrap token"
    lacks "$secret" on coordinator journalctl --quiet || echo "the coordinator's journal contains the secret of a bootstrap token"
    lacks "$secret" cat "$LOGS"/{apply.log,plan.txt} || echo "the operator's output contains the secret of a bootstrap token"
    for node in $(nodes); do
      no_file_has "$secret" "$node" /var/lib/liftlock || echo "the agent's files on $node contain the secret of a bootstrap token"
      lacks "$secret" on "$node" journalctl --quiet || echo "the journal of $node contains the secret of a bootstrap token"
    done
  done
}

# no_file_has TEXT MACHINE FOLDER: grep exits with 1 only if it has read everything and found nothing
no_file_has() { on "$2" sh -c 'grep --recursive --quiet --text -- "$0" "$1"; [ $? = 1 ]' "$1" "$3"; }

# has_no_node NODE
has_no_node() { is_gone node "$(named "$1")"; }
