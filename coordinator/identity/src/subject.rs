//! The owner of a certificate.

use std::collections::BTreeSet;
use std::fmt;

use liftlock_proto::name::NodeName;
use liftlock_proto::v1;
use liftlock_trust::pinned::certificate_sha256;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};
use x509_parser::prelude::{AttributeTypeAndValue, FromDer, X509Certificate};

use super::scope::{Right, Scope};

/// The role of a certificate's owner, which decides what the owner may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// The agent of a node. It may only send messages for its own node.
    Agent,
    /// An operator, who may read everything and make the changes that their [rights](Right) allow.
    Operator,
    /// A user who may read everything and change nothing.
    Viewer,
    /// The coordinator itself.
    Coordinator,
}

/// The owner of a certificate. The certificate stores the role as its organisation (O), and the
/// name as its common name (CN).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Subject {
    /// The role of the certificate's owner, which decides what the owner may do.
    pub kind: Role,
    /// The node's or the operator's name.
    pub name: String,
}

/// The error for a client certificate that names no valid role or owner.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the client certificate does not contain a valid role or owner. Cause: {why}. Hint: Enrol again with a \
     join token"
)]
pub struct ForeignCertificate {
    /// A description of the error in the certificate.
    pub why: &'static str,
}

/// The owner and the validity period of a client certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The owner of the certificate.
    pub subject: Subject,
    /// For a user, the user's rights. For an agent, the role of the agent's node.
    pub scope: Scope,
    /// SHA-256 of the certified public key, in lower-case hexadecimal.
    pub key_sha256: String,
    /// The time at which the certificate becomes valid, in seconds since the Unix epoch.
    pub not_before_s: i64,
    /// The time at which the certificate expires, in seconds since the Unix epoch.
    pub not_after_s: i64,
}

impl Role {
    const ALL: [Self; 4] = [Self::Agent, Self::Operator, Self::Viewer, Self::Coordinator];

    /// The organisation in the certificates of this role, such as `liftlock:agent`.
    pub fn organisation(self) -> String {
        format!("liftlock:{}", self.name())
    }

    /// The role's name in messages, such as `agent`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Agent => "agent",
            Self::Operator => "operator",
            Self::Viewer => "viewer",
            Self::Coordinator => "coordinator",
        }
    }
}

impl Subject {
    /// The agent of a node.
    pub fn agent(node: &NodeName) -> Self {
        Self { kind: Role::Agent, name: node.to_string() }
    }

    /// Reads the subject from a request for a token. The name of a node must be valid in
    /// Kubernetes. The name of an operator or a viewer must have 1 to 64 characters, each a letter,
    /// a digit or one of `._-@`.
    pub fn requested(kind: v1::Subject, name: &str) -> Result<Self, String> {
        let kind = match kind {
            v1::Subject::Node => Role::Agent,
            v1::Subject::Operator => Role::Operator,
            v1::Subject::Viewer => Role::Viewer,
            v1::Subject::Unspecified => {
                return Err(
                    "the request does not say whether the token is for a node, an operator or a viewer"
                        .to_owned(),
                );
            }
        };
        if kind == Role::Agent {
            let node: NodeName = name.parse().map_err(|error| format!("{error}"))?;
            return Ok(Self::agent(&node));
        }
        let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-' | b'@');
        if name.is_empty() || name.len() > 64 || !name.bytes().all(plain) {
            return Err(format!(
                "\"{name}\" is not a valid name. Hint: Use 1 to 64 letters, digits, '.', '_', '-' and '@'"
            ));
        }
        Ok(Self { kind, name: name.to_owned() })
    }

    /// Returns this subject's role as the type that gRPC messages use.
    pub fn to_message(&self) -> v1::Subject {
        match self.kind {
            Role::Agent => v1::Subject::Node,
            Role::Operator => v1::Subject::Operator,
            Role::Viewer => v1::Subject::Viewer,
            Role::Coordinator => v1::Subject::Unspecified,
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = if self.kind == Role::Agent { "node" } else { self.kind.name() };
        write!(f, "{what} {}", self.name)
    }
}

impl Peer {
    /// The rights of the certificate's owner. Only operators have rights.
    pub fn rights(&self) -> BTreeSet<Right> {
        if self.subject.kind == Role::Operator { self.scope.rights() } else { BTreeSet::new() }
    }

    /// Fails unless the certificate's owner has all the rights in `needed`. The error says what to
    /// do.
    pub fn require(&self, needed: impl IntoIterator<Item = Right>) -> Result<(), String> {
        let own = self.rights();
        let missing: BTreeSet<Right> = needed.into_iter().filter(|right| !own.contains(right)).collect();
        if missing.is_empty() {
            return Ok(());
        }
        let noun = if missing.len() == 1 { "right" } else { "rights" };
        Err(format!(
            "{} lacks the access {noun} \"{}\", which this action requires. Hint: Ask an operator for a \
             token with the missing {noun}",
            self.subject,
            Scope::Rights(missing)
        ))
    }

    /// Reads the first certificate in a PEM text.
    pub fn of_pem(pem: &str) -> Result<Self, ForeignCertificate> {
        let der = CertificateDer::from_pem_slice(pem.as_bytes());
        Self::of_certificate(
            &der.map_err(|_| ForeignCertificate { why: "it is not a certificate in PEM format" })?,
        )
    }

    /// Reads a client certificate. TLS has already verified its chain.
    pub fn of_certificate(der: &[u8]) -> Result<Self, ForeignCertificate> {
        let foreign = |why| ForeignCertificate { why };
        let (_, certificate) =
            X509Certificate::from_der(der).map_err(|_| foreign("the certificate cannot be parsed"))?;
        let subject = certificate.subject();
        let organisation = only_text(subject.iter_organization());
        let name = only_text(subject.iter_common_name());
        let kind = organisation
            .and_then(|found| Role::ALL.into_iter().find(|role| role.organisation() == found))
            .ok_or(foreign("the Organization field in its subject is not a Liftlock role"))?;
        let name = name.ok_or(foreign("it does not have exactly one common name"))?.to_owned();
        Ok(Self {
            subject: Subject { kind, name },
            scope: Scope::parse(only_text(subject.iter_organizational_unit()).unwrap_or_default()).map_err(
                |_| foreign("it grants an access right that this version of Liftlock does not know"),
            )?,
            key_sha256: certificate_sha256(certificate.public_key().raw),
            not_before_s: certificate.validity().not_before.timestamp(),
            not_after_s: certificate.validity().not_after.timestamp(),
        })
    }
}

/// If exactly one of `attributes` has a string value, returns that string. Otherwise returns
/// `None`.
fn only_text<'a>(attributes: impl Iterator<Item = &'a AttributeTypeAndValue<'a>>) -> Option<&'a str> {
    let mut texts = attributes.filter_map(|attribute| attribute.as_str().ok());
    texts.next().filter(|_| texts.next().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_token_requires_a_role_and_a_valid_name() {
        let requested = |kind, name: &str| Subject::requested(kind, name);
        assert!(requested(v1::Subject::Node, "cp1.example").is_ok());
        assert!(requested(v1::Subject::Operator, "alice@example.org").is_ok());
        for (kind, name) in [
            (v1::Subject::Node, "Cp1"),
            (v1::Subject::Node, ""),
            (v1::Subject::Operator, ""),
            (v1::Subject::Viewer, "two words"),
            (v1::Subject::Viewer, "a/b"),
            (v1::Subject::Unspecified, "alice"),
        ] {
            assert!(requested(kind, name).is_err(), "{kind:?} {name:?}");
        }
        assert!(requested(v1::Subject::Operator, &"a".repeat(65)).is_err());
    }
}
