# shellcheck shell=bash disable=SC2034
ABOUT="an upgrade also brings containerd 2, which fails with two old configurations: each time the old runtime runs again, although the repository has dropped it. Only the node that asks reboots"
POLICY=(--runtime 2 --reboot if-needed) ASKS_FIRST=yes APP_MAY_FAIL=yes
CONFIG=/etc/containerd/config.toml

# configured TEXT: gives containerd on w1 its first configuration and this text
configured() {
  echo "$1" | on w1 sh -c "cat $CONFIG.first - > $CONFIG && systemctl restart containerd"
}

before() {
  local node
  for node in $(nodes); do maintainable "$node"; done
  on cp1 touch /run/reboot-required
  on w1 sh -c 'cd /srv/runtimes && rm containerd_1.*.deb && awk -v RS= -v ORS="\n\n" "!/containerd_1/" Packages > new && mv new Packages'
  { planned --runtime 9.9 -o json || true; } | holds '[.refusals[].rule] | unique == ["runtime-not-offered"]' ||
    die "a runtime that does not exist is not refused"
  on w1 cp "$CONFIG" "$CONFIG.first"
  # containerd 2 has no such shim, but says that it is ready.
  configured '[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
    runtime_type = "io.containerd.runc.v1"'
}

# went_back CAUSE
went_back() {
  liftlock status -o json | holds 'any(.nodes[].failure | strings; test("runs again.*" + $cause))' --arg cause "$1" ||
    die "the runtime has not gone back because of: $1"
  runs_containerd w1 1 || die "the old runtime does not run"
  unmanaged_pod w1
  kubectl_ delete pod debug --grace-period 1
}

after() {
  went_back 'cannot start a pod'
  # containerd 1.6 ignores this section, and containerd 2 runs without CRI because of it.
  configured '[plugins."io.containerd.cri.v1.images"]
    snapshotter = "aufs"'
  liftlock retry "$(named w1)"
  ! liftlock status --watch || die "the second configuration has worked"
  went_back 'is not ready'
  configured ''
  liftlock retry "$(named w1)"
  liftlock status --watch
}

proof() {
  local node
  for node in $(nodes); do runs_containerd "$node" 2 > /dev/null || echo "$node does not run containerd 2"; done
  on w1 sh -c "echo | cat $CONFIG.first - | cmp --quiet - $CONFIG" || echo "w1 has lost its configuration"
  has_rebooted cp1 || echo "cp1 has not rebooted"
  [ "$(node_info w1 bootID)" = "$(< /proc/sys/kernel/random/boot_id)" ] || echo "w1 has rebooted without need"
}
