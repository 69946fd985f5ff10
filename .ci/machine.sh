# shellcheck shell=bash
# Prepares this machine for .ci/run and .ci/release.

if [ "$(id -u)" != 0 ]; then
    echo "$0: run this as root, because the cluster test installs packages and starts containers; nothing was run" >&2
    exit 1
fi

# A test that lacks a program or the Git history fails instead of being skipped.
export CI=true
export CARGO_TERM_COLOR=never
# Everything is compiled once, so the files for incremental builds would only fill the disk.
export CARGO_INCREMENTAL=0
cache=${XDG_CACHE_HOME:-$HOME/.cache}

say() { printf '\n== %s (%s s)\n' "$1" "$SECONDS"; }

# Two runs would overwrite each other's programs and clusters. `flock --close` keeps the lock from
# the Docker engine, which can outlive a killed run.
mkdir -p "$cache"
if [ -z "${LIFTLOCK_CI_LOCKED:-}" ]; then
    flock --nonblock "$cache/liftlock-ci.lock" true || echo "$0: waiting for another run on this machine" >&2
    LIFTLOCK_CI_LOCKED=yes exec flock --close "$cache/liftlock-ci.lock" bash ".ci/${0##*/}" "$@"
fi

# install_for PROGRAM PACKAGE...: installs Debian's packages, unless this machine has the program
install_for() {
    command -v "$1" >/dev/null && return
    apt-get -qq -o DPkg::Lock::Timeout=300 update
    DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=300 install --yes --no-install-recommends "${@:2}" >/dev/null
}

install_tools() {
    install_for shellcheck shellcheck
    install_for jq jq
    install_for systemd-analyze systemd
    install_for ssh-agent openssh-client
    install_for chromedriver chromium chromium-driver
    if ! command -v prometheus >/dev/null; then
        install_for prometheus prometheus
        # Stop the service that the package has started, because the tests start their own Prometheus.
        service prometheus stop || true
    fi
    install_for etcdctl etcd-client
    if ! command -v etcd >/dev/null; then
        install_for etcd etcd-server
        # The tests start their own etcd too.
        service etcd stop || true
    fi
    install_cargo_deny
}

install_cargo_deny() { command -v cargo-deny >/dev/null || cargo install --quiet --debug --locked cargo-deny@0.22.3; }

# linter PROGRAM ARGUMENT...: runs a program from conda-forge
linter() {
    local folder=$cache/liftlock-linters/$1
    [ -x "$folder/bin/$1" ] || micromamba create --yes --quiet --prefix "$folder" --channel conda-forge "$1"
    "$folder/bin/$1" "${@:2}"
}

# enter_copy: continues in a copy of this clone, which stays for the next run. cargo tells an edited
# file by its time, and every file of a fresh clone is new. In the copy, only a file whose content
# has changed gets a new time. So cargo builds just the crates that differ from the last run's.
enter_copy() {
    local copy=$cache/liftlock-ci/copy
    install_for rsync rsync
    export CARGO_TARGET_DIR=$copy/target
    mkdir -p "$CARGO_TARGET_DIR"
    rsync --recursive --links --perms --checksum --delete --one-file-system --exclude=/target ./ "$copy"
    cd "$copy" || exit
    # The checks take every package that they find, so none of an earlier run may stay.
    rm -rf --one-file-system target/{debian,rpm,archives,sbom}
}

# use_kubernetes VERSION...: makes the cluster tests use the newest releases in this machine's cache.
# Downloads these versions if the cache has fewer releases.
use_kubernetes() {
    local releases=${LIFTLOCK_CLUSTER_PROGRAMS:-${LIFTLOCK_CLUSTER_CACHE:-$cache/liftlock-cluster}/programs}
    [ "$(find "$releases/" -path '*/v1.*/kubeadm' 2>/dev/null | wc -l)" -ge $# ] ||
        tests/cluster/programs "$releases" "$@" || return
    export LIFTLOCK_CLUSTER_PROGRAMS=$releases
}
