# shellcheck shell=bash disable=SC2034
. "$HERE/lib/over-ssh.sh"
ABOUT="no machine has an IPv4 address. Liftlock is installed over SSH, three control planes and a worker are upgraded, and the upgrade is undone"
IPV6=yes CONTROL_PLANES=3 SIGNED=yes UNDONE=yes

before() { install_ --sign "$KEY" --yes; }

fault() { within 600 "a detour on cp2" on cp2 nft list table inet liftlock-detour; }

after() {
  check_raised "$TO"
  day_after
  with_consent undo
}

proof() {
  local node
  is_undone
  for node in $(nodes) operator; do
    lacks . on "$node" ip -4 -oneline address show scope global || echo "$node has an IPv4 address"
  done
}
