# shellcheck shell=bash disable=SC2034
ABOUT="the cluster's certificates are in /etc/kubernetes/ssl, and a new machine replaces a worker although it has no link to this folder"
CONTROL_PLANES=1 WORKERS=2 FRESH=w2
AT=$FROM
CERTIFICATES=/etc/kubernetes/ssl
# Requests to the app get no answer if they go through a node that has left the cluster.
APP_MAY_FAIL=yes

before_kubeadm() {
  [ "$1" != "$FRESH" ] || return 0
  # `kubeadm join` ignores certificatesDir and writes the CA to /etc/kubernetes/pki. Kubespray works
  # around this with the same symbolic link.
  on "$1" mkdir -p "$CERTIFICATES"
  on "$1" ln -s "$CERTIFICATES" /etc/kubernetes/pki
}

shown() { replace_ w1 w2 --dry-run; }
begun() { replace_ w1 w2 --yes; }

after() { echo w1 > "$STATE/gone"; }

proof() {
  on w2 test -s "$CERTIFICATES/ca.crt" || echo "the CA is not in $CERTIFICATES of w2"
  [ "$(kubectl_ get node "${PREFIX}w2" -o 'jsonpath={.status.conditions[?(@.type=="Ready")].status}')" = True ] ||
    echo "w2 is not Ready"
  has_no_node w1 || echo "the Node of w1 still exists"
}
