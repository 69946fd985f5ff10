# shellcheck shell=bash
# The machine that these scripts run on: its requirements, and packages from its Debian mirror.

# host_check: dies if the machine does not meet a requirement.
host_check() {
  local codename
  [ "$(id -u)" = 0 ] || die "run this as root, because it installs packages and starts containers"
  [ "$(uname -m)" = x86_64 ] || die "the cluster tests need a machine with x86_64, and this one has $(uname -m)"
  codename=$(. /etc/os-release && echo "${VERSION_CODENAME:-unknown}")
  [ "$codename" = bookworm ] || die "the cluster tests need Debian 12 (bookworm), because they use its packages; this machine runs $codename"
}

# need PACKAGE...: installs each package that is not installed yet.
need() {
  # Two clusters may start at once, and `apt-get update` does not wait for apt's own lock.
  local package missing=() apt=(flock --close /var/lib/apt/lists apt-get -qq -o DPkg::Lock::Timeout=300)
  for package in "$@"; do
    [ "$(dpkg-query -W -f='${db:Status-Status}' "$package" 2>/dev/null)" = installed ] || missing+=("$package")
  done
  ((${#missing[@]})) || return 0
  say "installing ${missing[*]}"
  export DEBIAN_FRONTEND=noninteractive
  logged apt-update "${apt[@]}" update
  logged "apt-install-${missing[0]}" "${apt[@]}" install -y --no-install-recommends "${missing[@]}"
}

# debian_mirror: the URL of this machine's Debian mirror.
debian_mirror() {
  local found
  found=$(sed -n 's/^URIs: *\([^ ]*\).*/\1/p' /etc/apt/sources.list.d/debian.sources 2>/dev/null | head -n 1)
  [ -n "$found" ] || found=$(sed -nE 's/^deb (\[[^]]*\] *)?([^ ]*).*/\2/p' /etc/apt/sources.list 2>/dev/null | head -n 1)
  echo "${found:-http://deb.debian.org/debian}"
}

# host_watches: raises the limit of inotify instances per user, which is 128 by default. The kernel
# counts all nodes of all clusters on this machine as one user, and three clusters need more than
# 128. Real nodes do not have this problem, because each machine has its own limit.
host_watches() {
  local setting=/proc/sys/fs/inotify/max_user_instances
  (($(< "$setting") >= 2048)) || echo 2048 > "$setting"
}
