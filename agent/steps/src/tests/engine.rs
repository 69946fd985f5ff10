//! Runs complete leases with the real engine and its journal. Each test runs its lease many times.
//! Run number n injects a fault just before the nth change to the node.

use std::sync::Arc;

use liftlock_agent_engine::context::Context;
use liftlock_agent_engine::journal::Header;
use liftlock_agent_engine::recovery::{Journals, LeaseAction};
use liftlock_agent_engine::runner::{Engine, EngineDeps, Observer, Stopped};
use liftlock_agent_engine::transition::{End, Event};
use liftlock_model::memory_disk::MemoryDisk;
use liftlock_model::{Fault, Meanwhile, Outcome};
use liftlock_proto::name::FencingToken;
use liftlock_proto::plan::Purpose;
use liftlock_proto::step::Step;

use super::every_step::sample;
use super::harness::{Leased, one_of_each};
use crate::runner;

/// An observer that ignores all events.
struct NullObserver;

impl Observer for NullObserver {
    fn journalled(&self, _: &str, _: u32, _: &Event) {}
}

/// Runs the steps of a lease, as an agent does. Calling this function again simulates an agent that
/// continues the lease after a restart.
fn granted(leased: &Leased, disk: &MemoryDisk) -> Outcome<Result<End, Stopped>> {
    let Context { host, node, plan, lease, reporter, .. } = leased.context(&leased.steps[0]);
    let journals = Journals::new(Arc::new(disk.clone()), "/journal".into(), node.clone()).unwrap();
    let (hash, steps) = ("0123456789ab".to_owned(), leased.steps.clone());
    let header = Header::new(node.clone(), plan, hash, FencingToken(7), Purpose::Raise, steps);
    let journal = match journals.begin(header).unwrap() {
        LeaseAction::Run(journal) => journal,
        LeaseAction::Ended(end) => return Outcome::Done(Ok(end)),
    };
    let resources = leased.twin.resources(leased.node);
    let steps = Arc::new(move |step: &Step| runner(step, &resources));
    let gear = EngineDeps { host, node, lease, reporter, observer: Arc::new(NullObserver), steps };
    leased.twin.drive(async { Engine::new(journal, gear).run().await })
}

// Invariant: CRASH-4
#[test]
fn node_upgrade_completes_after_a_crash_at_any_point() {
    let mut sample = sample();
    for (kind, leased) in one_of_each() {
        let undisturbed = leased.fork();
        let end = granted(&undisturbed, &MemoryDisk::default()).done().unwrap().unwrap();
        assert_eq!(end.failure, None, "{kind}");
        let raised = undisturbed.picture();
        for fault in [Fault::AgentDies, Fault::PowerFails] {
            for nth in sample.points() {
                let (leased, disk) = (leased.fork(), MemoryDisk::default());
                leased.twin.inject(leased.node, nth, fault);
                let first = granted(&leased, &disk);
                let Some(change) = leased.twin.struck() else {
                    assert!(nth > 25, "{kind}: only {nth} changes");
                    break;
                };
                assert!(matches!(first, Outcome::Died), "{kind}: {fault:?} before {change}");
                leased.restart(Meanwhile::StillRunning);
                let end = granted(&leased, &disk).done().unwrap().unwrap();
                assert_eq!(end.failure, None, "{kind}: {fault:?} before {change}");
                let differences = leased.picture().differences(&raised);
                assert!(differences.is_empty(), "{kind}: {fault:?} before {change}: {differences:#?}");
            }
        }
    }
}
