# shellcheck shell=bash disable=SC2034
ABOUT="kubeadm is killed in an undo that has already taken the controllers back, and the undo is aborted. They catch up before the upgrade to the next minor"
FROM=$(release 2) TO=$(release 0)

has_image() { on cp1 grep --quiet "image: .*/$1:$2\$" "/etc/kubernetes/manifests/$1.yaml"; } # COMPONENT VERSION

before() {
  local pid
  with_consent apply "${VIA[0]}" || die "the first upgrade has failed"
  with_consent undo --detach || die "the undo has not started"
  # The agent tries twice.
  for _ in 1 2; do
    kubeadm_upgrades cp1 kubeadm-downgrade
    pid=$(kubeadm_upgrade_pid cp1)
    kill -KILL "$pid"
    within 10 "the end of kubeadm" test ! -d "/proc/$pid"
  done
  ! liftlock status --watch || die "the undo has not halted"
  has_image kube-apiserver "${VIA[0]}" || die "the API server has gone back"
  has_image kube-controller-manager "$FROM" || die "the controller manager has not gone back"
  liftlock abort
  planned > "$LOGS/path.txt" || die "the plan is refused: see $LOGS/path.txt"
  lacks kube-scheduler.yaml cat "$LOGS/path.txt" || die "the defaults of the newer kubeadm pass for edits"
}

proof() {
  local component backup
  # The last stop has backed up the manifests that its API server met.
  backup=$(on cp1 sh -c 'ls -dt /etc/kubernetes/tmp/liftlock-*/files | head -1')
  for component in kube-controller-manager kube-scheduler; do
    on cp1 grep --quiet "image: .*/$component:${VIA[0]}\$" "$backup/etc/kubernetes/manifests/$component.yaml" ||
      echo "$component did not run ${VIA[0]} before the last stop"
  done
}
