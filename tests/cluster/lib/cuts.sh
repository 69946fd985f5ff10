# shellcheck shell=bash
# Cuts the power right after chosen writes, and checks what the API has confirmed meanwhile.

shopt -s extglob

# The folders in which writes are seen.
WATCHED=(etc/kubernetes{,/manifests,/pki,/tmp} usr/bin var/cache/apt/archives var/lib/{kubelet,dpkg/updates,apt/lists}
  var/lib/containerd/io.containerd.metadata.v1.bolt)

# is_write KIND NODE EVENT: whether an event of inotify, such as "CLOSE_WRITE etc/x", is of this kind
is_write() {
  case "$1 $3" in
    "lists MOVED_TO var/lib/apt/lists/"* | "download MOVED_TO var/cache/apt/archives/"*.deb) ;;
    "backup CREATE,ISDIR etc/kubernetes/tmp/liftlock-"* | "dpkg MOVED_TO var/lib/dpkg/updates/"*) ;;
    "kubeadm MOVED_TO usr/bin/kubeadm" | "kubelet MOVED_TO usr/bin/kubelet") ;;
    "key "@(CLOSE_WRITE*|MOVED_TO)" etc/kubernetes/pki/"[a-z]*.@(key|crt)) ;;
    "kubeconfig "@(CLOSE_WRITE*|MOVED_TO)" etc/kubernetes/"*.conf) ;;
    "manifest MOVED_TO etc/kubernetes/manifests/"*.yaml) ;;
    "kubelet-config "@(CLOSE_WRITE*|MOVED_TO)" var/lib/kubelet/config.yaml") ;;
    "image MODIFY "*/meta.db)
      find "$DISKS/$2"/var/lib/containerd/*.overlayfs/snapshots/*/fs/usr/local/bin -name 'kube-*' -cnewer "$DISKS/$2/var/synced" -print -quit | grep --quiet . ;;
    *) return 1 ;;
  esac
}

writes_of() { # NODE
  on_disk "$1" "inotifywait --monitor --quiet --event close_write,moved_to,create,modify --exclude 'dpkg-new$' --format '%e $1/%w%f' \
    \$(ls -dp ${WATCHED[*]} 2> /dev/null)"
}

kill_tree() { # PID
  local child children
  children=$(pgrep --parent "$1") || true
  kill "$1" 2> /dev/null || true
  for child in $children; do kill_tree "$child"; done
}

# cut_after_write NODE:KIND:N...: waits until one of these nodes has made its Nth write of that kind, cuts
# its power, and sets CUT to that argument. Sets it to nothing if $STATE/no-more-cuts appears first.
cut_after_write() {
  local events watcher event path point node kind nth
  local -A freezers=() seen=()
  for point in "$@"; do freezers[${point%%:*}]=''; done
  for node in "${!freezers[@]}"; do freezers[$node]=$(freezer_of "$node"); done
  exec {events}< <(for node in "${!freezers[@]}"; do writes_of "$node" & done; wait)
  watcher=$! CUT=''
  while [[ -z $CUT && ! -e $STATE/no-more-cuts ]]; do
    read -r -t 1 -u "$events" event path || { (($? > 128)) || die "inotifywait has ended"; continue; }
    for point in "$@"; do
      node=${point%%:*} kind=${point#*:} nth=${point##*:}
      if [[ $path == "$node"/* ]] && is_write "${kind%:*}" "$node" "$event ${path#*/}" && ((++seen[$point] == nth)); then
        freeze "$node" "${freezers[$node]}"
        CUT=$point
        break
      fi
    done
  done
  kill_tree "$watcher"
  exec {events}<&-
  [ -z "$CUT" ] || power_cut "${DURING:-upgrade} ${kind%:*} /${path#*/}" "$node"
}

# cut_inside_write NODE FILE [NODE...]: cuts the power of these nodes after the running kubeadm on the
# first has written the file, and before the agent can sync it. That node needs ext4: XFS writes a truncated
# file out as soon as any reader closes it, and only ext4 has an option against that.
cut_inside_write() {
  local pid tracer freezer end=$((SECONDS + 300))
  freezer=$(freezer_of "$1")
  pid=$(kubeadm_upgrade_pid "$1") || die "kubeadm upgrade does not run on $1"
  mount -o remount,noauto_da_alloc "$DISKS/$1"
  : > "$LOGS/strace.txt"
  strace --follow-forks --attach "$pid" --output "$LOGS/strace.txt" --string-limit 0 --trace-path "$2" \
    --trace write --inject write:delay_exit=300s &
  tracer=$!
  # `within` asks only once a second, and any sync on the node in that time would save the file.
  until [[ $(< "$LOGS/strace.txt") == *DELAYED* ]]; do
    ((SECONDS < end)) || die "kubeadm on $1 has not written $2"
    sleep 0.01
  done
  freeze "$1" "$freezer"
  # Otherwise strace would sit out the delay, and the killed kubeadm could not exit.
  kill -KILL "$tracer"
  wait "$tracer" || true
  power_cut "upgrade inside $2" "$1" "${@:3}"
  jq --exit-status --slurp --arg file "${2#/}" 'any(.[].damaged[]; . == $file)' "$LOGS/cuts.jsonl" || die "the cut has not damaged $2"
}

# writer_start: creates a ConfigMap every second, and logs the time and name of each that the API confirms
writer_start() {
  kubectl_ create namespace writes
  # shellcheck disable=SC2016 # the shell in the container expands this
  container writer --volume "$STATE/keys:/srv/keys:ro" --entrypoint bash "$NODE_IMAGE" -c '
    for ((n = 0; ; n++)); do
      curl --silent --fail --max-time 3 --output /dev/null --cacert /srv/keys/ca.crt --cert /srv/keys/admin.pem \
        --json "{\"metadata\": {\"name\": \"n$n\"}}" "https://$0/api/v1/namespaces/writes/configmaps" && echo "[$EPOCHSECONDS, \"n$n\"]"
      sleep 1
    done' "$(api_endpoint)"
}

# check_cuts COUNT: checks that the power was cut this often, that files were damaged, and that no
# confirmed write is lost
check_cuts() {
  docker logs "${PREFIX}writer" > "$LOGS/writes.jsonl"
  kubectl_ --namespace writes get configmaps -o json |
    jq --raw-output --argjson count "$1" --slurpfile writes "$LOGS/writes.jsonl" --slurpfile cuts "$LOGS/cuts.jsonl" '
      ([$writes[][1]] - [.items[].metadata.name] | select(length > 0) | "\(length) confirmed writes are lost"),
      (select($writes[0][0] > $cuts[0].at or $writes[-1][0] < $cuts[-1].boot) | "the writes do not span the cuts"),
      ($cuts | select(length < $count) | "the power was cut only \(length) times"),
      (select([$cuts[].damaged[]] == []) | "no cut has damaged a file")'
}

# cut_figures: the time of the API counts from each boot to the next confirmed write
cut_figures() {
  jq --null-input --compact-output --slurpfile writes "$LOGS/writes.jsonl" --slurpfile cuts "$LOGS/cuts.jsonl" '
    {cuts: ($cuts | length), damaged_files: ([$cuts[].damaged[]] | length), confirmed_writes: ($writes | length),
     api_back_max_s: ([$cuts[].boot as $boot | first($writes[][0] | select(. >= $boot)) - $boot] | max)}'
}
