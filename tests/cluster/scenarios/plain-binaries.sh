# shellcheck shell=bash disable=SC2034
ABOUT="no package owns kubeadm, kubelet and kubectl: they are replaced in place by files from a folder on each node"

# Unpacks the packages instead of installing them, so that dpkg and apt have no record of them. tar
# must keep /lib as a symbolic link.
node_install() { # NODE VERSION
  on "$1" bash -euc '
    for package in kubeadm kubelet kubectl; do
      dpkg-deb --fsys-tarfile "/srv/packages/${package}_$0_amd64.deb" | tar -x --keep-directory-symlink --no-overwrite-dir -C /
    done' "$(package_version "$2")"
  on "$1" systemctl enable --quiet kubelet
}

check_packages() { # VERSION: the programs are those of the version, and no package is installed
  local faults=0 node name
  for node in $(nodes); do
    for name in kubeadm kubelet kubectl; do
      on "$node" cat "/usr/bin/$name" | cmp --quiet - "$(programs "$1")/$name" || wrong "$node: /usr/bin/$name is not that of $1"
      [ "$(on "$node" stat --format '%U:%G %a' "/usr/bin/$name")" = "root:root 755" ] || wrong "$node: /usr/bin/$name has a wrong owner or mode"
    done
    ! on "$node" dpkg-query --show 'kube*' 2>/dev/null || wrong "$node: dpkg knows the packages"
  done
  ((faults == 0))
}

before() {
  local node
  for node in $(nodes); do offline "$node" files; done
  within 60 "all agents to report their folder" all_offline files
}

proof() {
  local node
  for node in $(nodes); do
    [ "$(sent_outside "$node")" = 0 ] || echo "$node sent $(sent_outside "$node") packets to the outside"
    on "$node" sh -c "/var/lib/liftlock/programs/kubelet-$FROM --version" | grep -xF "Kubernetes $FROM" > /dev/null ||
      echo "the old kubelet is not kept on $node"
  done
}
