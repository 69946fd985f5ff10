//! Shows on which control planes the shortcut `end-useless-api-server` is off, and why.

use std::fmt::Write as _;

use liftlock_proto::printable;
use liftlock_proto::v1::{self, GracefulReason};
use serde::Serialize;

use super::paint::{Paint, Tone};
use super::value_name;

/// A setting because of which an API server gets its full time to shut down.
#[derive(Debug, Serialize)]
pub struct GracefulView {
    /// The control plane.
    pub node: String,
    /// `configured`, `shutdown-settings`, `buffered-audit` or `other-etcd-members`.
    pub reason: String,
    /// The name of the setting, such as `--shutdown-delay-duration`.
    pub setting: String,
    #[serde(skip)]
    why: &'static str,
}

impl From<v1::GracefulApiServer> for GracefulView {
    fn from(v1::GracefulApiServer { node, shutdown }: v1::GracefulApiServer) -> Self {
        let shutdown = shutdown.unwrap_or_default();
        let why = match shutdown.reason() {
            GracefulReason::Configured => "the agent's configuration says so",
            GracefulReason::ShutdownSettings => "the server has shutdown settings",
            GracefulReason::BufferedAudit => "the server buffers audit events",
            GracefulReason::OtherEtcdMembers => "the server talks to other etcd members",
            GracefulReason::Unspecified => "the server may still have work",
        };
        let reason = value_name(shutdown.reason().as_str_name(), "GRACEFUL_REASON_");
        Self { node, reason, setting: shutdown.setting, why }
    }
}

/// Lists the settings, one per line; empty if there are none.
pub fn table(servers: &[GracefulView], paint: Paint) -> String {
    if servers.is_empty() {
        return String::new();
    }
    let title = "These API servers get their full time to shut down (end-useless-api-server is off):";
    let mut text = format!("\n{}\n", paint.paint(Tone::Strong, title));
    for GracefulView { node, setting, why, .. } in servers {
        let _ = writeln!(text, "  {node}: {why} ({})", printable::line(setting));
    }
    text
}
