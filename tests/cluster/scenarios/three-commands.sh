# shellcheck shell=bash disable=SC2034
. "$HERE/lib/over-ssh.sh"
ABOUT="the nodes have only sshd: check, install and apply, as in the README; also an install that is killed, a node that is away, and uninstall"
CONTROL_PLANES=3 WORKERS=2 SIGNED=yes SLOW_APPS=yes MUST_ANSWER=(pair single)

# No SHA256SUMS lists these packages.
damaged_package_is_refused() {
  on operator sh -c 'cp -r /srv/liftlock /srv/damaged && truncate --size -100K /srv/damaged/liftlock-agent_*.deb'
  ends_with 1 "is damaged" install_ --sign "$KEY" --packages /srv/damaged --yes
  lacks liftlock on cp1 dpkg-query --show || die "cp1 has got a package"
}

before() {
  ends_with 0 "nothing that prevents" liftlock check "${TO%.*}"
  damaged_package_is_refused

  install_ --sign "$KEY" --yes &
  within 60 "the first package on cp2" has_package cp2
  on operator pkill -KILL --uid alice
  ! wait $! || die "install had ended before it was killed"
  on w2 systemctl stop ssh
  ends_with 1 "the work on $(named w2) is not done" install_ --sign "$KEY" --yes
  liftlock nodes -o json | holds 'map(select(.connected)) | length == 4' || die "w2 has stopped the others"
  on w2 systemctl start ssh
  ends_with 0 "$(named w2): enrolled" install_ --yes
  is_signed
  ends_with 0 "nothing to do" install_ --sign "$KEY" --yes
  ends_with 0 "accept the key" install_ --add-key /home/alice/bob.pub --yes
  ends_with 0 "drop the key" install_ --remove-key /home/alice/bob.pub --yes
  ends_with 1 "fewer keys" install_ --remove-key "$KEY" --yes
  ends_with 1 "is the node $(named w2), not" install_ --nodes-file - --yes <<< "$(named w1) worker $(node_address w2)"
  ends_with 0 "The coordinator stays" liftlock uninstall --ssh ubuntu --nodes-file - --dry-run <<< "$(named cp1) control-plane"
  liftlock doctor
  ends_with 0 "Removed 5 agents" liftlock uninstall --ssh ubuntu --yes

  local node began
  for node in $(nodes); do on "$node" dpkg --purge liftlock liftlock-agent; done
  on cp1 rm -r /var/lib/liftlock-coordinator
  began=$SECONDS
  ends_with 0 "connected to 5 agents" answered "liftlock install --ssh ubuntu --sign $KEY"
  echo $((SECONDS - began)) > "$STATE/install-s"
}

shown() { liftlock plan "${TO%.*}"; }
begun() { answered "liftlock apply ${TO%.*}"; }

fault() {
  within 300 "the first lease" status_is 'any(.nodes[]; .step == "kubeadm-upgrade-apply")'
  ends_with 3 "holds a lease" liftlock uninstall --ssh ubuntu --nodes-file - --yes <<< "$(named w2) worker $(node_address w2)"
}

proof() {
  local node
  (($(cat "$STATE/install-s") <= 60)) || echo "install took $(cat "$STATE/install-s") s"
  holds 'any(.[]; .kind == "plan-signed" and .operator == "alice")' < "$LOGS/history.json" || echo "alice has not signed the plan"
  liftlock uninstall --ssh ubuntu --yes >&2 || echo "uninstall has failed"
  for node in $(nodes); do
    on "$node" test ! -e /usr/bin/liftlock-agent -a ! -e /var/cache/liftlock-install || echo "$node still has an agent or its package"
    # sudo logs every command line.
    on "$node" journalctl --no-pager --all --identifier sudo > "$LOGS/sudo-$node.log"
    grep --quiet "enrol $(named "$node")" "$LOGS/sudo-$node.log" || echo "sudo has not logged the enrolment of $node"
    ! grep --quiet 'liftlock1\.' "$LOGS/sudo-$node.log" || echo "a command line on $node had a token"
  done
  check_backups
}

figures() { echo "{\"install_s\": $(cat "$STATE/install-s")}"; }
