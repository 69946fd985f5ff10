# shellcheck shell=bash disable=SC2034
ABOUT="no CoreDNS pod is ready: the plan is refused; if CoreDNS is lost during kubeadm upgrade apply, the next node waits for it"

# Taints all nodes, so that no new pod is scheduled. Running pods are not affected.
no_place() { kubectl_ taint nodes --all --overwrite broken=yes:NoSchedule; }
place_again() { kubectl_ taint nodes --all broken-; }
dns_gone() { kubectl_ --namespace kube-system delete pods --selector k8s-app=kube-dns --wait=false; }
dns_ready() { kubectl_ --namespace kube-system rollout status deployment coredns --timeout=120s; }
dns_unready() { lacks . kubectl_ --namespace kube-system get deployment coredns -o 'jsonpath={.status.readyReplicas}'; }

before() {
  no_place
  dns_gone
  within 60 "CoreDNS to be gone" dns_unready
  # The gate kubeadm-job is closed too: no node accepts new pods, so the Job with which kubeadm
  # checks the cluster could not run.
  refused "coredns-unready kubeadm-job"
  place_again
  dns_ready
}

fault() {
  kubeadm_upgrades cp1 kubeadm-upgrade-apply
  # kubeadm's preflight checks need to schedule a pod, so do not taint the nodes until these checks
  # are over. They are over when kubeadm writes the new manifests.
  within 120 "kubeadm's manifests" on cp1 sh -c 'ls -d /etc/kubernetes/tmp/kubeadm-upgraded-manifests*'
  within 300 "the API, while kubeadm replaces it" no_place
  within 300 "the API, while kubeadm replaces it" dns_gone
  if kubeadm_waits; then
    # The agent stops kubeadm if kubeadm prints nothing for six minutes.
    within 900 "the agent to end the silent kubeadm" failed_for_dns
  else
    within 600 "the next node to wait for CoreDNS" is_on_hold
  fi
  within 60 "the API" place_again
}

# Old releases of kubeadm wait for CoreDNS, current ones do not.
kubeadm_waits() { [ "$(minor "$TO")" -lt 31 ]; }
is_on_hold() { status_is '.reason | names("coredns-unready")'; }

failed_for_dns() { liftlock history -o json | holds 'any(.[]; .kind == "step-failed" and (.text | names("kubeadm-upgrade-apply") and names("CoreDNS")))'; }

proof() {
  if kubeadm_waits; then
    [ "$(starts_of cp1 kubeadm-upgrade-apply)" -ge 2 ] || echo "kubeadm upgrade apply was not run again"
  else
    [ "$(starts_of cp1 kubeadm-upgrade-apply)" = 1 ] || echo "kubeadm upgrade apply was run again without need"
  fi
}
