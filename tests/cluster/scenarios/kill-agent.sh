# shellcheck shell=bash disable=SC2034
ABOUT="the agent is killed during kubeadm upgrade apply: systemd restarts it, and it waits for the kubeadm that still runs"

fault() {
  kubeadm_upgrades cp1 kubeadm-upgrade-apply
  on cp1 systemctl kill --signal KILL liftlock-agent
}

proof() {
  [ "$(lease_resumed cp1)" -ge 1 ] || echo "the lease was not resumed"
  [ "$(leases_of cp1)" = 1 ] || echo "cp1 had more than one lease"
  # The restarted step must wait for the kubeadm that is still running. Each run of kubeadm leaves
  # one backup folder, so the number of folders is the number of runs.
  [ "$(on cp1 sh -c 'ls -d /etc/kubernetes/tmp/kubeadm-backup-manifests-* | wc -l')" = 1 ] || echo "kubeadm ran more than once"
}
