# shellcheck shell=bash disable=SC2034
ABOUT="a new machine replaces a worker: the machine joins, the worker is drained and reset, and the worker's Node is deleted"
CONTROL_PLANES=1 WORKERS=2 FRESH=w2 SIGNED=yes
AT=$FROM
# Requests to the app fail if they are routed through a node whose container was removed.
APP_MAY_FAIL=yes

shown() { replace_ w1 w2 --dry-run; }
begun() { replace_ w1 w2 --yes; }

before() { is_spare w2; }

after() { echo w1 > "$STATE/gone"; }

proof() {
  has_no_node w1 || echo "the Node of w1 is still there"
  on w1 test ! -e /etc/kubernetes/kubelet.conf || echo "w1 was not reset"
  lacks '=active' on w1 systemctl show --property ActiveState kubelet || echo "the kubelet of w1 runs"
  # Pod sandboxes are ignored here. kubeadm needs a real crictl to stop them, and these nodes have
  # only a stand-in.
  containers w1 | awk 'NF && !/\/pause:/ { print "a container still runs on w1: " $0 }'
  [ "$(leases_of w1) $(leases_of w2) $(leases_of cp1)" = "1 1 1" ] || echo "a node had more than one lease"
  keeps_secrets
}
