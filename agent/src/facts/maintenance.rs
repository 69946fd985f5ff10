//! Finds out which maintenance a node needs.

use liftlock_agent_host::Host;
use liftlock_agent_node::certificates::{authorities, leaves};
use liftlock_proto::v1::MaintenanceFacts;

use super::next_boot;

/// The facts about certificates say why one cannot be read, so this leaves it out.
pub(super) async fn maintenance(host: &Host, is_control_plane: bool) -> MaintenanceFacts {
    let mut ends = Vec::new();
    if is_control_plane {
        ends.extend(leaves(host).await.into_iter().flatten().map(|leaf| leaf.ends.timestamp()));
        ends.extend(authorities(host).await.into_iter().flatten().map(|(_, ends)| ends.timestamp()));
    }
    let needs_reboot = host.system_packages.needs_reboot().await;
    MaintenanceFacts {
        reboot_unread: needs_reboot.as_ref().err().map_or_default(ToString::to_string),
        needs_reboot: needs_reboot.unwrap_or_default(),
        certificates_expire_at_s: ends.into_iter().min(),
        swap_at_boot: next_boot::swap(host).await,
        lost_at_boot: next_boot::lost(host).await,
        runtime: None,
    }
}
