//! The coordinator's metrics. docs/guides/monitoring.md explains them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use jiff::Timestamp;
use liftlock_core::rollout::cause::Cause;
use liftlock_identity::clock::{Clock as _, SystemClock};
use liftlock_identity::files;
use liftlock_identity::subject::Peer;
use liftlock_keeper::{Health, Keeper, Needs};
use liftlock_proto::metrics::{Labels, Metrics, server};
use liftlock_proto::v1::RolloutPhase;
use liftlock_store::etcd::Candidate;
use liftlock_view::Named as _;
use liftlock_view::rollout::RolloutView;
use liftlock_view::time::seconds;
use tokio::sync::watch;

use crate::blocking::blocking;
use crate::notify::Notifier;

/// The coordinator's own certificates. Each entry is a name and a path relative to the state
/// directory.
const CERTIFICATES: [(&str, &str); 3] =
    [("ca", "ca/ca.pem"), ("server", "server/cert.pem"), ("operator", "operator/cert.pem")];

/// What the process can report at the moment.
#[derive(Clone, Default)]
pub(super) struct Sources {
    /// Its place in the election, if it has one.
    pub(super) candidate: Weak<Candidate>,
    /// `None` on a standby.
    pub(super) term: Option<(Arc<Keeper>, Arc<Notifier>)>,
}

/// Serves the metrics, if an address is configured.
pub(super) async fn serve(
    address: Option<SocketAddr>,
    sources: watch::Receiver<Sources>,
    state_dir: PathBuf,
) {
    let Some(address) = address else { return };
    let text = move || {
        let (sources, state_dir) = (sources.borrow().clone(), state_dir.clone());
        blocking(move || metrics(&sources, &state_dir).to_string())
    };
    server::serve(address, text).await;
}

fn metrics(Sources { candidate, term }: &Sources, state_dir: &Path) -> Metrics {
    let mut metrics = Metrics::default();
    metrics.version("liftlock_build", liftlock_proto::VERSION);
    metrics.gauge(
        "liftlock_leader",
        "Whether this coordinator leads",
        [(Labels::new(), truth(term.is_some()))],
    );
    let running = candidate.upgrade().map_or(usize::from(term.is_some()), |own| own.coordinators().len());
    metrics.gauge(
        "liftlock_coordinators",
        "The number of coordinators that lead or stand by, as this one sees it",
        [(Labels::new(), number(running))],
    );
    let Some((keeper, notifier)) = term else { return metrics };
    let health = keeper.health();
    of_agents(&mut metrics, &health);
    of_needs(&mut metrics, &keeper.needs());
    let rollout = keeper.rollout(None).ok().map(RolloutView::from);
    of_rollout(&mut metrics, rollout.as_ref(), health.last_end_ms);
    metrics.durations(
        "liftlock_lease_duration_seconds",
        "The durations of node upgrades and rollbacks since the coordinator started",
        &keeper.measured().leases,
    );
    metrics.durations(
        "liftlock_step_duration_seconds",
        "The durations of the steps that have completed since the coordinator started",
        &keeper.measured().steps,
    );
    let ends = CERTIFICATES
        .into_iter()
        .filter_map(|(name, file)| Some((with("certificate", name), expiry(&state_dir.join(file))?)));
    metrics.gauge(
        "liftlock_certificate_expiry_timestamp_seconds",
        "When a certificate of the coordinator expires",
        ends,
    );
    let waiting = notifier.waiting().map(|(name, count)| (with("destination", name), number(count)));
    metrics.gauge(
        "liftlock_notifications_waiting",
        "The number of notifications that a destination has not accepted yet",
        waiting,
    );
    metrics
}

fn of_agents(metrics: &mut Metrics, health: &Health) {
    let can_store = [(Labels::new(), truth(health.can_store))];
    metrics.gauge("liftlock_store_writable", "Whether the coordinator can write to its database", can_store);
    let counts = [("connected", health.connected), ("disconnected", health.disconnected_ms.len())];
    let counts = counts.map(|(state, count)| (with("state", state), number(count)));
    metrics.gauge("liftlock_agents", "The number of agents", counts);
    metrics.gauge(
        "liftlock_agent_disconnected_seconds",
        "How long an agent has been disconnected. Not reported for connected agents",
        health.disconnected_ms.iter().map(|(node, ms)| (with("node", node.as_str()), seconds(*ms))),
    );
}

fn of_needs(metrics: &mut Metrics, Needs { patch, nodes }: &Needs) {
    let nodes = || nodes.iter().map(|(node, facts)| (with("node", node.as_str()), facts));
    metrics.gauge(
        "liftlock_node_certificate_expiry_timestamp_seconds",
        "When the first certificate or CA of a control plane expires",
        nodes().filter_map(|(node, facts)| {
            Some((node, unix(Timestamp::from_second(facts.certificates_expire_at_s?).ok()?)))
        }),
    );
    metrics.gauge(
        "liftlock_node_reboot_required",
        "Whether a node's system asks for a reboot",
        nodes()
            .filter(|(_, facts)| facts.reboot_unread.is_empty())
            .map(|(node, facts)| (node, truth(facts.needs_reboot))),
    );
    let version = patch.map_or_default(|version| version.to_string());
    metrics.gauge(
        "liftlock_patch_release_available",
        "Whether every node can install a newer approved release of the cluster's minor. The label gives \
         the newest",
        [(with("version", &version), truth(patch.is_some()))],
    );
}

fn of_rollout(metrics: &mut Metrics, rollout: Option<&RolloutView>, last_end_ms: Option<u64>) {
    let phase = rollout.map(|rollout| rollout.phase);
    metrics.gauge(
        "liftlock_rollout_phase",
        "Whether the newest rollout is in the given phase",
        phases().map(|known| (with("phase", &known.name()), truth(phase == Some(known)))),
    );
    let started = rollout.and_then(|rollout| rollout.started_at).map(|at| (Labels::new(), unix(at)));
    metrics.gauge("liftlock_rollout_start_timestamp_seconds", "When the newest rollout started", started);
    let ended = last_end_ms.map(|ms| (Labels::new(), seconds(ms)));
    metrics.gauge("liftlock_rollout_end_timestamp_seconds", "When the last rollout ended", ended);
    let mut nodes: BTreeMap<String, usize> = BTreeMap::new();
    for node in rollout.map_or_default(|rollout| rollout.nodes.as_slice()) {
        *nodes.entry(node.phase.name()).or_default() += 1;
    }
    let nodes = nodes.iter().map(|(state, count)| (with("state", state), number(*count)));
    metrics.gauge("liftlock_rollout_nodes", "The number of nodes in the newest rollout", nodes);
    let standstill = rollout.and_then(|rollout| rollout.standstill(SystemClock.now()));
    for (name, help, stuck) in [
        (
            "liftlock_rollout_stuck",
            "Whether the newest rollout is stuck and needs an operator. The label \
             gives the reason",
            true,
        ),
        (
            "liftlock_rollout_waiting",
            "Whether the newest rollout is waiting, for example for a maintenance \
             window. The label gives the reason",
            false,
        ),
    ] {
        let found = standstill.as_ref().filter(|found| found.stuck == stuck).map(|found| found.cause);
        let causes = Cause::ALL.map(|cause| (with("reason", cause.name()), truth(found == Some(cause))));
        metrics.gauge(name, help, causes);
    }
}

/// All phases of a rollout.
fn phases() -> impl Iterator<Item = RolloutPhase> {
    (1..).map_while(|number| RolloutPhase::try_from(number).ok())
}

fn with(label: &'static str, value: &str) -> Labels {
    vec![(label, value.to_owned())]
}

fn truth(is_true: bool) -> f64 {
    if is_true { 1.0 } else { 0.0 }
}

fn number(count: usize) -> f64 {
    u32::try_from(count).map_or(f64::MAX, f64::from)
}

/// A time in seconds since the Unix epoch.
fn unix(moment: Timestamp) -> f64 {
    moment.as_duration().as_secs_f64()
}

/// The time at which the certificate in a file expires. `None` if the file has no certificate.
fn expiry(file: &Path) -> Option<f64> {
    let owner = Peer::of_pem(&files::read(file).ok()??).ok()?;
    Timestamp::from_second(owner.not_after_s).ok().map(unix)
}
