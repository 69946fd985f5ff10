# shellcheck shell=bash
# What the scenarios of maintenance share.

# runtimes_download INTO: makes a repository with containerd from Debian 12 and from Debian unstable,
# and with two versions of a small package that stands for the system
runtimes_download() {
  local suite file version
  mkdir -p "$1/tree/DEBIAN"
  for suite in bookworm sid; do
    file=$(curl --silent --fail --location "$(debian_mirror)/dists/$suite/main/binary-amd64/Packages.xz" | xz --decompress |
      awk '/^Package: / { name = $2 } name == "containerd" && /^Filename: / { file = $2 } END { print file }')
    curl --silent --fail --location --remote-name --output-dir "$1" "$(debian_mirror)/$file"
  done
  for version in 1 2; do
    printf '%s: %s\n' Package motd Version "$version" Architecture all Maintainer nobody Description motd > "$1/tree/DEBIAN/control"
    dpkg-deb --build --root-owner-group "$1/tree" "$1"
  done
  rm -r "$1/tree"
  (cd "$1" && dpkg-scanpackages --multiversion . > Packages)
}

# maintainable NODE: gives the node this repository, and lets it reboot
maintainable() {
  updatable "$1"
  docker update --restart always "$PREFIX$1"
  own_boot_id "$1"
}

updatable() { # NODE
  cached "runtimes-$NODE_KEY" runtimes_download
  tar --create --directory "$CACHE/runtimes-$NODE_KEY" . | on "$1" sh -c 'mkdir -p /srv/runtimes && tar --extract --directory /srv/runtimes'
  on "$1" sh -e << 'NODE'
echo 'deb [trusted=yes] copy:/srv/runtimes ./' > /etc/apt/sources.list.d/runtimes.list
dpkg --install /srv/runtimes/motd_1_all.deb
NODE
}

node_info() { kubectl_ get node "$(named "$1")" -o "jsonpath={.status.nodeInfo.$2}"; } # NODE FIELD
has_rebooted() { lacks "^($(< /proc/sys/kernel/random/boot_id))?\$" node_info "$1" bootID; } # NODE

# runs_containerd NODE MAJOR
runs_containerd() { on "$1" ctr version | grep --after-context 1 ^Server | grep --extended-regexp "Version: +v?$2\."; }

# served: prints the serial number of each certificate that the control planes present
served() {
  local node port
  for node in $(control_planes); do
    for port in 6443 2379 2380; do
      on "$node" sh -c "openssl s_client -connect $(node_address "$node"):$port < /dev/null 2> /dev/null | openssl x509 -noout -serial"
    done
  done
}
