//! The data that a machine needs to join the cluster, such as a bootstrap token. The joining
//! machine asks for this data during its lease. A control plane creates the data. This control
//! plane must not hold a lease at that time.
//!
//! The data is secret and exists only during the join. It passes through the coordinator, encrypted
//! with the public key of the joining machine. The joining agent keeps the data in a file while
//! kubeadm reads it.
//!
//! An old agent may have no public key. With a signed plan, such an agent cannot join. With an
//! unsigned plan, it gets the data unencrypted.
//!
//! The control plane's agent creates the bootstrap token through the API, because `kubeadm token
//! create` would print the token. The agent uses kubeadm to upload the certificates, because only
//! kubeadm knows their format.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use async_trait::async_trait;
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::disk::Disk;
use liftlock_agent_host::idle::Idle;
use liftlock_agent_host::lease::Permit;
use liftlock_agent_host::{BootstrapToken, Host, HostError, HostResult, clean};
use liftlock_proto::name::{NodeName, PlanId};
use liftlock_proto::plan::Role;
use liftlock_proto::v1;
use liftlock_trust::encryption::{Recipient, SecretKey, encrypt};
use prost::Message as _;
use secrecy::{ExposeSecret, SecretString};
use serde::Deserialize;

use crate::etcd::etcdctl;
use crate::{cluster_ca, control_plane_folders, kubeadm_config};

/// How long a bootstrap token is valid. A join takes one or two minutes, or ten minutes on a slow
/// machine.
pub const TOKEN_TTL: Duration = Duration::from_mins(30);

/// kubeadm's default port for the API server.
const PORT: u16 = 6443;

/// The credentials and settings that a machine needs to join the cluster.
#[derive(Debug, Clone)]
pub struct Invitation {
    /// A bootstrap token that expires automatically.
    pub token: BootstrapToken,
    /// The address of the API server, such as `lb.example:6443`.
    pub api_server: String,
    /// Hashes of the cluster's CA, such as `sha256:…`. The API server's CA must match one of them.
    pub ca_cert_hashes: Vec<String>,
    /// The key that decrypts the control plane's certificates. kubeadm stores these certificates in
    /// the cluster for two hours. `None` for a worker.
    pub certificate_key: Option<SecretString>,
    /// The folder of the cluster's certificates; `None` if it is kubeadm's default. The kubelet
    /// reads the CA from this folder, so `kubeadm join` must write the CA there and not to the
    /// default folder.
    pub certificates_dir: Option<Utf8PathBuf>,
}

/// Requests the data that a new node needs to join the cluster, such as a bootstrap token.
#[async_trait]
pub trait Invitations: Send + Sync {
    /// Requests the credentials and settings with which the agent's machine joins the cluster, and
    /// waits for the answer. The request says which lease the machine holds.
    async fn ask(&self, permit: &Permit, plan: &PlanId) -> HostResult<Invitation>;
}

/// An implementation of [`Invitations`] that refuses every request for join credentials. The agent
/// uses it while no coordinator is connected, because only the coordinator can forward such a
/// request to a control plane.
#[derive(Debug)]
pub struct NoInvitations;

#[async_trait]
impl Invitations for NoInvitations {
    async fn ask(&self, _: &Permit, plan: &PlanId) -> HostResult<Invitation> {
        Err(HostError::Malformed {
            what: format!("this machine cannot get the credentials for joining the cluster (plan {plan})"),
            why: "the agent is not connected to the coordinator".to_owned(),
        })
    }
}

/// Why a control plane did not create the credentials that a machine needs for `kubeadm join`.
#[derive(Debug, thiserror::Error)]
pub enum NotInvited {
    /// The machine is not allowed to join the cluster now. The text says why, and what to do.
    #[error("{0}")]
    Refused(String),
    /// The control plane failed to create the credentials that a machine needs to join the cluster.
    #[error(transparent)]
    Host(#[from] HostError),
}

impl From<Invitation> for v1::Invitation {
    fn from(invitation: Invitation) -> Self {
        let key = invitation.certificate_key.as_ref();
        Self {
            token: invitation.token.whole().expose_secret().to_owned(),
            certificate_key: key.map_or_default(|key| key.expose_secret().to_owned()),
            api_server: invitation.api_server,
            ca_cert_hashes: invitation.ca_cert_hashes,
            certificates_dir: invitation.certificates_dir.map_or_default(Utf8PathBuf::into_string),
            encrypted: Vec::new(),
        }
    }
}

impl TryFrom<v1::Invitation> for Invitation {
    type Error = HostError;

    /// Validates every field, because the agent writes the values to kubeadm's configuration.
    fn try_from(message: v1::Invitation) -> HostResult<Self> {
        let malformed = |why: &str| HostError::Malformed {
            what: "this machine cannot join the cluster, because a control plane sent invalid settings for \
                   `kubeadm join`"
                .to_owned(),
            why: why.to_owned(),
        };
        let token = BootstrapToken::parse(&message.token);
        let hexadecimal = |text: &str| text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let hash = |hash: &String| hash.strip_prefix("sha256:").is_some_and(hexadecimal);
        if message.ca_cert_hashes.is_empty() || !message.ca_cert_hashes.iter().all(hash) {
            return Err(malformed("the hash of the cluster's CA is missing or invalid"));
        }
        let authority: Option<http::uri::Authority> = message.api_server.parse().ok();
        if authority.is_none_or(|authority| authority.port().is_none()) {
            return Err(malformed("the address of the API server is missing or invalid"));
        }
        let key = message.certificate_key;
        if !key.is_empty() && !hexadecimal(&key) {
            return Err(malformed("the certificate key is invalid"));
        }
        let folder = Some(message.certificates_dir).filter(|folder| !folder.is_empty());
        let folder = folder.map(|folder| clean(&folder)).transpose();
        Ok(Self {
            certificates_dir: folder
                .map_err(|_| malformed("the path of the certificates folder is invalid"))?,
            token: token.ok_or_else(|| malformed("the bootstrap token is missing or invalid"))?,
            api_server: message.api_server,
            ca_cert_hashes: message.ca_cert_hashes,
            certificate_key: (!key.is_empty()).then(|| key.into()),
        })
    }
}

impl Invitation {
    /// Converts the join credentials to a message for the joining machine. The message is encrypted
    /// to `key`, the machine's public key. If `key` is `None`, the message is not encrypted.
    pub fn for_key(self, key: Option<Recipient>) -> HostResult<v1::Invitation> {
        let plain = v1::Invitation::from(self);
        let Some(key) = key else { return Ok(plain) };
        let encrypted = encrypt(&[key], &plain.encode_to_vec()).map_err(|error| HostError::Malformed {
            what: "cannot encrypt the credentials for the joining machine".to_owned(),
            why: error.to_string(),
        })?;
        Ok(v1::Invitation { encrypted, ..v1::Invitation::default() })
    }

    /// Reads the join credentials from a control plane's message. If they are encrypted, decrypts
    /// them with the joining machine's `key`. `cluster_ca` lists the hashes of the allowed CAs. If
    /// the list is not empty, the credentials must name one of these CAs.
    pub fn open(message: v1::Invitation, key: Option<&SecretKey>, cluster_ca: &[String]) -> HostResult<Self> {
        let refused = |why: String| HostError::Malformed {
            what: "this machine refuses the credentials that it received for joining the cluster".to_owned(),
            why,
        };
        let message = match key.filter(|_| !message.encrypted.is_empty()) {
            None => message,
            Some(key) => key
                .decrypt(&message.encrypted)
                .and_then(|plain| Ok(v1::Invitation::decode(plain.as_slice())?))
                .map_err(|error| {
                    refused(format!("the message with the credentials cannot be decrypted. Cause: {error}"))
                })?,
        };
        let invitation = Self::try_from(message)?;
        // kubeadm trusts every listed hash, so remove the hashes that are not in `cluster_ca`.
        let ca_cert_hashes = cluster_ca::filter_known(&invitation.ca_cert_hashes, cluster_ca);
        if ca_cert_hashes.is_empty() {
            return Err(refused(format!(
                "the credentials are for the wrong cluster. Note: That cluster's CA is {}, but this machine \
                 expects {}. Hint: To move the machine to another cluster, enrol it again",
                invitation.ca_cert_hashes.join(", "),
                cluster_ca.join(", ")
            )));
        }
        Ok(Self { ca_cert_hashes, ..invitation })
    }
}

/// Returns this machine's key for decrypting join credentials. If the key is missing or damaged,
/// creates a new key in the agent's state folder.
pub fn own_key(disk: &dyn Disk, state_dir: &Utf8Path) -> io::Result<SecretKey> {
    let path = state_dir.join("invitation-key");
    if let Some(key) = disk.read(&path)?.and_then(|text| str::from_utf8(&text).ok()?.parse().ok()) {
        return Ok(key);
    }
    let key = SecretKey::generate();
    disk.create_folder(state_dir)?;
    disk.replace(&path, key.text().expose_secret().as_bytes())?;
    Ok(key)
}

/// Creates the credentials with which a machine joins the cluster. Only a control plane can do
/// this. The bootstrap token expires after [`TOKEN_TTL`], and the uploaded certificates expire
/// after two hours.
///
/// # Errors
///
/// Fails if the machine joins as a control plane and etcd still has a member with the machine's
/// name. Without this check, both the old and the new member would count towards etcd's quorum.
///
/// Also fails if the cluster has a Ready Node with the machine's name, because `kubeadm join` would
/// fail. Retry later in that case: the Node stops being Ready 40 s after its kubelet's last report
/// (`--node-monitor-grace-period`).
pub async fn make(host: &Host, idle: &Idle, node: &NodeName, role: Role) -> Result<Invitation, NotInvited> {
    if let Some(why) = refusal(host, node, role).await? {
        return Err(NotInvited::Refused(why));
    }
    let certificates = control_plane_folders::certificates(host.files.as_ref(), &host.layout).await?;
    let (api_server, ca_cert_hashes) =
        (api_server(host).await?, cluster_ca::in_folder(host, &certificates).await?);
    let token = BootstrapToken::new()?;
    let ends_at_ms =
        host.clock.unix_ms().saturating_add(u64::try_from(TOKEN_TTL.as_millis()).unwrap_or(u64::MAX));
    host.kube.create_bootstrap_token(idle, &token, node, ends_at_ms).await?;
    let certificate_key = if role.is_control_plane() {
        let version = host.kube.kubeadm_config_version().await?;
        Some(host.commands.upload_certificates(idle, version).await?)
    } else {
        None
    };
    let certificates_dir = (certificates != control_plane_folders::CERTIFICATES).then_some(certificates);
    Ok(Invitation { token, api_server, ca_cert_hashes, certificate_key, certificates_dir })
}

/// Returns a message if the machine `node` may not join the cluster now. The message gives the
/// reason and says what to do.
async fn refusal(host: &Host, node: &NodeName, role: Role) -> HostResult<Option<String>> {
    if host.kube.nodes().await?.iter().any(|one| one.name == node.as_str() && one.ready) {
        return Ok(Some(format!(
            "the new machine cannot join the cluster, because a Node named {node} already exists and is \
             Ready. Hint: If an existing machine has this name, enrol the new machine with a different \
             name. Hint: If the Node is left over from an interrupted `kubeadm join`, wait. The Node \
             becomes NotReady within a minute, and the agent then tries again"
        )));
    }
    let members = if role.is_control_plane() { host.etcd.members().await? } else { Vec::new() };
    let Some(member) = members.iter().find(|member| member.name == node.as_str()) else {
        return Ok(None);
    };
    let etcdctl = etcdctl::command(host, &host.kube.node().await?.name).await;
    Ok(Some(format!(
        "the new machine cannot join the cluster. Cause: etcd already has a member {node}, left over from \
         an earlier machine or an interrupted `kubeadm join`. Hint: Remove this member with `{etcdctl} \
         member remove {:x}`",
        member.id
    )))
}

/// Returns kubeadm's `controlPlaneEndpoint`. If that is not set, returns the address of this
/// control plane.
async fn api_server(host: &Host) -> HostResult<String> {
    #[derive(Clone, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct ClusterConfiguration {
        #[serde(default)]
        control_plane_endpoint: String,
    }
    let yaml = host.kube.config_map("kubeadm-config").await?.unwrap_or_default();
    let configuration: ClusterConfiguration = kubeadm_config::parse(&yaml)?;
    let endpoint = configuration.control_plane_endpoint;
    if endpoint.is_empty() {
        let own = host.kube.own_api_server().await?.address;
        return Ok(own.trim_start_matches("https://").to_owned());
    }
    with_port(&endpoint).map_err(|error| {
        kubeadm_config::malformed(format!(
            "the field `controlPlaneEndpoint` has the invalid address {endpoint}. Cause: {error}"
        ))
    })
}

/// Adds the default port to a `controlPlaneEndpoint` that has no port. Also handles an IPv6 address
/// without brackets.
fn with_port(endpoint: &str) -> Result<String, http::uri::InvalidUri> {
    if let Ok(address) = endpoint.parse::<IpAddr>() {
        return Ok(SocketAddr::new(address, PORT).to_string());
    }
    let authority: http::uri::Authority = endpoint.parse()?;
    Ok(if authority.port().is_some() { endpoint.to_owned() } else { format!("{endpoint}:{PORT}") })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message() -> v1::Invitation {
        v1::Invitation {
            encrypted: Vec::new(),
            token: "abc012.0123456789abcdef".to_owned(),
            api_server: "lb.example:6443".to_owned(),
            ca_cert_hashes: vec![format!("sha256:{}", "0a".repeat(32))],
            certificate_key: "0a".repeat(32),
            certificates_dir: String::new(),
        }
    }

    #[test]
    fn control_plane_endpoint_without_a_port_gets_the_default_port() {
        for (endpoint, expected) in [
            ("lb.example:8443", "lb.example:8443"),
            ("lb.example", "lb.example:6443"),
            ("10.0.0.1", "10.0.0.1:6443"),
            ("fd00::1", "[fd00::1]:6443"),
            ("[fd00::1]:8443", "[fd00::1]:8443"),
        ] {
            assert_eq!(with_port(endpoint).unwrap(), expected);
            let invitation = v1::Invitation { api_server: expected.to_owned(), ..message() };
            assert!(Invitation::try_from(invitation).is_ok(), "{expected}");
        }
    }

    #[test]
    fn bootstrap_tokens_are_valid_and_unique() {
        let tokens: std::collections::BTreeSet<String> = (0..64)
            .map(|_| BootstrapToken::new().unwrap().whole().expose_secret().to_owned())
            .inspect(|token| assert!(BootstrapToken::parse(token).is_some(), "{token}"))
            .collect();
        assert_eq!(tokens.len(), 64);
    }

    // Invariant: REPLACE-7
    #[test]
    fn debug_output_of_join_credentials_contains_no_secrets() {
        let printed = format!("{:?} {:?}", message(), Invitation::try_from(message()).unwrap());
        for secret in ["0123456789abcdef", &"0a".repeat(32)] {
            let printed = printed.replace(&format!("sha256:{}", "0a".repeat(32)), "");
            assert!(!printed.contains(secret), "{printed}");
        }
    }

    #[test]
    fn invalid_join_credentials_are_refused() {
        assert_eq!(v1::Invitation::from(Invitation::try_from(message()).unwrap()), message());
        let breaks: [fn(&mut v1::Invitation); 6] = [
            |message| message.token = "abc012.0123456789ABCDEF".to_owned(),
            |message| message.token.clear(),
            |message| message.api_server = "lb.example\nkind: Secret".to_owned(),
            |message| message.api_server = "lb.example".to_owned(),
            |message| message.ca_cert_hashes.clear(),
            |message| message.certificate_key.push('!'),
        ];
        for (number, break_it) in breaks.iter().enumerate() {
            let mut message = message();
            break_it(&mut message);
            assert!(Invitation::try_from(message).is_err(), "invitation {number} was accepted");
        }
    }
}
