//! The `etcdctl` command that messages print for operators.

use liftlock_proto::argv;

/// kubeadm's default folder for the certificates of the control plane.
pub const CERTIFICATES: &str = "/etc/kubernetes/pki";

/// The IPv4 and IPv6 loopback addresses of etcd. Depending on the node's IP family, etcd listens on
/// one of them, and etcdctl uses the address that answers. The quotes keep shells from reading the
/// brackets as a glob pattern.
const ENDPOINTS: &str = "'https://127.0.0.1:2379,https://[::1]:2379'";

/// The start of an `etcdctl` command, to which the operator adds words such as `member list`. The
/// command works on every machine with kubectl, because it runs in the pod of the etcd member on
/// `node`. `certificates` is the folder with the certificates of the control planes.
pub(super) fn etcdctl(node: &str, certificates: &str) -> String {
    argv::in_etcds_pod(node, argv::etcdctl_local(ENDPOINTS, certificates, &[])).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_etcdctl_command_has_endpoints_and_certificates() {
        assert_eq!(
            etcdctl("cp1", "/srv/pki"),
            "kubectl --namespace=kube-system exec etcd-cp1 -- etcdctl \
             --endpoints='https://127.0.0.1:2379,https://[::1]:2379' --cacert=/srv/pki/etcd/ca.crt \
             --cert=/srv/pki/etcd/healthcheck-client.crt --key=/srv/pki/etcd/healthcheck-client.key"
        );
    }
}
