# shellcheck shell=bash disable=SC2034
# If a control plane lacks its API server's manifest, running `kubeadm upgrade node` again by hand
# does not repair it. kubeadm mistakes the node for a worker, exits with 0 and leaves the node
# without an API server.
ABOUT="kubeadm upgrade node is killed on the second of three control planes, after it has moved the API server's manifest away and before the new one is there"
CONTROL_PLANES=3 SIGNED=yes
# Requests to the app may fail, because the drain runs while kube-proxy is replaced on one node
# after another. While kube-proxy is not running on a node, that node still routes requests to
# deleted pods.
APP_MAY_FAIL=yes

fault() {
  kubeadm_upgrades cp2 kubeadm-upgrade-node
  kill_between_renames cp2 kube-apiserver
}

proof() {
  [ "$(starts_of cp2 kubeadm-upgrade-node)" -ge 2 ] || echo "kubeadm upgrade node was not run again"
  [ "$(leases_of cp2)" = 1 ] || echo "cp2 had more than its one lease"
}
