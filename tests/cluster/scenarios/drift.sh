# shellcheck shell=bash disable=SC2034
ABOUT="an operator removed a flag from kube-scheduler's manifest, which no patch can preserve: the plan is refused until the operator accepts the loss"
ACCEPT=(drift)

before() {
  on cp1 sed -i '/--leader-elect=true/d' /etc/kubernetes/manifests/kube-scheduler.yaml
  refused drift
}

proof() {
  on cp1 grep -q -- --leader-elect=true /etc/kubernetes/manifests/kube-scheduler.yaml || echo "kubeadm did not write the flag again"
  lacks --leader-elect=true on cp1 sh -c 'cat /etc/kubernetes/tmp/liftlock-*/files/etc/kubernetes/manifests/kube-scheduler.yaml' ||
    echo "the edited manifest is not in the backup"
}
