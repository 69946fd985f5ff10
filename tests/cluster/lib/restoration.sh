# shellcheck shell=bash
# Damages etcd, and restores it with exactly the commands that `liftlock etcd restore` prints.

no_etcd_runs() { lacks . on "$1" crictl ps --quiet --name '^etcd$'; }

# etcd_ruined NODE COMMAND...: stops etcd, damages its data with the command, and starts etcd again
etcd_ruined() {
  local node=$1
  shift
  on "$node" mv /etc/kubernetes/manifests/etcd.yaml /srv/etcd.yaml
  within 120 "etcd on $node to stop" no_etcd_runs "$node"
  on "$node" "$@"
  on "$node" mv /srv/etcd.yaml /etc/kubernetes/manifests/etcd.yaml
}

# etcds_tools_hidden NODE..., etcds_tools_back NODE...: hide etcdctl on the nodes, and put it back.
# Scenarios hide etcdctl because most real nodes have it only in etcd's image. Afterwards they put
# it back, because the checks need it on the node.
etcds_tools_hidden() { local node; for node in "$@"; do on "$node" mv /usr/bin/etcdctl /srv/etcdctl; done; }
etcds_tools_back() { local node; for node in "$@"; do on "$node" mv /srv/etcdctl /usr/bin/etcdctl; done; }

# followed FILE COMMAND...: runs the instructions that `liftlock etcd restore -o json` printed into
# FILE. COMMAND must succeed after each instruction.
followed() {
  local file=$1 instruction node words
  shift
  holds 'any(.stages[].instructions[]; true) and all(.stages[]; .node != null and all(.instructions[]; .run != null))' < "$file" ||
    die "liftlock etcd restore has printed no instruction, or one without a command"
  while IFS= read -r -u 3 instruction; do
    node=$(jq --raw-output .node <<< "$instruction")
    mapfile -t words < <(jq --raw-output '.run[]' <<< "$instruction")
    echo "$node: ${words[*]}"
    case $(jq --raw-output .until <<< "$instruction") in
      null) on "${node#"$PREFIX"}" "${words[@]}" < /dev/null ;;
      succeeds) within 300 "${words[*]} on $node" on "${node#"$PREFIX"}" "${words[@]}" ;;
      prints-nothing) within 300 "${words[*]} on $node to print nothing" says_nothing "${node#"$PREFIX"}" "${words[@]}" ;;
      *) die "unknown instruction: $instruction" ;;
    esac
    "$@"
  done 3< <(jq --compact-output '.stages[] | .node as $node | .instructions[] | {node: $node} + .' "$file")
}

says_nothing() { local said; said=$(on "$@" 2>&1) && [ -z "$said" ]; }
