# shellcheck shell=bash disable=SC2034
ABOUT="Liftlock's table lacks the target's minor. The rehearsal refuses a bad setting of each component, a damaged object and a denied add-on, and no node changes. It is sealed off, and leaves nothing after kill -9. Once it passes, the upgrade runs"
SIGNED=yes

MANIFESTS=/etc/kubernetes/manifests
DAMAGED=/registry/podtemplates/default/damaged

before() {
  [ "$(minor "$FROM") $(minor "$TO")" = "32 33" ] || die "the settings of this scenario are for 1.32 to 1.33"
  forget_the_target
  bad_settings
  bad_data
  rejected_configuration
  lost_edit
  killed
}

# Overwrites the target's entry of minors.toml with spaces, in the coordinator's program.
forget_the_target() {
  on coordinator systemctl stop liftlock
  on coordinator python3 - "$(minor "$TO")" << 'PYTHON'
import pathlib, sys
file = pathlib.Path("/usr/bin/liftlock")
program: bytes = file.read_bytes()
start: int = program.index(f"[[minor]]\nminor = {sys.argv[1]}\n".encode())
entry: bytes = program[start:program.index(b"[[minor]]", start + 1)]
file.write_bytes(program.replace(entry, b" " * len(entry)))
PYTHON
  on coordinator systemctl start liftlock
  within 60 "the agents" agents_connected
  { planned --accept rehearsal -o json || true; } | holds '[.refusals[].rule] == ["unknown-minor"]' ||
    die "without a rehearsal, the gate unknown-minor is not the only closed one"
}

# 1.33 has removed the feature gate CPUManager, and locked SidecarContainers.
bad_settings() {
  local gate=--feature-gates=CPUManager=true name
  for name in kubeadm-config kube-proxy; do
    kubectl_ --namespace kube-system get configmap "$name" -o json | jq 'del(.metadata.resourceVersion)' > "$LOGS/$name.json"
  done
  config_map_edit kubeadm-config ClusterConfiguration '
    sub("apiServer: {}"; "apiServer: {extraArgs: [{name: cloud-provider, value: external}]}")
    | sub("    dataDir:"; "    extraArgs: [{name: removed-flag, value: x}]\n    dataDir:")'
  config_map_edit kube-proxy config.conf '. + "\nfeatureGates: {CPUManager: true}\n"'
  on cp1 sed -i -E "s/^    - kube-(scheduler|controller-manager)\$/&\n    - $gate/" "$MANIFESTS"/kube-{scheduler,controller-manager}.yaml
  on w1 tee --append /var/lib/kubelet/config.yaml <<< 'featureGates: {SidecarContainers: false}'
  for name in scheduler controller-manager; do within 120 "the edited $name" on cp1 pgrep --full "^kube-$name $gate"; done
  within 120 "the open gates" planned --accept drift

  state > "$LOGS/before.txt"
  rehearsed settings --accept drift
  verdicts_are settings refused cp1:{etcd,kube-apiserver,kube-controller-manager,kube-scheduler,kube-proxy} w1:kubelet
  jq --raw-output '.rehearsal[].checks[] | select(.verdict == "refused") | "\(.setting) in \(.file)"' "$LOGS/settings.json" | sort | diff - <(
    printf '%s\n' "--removed-flag in the ConfigMap kubeadm-config" "--cloud-provider in the ConfigMap kubeadm-config" \
      "$gate in $MANIFESTS/kube-"{scheduler,controller-manager}.yaml "featureGates.CPUManager in the ConfigMap kube-proxy" \
      "featureGates.SidecarContainers in /var/lib/kubelet/config.yaml" | sort) || die "other settings are blamed"
  ! liftlock apply "$TO" --yes --accept drift,api-outage,drain-only-node || die "the upgrade has run"
  within 120 "both refusals" status_is 'all(.nodes[]; .phase == "failed")'
  liftlock history -o json | holds 'all(.[]; .kind != "lease-granted")' || die "a lease was granted"
  liftlock abort --yes
  within 60 "the end of Liftlock's taint" is_unchanged

  for name in kubeadm-config kube-proxy; do kubectl_ replace --filename - < "$LOGS/$name.json"; done
  on cp1 sed -i "/$gate/d" "$MANIFESTS"/kube-{scheduler,controller-manager}.yaml
  on w1 sed -i /SidecarContainers/d /var/lib/kubelet/config.yaml
  within 120 "the mended scheduler and controller manager" on cp1 sh -c '! pgrep --full "^kube-.* --feature-gates=CPUManager"'
}

is_unchanged() { state | diff "$LOGS/before.txt" -; }

bad_data() {
  etcdctl_ cp1 put "$DAMAGED" nonsense
  etcdctl_ cp1 put /registry/example.test/things/old '{"apiVersion": "example.test/v0", "kind": "Thing", "metadata": {"name": "old"}}'
  kubectl_ apply --filename - < "$HERE/app/rules.yaml"
  within 120 "the open gates" planned
  rehearsed data
  verdicts_are data refused cp1:{stored-objects,add-ons}
  verdicts_are data not-rehearsed
  holds '[.refusals[].message] | any(names("podtemplates")) and any(names("coredns"))' < "$LOGS/data.json" || die "the refusals name other objects"
  etcdctl_ cp1 del "$DAMAGED"
  kubectl_ delete validatingadmissionpolicybinding,validatingadmissionpolicy,validatingwebhookconfiguration --all
}

rejected_configuration() {
  config_map_edit kubeadm-config ClusterConfiguration 'sub("dataDir: /"; "dataDir: ")'
  { planned --accept drift -o json || true; } | holds 'any(.refusals[]; .rule == "drift" and (.message | names("dataDir")))' ||
    die "a kubeadm-config that kubeadm rejects can be accepted"
  config_map_edit kubeadm-config ClusterConfiguration 'sub("dataDir: "; "dataDir: /")'
}

# No patch keeps an edit of kube-proxy. The plan knows this from the installed kubeadm, and the
# rehearsal from the target's.
lost_edit() {
  local patch=(kubectl_ --namespace kube-system patch daemonset kube-proxy --patch)
  within 120 "the open gates" planned
  "${patch[@]}" '{"spec": {"template": {"spec": {"terminationGracePeriodSeconds": 77}}}}'
  within 120 "the open gates" planned --accept drift
  { planned -o json || true; } | holds '[.refusals[].rule] == ["drift"]' || die "the plan does not refuse to lose the edit of kube-proxy"
  rehearsed edit --accept drift
  holds '[.rehearsal[].checks[].changes[] | select(.lost) | .before] == ["77"]' < "$LOGS/edit.json" ||
    die "the rehearsal does not say that the edit of kube-proxy is lost"
  "${patch[@]}" '{"spec": {"template": {"spec": {"terminationGracePeriodSeconds": null}}}}'
  within 120 "the open gates" planned
}

killed() {
  local pid
  rehearsed killed &
  within 120 "the API server in the sandbox" sandbox_runs cp1 kube-apiserver
  pid=$(sandbox_runs cp1 kube-apiserver)
  # A stopped server that listens never answers, so the agent dies in the middle of a request.
  # shellcheck disable=SC2016 # the shell on the node expands this
  on cp1 timeout 120 sh -c 'until cat /proc/$0/net/tcp* | grep -q ":192B .* 0A "; do sleep 0.05; done; kill -STOP $0' "$pid" ||
    die "the API server in the sandbox does not listen"
  # shellcheck disable=SC2016
  within 10 "a request to the stopped server" on cp1 sh -c 'cat /proc/$0/net/tcp* | grep -q ":192B 01 "' "$pid"
  pid=$(on cp1 systemctl show --property MainPID --value liftlock-rehearsal)
  lacks eth0 on cp1 cat "/proc/$pid/net/dev" || die "the sandbox has the node's network"
  ! on cp1 touch "/proc/$pid/root/var/lib/etcd/x" || die "the sandbox can write to etcd's folder"
  on cp1 systemctl kill --signal KILL liftlock-agent
  within 10 "the end of the sandbox" sandbox_has_ended
  lacks 'liftlock-rehearsal|process-0' on cp1 sh -ec 'systemctl list-units --all; ctr --namespace k8s.io snapshots list; ls /tmp; cat /proc/mounts' ||
    die "the sandbox has left something behind"
  wait
  within 60 "the agents" agents_connected
}

# Without --quiet, grep would also fail if any other process ends meanwhile. systemd removes the
# unit only after the last process.
sandbox_has_ended() {
  on cp1 sh -c '! grep --quiet --no-messages liftlock-rehearsal /proc/[0-9]*/cgroup' &&
    [ "$(on cp1 systemctl show --property LoadState --value liftlock-rehearsal)" = not-found ]
}

proof() {
  local subject
  for subject in kubeadm kubelet etcd kube-apiserver kube-controller-manager kube-scheduler kube-proxy add-ons; do
    happened step-remarked cp1 rehearsal passed "$subject" || echo "the history does not say that $subject has passed"
  done
  holds 'any(.warnings[]; names("things.example.test"))' < "$LOGS/status.json" || echo "no warning names the kind that needs a webhook"
  holds "any(.warnings[]; names(\"CHANGELOG-1.$(minor "$TO").md\"))" < "$LOGS/status.json" || echo "no warning says what was not checked"
}
