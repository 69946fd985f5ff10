//! The `etcdctl` command that error messages print for operators.

use liftlock_agent_host::Host;
use liftlock_proto::argv;

use super::external::ExternalEtcd;
use super::manifest::{DEFAULT_CLIENT_URL, client_url};
use crate::control_plane_folders;
use crate::static_pod::StaticPod;

/// Builds the beginning of an `etcdctl` command for the etcd member on the node `node`. The
/// operator appends a subcommand such as `member list`. The command uses kubectl to run etcdctl in
/// etcd's pod, so it works on every machine with kubectl. An external etcd has no pod, so its command
/// is for the node itself.
pub async fn command(host: &Host, node: &str) -> String {
    let (files, layout) = (host.files.as_ref(), &host.layout);
    if let Ok(Some(ExternalEtcd { urls, ca, identity })) = ExternalEtcd::find(files, layout).await {
        let ca = ca.map_or_default(|ca| format!(" --cacert={ca}"));
        let identity = identity.map(|(certificate, key)| format!(" --cert={certificate} --key={key}"));
        return format!("etcdctl --endpoints={}{ca}{}", urls.join(","), identity.unwrap_or_default());
    }
    // If etcd's manifest or the certificates' folder cannot be found, build the command with
    // kubeadm's defaults. Such a command helps the operator more than no command.
    let etcd = StaticPod::read(files, layout, "etcd").await.ok().flatten();
    let url = etcd.as_ref().map_or_else(|| DEFAULT_CLIENT_URL.to_owned(), client_url);
    let certificates = control_plane_folders::certificates(files, layout).await;
    let certificates = certificates.unwrap_or_else(|_| control_plane_folders::CERTIFICATES.into());
    argv::in_etcds_pod(node, argv::etcdctl_local(&url, certificates.as_str(), &[])).join(" ")
}

#[cfg(test)]
mod tests {
    use liftlock_model::{Shape, Twin};
    use liftlock_proto::version::KubernetesVersion;

    use super::*;

    #[test]
    fn printed_etcdctl_command_has_the_endpoint_and_the_certificates_of_the_node() {
        let version = KubernetesVersion::new(1, 30, 4);
        let twin = Twin::new(Shape { control_planes: 1, workers: 0, version, offered: version });
        let host = twin.host("cp1");
        assert_eq!(
            twin.drive(command(&host, "cp1")).done().unwrap(),
            "kubectl --namespace=kube-system exec etcd-cp1 -- etcdctl --endpoints=https://127.0.0.1:2379 \
             --cacert=/etc/kubernetes/pki/etcd/ca.crt --cert=/etc/kubernetes/pki/etcd/healthcheck-client.crt \
             --key=/etc/kubernetes/pki/etcd/healthcheck-client.key"
        );
    }
}
