# shellcheck shell=bash disable=SC2034
ABOUT="a byte of etcd's database has changed on the disk, and etcd does not notice: the trial restore of the snapshot fails, and the upgrade changes nothing"
END=asks

# Corrupts etcd's database, which holds many revisions of the node's Lease object. The script
# changes one byte of the first revision, so that its value and its key have different revision
# numbers. bbolt leaves old copies of a page in the file, and they look like the current page. So
# the script changes the same byte in every copy.
before() {
  on cp1 perl -e '
    my ($file, $key) = @ARGV;
    open(my $database, "+<:raw", $file) or die "$file: $!";
    my $all = do { local $/; <$database> };
    my $number = qr/[\x80-\xff]*[\x00-\x7f]/;
    my $copies = 0;
    while ($all =~ /\Q$key\E\x10$number\x18(?=$number\x20\x01)/g) {
      seek($database, pos($all), 0) or die $!;
      print $database chr(ord(substr($all, pos($all), 1)) ^ 1);
      $copies++;
    }
    close($database) or die $!;
    die "no first revision of $key in $file\n" unless $copies;' /var/lib/etcd/member/snap/db "/registry/leases/kube-node-lease/${PREFIX}cp1"
}

proof() {
  node_is cp1 '.phase == "failed" and .step == "etcd-snapshot"' || echo "cp1 did not fail at etcd-snapshot"
  # Only the trial restore finds a damaged page of the database.
  happened step-failed cp1 etcd-snapshot.db page ||
    echo "no step failed because the snapshot cannot be restored"
  [ "$(starts_of cp1 install-kubeadm)" = 0 ] || echo "a change was started on cp1"
  [ "$(leases_of w1)" = 0 ] || echo "w1 had a lease"
}
