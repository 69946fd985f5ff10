//! Finds certificates that expire soon and that an upgrade does not renew. kubeadm renews its own
//! certificates if the key of their CA is on the node. The kubelet renews its own client
//! certificate.

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_proto::v1::{CertificateFacts, ExpiringCertificate};
use x509_parser::time::ASN1Time;

use super::or_unread;
use crate::certificates::{authorities, leaves, read_expiry};
use crate::host::{Host, HostResult};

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
