# shellcheck shell=bash disable=SC2034
. "$HERE/lib/over-ssh.sh"
ABOUT="a worker with Debian 13, or the nodes in LIFTLOCK_CLUSTER_VM, have kubeadm's defaults, containerd 2, AppArmor, needrestart, and kube-proxy with ipvs. All nodes have firewalld with only Kubernetes' ports. install names the port that it needs. The cluster is upgraded, and the upgrade is undone"
VMS=${LIFTLOCK_CLUSTER_VM:-w1} SIGNED=yes UNDONE=yes KUBEADM_DEFAULTS=yes PROXY_MODE=ipvs
VM_PACKAGES+=(apparmor firewalld ipset ipvsadm needrestart sudo)
# kubeadm gives its test pod 15 s, which is too little for an emulated processor.
has_kvm || POLICY=(--ignore-preflight-errors CreateJob)

disk_of() { ! is_vm "$1" || echo ext4; }

made() { cached "firewalld-$NODE_KEY" debs_download firewalld; }

firewall() { on "$1" firewall-cmd --permanent "${@:2}" && on "$1" firewall-cmd --reload; } # NODE OPTION...

before_kubeadm() {
  local ports=(10250/tcp 10256/tcp 30000-32767/{tcp,udp})
  if is_vm "$1"; then like_a_server "$1"; else excused "$1"; fi
  # The client asks the node ports of the control plane too.
  [[ $1 != cp* ]] || ports+=(6443/tcp 2379-2380/tcp 10257/tcp 10259/tcp)
  firewall "$1" "${ports[@]/#/--add-port=}"
  # With ipvs, the addresses of Services belong to the node, and the client asks one of them.
  firewall "$1" --add-rich-rule "rule family=ipv4 destination address=$(service_subnet) accept"
  # As every pod network asks for: traffic from pods and to pods passes.
  firewall "$1" --zone trusted --add-source "$(pod_subnet)" --add-source "$(service_subnet)"
  on "$1" install -D --mode 644 /dev/stdin /etc/firewalld/policies/pods.xml <<< \
    '<policy target="ACCEPT"><ingress-zone name="ANY"/><egress-zone name="trusted"/></policy>'
  on "$1" firewall-cmd --reload
}

like_a_server() { # NODE
  updatable "$1"
  on "$1" sh -c 'apt-get -qq update && apt-get -qq install --yes -o Dpkg::Options::=--force-confold containerd'
  runs_containerd "$1" 2
  # As on Ubuntu, needrestart restarts services without a question.
  on "$1" tee /etc/needrestart/conf.d/restart.conf <<< "\$nrconf{restart} = 'a';"
}

# excused CONTAINER: overrides the cluster's settings that only a machine can follow
excused() {
  debs_install "$1" "$CACHE/firewalld-$NODE_KEY"
  on "$1" systemctl start firewalld
  on "$1" tee /etc/default/kubelet <<< 'KUBELET_EXTRA_ARGS=--cgroup-driver=cgroupfs --resolv-conf=/run/pods-resolv.conf --fail-swap-on=false --max-open-files=10000 --eviction-hard= --image-gc-high-threshold=100'
  # kube-proxy ignores flags beside --config, so each image gets a script that changes the file.
  on "$1" sh -c 'for real in $(find "$0" -name kube-proxy -type f); do mv "$real" "$real.real"; printf "%s\n" "$1" | install /dev/stdin "$real"; done' \
    "$CONTAINERD_ROOT" '#!/bin/sh
[ "$1" = --config=/var/lib/kube-proxy/config.conf ] || exec kube-proxy.real "$@"
busybox sed -E "s/^mode: .*/mode: iptables/; s/(maxPerCore|min): null/\1: 0/; s/(Timeout): null/\1: 0s/" "${1#*=}" > /tmp/config.conf
shift
exec kube-proxy.real --config=/tmp/config.conf "$@"'
}

before() {
  ends_with 5 "port 7443" install_ --sign "$KEY" --yes
  on cp1 firewall-cmd --add-port=7443/tcp
  on cp1 firewall-cmd --permanent --add-port=7443/tcp
  install_ --sign "$KEY" --yes
}

after() {
  check_raised "$TO"
  day_after
  with_consent undo "${POLICY[@]}"
}

proof() {
  local node
  is_undone
  for node in $(nodes); do on "$node" firewall-cmd --state > /dev/null || echo "firewalld does not run on $node"; done
  for node in $VMS; do
    on "$node" grep --line-regexp 'cgroupDriver: systemd' /var/lib/kubelet/config.yaml > /dev/null || echo "$node has another cgroup driver"
    on "$node" ipvsadm --list --numeric | grep :30080 > /dev/null || echo "kube-proxy on $node does not use ipvs"
    on "$node" sh -c 'cat /proc/$(pidof -s kube-proxy)/attr/current; aa-status' | grep cri-containerd.apparmor.d > /dev/null || echo "AppArmor confines no container on $node"
    lacks 'Restarting services' on "$node" cat /var/log/apt/term.log || echo "needrestart has restarted a service on $node"
  done
}
