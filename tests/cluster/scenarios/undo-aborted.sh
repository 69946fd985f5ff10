# shellcheck shell=bash disable=SC2034
ABOUT="kubeadm fails in an undo that has already taken the controllers back, and the undo is aborted. They catch up before the upgrade to the next minor"
FROM=$(release 2) TO=$(release 0)

has_image() { on cp1 grep --quiet "image: .*/$1:$2\$" "/etc/kubernetes/manifests/$1.yaml"; } # COMPONENT VERSION

before() {
  with_consent apply "${VIA[0]}" || die "the first upgrade has failed"
  kubeadm_fails
  ! with_consent undo || die "kubeadm has not failed"
  has_image kube-apiserver "${VIA[0]}" || die "the API server has gone back"
  has_image kube-controller-manager "$FROM" || die "the controller manager has not gone back"
  liftlock abort
  kubeadm_works
  planned -o json > "$LOGS/path.json" || die "the plan is refused: see $LOGS/path.json"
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
