# shellcheck shell=bash disable=SC2034
ABOUT="the new kubelet, then the API server, then another node's new kube-proxy do not start. The status quotes each error, the worker waits, and the upgrade ends once they are repaired"
# kube-proxy is down for minutes.
APP_MAY_FAIL=yes

fault() {
  local proxy
  reaches cp1 install-kubelet
  on cp1 tee /etc/default/kubelet <<< KUBELET_EXTRA_ARGS=--no-such-flag
  on cp1 mv "$CERTIFICATES/apiserver.key" /srv/
  proxy=$(on w1 sh -c 'find /var/lib/containerd -name kube-proxy -type f -size "$(stat -Lc %s "/proc/$(pidof kube-proxy)/exe")c"')
  on w1 mv "$proxy" "$proxy.good"
  on w1 install /dev/stdin "$proxy" <<< $'#!/bin/sh\necho "error: no-such-table, password=hunter2"; exit 1'
  on w1 pkill kube-proxy
  reaches cp1 restart-kubelet
  within 180 "a failed kubelet" on cp1 sh -c 'journalctl --unit kubelet | grep no-such-flag'
  within 30 "the kubelet's error" says no-such-flag
  node_is cp1 '.step == "restart-kubelet"' || die "a kubelet that keeps crashing counts as restarted"
  on cp1 rm /etc/default/kubelet
  within 180 "a failed API server" on cp1 sh -c 'grep "command failed" /var/log/pods/*kube-apiserver*/*/*.log'
  within 30 "the API server's error" says apiserver.key
  on cp1 mv /srv/apiserver.key "$CERTIFICATES/"
  node_becomes cp1 '.phase == "raised"'
  within 30 "the error of kube-proxy" says no-such-table
  node_is w1 '.phase == "prepared"' || die "w1 has not waited for kube-proxy"
  on w1 mv "$proxy.good" "$proxy"
  kubectl_ --namespace kube-system delete pod --selector k8s-app=kube-proxy --field-selector "spec.nodeName=$(named w1)"
}

says() { liftlock status | tee --append "$LOGS/said.txt" | grep --count --fixed-strings -- "$1"; } # TEXT

proof() { lacks hunter2 cat "$LOGS/said.txt" || echo "the status has shown a password"; }
