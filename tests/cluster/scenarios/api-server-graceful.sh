# shellcheck shell=bash disable=SC2034
ABOUT="the API server has a shutdown delay and buffers its audit log: the plan says that it is not stopped early, it serves during the delay, and every confirmed write is in the audit log"
AUDIT=/var/log/graceful DELAY=20

before() {
  since 27 "$FROM" || die "an API server before 1.27 cannot end its watches in time: run this with --programs"
  on cp1 install -D -m 0644 /dev/stdin "$AUDIT/policy.yaml" << 'POLICY'
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- {level: Metadata, verbs: [create], namespaces: [graceful], resources: [{resources: [configmaps]}]}
POLICY
  kubectl_ create namespace graceful
  # Events wait up to 10 s in the buffer, so a killed server loses some. Open watches must end early,
  # or the kubelet itself kills the server after 30 s.
  local flags
  flags=$(printf '\\n    - --%s' "shutdown-delay-duration=${DELAY}s" shutdown-watch-termination-grace-period=2s \
    "audit-policy-file=$AUDIT/policy.yaml" "audit-log-path=$AUDIT/audit.log" audit-log-mode=batch \
    audit-log-batch-max-size=1000 audit-log-batch-max-wait=10s)
  # The liveness probe fails while etcd restarts. If that takes 80 s, the kubelet stops the server
  # before kubeadm replaces it, and the delay cannot be measured. So the probe gets more time.
  # sed's temporary file must not be in the folder that the kubelet watches.
  on cp1 sh -c 'sed "$1" "$0" > /etc/kubernetes/edited && chmod 600 /etc/kubernetes/edited && mv /etc/kubernetes/edited "$0"' \
    /etc/kubernetes/manifests/kube-apiserver.yaml "s|^    - kube-apiserver\$|&$flags|
    s|failureThreshold: 8|failureThreshold: 30|
    s|^    volumeMounts:|&\n    - {name: audit, mountPath: $AUDIT}|
    s|^  volumes:|&\n  - {name: audit, hostPath: {path: $AUDIT}}|"
  within 180 "the edited API server to start" on cp1 pgrep --full '^kube-apiserver .*--audit-log-mode=batch'
  within 180 "the edited API server to be ready" api_server_is_ready cp1
  logged cluster-ready cluster_ready
  within 180 "the gates to open" planned
  planned -o json > "$LOGS/graceful.json"
  holds '[.forecast.graceful_api_servers[]? | [.node, .reason]] | unique ==
    [[$node, "buffered-audit"], [$node, "shutdown-settings"]]' --arg node "$(named cp1)" < "$LOGS/graceful.json" ||
    die "the plan does not say why the API server is not stopped early: see $LOGS/graceful.json"
  writer_start
  within 60 "the first write" on cp1 test -s "$AUDIT/confirmed"
  # Count only the requests during the upgrade.
  client_stop > /dev/null 2>&1
  client_start > /dev/null
}

# writer_start: starts a program on cp1 that creates ConfigMaps until the API server of the old
# version is gone. For each confirmed write, it notes the name, and for how many seconds the manifest
# has had the new version.
writer_start() {
  on cp1 install -m 0755 /dev/stdin /usr/local/bin/write << 'PROGRAM'
#!/bin/bash
server=$1 folder=$2 version=$3 replaced='' old=''
sed -nE 's/^ *client-(certificate|key)-data: //p' /etc/kubernetes/admin.conf |
  while read -r part; do base64 --decode <<< "$part"; done | install -m 0600 /dev/stdin /run/write.pem
for ((number = 1; ; number++)); do
  if [ -z "$replaced" ] && grep -qs "/kube-apiserver:$version" /etc/kubernetes/manifests/kube-apiserver.yaml; then
    replaced=$SECONDS old=$(pgrep --exact --oldest kube-apiserver)
  fi
  [ -z "$replaced" ] || [ -e "/proc/${old:-none}" ] || exit 0
  curl --silent --fail --max-time 2 --output /dev/null --cacert /etc/kubernetes/pki/ca.crt --cert /run/write.pem \
    --header 'Content-Type: application/json' --data "{\"metadata\": {\"name\": \"write-$number\"}}" \
    "$server/api/v1/namespaces/graceful/configmaps" &&
    echo "write-$number $((SECONDS - ${replaced:-$SECONDS}))" >> "$folder/confirmed"
  sleep 0.5
done
PROGRAM
  on cp1 systemd-run --unit=write /usr/local/bin/write "https://$(node_address cp1):6443" "$AUDIT" "$TO"
}

proof() {
  local served missing
  on cp1 cat "$AUDIT/confirmed" > "$LOGS/confirmed.txt"
  on cp1 cat "$AUDIT/audit.log" > "$LOGS/audit.log"
  served=$(awk 'END { print $2 + 0 }' "$LOGS/confirmed.txt")
  # The writer can notice the new manifest one request late, and its last request can fail.
  ((served >= DELAY - 5)) || echo "the old API server served only $served s of its delay of $DELAY s"
  missing=$(comm -23 <(cut -d' ' -f1 "$LOGS/confirmed.txt" | sort) <(jq --raw-output .objectRef.name "$LOGS/audit.log" | sort) | wc -l)
  ((missing == 0)) || echo "$missing confirmed writes are not in the audit log"
}
