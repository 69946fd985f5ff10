//! Join tokens.

use jiff::Timestamp;
use liftlock_proto::address::CoordinatorUrl;
use liftlock_proto::name::NodeName;
use liftlock_proto::v1;
use liftlock_trust::join_token::JoinToken;
use serde::Serialize;

use crate::paint::{Paint, Tone};
use crate::restoration::quoted;
use crate::table::{Cell, Table};
use crate::time::{format_timestamp, from_unix_ms};
use crate::{View, value_name};

/// All tokens that the coordinator still stores.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct TokensView(pub Vec<TokenView>);

/// A token without its secret.
#[derive(Debug, Serialize)]
pub struct TokenView {
    /// The token's id, for `liftlock token revoke`.
    pub id: String,
    /// The role for which the token was created: `node`, `operator` or `viewer`.
    pub subject: String,
    /// The node's or the operator's name.
    pub name: String,
    /// The time at which the token expires.
    pub expires_at: Option<Timestamp>,
    /// True if the token was exchanged for a certificate or was
    /// revoked.
    pub used: bool,
    /// True if the token was revoked. Otherwise the field is omitted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub revoked: bool,
    /// The role or the rights that the token grants. A node's token has a role. An operator's token
    /// has a comma-separated list of rights. Omitted if the token was created without `--role` or
    /// `--rights`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub scope: String,
    /// The fingerprint of a registered SSH key. Omitted for a join token.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub ssh_key: String,
}

/// A new token. Its secret is shown only once.
#[derive(Debug, Serialize)]
pub struct NewTokenView {
    /// The token's id, for `liftlock token revoke`.
    pub id: String,
    /// The token with its secret.
    pub token: String,
    /// The time at which the token expires.
    pub expires_at: Option<Timestamp>,
    /// The URL at which agents reach the coordinator. Omitted if the coordinator does not say.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub coordinator: Option<String>,
}

/// A registered SSH key, and what its owner needs to log in.
#[derive(Debug, Serialize)]
pub struct RegisteredKeyView {
    /// The id with which the key is revoked.
    pub id: String,
    /// The coordinator's URL.
    pub coordinator: String,
    /// The SHA-256 of the coordinator's CA.
    pub ca_sha256: String,
}

impl View for RegisteredKeyView {
    fn table(&self, paint: Paint) -> String {
        let Self { coordinator, ca_sha256, .. } = self;
        let command =
            format!("liftlock login --coordinator {} --ca {ca_sha256} --ssh-key KEY", quoted(coordinator));
        paint.unbreakable(&command) + "\n"
    }
}

/// The join commands for several nodes. Each command enrols the agent of one node.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct JoinCommandsView(pub Vec<JoinCommandView>);

/// A new join token for a node, and the command that enrols the node's agent with this token.
#[derive(Debug, Serialize)]
pub struct JoinCommandView {
    /// The node's name.
    pub node: String,
    /// The command that an operator runs as root on the node. It contains the join token.
    pub command: String,
    /// The token's id, for `liftlock token revoke`.
    pub id: String,
    /// The token with its secret.
    pub token: String,
    /// The time at which the token expires.
    pub expires_at: Option<Timestamp>,
}

impl JoinCommandView {
    /// Makes the command that enrols the agent on `node`. The command passes the token to
    /// `liftlock-agent` on standard input. An argument would be unsafe, because all users of a node
    /// can see a program's arguments.
    pub fn new(node: &NodeName, token: &JoinToken, coordinator: &CoordinatorUrl, expires_at_ms: u64) -> Self {
        let coordinator = quoted(&coordinator.to_string());
        Self {
            node: node.to_string(),
            command: format!("echo {token} | liftlock-agent join {node} --coordinator {coordinator}"),
            id: token.id.clone(),
            token: token.to_string(),
            expires_at: from_unix_ms(expires_at_ms),
        }
    }
}

impl From<v1::ListTokensResponse> for TokensView {
    fn from(message: v1::ListTokensResponse) -> Self {
        Self(message.tokens.into_iter().map(Into::into).collect())
    }
}

impl From<v1::TokenEntry> for TokenView {
    fn from(entry: v1::TokenEntry) -> Self {
        Self {
            subject: value_name(entry.subject().as_str_name(), "SUBJECT_"),
            id: entry.id,
            name: entry.name,
            expires_at: from_unix_ms(entry.expires_at_ms),
            used: entry.used,
            revoked: entry.revoked,
            scope: entry.scope,
            ssh_key: entry.ssh_key,
        }
    }
}

impl From<v1::CreateTokenResponse> for NewTokenView {
    fn from(message: v1::CreateTokenResponse) -> Self {
        Self {
            id: message.id,
            token: message.token,
            coordinator: crate::non_empty(message.coordinator),
            expires_at: from_unix_ms(message.expires_at_ms),
        }
    }
}

impl View for TokensView {
    fn table(&self, paint: Paint) -> String {
        if self.0.is_empty() {
            return "There is no join token: `liftlock token create` creates one.\n".to_owned();
        }
        let mut table = Table::new(&["ID", "FOR", "NAME", "EXPIRES", "STATE"]);
        for token in &self.0 {
            let state = match (token.revoked, token.used) {
                (true, _) => Cell::new(Tone::Faint, "revoked"),
                _ if !token.ssh_key.is_empty() => Cell::plain(format!("key {}", token.ssh_key)),
                (false, true) => Cell::new(Tone::Faint, "used"),
                (false, false) => Cell::plain("unused"),
            };
            table.row(vec![
                Cell::plain(&token.id),
                Cell::plain(if token.scope.is_empty() {
                    token.subject.clone()
                } else {
                    format!("{} ({})", token.subject, token.scope)
                }),
                Cell::plain(&token.name),
                Cell::plain(format_timestamp(token.expires_at)),
                state,
            ]);
        }
        table.render(paint)
    }
}

impl View for JoinCommandsView {
    fn table(&self, paint: Paint) -> String {
        self.0.iter().map(|join| paint.unbreakable(&join.command) + "\n").collect()
    }
}

impl View for NewTokenView {
    /// Prints only the token, so that the output can be redirected to a file.
    fn table(&self, _: Paint) -> String {
        format!("{}\n", self.token)
    }
}
