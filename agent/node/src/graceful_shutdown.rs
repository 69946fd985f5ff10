//! Finds the settings with which an API server still has work after it was told to stop, or after
//! its node's etcd has stopped. Killing such a server loses requests or audit events.

use std::collections::BTreeMap;
use std::time::Duration;

use liftlock_proto::v1::{GracefulReason, GracefulShutdown};

use crate::etcd::manifest::{servers, stacked};
use crate::static_pod::StaticPod;

/// The default of `terminationGracePeriodSeconds`.
const USUAL_GRACE_SECONDS: i64 = 30;

/// The settings that forbid the agent to stop this API server early.
pub fn reasons(api_server: &StaticPod) -> Vec<GracefulShutdown> {
    use GracefulReason::{BufferedAudit, OtherEtcdMembers, ShutdownSettings};

    let flags: BTreeMap<_, _> =
        api_server.flags().map(|(name, value)| (name, value.unwrap_or("true"))).collect();
    let is_on = |flag: &str| flags.get(flag).is_some_and(|value| !["", "0", "0s", "false"].contains(value));
    let buffers = |mode: &str, default| *flags.get(mode).unwrap_or(&default) == "batch";
    let only_own_etcd =
        matches!(servers(api_server)[..], [only] if stacked(only, api_server.flag("advertise-address")));
    let own_grace = api_server.grace_seconds.is_some_and(|seconds| seconds != USUAL_GRACE_SECONDS);
    let webhook_buffers = is_on("audit-webhook-config-file") && buffers("audit-webhook-mode", "batch");
    let log_buffers = is_on("audit-log-path") && buffers("audit-log-mode", "blocking");
    let others = [
        (own_grace, ShutdownSettings, "terminationGracePeriodSeconds"),
        (api_server.has_pre_stop, ShutdownSettings, "lifecycle.preStop"),
        (webhook_buffers, BufferedAudit, "--audit-webhook-config-file"),
        (log_buffers, BufferedAudit, "--audit-log-mode"),
        (!only_own_etcd, OtherEtcdMembers, "--etcd-servers"),
        (is_on("etcd-servers-overrides"), OtherEtcdMembers, "--etcd-servers-overrides"),
    ];
    let others = others.into_iter().filter(|(applies, ..)| *applies);
    flags
        .keys()
        .filter(|name| name.starts_with("shutdown-") && is_on(name))
        .map(|name| (ShutdownSettings, format!("--{name}")))
        .chain(others.map(|(_, reason, setting)| (reason, setting.to_owned())))
        .map(|(reason, setting)| GracefulShutdown { reason: reason.into(), setting })
        .collect()
}

/// The whole grace period of an API server that must not be stopped early; `None` for other servers.
pub fn needed_grace(api_server: &StaticPod) -> Option<Duration> {
    let seconds = api_server.grace_seconds.unwrap_or(USUAL_GRACE_SECONDS).unsigned_abs();
    (!reasons(api_server).is_empty()).then_some(Duration::from_secs(seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: &str =
        "spec: {containers: [{name: a, command: [a, '--etcd-servers=https://127.0.0.1:2379']}]}";

    fn settings(from: &str, to: &str) -> String {
        let pod = StaticPod::parse("a", USUAL.replace(from, to).as_bytes()).unwrap();
        reasons(&pod).into_iter().map(|found| found.setting).collect()
    }

    // Invariant: NODE-3
    #[test]
    fn only_settings_that_leave_work_ask_for_a_graceful_shutdown() {
        for (flags, setting) in [
            ("--shutdown_delay_duration, 20s", "--shutdown-delay-duration"),
            ("--shutdown-delay-duration=20s, --shutdown-delay-duration=0s", ""),
            ("--shutdown-send-retry-after", "--shutdown-send-retry-after"),
            ("--shutdown-send-retry-after=false", ""),
            ("--audit-webhook-config-file=/a", "--audit-webhook-config-file"),
            ("--audit-webhook-config-file=/a, --audit-webhook-mode=blocking", ""),
            ("--audit-log-path=/a", ""),
            ("--audit-log-path, '-', --audit-log-mode=batch", "--audit-log-mode"),
            ("'--etcd-servers=https://10.0.0.2:2379'", "--etcd-servers"),
        ] {
            assert_eq!(settings("[a, ", &format!("[a, {flags}, ")), setting, "{flags}");
        }
        assert_eq!(settings("127.0.0.1", "etcd.example"), "--etcd-servers");
        assert_eq!(settings(":2379", ":2379,https://10.0.0.2:2379"), "--etcd-servers");
        assert_eq!(settings("name: a", "name: a, lifecycle: {preStop: {}}"), "lifecycle.preStop");
        let grace = "terminationGracePeriodSeconds";
        assert_eq!(settings("containers", &format!("{grace}: 90, containers")), grace);
    }
}
