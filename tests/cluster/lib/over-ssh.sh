# shellcheck shell=bash
# For scenarios that use `liftlock install`. If a scenario sources this file, its nodes get only sshd,
# and the operator Alice runs `liftlock` on her own machine.

# shellcheck disable=SC2034 # for liftlock_logs
COORDINATOR_ON=cp1

# The operator works in the folder with the packages. Nothing adds --sign to her commands.
alice() { as_alice env --chdir /srv/liftlock "$@"; }
liftlock() { alice liftlock "$@"; }
install_() { liftlock install --ssh ubuntu "$@"; }
KEY=/home/alice/.ssh/id_rsa

# ends_with STATUS TEXT COMMAND...: dies unless the command has this exit status, and prints this text
ends_with() {
  local status=0 said
  said=$("${@:3}" 2>&1) || status=$?
  echo "$said"
  [[ $status == "$1" && $said == *"$2"* ]] || die "${*:3}: expected the exit status $1 and \"$2\", but got $status"
}

# answered COMMAND: runs the command on a terminal, and answers its question with yes
answered() { echo y | alice script --quiet --return --command "$1" /dev/null; }

has_package() { on "$1" dpkg-query --status liftlock-agent > /dev/null 2>&1; }

# shellcheck disable=SC2016 # the shell on the node expands this
sshd_start() {
  on "$1" useradd --create-home --password '*' ubuntu
  on "$1" install -d -o ubuntu /home/ubuntu/.ssh
  on operator cat "$KEY.pub" | on "$1" tee /home/ubuntu/.ssh/authorized_keys
  echo 'ubuntu ALL=(ALL) NOPASSWD: ALL' | on "$1" tee /etc/sudoers.d/ubuntu
  on "$1" sh -c 'rm /etc/ssh/ssh_host_*; ssh-keygen -A; systemctl restart ssh'
  echo "$(named "$1"),$(node_address "$1") $(on "$1" cat /etc/ssh/ssh_host_ed25519_key.pub)" | as_alice tee --append /home/alice/.ssh/known_hosts
}

# operator_equip: gives the operator's machine Liftlock and its packages. Scenarios may replace this function.
operator_equip() {
  docker cp "$(artifact COORDINATOR_DEB 'target/debian/liftlock_*_amd64.deb')" "${PREFIX}operator:/srv/liftlock/"
  docker cp "$(artifact AGENT_DEB 'target/debian/liftlock-agent_*_amd64.deb')" "${PREFIX}operator:/srv/liftlock/"
  on operator sh -c 'apt-get install --yes /srv/liftlock/liftlock_*.deb'
}

operator_start() {
  machine operator
  on operator mkdir /srv/liftlock
  operator_equip
  on operator useradd --create-home alice
  as_alice mkdir /home/alice/.ssh /home/alice/.kube
  as_alice ssh-keygen -q -t rsa -N '' -f "$KEY"
  as_alice ssh-keygen -q -t ecdsa -N '' -f /home/alice/bob
  on cp1 cat /etc/kubernetes/admin.conf | as_alice tee /home/alice/.kube/config > /dev/null
  # With a second control plane, the way to w1 leads through it.
  ((CONTROL_PLANES == 1)) || printf 'Host %s\n  HostName %s\n  ProxyJump ubuntu@%s\n' "$(named w1)" "$(node_address w1)" "$(node_host cp2)" | as_alice tee /home/alice/.ssh/config
}

liftlock_start() {
  logged operator-start operator_start
  # shellcheck disable=SC2046 # one word a node
  together sshd_start $(nodes)
}
