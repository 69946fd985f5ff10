# shellcheck shell=bash disable=SC2034
ABOUT="a worker with dnf loses power and unwritten data while it installs kubeadm and the kubelet, and later before the script of a new kernel has built its initramfs"
# Some requests go through the node that is off.
APP_MAY_FAIL=yes

made() {
  # shellcheck disable=SC2046 # one word a version
  rpms $(versions)
  cached "kernels-$(digest "${BASH_SOURCE[0]}")" kernels_build
}

disk_of() { [ "$1" != w1 ] || echo xfs; }
node_install() { dnf_install "$@"; } # NODE VERSION
check_packages() { check_rpms "$1"; } # VERSION

# kernels_build INTO: makes two versions of a kernel and of an ordinary package. While the node has
# /run/slow, the kernel's scripts stop before rpm has removed any old version.
kernels_build() {
  local build
  mkdir "$1"
  for build in {kernel,motd}-{1,2}; do
    printf '%s: %s\n' Name "${build%-*}" Version "${build#*-}" Release 1 License MIT Summary test BuildArch noarch > "$1/spec"
    [[ $build == motd* ]] || echo "Requires(post): motd >= ${build#*-}" >> "$1/spec"
    printf '%s\n' %description test %install "install -D /etc/services %{buildroot}/usr/lib/$build" %files "/usr/lib/$build" >> "$1/spec"
    [[ $build == motd* ]] || printf '%s\n' '%post -p <lua>' 'if os.remove("/run/slow") then posix.sleep(600) end' \
      '%posttrans -p <lua>' "io.open('/usr/lib/initramfs-$build', 'w'):close()" >> "$1/spec"
    rpmbuild -bb --quiet --define "_topdir $1/build" --define "_rpmdir $1" "$1/spec"
  done
  createrepo_c --quiet "$1"
}

before() {
  local node
  split_start rpm
  for node in $(nodes); do dnf_used "$node"; done
  docker cp "$CACHE/kernels-$(digest "${BASH_SOURCE[0]}")" "${PREFIX}w1:/srv/kernels"
  printf '[system]\nname=System\nbaseurl=file:///srv/kernels\ngpgcheck=0\n' | on w1 tee /etc/yum.repos.d/system.repo
  on w1 dnf install --assumeyes kernel-1 motd-1
  on w1 mv /etc/apt /srv/
  writer_start
}

fault() {
  cut_after_write w1:kubeadm:1
  cut_after_write w1:kubelet:1
}

after() {
  touch "$STATE/no-more-cuts"
  on w1 touch /run/slow
  with_consent maintain "$(named w1)" --system-updates --detach
  within 300 "the kernel's script" on w1 test ! -e /run/slow
  power_cut "maintenance kernel" w1
  liftlock status --watch
}

proof() {
  check_cuts 3
  on w1 test -e /usr/lib/initramfs-kernel-2 || echo "the new kernel has no initramfs"
  on w1 rpm --verify --nomtime kernel motd
  [ "$(on w1 rpm --query --queryformat '%{NAME}-%{VERSION}\n' kernel motd | sort | xargs)" = "kernel-1 kernel-2 motd-2" ] ||
    echo "w1 lacks its old kernel, or has a package twice"
}

figures() { cut_figures; }
