# shellcheck shell=bash disable=SC2034
ABOUT="protected files change during the upgrade: changes that packages could have made are undone, or reported if there is no copy; other changes stay and are reported"
ASKS_FIRST=yes

# On each node, an operator protects a folder in a place where packages may write. On w1, the folder
# has a file of 20 MiB, which is too large for the agent to copy. On cp1, the folder has a setuid
# program, which the agent must restore with its set-id bits.
before() {
  on cp1 bash -euc '
    mkdir -p /etc/default/shop /etc/liftlock/protect.d
    echo "currency = EUR" > /etc/default/shop/settings
    install --mode 6755 /bin/true /etc/default/shop/tool
    echo /etc/default/shop > /etc/liftlock/protect.d/shop.conf
    mkdir -p /root/.ssh
    echo "ssh-ed25519 AAAA" > /root/.ssh/authorized_keys'
  on w1 bash -euc '
    mkdir -p /etc/default/shop /etc/liftlock/protect.d /data/queue
    head -c 20M /dev/urandom > /etc/default/shop/orders
    cp --preserve=all /etc/default/shop/orders /srv/orders
    echo /etc/default/shop > /etc/liftlock/protect.d/shop.conf
    echo 1 > /data/queue/offset'
  settings > "$LOGS/settings-before.txt"
}

settings() {
  on cp1 sh -c 'for file in /etc/default/shop/settings /etc/default/shop/tool; do
      stat --format "%n %U %G %a %y" "$file"
      sha256sum "$file"
    done'
}

fault() {
  kubeadm_upgrades cp1 kubeadm-upgrade-apply
  on cp1 sh -c 'echo "currency = DEM" > /etc/default/shop/settings
    rm /etc/default/shop/tool
    echo "ssh-ed25519 BBBB" > /root/.ssh/authorized_keys'
  reaches w1 drain
  on w1 sh -c 'printf x | dd of=/etc/default/shop/orders bs=1 seek=1000000 conv=notrunc
    echo 2 > /data/queue/offset'
}

after() {
  on w1 cp --preserve=all /srv/orders /etc/default/shop/orders
  liftlock retry "${PREFIX}w1"
  liftlock status --watch
}

proof() {
  diff "$LOGS/settings-before.txt" <(settings) || echo "a change that packages could have made was not undone"
  on cp1 sh -c 'grep -qx "currency = DEM" /etc/kubernetes/tmp/liftlock-*/found-*/etc/default/shop/settings' || echo "the changed file was not kept beside the restored one"
  [ "$(on cp1 cat /root/.ssh/authorized_keys)" = "ssh-ed25519 BBBB" ] || echo "a change that no package could have made was overwritten"
  happened step-remarked cp1 /root/.ssh/authorized_keys || echo "the change of /root/.ssh/authorized_keys was not reported"
  [ "$(on w1 cat /data/queue/offset)" = 2 ] || echo "a program's data in /data was overwritten"
  happened lease-failed w1 /etc/default/shop/orders || echo "/etc/default/shop/orders was not reported"
  [ "$(leases_of cp1)" = 1 ] || echo "cp1 had more than one lease"
  [ "$(leases_of w1)" = 2 ] || echo "w1 did not have one failed lease and one for the retry"
}
