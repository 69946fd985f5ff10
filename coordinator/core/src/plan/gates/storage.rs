//! The gate for replicated storage.

use super::Occasion::{Check, Maintenance, Replacement, Undo, Upgrade};
use super::{Acceptable, Finding, Gate, GateCheck, Needs, When};
use crate::lists::listed_if_any;

/// Keeps every node up while some data lacks a copy. That node could hold the last one.
pub static DEGRADED: Gate = Gate {
    name: "storage-degraded",
    about: "Rook-Ceph, Longhorn and CloudNativePG have all copies of their data",
    occasions: &[Upgrade, Undo, Maintenance, Replacement, Check(Needs::Nothing)],
    acceptable: Acceptable::Always,
    when: When::Between,
    check: GateCheck::Once(|_, cluster| {
        Finding::of("whether storage is degraded", &cluster.findings.degraded_storage, |degraded| {
            described(degraded)
        })
    }),
};

/// Says why no node may go down; `None` if nothing is `degraded`.
pub fn described(degraded: &[String]) -> Option<String> {
    Some(format!(
        "{}. Note: A node that goes down now could hold the last copy of some data",
        listed_if_any(degraded)?
    ))
}
