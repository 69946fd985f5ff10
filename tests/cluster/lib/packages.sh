# shellcheck shell=bash
# Builds .deb packages of kubeadm, kubelet and kubectl, in a folder that is an apt repository. The
# nodes mount this folder read-only. They use apt's `copy:` method, so that apt downloads the
# packages as it would over a network.

PACKAGES_KEY=$(digest "${BASH_SOURCE[0]}" "$HERE"/packages/*)

# repository VERSION...: the folder with the packages of all these versions
repository() { echo "$CACHE/packages-$PACKAGES_KEY-$(for version in "$@"; do echo "$version-$(made_from "$version")"; done | paste -sd_)"; }
# packages_name VERSION: prints the name of the cache folder that holds only this version's packages
packages_name() { echo "packages-$PACKAGES_KEY-$(made_from "$1")/$1"; }

packages() { # VERSION...
  local version
  [ -e "$(repository "$@")" ] && return
  need dpkg-dev
  for version in "$@"; do cached "$(packages_name "$version")" packages_build "$version"; done
  cached "$(basename "$(repository "$@")")" repository_make "$@"
}

packages_build() { # INTO VERSION
  local into=$1 version=$2 name tree
  mkdir "$into"
  for name in kubeadm kubelet kubectl; do
    tree=$into/tree
    mkdir -p "$tree/DEBIAN" "$tree/usr/bin"
    cp "$(programs "$version")/$name" "$tree/usr/bin/"
    {
      printf 'Package: %s\nVersion: %s\nArchitecture: amd64\nSection: misc\nPriority: optional\n' "$name" "$(package_version "$version")"
      printf 'Maintainer: Liftlock tests <nobody@liftlock.test>\n'
      [ "$name" != kubeadm ] || printf 'Depends: kubelet (>= 1.13.0), kubectl (>= 1.13.0)\n'
      printf 'Description: %s, for a test cluster\n' "$name"
    } > "$tree/DEBIAN/control"
    case $name in
      kubelet) install -Dm 644 "$HERE/packages/kubelet.service" "$tree/lib/systemd/system/kubelet.service" ;;
      kubeadm)
        install -Dm 644 "$HERE/packages/10-kubeadm.conf" "$tree/etc/systemd/system/kubelet.service.d/10-kubeadm.conf"
        echo /etc/systemd/system/kubelet.service.d/10-kubeadm.conf > "$tree/DEBIAN/conffiles"
        ;;
    esac
    dpkg-deb --build --root-owner-group -Zzstd -z1 "$tree" "$into/${name}_$(package_version "$version")_amd64.deb"
    rm -r "$tree"
  done
}

repository_make() { # INTO VERSION...
  local into=$1 version
  mkdir "$into"
  for version in "${@:2}"; do cp "$CACHE/$(packages_name "$version")"/*.deb "$into/"; done
  (cd "$into" && dpkg-scanpackages --multiversion . > Packages)
}
