//! The taint that Liftlock sets on nodes that are not upgraded yet. The taint makes the scheduler
//! place evicted pods on upgraded nodes, as long as those nodes have room. So most pods move only
//! once.

/// The taint's key.
pub const KEY: &str = "liftlock.dev/not-raised";

/// The taint's effect: the scheduler places new pods on a tainted node only if no other node has
/// room. The taint evicts no pod.
pub const EFFECT: &str = "PreferNoSchedule";
