//! Liftlock stops no member of etcd that the quorum needs.

use std::collections::BTreeMap;
use std::time::Duration;

use liftlock_model::World;

use crate::violation::{Invariant, Violation};

/// Since when each stopped member of etcd is down.
#[derive(Default)]
pub(crate) struct Quorum(BTreeMap<String, Duration>);

impl Quorum {
    /// Fails if a member has just stopped under a lease, although the others lacked a quorum since the
    /// start of that lease. Nobody can foresee a later failure. `leased_since` returns `None` for a
    /// node without a lease, and if the operator has accepted an outage.
    pub(crate) fn check(
        &mut self,
        world: &World,
        leased_since: impl Fn(&str) -> Option<Duration>,
    ) -> Result<(), Violation> {
        let members = &world.cluster.etcd_members;
        for (member, machine) in members.iter().filter_map(|member| Some((member, world.machine(member)?))) {
            if machine.containers.contains_key("etcd") {
                self.0.remove(member);
                continue;
            }
            if self.0.contains_key(member) {
                continue;
            }
            self.0.insert(member.clone(), world.now());
            let has_lost_power = !machine.powered && !machine.reboots;
            let has_joined = world.cluster.nodes.contains_key(member);
            let Some(since) = leased_since(member).filter(|_| has_joined && !has_lost_power) else {
                continue;
            };
            let is_down =
                |other: &&String| *other != member && self.0.get(*other).is_some_and(|at| *at < since);
            let down: Vec<_> = members.iter().filter(is_down).collect();
            if members.len() - down.len() - 1 <= members.len() / 2 {
                return Err(Invariant::Quorum
                    .broken(format!("etcd on {member} is stopped while {down:?} of {members:?} are down")));
            }
        }
        Ok(())
    }
}
