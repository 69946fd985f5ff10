# shellcheck shell=bash
# Chooses the Kubernetes releases that the cluster runs, and handles the differences between their
# versions.
#
# If --programs names a folder of official releases, each version runs its own code. Otherwise
# kubernetes.sh builds all versions from Debian's one source tree, and links them with different
# version numbers.

PROGRAMS=(kubeadm kubelet kubectl kube-apiserver kube-controller-manager kube-scheduler kube-proxy)

minor() { [[ $1 =~ ^v1\.([0-9]+)\.[0-9]+$ ]] || die "\"$1\" is not a version: write it like v1.36.2"; echo "${BASH_REMATCH[1]}"; } # VERSION
since() { (($(minor "$2") >= $1)); } # MINOR VERSION: whether the version is of that minor or a later one

# releases: lists the releases that can run here, newest first. For each minor version, it lists
# only the newest release.
releases() {
  if [ -z "$RELEASES" ]; then
    printf '%s\n' v1.21.1 v1.20.2 v1.19.7
  else
    (cd "$RELEASES" && ls -d v1.*.*/) 2>/dev/null | tr -d / | sort --version-sort --reverse | awk -F. '!seen[$2]++'
  fi
}

# release BACK: prints the release that is BACK minor versions older than the newest release
release() {
  local found
  found=$(releases | sed -n "$(($1 + 1))p")
  [ -n "$found" ] || die "this needs releases of $((${1} + 1)) minor versions of Kubernetes, and ${RELEASES:-this machine} has fewer: see tests/cluster/README.md"
  echo "$found"
}

# choose_versions: sets FROM and TO if they are not set, and VIA to the stops between them
choose_versions() {
  local back=0 between
  [ -n "$RELEASES" ] || back=1
  FROM=${FROM:-$(release $((back + 1)))}
  TO=${TO:-$(release "$back")}
  VIA=()
  for between in $(releases | sort --version-sort); do
    if (($(minor "$between") > $(minor "$FROM") && $(minor "$between") < $(minor "$TO"))); then VIA+=("$between"); fi
  done
}

# programs VERSION: the directory of that version's programs
programs() { if [ -n "$RELEASES" ]; then echo "$RELEASES/$1"; else echo "$CACHE/programs-${SOURCE##*-}/$1"; fi; }

# made_from VERSION [FOLDER...]: prints a digest for use in cache keys. The digest covers this
# version's programs and the given folders of other releases.
made_from() {
  if [ -z "$RELEASES" ]; then echo "${SOURCE##*-}"; else (cd "$RELEASES" && find "$@" -type f -printf '%p %s %T@\n' | LC_ALL=C sort) | digest; fi
}

# code: prints which Kubernetes releases the test used; this text goes into the test's result
code() {
  local version
  if [ -z "$RELEASES" ]; then
    echo "Debian's Kubernetes 1.20 under the names $(versions)"
  else
    for version in $(versions); do
      echo "Kubernetes $version with etcd $("$(etcd_programs "$(etcd_of "$version")")/etcd" --version | sed -n 's/^etcd Version: /v/p')"
    done | paste -sd, | sed 's/,/, /g'
  fi
}

# etcd_of VERSION: prints the etcd release that kubeadm of this version uses
etcd_of() {
  "$(programs "$1")/kubeadm" config images list --kubernetes-version "$1" 2>/dev/null | sed -nE 's|.*/etcd:([0-9.]+)-.*|v\1|p'
}

# etcd_programs RELEASE: prints the folder in which this release of etcd is unpacked
etcd_programs() { echo "$RELEASES/etcd-$1-linux-amd64"; }

# has_coredns: whether the cluster runs the real CoreDNS instead of a stand-in
has_coredns() { [ -n "$RELEASES" ] && [ -x "$RELEASES/coredns" ]; }

# releases_check VERSION...: dies unless the folder has everything for a cluster of these versions
releases_check() {
  local version file
  for version in "$@"; do
    for file in "${PROGRAMS[@]/#/$(programs "$version")/}"; do
      [ -x "$file" ] || die "there is no program $file: tests/cluster/README.md says how to fill the folder"
    done
    [ "$("$(programs "$version")/kubeadm" version -o short)" = "$version" ] || die "$(programs "$version")/kubeadm is not version $version"
    file=$(etcd_programs "$(etcd_of "$version")")
    [ -x "$file/etcd" ] || die "Kubernetes $version needs $file/etcd, which does not exist: tests/cluster/README.md says how to fill the folder"
  done
}

# package_version VERSION: prints the package version for this Kubernetes version. The suffix is -00
# before 1.24, and -1.1 since then.
package_version() { if since 24 "$1"; then echo "${1#v}-1.1"; else echo "${1#v}-00"; fi; }

# budget_api VERSION: the API version of disruption budgets
budget_api() { if since 21 "$1"; then echo policy/v1; else echo policy/v1beta1; fi; }

# kubelet_config_map VERSION: where kubeadm keeps the kubelets' configuration
kubelet_config_map() { if since 24 "$1"; then echo kubelet-config; else echo "kubelet-config-1.$(minor "$1")"; fi; }

cgroup_v1() { [ "$(stat --file-system --format %T /sys/fs/cgroup)" != cgroup2fs ]; }

# passed_over VERSION: prints the preflight checks that always fail for nodes on this machine, one
# per line
passed_over() {
  if cgroup_v1 && since 35 "$1"; then echo SystemVerification; fi
}
