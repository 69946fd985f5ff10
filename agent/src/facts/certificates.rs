//! Finds certificates that expire soon and that an upgrade does not renew. kubeadm renews its own
//! certificates if the key of their CA is on the node. The kubelet renews its own client
//! certificate.

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{Host, HostResult};
use liftlock_agent_node::certificates::{authorities, leaves, read_expiry};
use liftlock_proto::v1::{CertificateFacts, ExpiringCertificate};
use x509_parser::time::ASN1Time;

use super::or_unread;

/// A certificate is reported if it expires within this many seconds (30 days). Every upgrade takes
/// less time than that.
const EXPIRY_WARNING_SECONDS: i64 = 30 * 24 * 60 * 60;

/// The kubelet's client certificate. The kubelet renews it before 90 % of its lifetime has passed.
/// With kubeadm's default lifetime of one year, the renewal happens at least 36 days before the
/// certificate expires.
const KUBELET_CLIENT: &str = "/var/lib/kubelet/pki/kubelet-client-current.pem";

/// Finds the certificates that expire within 30 days and must be renewed by hand.
pub(crate) async fn certificates(host: &Host) -> CertificateFacts {
    or_unread(find(host).await, |facts| &mut facts.unread)
}

async fn find(host: &Host) -> HostResult<CertificateFacts> {
    let mut found: Vec<(Utf8PathBuf, ASN1Time, String)> = Vec::new();
    let of_authority = |(path, ends)| (path, ends, "kubeadm does not renew CAs".to_owned());
    found.extend(authorities(host).await?.into_iter().map(of_authority));
    found.extend(leaves(host).await?.into_iter().filter_map(|leaf| {
        let why = format!(
            "the CA's key {} is not on this node, so kubeadm cannot renew the certificate",
            leaf.missing_key?
        );
        Some((leaf.path, leaf.ends, why))
    }));
    let why = "`journalctl -u kubelet` may show why the kubelet has not renewed the certificate";
    let of_kubelet = read_expiry(host, Utf8Path::new(KUBELET_CLIENT)).await?;
    found.extend(of_kubelet.map(|ends| (KUBELET_CLIENT.into(), ends, why.to_owned())));
    let now = i64::try_from(host.clock.unix_ms() / 1000).unwrap_or(i64::MAX);
    let soon = found
        .into_iter()
        .filter(|(_, ends, _)| ends.timestamp() <= now.saturating_add(EXPIRY_WARNING_SECONDS));
    let expiring = soon.map(|(path, ends, why)| ExpiringCertificate {
        path: path.into_string(),
        ends: format!("it expires on {ends}"),
        why,
    });
    Ok(CertificateFacts { unread: String::new(), expiring: expiring.collect() })
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;
    use liftlock_model::{Shape, Twin};
    use liftlock_proto::version::KubernetesVersion;
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};
    use serde_json::json;

    use crate::facts::{certificates, obstacles};

    /// A control plane whose certificates are in the folder where Kubespray puts them. Two of the
    /// certificates have expired.
    fn control_plane() -> Twin {
        let version = KubernetesVersion::new(1, 30, 4);
        let twin = Twin::new(Shape { control_planes: 1, workers: 0, version, offered: version });
        let mut ended = CertificateParams::default();
        ended.not_after = date_time_ymd(2020, 1, 1);
        let ended = ended.self_signed(&KeyPair::generate().unwrap()).unwrap().pem();
        let user = json!({"client-certificate-data": ByteString(ended.clone().into_bytes())});
        let kubeconfig = json!({"users": [{"name": "x", "user": user}]}).to_string();
        let flag = "--kubelet-client-certificate=/etc/kubernetes/ssl/apiserver-kubelet-client.crt";
        let manifest =
            format!("spec: {{containers: [{{name: kube-apiserver, command: [kube-apiserver, {flag}]}}]}}");
        twin.world().change("cp1", |machine| {
            machine.disk.put("/etc/kubernetes/manifests/kube-apiserver.yaml", manifest, 0o600);
            machine.disk.put("/etc/kubernetes/ssl/apiserver.crt", ended, 0o644);
            machine.disk.put("/etc/kubernetes/controller-manager.conf", kubeconfig, 0o600);
        });
        twin
    }

    #[test]
    fn kubeadm_certs_renew_is_suggested_only_if_the_node_has_the_ca_key() {
        const ENDED: [&str; 2] =
            ["/etc/kubernetes/ssl/apiserver.crt", "/etc/kubernetes/controller-manager.conf"];
        let twin = control_plane();
        let look = || {
            let host = twin.host("cp1");
            let looking = async { (obstacles::find(&host).await, certificates::certificates(&host).await) };
            let (obstacles, expiring) = twin.drive(looking).done().unwrap();
            let messages: Vec<String> = obstacles.unwrap().into_iter().map(|one| one.message).collect();
            (messages, expiring.expiring)
        };
        let (obstacles, expiring) = look();
        let [message] = obstacles.as_slice() else { panic!("{obstacles:?}") };
        assert!(ENDED.iter().all(|path| message.contains(path)), "{message}");
        assert!(message.contains("(/etc/kubernetes/ssl/ca.key) is not on this node"), "{message}");
        assert!(!message.contains("`kubeadm certs renew all`"), "it would renew nothing: {message}");
        assert_eq!(expiring.iter().map(|one| one.path.as_str()).collect::<Vec<_>>(), ENDED);
        twin.world().change("cp1", |machine| machine.disk.put("/etc/kubernetes/ssl/ca.key", "key", 0o600));
        let (obstacles, expiring) = look();
        let [message] = obstacles.as_slice() else { panic!("{obstacles:?}") };
        assert!(message.contains("`kubeadm certs renew all`"), "{message}");
        assert!(expiring.is_empty(), "an upgrade renews them: {expiring:?}");
    }
}
