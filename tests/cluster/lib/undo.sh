# shellcheck shell=bash
# What the scenarios of `liftlock undo` share.

# day_after: writes objects, renews a certificate, and edits settings
day_after() {
  kubectl_ create namespace later
  jq --null-input '{apiVersion: "v1", kind: "List", items: [range(50) as $n | ("ConfigMap", "Secret")
    | {apiVersion: "v1", kind: ., metadata: {name: "n\($n)", namespace: "later"}, data: {n: ($n | @base64)}}]}' |
    kubectl_ create --filename -
  on cp1 kubeadm certs renew front-proxy-client
  on w1 sh -c 'echo "maxPods: 99" >> /var/lib/kubelet/config.yaml'
  on cp1 sh -c 'cd /etc/kubernetes && sed "/- kube-scheduler$/a\    - --kube-api-burst=99" manifests/kube-scheduler.yaml > tmp/edited &&
    mv tmp/edited manifests/kube-scheduler.yaml'
  within 90 "the edited scheduler" on cp1 pgrep --full -- --kube-api-burst=99
  written_since > "$LOGS/day-after.txt"
  (($(wc --lines < "$LOGS/day-after.txt") >= 103)) || die "not everything was written"
}

written_since() {
  kubectl_ --namespace later get configmaps,secrets -o json | jq --compact-output '.items[] | [.metadata.uid, .data]'
  on cp1 sha256sum "$CERTIFICATES/front-proxy-client.crt"
  on w1 grep maxPods /var/lib/kubelet/config.yaml
  on cp1 grep --only-matching -- '--kube-api-burst=.*' /etc/kubernetes/manifests/kube-scheduler.yaml
}

# is_undone: dies unless the cluster runs $FROM, with everything that `day_after` has written
is_undone() {
  local node own dns
  check_raised "$FROM" || die "the cluster is not back at $FROM"
  written_since | diff "$LOGS/day-after.txt" - || die "the undo has lost something"
  dns=$("$(programs "$FROM")/kubeadm" config images list --kubernetes-version "$FROM" | grep coredns)
  [[ $(coredns_pods) == *"\"$dns\""* ]] || die "CoreDNS does not run $dns"
  own=$(etcd_of "$FROM")
  for node in $(control_planes); do
    etcdctl_ "$node" endpoint status -w json | holds '"v" + .[0].Status.version | startswith($minor)' --arg minor "${own%.*}." ||
      die "etcd on $node does not have the minor version of $own"
  done
}

# newer_objects: creates an object of a kind that 1.32 does not serve, and a Deployment with a field
# whose feature gate is off in 1.32. A quota and a policy then forbid further Deployments, which must
# not hide that field.
newer_objects() {
  kubectl_ create --filename - << 'OBJECT'
apiVersion: networking.k8s.io/v1
kind: ServiceCIDR
metadata: {name: more-addresses}
spec: {cidrs: [10.200.0.0/24]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: strict}
spec:
  replicas: 0
  selector: {matchLabels: {app: strict}}
  template:
    metadata: {labels: {app: strict}}
    spec:
      securityContext: {supplementalGroupsPolicy: Strict}
      containers: [{name: app, image: liftlock.test/app:1}]
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: no-deployments}
spec: {hard: {count/deployments.apps: "0"}}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: no-deployments}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [apps], apiVersions: [v1], operations: [CREATE], resources: [deployments]}]
  validations: [{expression: "false"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: no-deployments}
spec: {policyName: no-deployments, validationActions: [Deny]}
OBJECT
}

newer_objects_remove() {
  kubectl_ delete servicecidr/more-addresses deployment/strict \
    {resourcequota,validatingadmissionpolicybinding,validatingadmissionpolicy}/no-deployments
}

# refuses_by_name COMMAND...: dies unless the command refuses because of `newer_objects`
refuses_by_name() {
  local said status=0
  said=$("$@" 2>&1) || status=$?
  echo "$said"
  [[ $status == 3 && $said == *servicecidrs*more-addresses* && $said != *ipaddresses* && $said != *kubernetes,* ]] || die "$* has not refused because of the ServiceCIDR"
  [[ $said == *supplementalGroupsPolicy*default/strict* ]] || die "$* has not refused because of the Deployment"
}
