# shellcheck shell=bash disable=SC2034
ABOUT="hooks run on the coordinator, on the nodes and over HTTP: a hook that fails blocks the upgrade until it succeeds, and other hooks run before and after each node"
SEEN=/srv/hooks/seen SIGNED=yes

# The configuration of docs/guides/hooks.md.
before() {
  local node status=0
  program coordinator gate 'id --user --name > /srv/hooks/user
for file in /var/lib/liftlock-coordinator/ca/ca-key.pem /etc/liftlock/coordinator.toml; do
  ! cat "$file" > /dev/null 2>&1 || echo "$file" >> /srv/hooks/read
done
test -e /srv/hooks/go || { echo "nobody has said go"; exit 1; }'
  program coordinator record "echo \"\$LIFTLOCK_MOMENT \${LIFTLOCK_NODE:-}\" >> $SEEN"
  on coordinator tee --append /etc/liftlock/coordinator.toml << CONFIG
hook-urls = ["http://127.0.0.1:8099/ended"]
[hooks.gate]
command = ["/usr/local/sbin/gate"]
[hooks.record]
command = ["/usr/local/sbin/record"]
CONFIG
  listener
  on coordinator install -d -o liftlock-hook -g liftlock-hook /srv/hooks
  on coordinator install -D -m 0644 /dev/stdin /etc/systemd/system/liftlock-hook@.service.d/hooks.conf << 'UNIT'
[Service]
ReadWritePaths=/srv/hooks
UNIT
  on coordinator systemctl daemon-reload
  on coordinator systemctl restart liftlock
  for node in $(nodes); do
    program "$node" mark 'echo "$LIFTLOCK_MOMENT $(kubelet --version)" >> /var/lib/mark.log'
    on "$node" tee --append /etc/liftlock/agent.toml << CONFIG
[hooks.mark]
command = ["/usr/local/sbin/mark"]
CONFIG
    on "$node" systemctl restart liftlock-agent
  done
  within 60 "the agents of all nodes to connect again" agents_connected
  wanted absent | on coordinator install -m 0644 /dev/stdin /srv/plan.yaml
  liftlock plan -f /srv/plan.yaml -o json > "$LOGS/unknown.json" || status=$?
  ((status == 3)) || die "a plan with a hook that no node has was not refused (exit status $status)"
  holds 'any(.refusals[]; .rule == "unknown-hook")' < "$LOGS/unknown.json" || die "a hook that no node has is not refused as unknown-hook: see $LOGS/unknown.json"
  wanted mark | on coordinator install -m 0644 /dev/stdin /srv/plan.yaml
}

shown() { liftlock plan -f /srv/plan.yaml; }
begun() { liftlock apply -f /srv/plan.yaml --yes; }

fault() {
  within 120 "status to show which hook blocks the plan" held_by_gate
  liftlock history -o json | holds 'all(.[]; .kind != "lease-granted")' || die "a lease was granted although a hook fails"
  on coordinator touch /srv/hooks/go
}

proof() {
  local cp1=${PREFIX}cp1 w1=${PREFIX}w1 node seen
  [ "$(on coordinator cat /srv/hooks/user)" = liftlock-hook ] || echo "the coordinator's hook did not run as liftlock-hook"
  on coordinator test ! -e /srv/hooks/read || echo "the coordinator's hook could read $(on coordinator sort --unique /srv/hooks/read)"
  seen=$(on coordinator paste --serial --delimiters=, "$SEEN")
  [ "$seen" = "before-plan ,before-node $cp1,after-node $cp1,before-node $w1,after-node $w1" ] || echo "the coordinator's hook was called: $seen"
  for node in $(nodes); do
    seen=$(on "$node" paste --serial --delimiters=, /var/lib/mark.log)
    [ "$seen" = "before-node Kubernetes $FROM,after-node Kubernetes $TO" ] || echo "the hook of $node was called: $seen"
  done
  within 60 "the request at the end of the plan" on coordinator test -s /srv/told
  seen=$(on coordinator cat /srv/told)
  jq --exit-status --slurp --arg to "$TO" 'length == 1 and (.[0] | .moment == "after-plan" and .outcome == "raised" and .toVersion == $to)' <<< "$seen" > /dev/null ||
    echo "the request at the end of the plan was: $seen"
  jq --exit-status '[.[] | select(.kind == "hook-failed")] | length == 1' "$LOGS/history.json" > /dev/null || echo "the history does not have exactly one failed hook"
}

# The reason must have the hook's name and the hook's own output.
held_by_gate() { status_is '(.phase | IN("preparing", "running")) and (.reason | names("gate") and names("nobody has said go"))'; }

# program NODE NAME LINE: installs a shell script with this one line in /usr/local/sbin on the node
program() { printf '#!/bin/sh\n%s\n' "$3" | on "$1" install -m 0755 /dev/stdin "/usr/local/sbin/$2"; }

# wanted NAME: prints an UpgradePlan in which the nodes call the hook NAME
wanted() {
  cat << PLAN
apiVersion: liftlock.dev/v1
kind: UpgradePlan
metadata: {name: with-hooks}
spec:
  toVersion: $TO
  policy:
    accepted: [$(gates_to_accept | paste --serial --delimiters=,)]
    ignorePreflightErrors: [$(passed_over "$TO" | paste --serial --delimiters=,)]
  hooks:
    beforePlan: [{name: gate, on: coordinator}, {name: record, on: coordinator}]
    beforeNode: [{name: record, on: coordinator}, {name: $1, on: node}]
    afterNode: [{name: $1, on: node}, {name: record, on: coordinator}]
    afterPlan: [{url: "http://127.0.0.1:8099/ended"}]
PLAN
}

# listener: appends the body of each request to /srv/told and answers with 204
listener() {
  program coordinator listener 'length=0
while read -r line; do
  line=$(printf %s "$line" | tr -d "\r" | tr "[:upper:]" "[:lower:]")
  case $line in content-length:*) length=${line#*:} ;; "") break ;; esac
done
head --bytes "$((length))" >> /srv/told
printf "HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n"'
  on coordinator install -m 0644 /dev/stdin /etc/systemd/system/listener.socket << 'UNIT'
[Socket]
ListenStream=127.0.0.1:8099
Accept=yes
UNIT
  on coordinator install -m 0644 /dev/stdin /etc/systemd/system/listener@.service << 'UNIT'
[Service]
ExecStart=/usr/local/sbin/listener
StandardInput=socket
UNIT
  on coordinator systemctl daemon-reload
  on coordinator systemctl start listener.socket
}
