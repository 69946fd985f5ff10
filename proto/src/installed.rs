//! What a cluster runs besides Kubernetes, as far as that decides whether an upgrade is safe.

use crate::v1::{InstalledFacts, InstalledWorkload};

/// What the API shows. A part that cannot be read has the reason instead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Installed {
    /// See [`InstalledFacts::workloads`].
    pub workloads: Result<Vec<InstalledWorkload>, String>,
    /// The `APIService`s whose servers do not answer.
    pub unavailable_api_services: Result<Vec<String>, String>,
    /// The `CSIDriver`s that mount a volume with one `SELinux` label.
    pub se_linux_drivers: Result<Vec<String>, String>,
    /// Whether kube-proxy's `ConfigMap` sets the mode ipvs.
    pub has_ipvs: Result<bool, String>,
    /// Whether kubelet-config sets `eventRecordQPS` to 0.
    pub has_zero_event_rate: Result<bool, String>,
}

impl Default for Installed {
    fn default() -> Self {
        InstalledFacts::default().into()
    }
}

impl From<InstalledFacts> for Installed {
    fn from(facts: InstalledFacts) -> Self {
        fn joined<T>(value: T, unread: String) -> Result<T, String> {
            if unread.is_empty() { Ok(value) } else { Err(unread) }
        }
        Self {
            workloads: joined(facts.workloads, facts.workloads_unread),
            unavailable_api_services: joined(facts.unavailable_api_services, facts.api_services_unread),
            se_linux_drivers: joined(facts.se_linux_drivers, facts.drivers_unread),
            has_ipvs: joined(facts.has_ipvs, facts.mode_unread),
            has_zero_event_rate: joined(facts.has_zero_event_rate, facts.event_rate_unread),
        }
    }
}
