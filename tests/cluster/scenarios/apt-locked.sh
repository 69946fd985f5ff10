# shellcheck shell=bash disable=SC2034
ABOUT="another process holds dpkg's lock for half a minute during the worker's first installation"

fault() {
  reaches cp1 verify-node
  # The Perl script takes dpkg's lock in the same way as dpkg (F_SETLK with F_WRLCK). It holds the
  # lock until its standard input is closed.
  installation_waits | on w1 perl -e '
    my $whole = pack("s s x4 q q l x4", 1, 0, 0, 0, 0);
    open(my $lock, ">>", "/var/lib/dpkg/lock-frontend") or die $!;
    fcntl($lock, 6, $whole) or die $!;
    <STDIN>;'
}

installation_waits() {
  reaches w1 install-kubeadm
  sleep 30
  at_step w1 install-kubeadm || die "the installation did not wait for the lock"
}

proof() { [ "$(leases_of w1)" = 1 ] || echo "w1 had more than one lease"; }
