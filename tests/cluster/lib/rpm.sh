# shellcheck shell=bash
# Builds .rpm packages of kubeadm, kubelet and kubectl, and installs them with Debian's dnf. Their
# versions look like those on pkgs.k8s.io: 1.20.2-150500.1.1.

RPM_RELEASE=150500.1.1
RPMS_KEY=$(digest "${BASH_SOURCE[0]}" "$HERE"/packages/*)
REPO_FILE=/etc/yum.repos.d/kubernetes.repo

rpms_name() { echo "rpms-$RPMS_KEY-$(made_from "$1")/$1"; } # VERSION: the name of its folder in the cache

rpms() { # VERSION...
  local version
  need rpm createrepo-c
  for version in "$@"; do cached "$(rpms_name "$version")" rpms_build "$version"; done
  cached "dnf-$NODE_KEY" debs_download dnf rpm
}

rpms_build() { # INTO VERSION
  local into=$1 version=$2 name
  mkdir "$into"
  for name in kubeadm kubelet kubectl; do
    rpm_spec "$name" "$version" > "$into/$name.spec"
    rpmbuild -bb --quiet --target x86_64 --define "_topdir $into/build" --define "_rpmdir $into" --define '_rpmfilename %{NVRA}.rpm' \
      --define '_binary_payload w1.gzdio' --define '_build_id_links none' --define 'debug_package %{nil}' \
      --define '__os_install_post %{nil}' "$into/$name.spec"
    rm -r "$into/build" "$into/$name.spec"
  done
}

rpm_spec() { # NAME VERSION
  local files=(/usr/bin/"$1") service=/usr/lib/systemd/system/kubelet.service
  printf '%s: %s\n' Name "$1" Version "${2#v}" Release "$RPM_RELEASE" License Apache-2.0 AutoReqProv no \
    Summary "$1, for a test cluster"
  [ "$1" != kubeadm ] || printf 'Requires: kubelet >= 1.13.0, kubectl >= 1.13.0\n'
  printf '%%description\n%%{summary}\n%%install\n'
  printf 'install -Dm 755 %s %%{buildroot}/usr/bin/%s\n' "$(programs "$2")/$1" "$1"
  case $1 in
    kubelet) files+=("$service") && printf 'install -Dm 644 %s %%{buildroot}%s\n' "$HERE/packages/kubelet.service" "$service" ;;
    kubeadm)
      files+=("%config(noreplace) $service.d/10-kubeadm.conf")
      printf 'install -Dm 644 %s %%{buildroot}%s\n' "$HERE/packages/10-kubeadm.conf" "$service.d/10-kubeadm.conf"
      ;;
  esac
  printf '%%files\n'
  printf '%s\n' "${files[@]}"
}

# dnf_install NODE VERSION: installs dnf, and then installs the Kubernetes packages with dnf. dpkg
# does not know these packages. The rpm database goes in /var/lib/rpm, as on Red Hat. By default,
# Debian would put it in root's home folder, which is a protected path.
dnf_install() {
  debs_install "$1" "$CACHE/dnf-$NODE_KEY"
  docker cp "$CACHE/$(rpms_name "$2")" "$PREFIX$1:/srv/rpms"
  echo '%_dbpath /var/lib/rpm' | on "$1" install -D -m 0644 /dev/stdin /etc/rpm/macros.database
  on "$1" sh -c 'mkdir -p /etc/yum.repos.d && dnf install --assumeyes /srv/rpms/*.rpm && rm -r /srv/rpms'
  on "$1" systemctl enable --quiet kubelet
}

# repo_file VERSION: prints a .repo file for dnf like the one in Kubernetes' documentation
repo_file() {
  cat << REPO
# To change the minor by hand, use baseurl=$(split_url "$TO" rpm)
[kubernetes]
name=Kubernetes
baseurl=$(split_url "$1" rpm)
enabled=1
gpgcheck=0
exclude=kubelet kubeadm kubectl cri-tools kubernetes-cni
REPO
}

# dnf_used NODE: configures the node to get packages only from the rpm repository for $FROM's minor
# version
dnf_used() {
  on "$1" sh -c ': > /etc/apt/sources.list'
  repo_file "$FROM" | on "$1" install -m 0640 /dev/stdin "$REPO_FILE"
  on "$1" dnf makecache
}

# repositories_of NODE: prints the checksum and permissions of dnf's repository file, and the
# versions of kubeadm that dnf finds with this file
repositories_of() {
  on "$1" sh -c 'sha256sum "$0" && stat --format "%n %U:%G %a" "$0" && dnf repoquery --quiet --cacheonly --disableexcludes=all kubeadm' "$REPO_FILE"
}

check_rpms() { # VERSION: installed once, with unchanged files, and unknown to dpkg
  local faults=0 node says name
  for node in $(nodes); do
    says=$(on "$node" rpm --query --queryformat '%{NAME} %{VERSION}-%{RELEASE} ' kubeadm kubectl kubelet)
    [ "$says" = "kubeadm ${1#v}-$RPM_RELEASE kubectl ${1#v}-$RPM_RELEASE kubelet ${1#v}-$RPM_RELEASE " ] || wrong "$node: packages are $says"
    on "$node" rpm --verify --nodeps --nomtime kubeadm kubectl kubelet || wrong "$node: files of the packages have changed"
    ! on "$node" dpkg-query --show 'kube*' 2>/dev/null || wrong "$node: dpkg knows the packages"
  done
  ((faults == 0))
}
