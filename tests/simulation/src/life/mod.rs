//! Simulates the life of one cluster: a random history of operations with faults, between which a
//! person works on the cluster by hand. A seed determines the whole life.
//!
//! The operator knows only what Liftlock shows. The `checks` know only the machines, and what the
//! operator and the person have done.

mod checks;
mod faults;
mod halts;
mod hints;
mod operations;
mod orders;
mod person;
mod requests;
mod signers;
mod tally;
mod time;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use liftlock_identity::authority::Authority;
use liftlock_model::{Shape, Twin};
use liftlock_proto::version::KubernetesVersion;
pub use tally::{Tally, simulate};

use self::checks::edits::Edits;
use self::checks::quorum::Quorum;
use self::checks::work::{Run, Upgrades};
use self::requests::Request;
use crate::features::Features;
use crate::random::Random;
use crate::schedule::Schedule;
use crate::site::{Node, Site};
use crate::store::Entries;
use crate::violation::Violation;

/// The numbers of control planes and workers, each with its weight. Small clusters are cheap.
const SHAPES: [(u64, (usize, usize)); 6] =
    [(35, (1, 0)), (30, (1, 1)), (6, (1, 2)), (22, (3, 0)), (5, (3, 1)), (2, (3, 2))];

/// More workers than any life can add.
const MOST_WORKERS: usize = 99;

/// The first violation ends a life.
type Checked<T = ()> = Result<T, Violation>;

/// What has happened in a life.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Lived {
    /// The seed that replays the life.
    pub seed: u64,
    /// What the operator and the person did, and what they saw.
    pub history: Vec<String>,
    /// How often each operation, act, fault and end has occurred.
    pub exercised: BTreeMap<String, u64>,
    /// The violation that has ended the life.
    pub violation: Option<Violation>,
}

struct Life {
    site: Site,
    random: Random,
    lived: Lived,
    /// How many more commands the operator draws. After that, they only follow hints.
    operations_left: u64,
    /// How many workers the operator lets Liftlock upgrade at once.
    max_unavailable: u32,
    /// The machine that the person has switched off.
    off: Option<(String, Node)>,
    /// The coordinator's last backup, with the newest run in it.
    backup: Option<(Entries, Option<Run>)>,
    last_request: Option<Request>,
    /// The run of the coordinator's newest rollout.
    run: Option<Run>,
    rechecks_at: Duration,
    edits: Edits,
    quorum: Quorum,
    upgrades: Upgrades,
}

/// Simulates the life with this seed. If `verbose`, its history has every lease, step and change.
pub fn live(seed: u64, verbose: bool, authority: &Arc<Authority>) -> Lived {
    let mut life = Life::new(seed, verbose, authority);
    let violation = life.go_on().err();
    let mut outcome = Lived { violation, ..life.lived };
    let mut invariants = life.site.invariants.lock();
    outcome.exercised.extend(invariants.struck.iter().map(|(kind, count)| (format!("fault {kind}"), *count)));
    if let Some(story) = invariants.story.take() {
        outcome.history = story;
    }
    outcome
}

impl Life {
    fn new(seed: u64, verbose: bool, authority: &Arc<Authority>) -> Self {
        let mut random = Random::apart(seed, 20);
        let (control_planes, workers) = random.weighted(&SHAPES);
        let version = KubernetesVersion::new(1, random.weighted(&[(1, 31), (2, 32), (2, 33), (2, 34)]), 1);
        let twin = Twin::new(Shape { control_planes, workers, version, offered: version });
        let (redeploy, split_repositories) =
            random.weighted(&[(15, (false, false)), (4, (false, true)), (1, (true, false))]);
        let around = Features { split_repositories, redeploy, ..Features::default() };
        around.lay(&mut twin.world());
        let max_unavailable = random.weighted(&[(3, 1), (1, 2)]);
        let bounds =
            Schedule { seed, around, max_unavailable, ..Schedule::plain(control_planes, MOST_WORKERS) };
        let mut site = Site::new(twin, &bounds, None, authority, verbose);
        let signatures = random.weighted(&[(7, 0), (2, 1), (1, 2)]);
        site.signing = Arc::new(signers::requiring(signatures, &site.twin));
        let mut life = Self {
            operations_left: random.within(5..21).min(random.within(5..21)),
            rechecks_at: site.now,
            site,
            random,
            lived: Lived { seed, ..Lived::default() },
            max_unavailable,
            off: None,
            backup: None,
            last_request: None,
            run: None,
            edits: Edits::default(),
            quorum: Quorum::default(),
            upgrades: Upgrades::default(),
        };
        life.note(&format!("cluster {control_planes}+{workers}"), &version.to_string());
        life.note(&format!("signatures {signatures}"), "");
        let untaints = workers == 0 && life.random.percent(80);
        for node in life.nodes() {
            life.install_agent(&node);
            if node.starts_with('w') || untaints {
                let cluster = &mut life.site.twin.world().cluster;
                cluster.add_pod("app", &node, |_| {});
                cluster.nodes.entry(node).and_modify(|node| node.tainted = false);
            }
        }
        life
    }

    fn go_on(&mut self) -> Checked {
        self.upgrades.observe(&self.site.twin.world());
        while self.operations_left > 0 {
            self.faults_end()?;
            self.person_acts()?;
            self.operate()?;
            self.attend()?;
        }
        self.finish_aborted_work()
    }

    /// Adds a line to the history, and counts its `kind`.
    fn note(&mut self, kind: &str, detail: &str) {
        *self.lived.exercised.entry(kind.to_owned()).or_default() += 1;
        self.tell(format!("{kind} {detail}").trim_end());
    }

    /// Adds a line to the history.
    fn tell(&mut self, line: &str) {
        self.site.invariants.log(|| format!("== {line}"));
        self.lived.history.push(format!("{:6} {line}", self.site.now.as_secs()));
    }

    /// The names of the cluster's Nodes.
    fn nodes(&self) -> Vec<String> {
        self.site.twin.world().cluster.nodes.keys().cloned().collect()
    }

    fn any_node(&mut self) -> String {
        let nodes = self.nodes();
        self.random.one(&nodes).cloned().unwrap_or_default()
    }

    /// A name that no machine has had. `role` is `cp` or `w`.
    fn new_name(&self, role: &str) -> String {
        format!("{role}{}", self.site.twin.world().machines().count() + 1)
    }

    fn install_agent(&mut self, name: &str) {
        self.site.add_agent(name);
        self.site.twin.world().change(name, |machine| {
            machine.dates_certificates = true;
            self.site.around.set_up_redeploy(machine);
            if name.starts_with("cp") {
                machine.add_ca_keys();
            }
        });
        self.days_pass(0);
    }
}
