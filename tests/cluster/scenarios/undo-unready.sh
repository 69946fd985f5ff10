# shellcheck shell=bash disable=SC2034
ABOUT="after the upgrade, the new kubelet no longer starts on the last worker. The undo mends this node first, without a drain"
WORKERS=2 SIGNED=yes UNDONE=yes
# The client sends some requests through the node that has no kubelet.
APP_MAY_FAIL=yes

after() {
  day_after
  on w2 sh -e << NODE
mkdir -p /etc/systemd/system/kubelet.service.d
printf '%s\n' '[Service]' 'ExecStartPre=/bin/sh -c "! kubelet --version | grep $TO"' > /etc/systemd/system/kubelet.service.d/breaks.conf
systemctl daemon-reload
systemctl restart --no-block kubelet
NODE
  kubectl_ wait node "$(named w2)" --for condition=Ready=Unknown --timeout=120s || die "w2 is still Ready"
  # These gates see the pods that w2 has lost.
  with_consent undo --accept system-pods,coredns-degraded || die "the undo has failed"
  is_undone
}

proof() {
  holds '[.[] | select(.kind == "lease-granted").node][3] == $w2' --arg w2 "$(named w2)" < "$LOGS/history.json" ||
    echo "w2 was not the first node of the undo"
}
