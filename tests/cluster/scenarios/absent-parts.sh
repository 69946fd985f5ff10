# shellcheck shell=bash disable=SC2034
ABOUT="a program other than kube-proxy forwards traffic to Services, and the key of the cluster's CA is not on the control plane: the upgrade adds no kube-proxy, and leaves the certificates of this CA as they are"
KUBE_PROXY=''

before() {
  local forwarder=$LOGS/forwarder.json
  # kube-proxy is replaced with a copy named "forwarder". Under that name, kubeadm does not
  # recognise the copy's objects.
  kubectl_ --namespace kube-system get configmap/kube-proxy daemonset/kube-proxy -o json | jq '
    .items[] |= ({apiVersion, kind, metadata: {name: "forwarder", namespace: "kube-system"}, data, spec} | with_entries(select(.value != null)))
    | (.items[] | select(.spec).spec) |= (.selector.matchLabels = {app: "forwarder"} | .template.metadata.labels = {app: "forwarder"}
      | (.template.spec.volumes[] | select(.configMap).configMap.name) = "forwarder")' > "$forwarder"
  kubectl_ --namespace kube-system delete --cascade=foreground configmap/kube-proxy daemonset/kube-proxy
  kubectl_ apply --filename - < "$forwarder"
  kubectl_ --namespace kube-system rollout status daemonset forwarder --timeout=120s
  on cp1 mv "$CERTIFICATES/ca.key" /srv/ca.key
  # Without the CA's key, the controller manager must not sign certificates. So kubeadm writes the
  # controller manager's manifest again, now with signing turned off.
  on cp1 kubeadm init phase control-plane controller-manager --config /srv/kubeadm.yaml
  within 120 "the controller manager without the key" on cp1 pgrep --full -- '--cluster-signing-key-file= '
  certificates > "$LOGS/certificates.txt"
}

certificates() { on cp1 sha256sum "$CERTIFICATES/apiserver.crt" "$CERTIFICATES/apiserver-kubelet-client.crt"; }

proof() {
  local kind
  for kind in configmap daemonset; do
    is_gone "$kind" kube-proxy --namespace kube-system || echo "kubeadm has added the $kind kube-proxy"
  done
  diff "$LOGS/certificates.txt" <(certificates) || echo "certificates were replaced, although their CA's key is not there"
}
