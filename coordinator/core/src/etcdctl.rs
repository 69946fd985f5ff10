//! The `etcdctl` command that Liftlock suggests to operators in its messages.

use liftlock_proto::argv;

/// kubeadm's default folder for the certificates of the control plane.
pub const CERTIFICATES: &str = "/etc/kubernetes/pki";

/// The IPv4 and IPv6 loopback addresses of etcd. Depending on the node's IP family, etcd listens on
/// one of them, and etcdctl uses the address that answers. The quotes keep shells from reading the
/// brackets as a glob pattern.
const ENDPOINTS: &str = "'https://127.0.0.1:2379,https://[::1]:2379'";

/// Returns an `etcdctl` command line without a subcommand. The operator appends a subcommand such
/// as `member list`. The command uses kubectl to run `etcdctl` in the etcd pod on `node`, so it
/// works from any machine that has kubectl. `certificates` is the certificate folder on the control
/// planes.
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
