# shellcheck shell=bash disable=SC2034
# shellcheck source=scenarios/external-etcd.sh
. "$HERE/scenarios/external-etcd.sh"
ABOUT="the cluster is laid out as by Kubespray: programs in /usr/local/bin, its own unit and files for the kubelet, certificates in /etc/kubernetes/ssl, an external etcd, and its own CoreDNS. It is upgraded and rolled back, and then upgraded"
CERTIFICATES=/etc/kubernetes/ssl UNDONE=''
CONFIGURATION=/etc/kubernetes/kubelet-config.yaml

node_install() { # NODE VERSION
  local name
  for name in kubeadm kubelet kubectl; do on "$1" install /dev/stdin "/usr/local/bin/$name" < "$(programs "$2")/$name"; done
  on "$1" mkdir -p "$CERTIFICATES"
  on "$1" ln -s "$CERTIFICATES" /etc/kubernetes/pki
  on "$1" tee "$CONFIGURATION" << YAML
$(cluster_config none | sed -n '/^apiVersion: kubelet/,/^imageGC/p')
authentication: {x509: {clientCAFile: $CERTIFICATES/ca.crt}}
staticPodPath: /etc/kubernetes/manifests
containerRuntimeEndpoint : $CRI_SOCKET
clusterDNS: [10.96.0.10]
clusterDomain: cluster.local
rotateCertificates: true
YAML
  on "$1" tee /etc/kubernetes/kubelet.env << ENVIRONMENT
KUBE_LOG_LEVEL="--v=2"
KUBELET_ADDRESS="--node-ip=$(node_address "$1")"
KUBELET_ARGS="--config=$CONFIGURATION \\
--kubeconfig=/etc/kubernetes/kubelet.conf \\
--bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf \\
 "
ENVIRONMENT
  on "$1" tee /etc/systemd/system/kubelet.service << 'UNIT'
[Service]
EnvironmentFile=-/etc/kubernetes/kubelet.env
ExecStart=/usr/local/bin/kubelet \
    $KUBE_LOG_LEVEL \
    $KUBELET_ADDRESS \
    $KUBELET_ARGS \
    $KUBELET_CLOUDPROVIDER
Restart=always
[Install]
WantedBy=multi-user.target
UNIT
  on "$1" systemctl enable --quiet kubelet
}

check_packages() { # VERSION
  local faults=0 node name
  for node in $(nodes); do
    for name in kubeadm kubelet kubectl; do
      on "$node" cat "/usr/local/bin/$name" | cmp --quiet - "$(programs "$1")/$name" || wrong "$node: $name is not that of $1"
    done
  done
  ((faults == 0))
}

own_files() { for node in $(nodes); do on "$node" sha256sum "$CONFIGURATION" /etc/kubernetes/kubelet.env /etc/systemd/system/kubelet.service; done; }

before() {
  local node
  since 32 "$FROM" || die "a kubeadm before 1.32 cannot skip an add-on: run this with --programs"
  dns_service_renamed
  kubectl_ --namespace kube-system label deployment coredns addonmanager.kubernetes.io/mode=Reconcile
  for node in $(nodes); do offline "$node" files; done
  within 60 "all agents to report their folder" all_offline files
  { coredns_pods; own_files; } > "$LOGS/own.txt"

  on w1 tee --append "$CONFIGURATION" <<< 'containerLogMaxFiles: 1'
  rehearsed refused
  verdicts_are refused refused w1:kubelet
  verdicts_are refused not-rehearsed
  holds "any(.rehearsal[].checks[]; .file == \"$CONFIGURATION\")" < "$LOGS/refused.json" || die "another file is blamed"
  on w1 sed -i /containerLogMaxFiles/d "$CONFIGURATION"

  unmanaged_pod w1
  ! liftlock apply "$TO" --yes --on-failure roll-back-cluster --accept api-outage,drain-only-node,drain-will-halt ||
    die "the drain of w1 has not failed"
  status_is '.phase == "rolled-back"' || die "the cluster was not rolled back"
  kubectl_ --namespace kube-system rollout status daemonset kube-proxy --timeout=120s
  check_raised "$FROM" || die "the rollback has not restored $FROM"
  kubectl_ delete pod debug --grace-period=1
  within 120 "the open gates" planned
}

after() { :; }

proof() {
  [ "$(undone cp1 install-kubelet)" -ge 1 ] || echo "cp1 was not upgraded before the rollback"
  { coredns_pods; own_files; } | diff "$LOGS/own.txt" - || echo "CoreDNS or a file of the kubelet has changed"
}
