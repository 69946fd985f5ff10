# shellcheck shell=bash disable=SC2034
ABOUT="an object of a kind that 1.32 does not serve makes rollback --cluster and undo refuse, by name. Without it, the aborted upgrade is undone"
ACCEPT=(drain-will-halt)
SIGNED=yes ASKS_FIRST=yes UNDONE=yes

before() {
  [ "$(minor "$FROM")" = 32 ] || die "this scenario must start at 1.32"
  unmanaged_pod w1
}

after() {
  local node
  day_after
  newer_objects
  refuses_by_name liftlock rollback --cluster
  liftlock abort
  refuses_by_name with_consent undo
  newer_objects_remove
  # The nodes have kept the earlier packages, so they need no repository.
  for node in $(nodes); do on "$node" sh -c ': > /etc/apt/sources.list && apt-get clean'; done
  with_consent undo || die "the undo has failed"
  is_undone
}
