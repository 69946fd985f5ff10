//! `[signing]` in the agent's configuration: the operators who must sign a plan, and the cluster
//! that this machine may belong to. These settings cannot be changed over the network.

use std::collections::BTreeSet;

use liftlock_proto::checksums::is_sha256;
use liftlock_proto::lists::list_setting;
use liftlock_trust::approval::{Signers, fingerprint};
use serde::Deserialize;
use ssh_key::PublicKey;

/// The settings under `[signing]`. They say who must sign a plan, and which cluster the agent's
/// machine may belong to. By default, the node accepts unsigned plans.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "RawSettings")]
pub struct Signing {
    /// The operators who must sign a plan. `None` if the node accepts unsigned plans.
    pub signers: Option<Signers>,
    /// The hashes of the cluster's CA certificates: `sha256:…`. Empty if they are not configured.
    pub cluster_ca: Vec<String>,
    /// The kinds of custom resources whose status the node reports for health checks.
    pub checked_kinds: Vec<String>,
}

/// The signing settings as they are written in the agent's configuration file.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct RawSettings {
    #[serde(deserialize_with = "list_setting")]
    keys: Vec<String>,
    required: Option<usize>,
    #[serde(default, deserialize_with = "list_setting")]
    cluster_ca: Vec<String>,
    #[serde(default, deserialize_with = "list_setting")]
    checked_kinds: Vec<String>,
}

impl TryFrom<RawSettings> for Signing {
    type Error = String;

    fn try_from(
        RawSettings { keys, required, cluster_ca, checked_kinds }: RawSettings,
    ) -> Result<Self, String> {
        let read = |(number, line): (usize, &String)| {
            // Refuse a line with several keys. The parser would accept it, and treat the second key
            // as the comment of the first.
            if line.matches(" AAAA").count() > 1 {
                return Err(format!(
                    "entry {number} in `keys` contains several SSH keys. Hint: Put each key in its own \
                     string"
                ));
            }
            let key = PublicKey::from_openssh(line.trim()).map_err(|_| {
                "it is not an SSH public key. Hint: Copy the content of a file such as ~/.ssh/id_ed25519.pub"
                    .to_owned()
            });
            key.and_then(|key| fingerprint(&key))
                .map_err(|why| format!("entry {number} in `keys` is invalid. Cause: {why}"))
        };
        let keys: BTreeSet<String> = (1..).zip(&keys).map(read).collect::<Result<_, _>>()?;
        let required = required.unwrap_or(1);
        if keys.is_empty() {
            return Err(
                "`keys` is empty. Hint: Add a key, or remove [signing] to accept unsigned plans".to_owned()
            );
        }
        if !(1..=keys.len()).contains(&required) {
            return Err(format!(
                "`required` is {required}, but it must be between 1 and {} (the number of distinct keys \
                 in `keys`)",
                keys.len()
            ));
        }
        let cluster_ca: Vec<String> =
            cluster_ca.iter().map(|hash| hash.trim().to_ascii_lowercase()).collect();
        if let Some(hash) =
            cluster_ca.iter().find(|hash| !hash.strip_prefix("sha256:").is_some_and(is_sha256))
        {
            return Err(format!(
                "{hash:?} in `cluster-ca` is not the hash of a CA. Hint: To get the correct hash, run \
                 `liftlock-agent keys` on a control plane"
            ));
        }
        Ok(Self { signers: Some(Signers { keys, required }), cluster_ca, checked_kinds })
    }
}

#[cfg(test)]
mod tests {
    use ssh_key::PrivateKey;
    use ssh_key::private::Ed25519Keypair;

    use super::*;

    /// If `[signing]` contains a mistake, the node must not fall back to accepting unsigned plans.
    #[test]
    fn invalid_signing_settings_are_refused() {
        let key = PrivateKey::from(Ed25519Keypair::from_seed(&[1; 32])).public_key().to_openssh().unwrap();
        let read = |text: String| toml::from_str::<Signing>(&text).map_err(|error| error.to_string());
        assert_eq!(read(format!("keys = [' {key} alice@laptop']")).unwrap().signers.unwrap().required, 1);
        for (text, part) in [
            ("required = 1".to_owned(), "missing field `keys`"),
            (format!("keys = ['{key} {key}']"), "entry 1 in `keys` contains several SSH keys"),
            ("keys = []".to_owned(), "`keys` is empty"),
            (
                format!("keys = ['{key}', '~/.ssh/id_ed25519.pub']"),
                "entry 2 in `keys` is invalid. Cause: it is not an SSH public key",
            ),
            (format!("keys = ['{key} alice', '{key} bob']\nrequired = 2"), "between 1 and 1"),
            (format!("keys = ['{key}']\nrequired = 0"), "`required` is 0"),
            (format!("keys = ['{key}']\ncluster-ca = ['abc']"), "not the hash of a CA"),
        ] {
            let why = read(text).unwrap_err();
            assert!(why.contains(part), "{part}: {why}");
        }
    }
}
