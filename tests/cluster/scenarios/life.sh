# shellcheck shell=bash disable=SC2034
. "$HERE/lib/over-ssh.sh"
. "$HERE/lib/edits.sh"
ABOUT="a cluster's life after liftlock install: kubeadm fails, the operator repairs it and adds an encryption key, and then come a retry, maintenance, an undo and a second upgrade. Every edit and every Secret stays"
CONTROL_PLANES=3 WORKERS=2 SIGNED=yes ASKS_FIRST=yes
ENCRYPTION=/etc/kubernetes/enc
# The operator's files in kubeadm's folder, where packages may write, and where nothing else may.
OWN_FILES=(/etc/kubernetes/notes /etc/default/kubelet /root/.profile)

made() { since 32 "$FROM" || die "a kubeadm before 1.32 does not keep all edits: run this with --programs"; }

api_server_config() {
  echo "{extraArgs: $(extra_arguments encryption-provider-config "$ENCRYPTION/enc.yaml"),
    extraVolumes: [{name: enc, hostPath: $ENCRYPTION, mountPath: $ENCRYPTION, readOnly: true}]}"
}

# keys_write NODE NAME...: the API server encrypts with the first key
keys_write() {
  jq --null-input '{apiVersion: "apiserver.config.k8s.io/v1", kind: "EncryptionConfiguration", resources: [{resources: ["secrets"],
    providers: [{aescbc: {keys: [$ARGS.positional[] | {name: ., secret: ((. * 32)[:32] | @base64)}]}}]}]}' --args "${@:2}" |
    on "$1" install -D --mode 600 /dev/stdin "$ENCRYPTION/enc.yaml"
}

before_kubeadm() { [[ $1 != cp* ]] || keys_write "$1" old; }

before() {
  install_ --sign "$KEY" --yes
  kubectl_ create namespace life
  # The gate kubeadm-job only tries a dry run. So the upgrade starts, and the real kubeadm fails.
  kubectl_ create --filename - << 'POLICY'
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: no-jobs}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [batch], apiVersions: [v1], operations: [CREATE], resources: [jobs]}]
  validations: [{expression: "request.dryRun == true"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: no-jobs}
spec: {policyName: no-jobs, validationActions: [Deny]}
POLICY
  operator_works installed old
}

after() {
  local stage
  for stage in repaired retried maintained taken_back upgraded_again; do
    say "stage: $stage"
    "$stage"
    operator_works "${stage/_/-}" new
  done
  api_servers_restart
}

# halted_at: prints the Node on which kubeadm has failed
halted_at() {
  liftlock status -o json | jq --raw-output '.nodes[] | select(.phase == "failed" and .step == "kubeadm-upgrade-apply").name' | grep .
}

repaired() {
  local node
  node=$(halted_at) || die "kubeadm has not failed"
  liftlock logs "$node" --step kubeadm-upgrade-apply > "$LOGS/halt.txt"
  all_is_kept
  kubectl_ delete {validatingadmissionpolicybinding,validatingadmissionpolicy}/no-jobs
  edit_kubeadms_files
  for node in $(control_planes); do keys_write "$node" new old; done
  api_servers_restart
  edited_schedulers_run
}

retried() {
  liftlock retry "$(halted_at)"
  liftlock status --watch
  all_is_kept
  check_raised "$TO"
}

maintained() {
  local old
  old=$(certificate)
  kubectl_ cordon "$(named cp1)"
  with_consent maintain "$(named cp1)" --renew-certificates
  lacks "$old" certificate || die "the API server of cp1 has its old certificate"
  kubectl_ get node "$(named cp1)" -o json | holds .spec.unschedulable || die "the operator's cordon is gone"
  kubectl_ uncordon "$(named cp1)"
  all_is_kept
}

taken_back() {
  local renewed
  renewed=$(certificate)
  with_consent undo
  [ "$(certificate)" = "$renewed" ] || die "the undo has replaced the renewed certificate"
  all_is_kept
  check_raised "$FROM"
}

upgraded_again() {
  with_consent apply "$TO"
  all_is_kept
}

certificate() { on cp1 openssl x509 -noout -serial -in "$CERTIFICATES/apiserver.crt"; }

# api_servers_restart: an API server reads its keys only when it starts
api_servers_restart() {
  local node pid name renewed
  for node in $(control_planes); do
    pid=$(on "$node" pidof kube-apiserver)
    on "$node" kill -KILL "$pid"
    within 60 "the end of the API server on $node" on "$node" test ! -e "/proc/$pid"
    within 300 "a new API server on $node" api_server_is_ready "$node"
  done
  for name in kube-controller-manager kube-scheduler; do
    # A leader exits 10 s after it has lost its API server. After a renewal, none is about to.
    renewed=$(renewed_at "$name")
    within 120 "a leader of $name" lacks "$renewed" renewed_at "$name"
    for node in $(control_planes); do within 120 "$name on $node" on "$node" pidof "$name"; done
  done
}

renewed_at() { kubectl_ --namespace kube-system get lease "$1" -o 'jsonpath={.spec.renewTime}'; } # LEASE

# operator_works NAME KEY: edits files on every node, and creates a Secret that must be encrypted with
# this key. Then records all her work so far.
operator_works() {
  local node
  for node in $(nodes); do on "$node" tee --append "${OWN_FILES[@]}" <<< "# $1" > /dev/null; done
  kubectl_ --namespace life create secret generic "$1" --from-literal "written=$1"
  etcdctl_ cp1 get "/registry/secrets/life/$1" | grep --text --only-matching "k8s:enc:aescbc:v1:$2:" ||
    die "the Secret $1 is not encrypted with the $2 key"
  operators_work > "$LOGS/work.txt"
}

# operators_work: prints the edits, and the Secrets as each API server reads them
operators_work() {
  local node
  for node in $(nodes); do
    echo "== $node"
    on "$node" grep '' "${OWN_FILES[@]}"
    on "$node" sed -n /^maxPods/p /var/lib/kubelet/config.yaml
    [[ $node == cp* ]] || continue
    on "$node" cat "$ENCRYPTION/enc.yaml"
    on "$node" sed -n 's/.*--kube-api-burst/--kube-api-burst/p' "$SCHEDULER"
    secrets_on "$node"
  done
}

secrets_on() { # NODE
  kubectl_ --server "https://$(node_address "$1"):6443" get secrets --all-namespaces -o json |
    jq --raw-output '[.items[] | select(.metadata.namespace == "life").data.written | @base64d] | sort | join(" ")'
}

all_is_kept() {
  operators_work > "$LOGS/work-now.txt"
  diff --unified --show-function-line ^== "$LOGS/work.txt" "$LOGS/work-now.txt"
}

proof() {
  grep --quiet no-jobs "$LOGS/halt.txt" || echo "kubeadm has not failed because of the policy: see $LOGS/halt.txt"
  [ "$(secrets_on cp1)" = "installed maintained repaired retried taken-back upgraded-again" ] || echo "a Secret is missing"
  check_edits_in_use
  all_is_kept
}
