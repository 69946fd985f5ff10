# shellcheck shell=bash disable=SC2034
ABOUT="three coordinators share an etcd: the leader's machine dies for good during kubeadm upgrade apply, and then its successor freezes and wakes"

# In the order in which they lead. Each machine also has a member of the coordinators' etcd. The
# operator's commands run on the last machine.
COORDINATORS=(coordinator2 coordinator3 coordinator)
CREDENTIALS=/etc/liftlock/etcd

# addresses TEMPLATE: the template for each machine, with its address for each @, joined by commas
addresses() {
  local name
  for name in "${COORDINATORS[@]}"; do echo "${1//@/$(node_address "$name")}"; done | paste -sd,
}

coordinator_start() {
  local name file
  file=$(artifact COORDINATOR_DEB 'target/debian/liftlock_*_amd64.deb')
  for name in "${COORDINATORS[@]}"; do
    machine "$name"
    docker cp "$file" "$PREFIX$name:/srv/liftlock.deb"
    on "$name" apt-get install --yes /srv/liftlock.deb
  done
  credentials_make
  for name in "${COORDINATORS[@]}"; do
    on coordinator tar -c -C /srv etcd | on "$name" tar -x -C /etc/liftlock
    on "$name" chown -R root:liftlock "$CREDENTIALS"
    on "$name" chmod -R u=rwX,g=rX,o= "$CREDENTIALS"
    member_start "$name"
  done
  local running=0
  for name in "${COORDINATORS[@]}"; do
    on "$name" tee --append /etc/liftlock/coordinator.toml << CONFIG
names = [$(addresses '"@"')]
store = "etcd://$(addresses @)"
metrics-listen = "127.0.0.1:7446"
CONFIG
    on "$name" liftlock init
    running=$((running + 1))
    reports "$name" "liftlock_coordinators $running"
  done
}

# credentials_make: makes a CA, one certificate for etcd's members and clients, and the secret
credentials_make() {
  # shellcheck disable=SC2016 # the shell on the machine expands this
  on coordinator bash -euc '
    mkdir /srv/etcd
    cd /srv/etcd
    openssl req -x509 -newkey rsa:2048 -nodes -days 365 -subj /CN=etcd-ca -keyout ../ca-key.pem -out ca.pem
    openssl req -x509 -CA ca.pem -CAkey ../ca-key.pem -newkey rsa:2048 -nodes -days 365 -subj /CN=liftlock \
      -extensions usr_cert -addext "subjectAltName=$0" -addext extendedKeyUsage=serverAuth,clientAuth \
      -keyout key.pem -out cert.pem
    openssl rand -hex 32 > secret' "$(addresses IP:@)"
}

member_start() { # MACHINE
  local own
  own=$(node_address "$1")
  etcd_program | on "$1" install -m 0755 /dev/stdin /usr/local/bin/etcd
  on "$1" systemd-run --unit=etcd /usr/local/bin/etcd --name="$own" --data-dir=/var/lib/etcd \
    --initial-cluster="$(addresses @=http://@:2380)" --{listen,initial-advertise}-peer-urls="http://$own:2380" \
    --{listen,advertise}-client-urls="https://$own:2379" --client-cert-auth \
    --trusted-ca-file="$CREDENTIALS/ca.pem" --cert-file="$CREDENTIALS/cert.pem" --key-file="$CREDENTIALS/key.pem"
}

# reports MACHINE LINE: waits until the coordinator's metrics have this line. The loop runs on the
# machine, because `within` is too coarse to time a take-over.
reports() {
  # shellcheck disable=SC2016 # the shell on the machine expands this
  on "$1" timeout 60 sh -c 'until curl --silent --noproxy "*" http://127.0.0.1:7446/metrics | grep --quiet "^$0"; do sleep 0.2; done' "$2" ||
    die "the metrics of $1 never had $2"
}

# takes_over MACHINE COMMAND...: causes a fault with the command, and notes how many seconds pass
# until the machine leads. Returns when the agents have found it.
takes_over() {
  local began
  reports "$1" "liftlock_leader 0"
  began=${EPOCHREALTIME/./}
  "${@:2}"
  reports "$1" "liftlock_leader 1"
  printf '%s\n' "$(as_seconds $((${EPOCHREALTIME/./} - began)))" >> "$LOGS/take-overs.txt"
  within 60 "the agents to connect to $1" agents_connected
}

leader_dies() {
  docker kill "${PREFIX}coordinator2"
  kubeadm_upgrade_pid cp1 || die "kubeadm upgrade apply had ended before the leader died"
}

successor_gets() { on coordinator3 systemctl kill --signal "$1" liftlock; } # SIGNAL

before() {
  : > "$LOGS/take-overs.txt"
  reports coordinator2 "liftlock_leader 1"
}

fault() {
  kubeadm_upgrades cp1 kubeadm-upgrade-apply
  takes_over coordinator3 leader_dies
  status_is '.phase == "running"' || die "the upgrade did not run any more when the successor was to freeze"
  takes_over coordinator successor_gets STOP
  successor_gets CONT
  reports coordinator3 "liftlock_leader 0"
  reports coordinator "liftlock_coordinators 2"
}

figures() { jq --slurp --compact-output '{take_over_s: .}' "$LOGS/take-overs.txt"; }

proof() {
  local node
  on coordinator3 journalctl --no-pager --unit liftlock --unit etcd > "$LOGS/coordinator3.log" 2>&1
  figures | holds '.take_over_s | length == 2 and max <= 15' || echo "there were not two take-overs within 15 s: $(figures)"
  [ "$(lease_resumed cp1)" -ge 1 ] || echo "the lease was not resumed"
  for node in $(nodes); do
    [ "$(leases_of "$node")" = 1 ] || echo "$node did not have exactly one lease"
  done
  [ "$(on cp1 sh -c 'ls -d /etc/kubernetes/tmp/kubeadm-backup-manifests-* | wc -l')" = 1 ] || echo "kubeadm ran more than once"
  [ "$(on coordinator3 systemctl show --property NRestarts --value liftlock)" = 0 ] || echo "the woken coordinator was restarted"
  { liftlock doctor -o json || true; } |
    holds 'any(.checks[]; .check == "leader" and .state == "ok" and (.finding | names($woken)))' --arg woken "${PREFIX}coordinator3" ||
    echo "liftlock doctor does not list the woken coordinator"
}
