# shellcheck shell=bash disable=SC2034
ABOUT="operators edited manifests, a kubelet's configuration, CoreDNS and kube-proxy by hand, and a program writes to /data all the time: the plan says that all edits are kept, and the upgrade keeps them and changes nothing else"

before() {
  since 32 "$FROM" || die "a kubeadm before 1.32 does not keep all edits: run this with --programs"
  local manifests=/etc/kubernetes/manifests
  # Edit the Kubernetes objects first and the static pod manifests afterwards. The edit of etcd's
  # manifest restarts etcd, and the API server is then briefly unavailable.
  kubectl_ --namespace kube-system set resources deployment coredns --limits=memory=300Mi
  kubectl_ --namespace kube-system patch deployment coredns --patch '{"spec": {"revisionHistoryLimit": 4, "template": {"spec": {
    "terminationGracePeriodSeconds": 7, "volumes": [{"name": "zones", "configMap": {"name": "zones", "optional": true}}],
    "containers": [{"name": "coredns", "volumeMounts": [{"name": "zones", "mountPath": "/zones"}]}]}}}}'
  kubectl_ --namespace kube-system patch deployment coredns --type json \
    --patch '[{"op": "replace", "path": "/spec/template/spec/containers/0/ports/1/name", "value": "own-tcp"}]'
  kubectl_ --namespace kube-system scale deployment coredns --replicas=3
  change_map coredns '.data.Corefile |= sub("cache 30"; "cache 60")'
  change_map kube-proxy '.data["config.conf"] |= sub("metricsBindAddress: .*"; "metricsBindAddress: 0.0.0.0:10249")'
  # kube-proxy reads its configuration only at its start.
  kubectl_ --namespace kube-system delete pods --selector k8s-app=kube-proxy
  # The kubelet ignores subfolders of the manifest folder.
  on cp1 sh -c 'cp -r "$0" /srv/old && mv /srv/old "$0/old"' "$manifests"
  on cp1 sed -i "s/^    - --name=.*/&\n    - --quota-backend-bytes=8589934592/
    s/failureThreshold: 8/failureThreshold: 9/
    s|--listen-metrics-urls=.*|&,http://$(node_address cp1):2381|" "$manifests/etcd.yaml"
  # NO_PROXY matches every address. Otherwise the controller manager would try to reach the API
  # server through the proxy.
  on cp1 sed -i 's|^    image: .*|    env:\n    - {name: HTTPS_PROXY, value: "http://proxy.invalid:3128"}\n    - {name: NO_PROXY, value: "*"}\n&|' \
    "$manifests/kube-controller-manager.yaml"
  on cp1 sed -i 's/--bind-address=127.0.0.1/--bind-address=0.0.0.0/' "$manifests/kube-scheduler.yaml"
  on w1 sed -i '$a maxPods: 250' /var/lib/kubelet/config.yaml
  on w1 systemctl restart kubelet
  # Operators sometimes copy admin.conf to a worker. Liftlock must still treat that node as a
  # worker.
  on cp1 cat /etc/kubernetes/admin.conf | on w1 install -m 0600 /dev/stdin /etc/kubernetes/admin.conf
  counter_start
  within 180 "every edit to take effect" all_hold
  logged cluster-ready cluster_ready
  within 180 "the gates to open" planned
  planned -o json > "$LOGS/customised.json"
  [ "$(jq --raw-output '[.edits[] | "\(.setting) \(.fate)"] | sort | join(", ")' "$LOGS/customised.json")" = "$EDITS" ] ||
    die "the plan does not say that every edit is kept: see $LOGS/customised.json"
  state > "$LOGS/state-before.txt"
  # New kube-proxy pods can interrupt the app for a moment. Restart the client, so that only
  # requests from now on are counted.
  client_stop > /dev/null 2>&1
  client_start > /dev/null
}
EDITS="--bind-address kept, --listen-metrics-urls kept, --quota-backend-bytes kept, env[HTTPS_PROXY] kept, env[NO_PROXY] kept, livenessProbe.failureThreshold kept, maxPods kept, ports kept, resources.limits.memory kept, revisionHistoryLimit kept, terminationGracePeriodSeconds kept, volumeMounts[/zones] kept, volumes[zones] kept"

# change_map NAME FILTER: changes a ConfigMap in kube-system with jq
change_map() {
  kubectl_ --namespace kube-system get configmap "$1" -o json | jq "$2" | kubectl_ replace --filename -
}

# counter_start: starts a program on w1 that keeps a counter in a file. The program notices if
# another process changes the file.
counter_start() {
  on w1 install -m 0755 /dev/stdin /usr/local/bin/count << 'PROGRAM'
#!/bin/sh
mkdir -p /data/queue
offset=0
echo "$offset" > /data/queue/offset
while sleep 0.1; do
  found=$(cat /data/queue/offset)
  [ "$found" = "$offset" ] || echo "/data/queue/offset was $found and not $offset" >> /data/queue/overwritten
  offset=$((offset + 1))
  echo "$offset" > /data/queue/offset
done
PROGRAM
  on w1 systemd-run --unit=count /usr/local/bin/count
}

# settings: prints the current value of each setting that the operator has edited
settings() {
  kubectl_ get node "${PREFIX}w1" -o 'jsonpath={.status.capacity.pods}{" pods on w1\n"}'
  on cp1 curl --silent --fail "http://$(node_address cp1):2381/metrics" | grep '^etcd_server_quota_backend_bytes'
  on cp1 curl --silent --fail --insecure "https://$(node_address cp1):10259/healthz" && echo " says the scheduler to others"
  on cp1 curl --silent --fail "http://$(node_address w1):10249/proxyMode" && echo " says kube-proxy to others"
  kubectl_ --namespace kube-system get deployment coredns \
    -o 'jsonpath={.spec.template.spec.containers[0].resources.limits.memory}{" for each of "}{.spec.replicas}{" CoreDNS pods\n"}'
  kubectl_ --namespace kube-system get deployment coredns -o 'jsonpath={..mountPath}' | grep -o /zones
  kubectl_ --namespace kube-system get deployment coredns -o 'jsonpath={..terminationGracePeriodSeconds}{" s; "}{.spec.revisionHistoryLimit}{" revisions; "}{..ports[0:2].name}{"\n"}'
  on cp1 grep -o 'failureThreshold: 9' /etc/kubernetes/manifests/etcd.yaml
  kubectl_ --namespace kube-system get configmap coredns -o 'jsonpath={.data.Corefile}' | grep -o 'cache [0-9]*'
  on cp1 sh -c 'tr "\0" "\n" < "/proc/$(pgrep --oldest kube-controller)/environ" | grep _PROXY | sort'
}
HOLDING='250 pods on w1
etcd_server_quota_backend_bytes 8.589934592e+09
ok says the scheduler to others
iptables says kube-proxy to others
300Mi for each of 3 CoreDNS pods
/zones
7 s; 4 revisions; dns own-tcp
failureThreshold: 9
cache 60
HTTPS_PROXY=http://proxy.invalid:3128
NO_PROXY=*'
all_hold() { [ "$(settings)" = "$HOLDING" ]; }

proof() {
  local written=$KUBEADMS
  # After a rollback nothing may differ, because a rollback also undoes kubeadm's changes.
  [ "$END" = raised ] || written=''
  diff <(echo "$HOLDING") <(settings) || echo "an edit is lost"
  state > "$LOGS/state-after.txt"
  state_differs "$LOGS/state-before.txt" "$LOGS/state-after.txt" "$written"
  on w1 sh -c 'systemctl is-active --quiet count || echo "the program that writes to /data has ended"; find /data/queue -name overwritten -exec cat {} +'
  on cp1 sh -c 'cd /etc/kubernetes/tmp/liftlock-*/ && grep -q "cache 60" configmaps/coredns.yaml && grep -q 300Mi workloads/coredns.json' ||
    echo "the backup does not contain the edited objects"
}
