# shellcheck shell=bash disable=SC2034
. "$HERE/lib/over-ssh.sh"
ABOUT="two machines with Debian 13 have kubeadm's defaults, containerd 2, AppArmor, needrestart, kube-proxy with ipvs, and firewalld with only Kubernetes' ports. install names the port that it needs. The cluster is upgraded, and the upgrade is undone"
VMS='cp1 w1' SIGNED=yes UNDONE=yes PROXY_MODE=ipvs
VM_PACKAGES+=(apparmor firewalld ipset ipvsadm needrestart sudo)
# kubeadm gives its test pod 15 s, which is too little for an emulated processor.
has_kvm || POLICY=(--ignore-preflight-errors CreateJob)

disk_of() { ! is_vm "$1" || echo ext4; }

firewall() { on "$1" firewall-cmd --permanent "${@:2}" && on "$1" firewall-cmd --reload; } # NODE OPTION...

before_kubeadm() {
  local ports=(10250/tcp 10256/tcp 30000-32767/{tcp,udp})
  # The client asks the node ports of the control plane too.
  [[ $1 != cp* ]] || ports+=(6443/tcp 2379-2380/tcp 10257/tcp 10259/tcp)
  firewall "$1" "${ports[@]/#/--add-port=}"
  # As every pod network asks for.
  firewall "$1" --zone trusted --add-source "$(pod_subnet)" --add-source "$(service_subnet)"
  updatable "$1"
  on "$1" sh -c 'apt-get -qq update && apt-get -qq install --yes -o Dpkg::Options::=--force-confold containerd'
  runs_containerd "$1" 2
  # As on Ubuntu, needrestart restarts services without a question.
  on "$1" tee /etc/needrestart/conf.d/restart.conf <<< "\$nrconf{restart} = 'a';"
}

before() {
  ends_with 5 "port 7443" install_ --sign "$KEY" --yes
  firewall cp1 --add-port 7443/tcp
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
  for node in $(nodes); do
    on "$node" grep --line-regexp 'cgroupDriver: systemd' /var/lib/kubelet/config.yaml > /dev/null || echo "$node has another cgroup driver"
    on "$node" ipvsadm --list --numeric | grep :30080 > /dev/null || echo "kube-proxy on $node does not use ipvs"
    on "$node" firewall-cmd --state > /dev/null || echo "firewalld does not run on $node"
    on "$node" sh -c 'cat /proc/$(pidof -s kube-proxy)/attr/current; aa-status' | grep cri-containerd.apparmor.d > /dev/null || echo "AppArmor confines no container on $node"
    lacks 'Restarting services' on "$node" cat /var/log/apt/term.log || echo "needrestart has restarted a service on $node"
  done
}
