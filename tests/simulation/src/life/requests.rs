//! Draws requests for rollouts, and starts them as the program `liftlock` does.

use anyhow::{Context as _, anyhow};
use liftlock_core::plan::path::Path;
use liftlock_core::plan::sequence::API_OUTAGE;
use liftlock_core::rollout::conduct::Conduct;
use liftlock_document::UpgradePlan;
use liftlock_keeper::Keeper;
use liftlock_proto::maintenance::{RebootPolicy, WantedRuntime};
use liftlock_proto::plan::{OnFailure, Policy, Purpose};
use liftlock_proto::strategy::Strategy;
use liftlock_proto::v1;
use liftlock_proto::version::KubernetesVersion;
use liftlock_proto::workers::Share;

use super::checks::work::{Run, Wish};
use super::time::ROUND_TRIP;
use super::{Checked, Life};

/// The model's container runtime is too old for later minors.
const LAST_MINOR: u16 = 35;

/// A command line that starts a rollout.
#[derive(Debug, Clone)]
pub(super) struct Request {
    verb: &'static str,
    wish: Wish,
    options: Policy,
}

impl Request {
    /// The target and the policy that the coordinator gets.
    fn sent(&self, keeper: &Keeper) -> anyhow::Result<(KubernetesVersion, Policy)> {
        let mut policy = v1::Policy::from(self.options.clone());
        let target = match self.wish.clone() {
            Wish::Upgrade(to) => to,
            Wish::Undo { from, to } => {
                policy.undoes = Some(from.to_string());
                // The model has no API server that could check the data.
                policy.accepted.push("data-loss".to_owned());
                to
            }
            Wish::Maintain { nodes, renew_certificates } => {
                policy.maintenance =
                    Some(v1::Maintenance { nodes, renew_certificates, ..v1::Maintenance::default() });
                keeper.cluster_version()?
            }
            Wish::Replace { old, with } => {
                policy.replacement = Some(v1::Replacement { old, with });
                keeper.cluster_version()?
            }
        };
        Ok((target, policy.try_into()?))
    }
}

impl Life {
    /// Publishes a release that is `minors` after the cluster's. With 0, it is a patch release.
    pub(super) fn new_release(&mut self, minors: u16) -> KubernetesVersion {
        let mut world = self.site.twin.world();
        let mut release = world.cluster.version;
        let last = (release.minor + minors).min(LAST_MINOR);
        for minor in (release.minor + 1).min(last)..=last {
            let newest = world.offered.iter().filter(|one| one.minor == minor).map(|one| one.patch).max();
            release = KubernetesVersion::new(1, minor, newest.unwrap_or_default() + 1);
            world.offered.push(release);
        }
        world.offered.sort();
        release
    }

    /// `liftlock apply` without options.
    pub(super) fn upgrade_to(&mut self, version: KubernetesVersion) -> Checked<Option<String>> {
        self.start(Request { verb: "apply", wish: Wish::Upgrade(version), options: Policy::default() })
    }

    /// `liftlock apply` with a new release and random options.
    pub(super) fn upgrade(&mut self) -> Checked<Option<String>> {
        let minors = self.random.weighted(&[(12, 0), (8, 1), (1, 2)]);
        let wish = Wish::Upgrade(self.new_release(minors));
        let (mut verb, mut options) = ("apply", self.options(8));
        let workers = self.nodes().iter().filter(|node| node.starts_with('w')).count();
        if workers > 0 && self.random.percent(12) {
            options = Policy::default();
            (verb, options.workers.strategy, options.workers.soak_seconds) = self.random.weighted(&[
                (1, ("apply surge", Strategy::Surge, None)),
                (1, ("apply blue-green", Strategy::BlueGreen, Some(10))),
            ]);
            options.workers.with = (0..workers).map(|_| self.spare_machine("w")).collect();
        } else if self.site.around.redeploy {
            self.site.around.lay(&mut self.site.twin.world());
            (verb, options) = ("apply --redeploy", Policy { redeploy: true, ..Policy::default() });
        } else if self.max_unavailable > 1 {
            options.workers.max_unavailable = Some(Share::Nodes(self.max_unavailable));
        }
        self.start(Request { verb, wish, options })
    }

    /// `liftlock maintain` with random options.
    pub(super) fn maintain(&mut self) -> Checked<Option<String>> {
        let options = self.options(45);
        let renew_certificates = !options.changes_systems() || self.random.percent(25);
        let nodes = self.random.percent(40).then(|| self.any_node()).into_iter().collect();
        self.start(Request { verb: "maintain", wish: Wish::Maintain { nodes, renew_certificates }, options })
    }

    /// `liftlock maintain` with the options of the newest rollout.
    pub(super) fn maintain_again(&mut self) -> Checked<Option<String>> {
        match self.run.clone() {
            Some(Run { wish: wish @ Wish::Maintain { .. }, options, .. }) => {
                self.start(Request { verb: "maintain", wish, options })
            }
            _ => self.maintain(),
        }
    }

    /// `liftlock undo`
    pub(super) fn undo(&mut self) -> Checked<Option<String>> {
        let offer = self.rollout().and_then(|rollout| rollout.undo_offer);
        match offer.and_then(|offer| offer.from_version.parse().ok().zip(offer.to_version.parse().ok())) {
            Some((from, to)) => self.start(Request {
                verb: "undo",
                wish: Wish::Undo { from, to },
                options: Policy::default(),
            }),
            None => Ok(self.answered("undo", "", Err(anyhow!("there is no upgrade to undo")))),
        }
    }

    /// `liftlock replace`, of the machine that is off if there is one.
    pub(super) fn replace(&mut self) -> Checked<Option<String>> {
        let old = match &self.off {
            Some((name, _)) => name.clone(),
            None => self.any_node(),
        };
        let with = self.spare_machine(old.trim_end_matches(char::is_numeric));
        self.start(Request { verb: "replace", wish: Wish::Replace { old, with }, options: Policy::default() })
    }

    /// A patch release appears, and the coordinator looks at an `UpgradePlan` that follows its minor.
    pub(super) fn follow(&mut self) -> Checked<Option<String>> {
        self.new_release(0);
        self.refresh_facts()?;
        let mut document = UpgradePlan::new(self.site.twin.world().cluster.version, Policy::default());
        document.spec.follow = serde_json::from_str(r#"{"patchesAfterDays": 0}"#).ok();
        match self.site.keeper.as_ref().and_then(|keeper| keeper.follow_up(&document).ok()?) {
            Some((to, options)) => self.start(Request { verb: "follow", wish: Wish::Upgrade(to), options }),
            None => Ok(self.answered("follow", "", Err(anyhow!("nothing is due")))),
        }
    }

    /// `percent` is the chance of system updates. Other work beneath Kubernetes has half of it.
    fn options(&mut self, percent: u64) -> Policy {
        let random = &mut self.random;
        Policy {
            on_failure: random.weighted(&[
                (8, OnFailure::Halt),
                (1, OnFailure::RollBackNode),
                (1, OnFailure::RollBackCluster),
            ]),
            system_updates: random.percent(percent),
            runtime: if random.percent(percent / 2) { WantedRuntime::Latest } else { WantedRuntime::Present },
            reboot: random.weighted(&[
                (400 - 2 * percent, RebootPolicy::Never),
                (percent, RebootPolicy::IfNeeded),
                (percent, RebootPolicy::Always),
            ]),
            ..Policy::default()
        }
    }

    /// The coordinator asks for new facts, as it does before a plan or a rollback.
    pub(super) fn refresh_facts(&mut self) -> Checked {
        self.pass(ROUND_TRIP)?;
        self.site.keeper.iter().for_each(Keeper::request_facts);
        self.pass(ROUND_TRIP)
    }

    /// Plans, applies and signs a request. Returns the message with which it was refused.
    pub(super) fn start(&mut self, request: Request) -> Checked<Option<String>> {
        self.refresh_facts()?;
        let is_in_place =
            request.options.workers.with.is_empty() && !matches!(request.wish, Wish::Replace { .. });
        let path = match self.plan_and_apply(&request) {
            Ok(path) => path,
            Err(why) => return Ok(self.answered(request.verb, &request.wish.to_string(), Err(why))),
        };
        let policy = &path.first.policy;
        let work = liftlock_core::plan::maintenance::described(policy).unwrap_or_default();
        let detail = format!(
            "{} [{work}], on failure {}, accepting {:?}",
            request.wish, policy.on_failure, policy.accepted
        );
        self.answered(request.verb, &detail, Ok(()));
        self.upgrades.observe(&self.site.twin.world());
        let mut run = Run::new(&self.site.twin.world(), request.wish.clone(), request.options.clone());
        run.accepts_outage = policy.accepts(API_OUTAGE);
        self.site.invariants.lock().leases.workers_first = run.may_start_with_workers();
        self.run = Some(run);
        self.last_request = is_in_place.then_some(request);
        self.approve(Purpose::Raise, 1);
        let plans: Vec<_> = path.plans().collect();
        if let Some(plan) = self.random.one(&plans) {
            self.draw_faults(plan, 55);
        }
        Ok(None)
    }

    /// The operator accepts a closed gate only after Liftlock has offered that.
    fn plan_and_apply(&mut self, request: &Request) -> anyhow::Result<Path> {
        let keeper = self.site.keeper.as_ref().context("the coordinator is down")?;
        let (target, mut policy) = request.sent(keeper)?;
        let mut accepted = Vec::new();
        let path = loop {
            let refusals = match keeper.plan(target, &policy) {
                Ok(path) => break path,
                Err(refusals) => refusals,
            };
            let firm = refusals.iter().filter(|refusal| !refusal.acceptable || policy.accepts(refusal.rule));
            let firm: Vec<_> = firm.map(|refusal| format!("{}: {}", refusal.rule, refusal.message)).collect();
            anyhow::ensure!(firm.is_empty(), firm.join(" | "));
            policy.accepted.extend(refusals.iter().map(|refusal| refusal.rule.to_owned()));
            accepted.extend(refusals);
        };
        keeper.apply_with_conduct(&path, &Conduct::default(), None, "simulated")?;
        self.edits.accept_no_loss();
        for refusal in accepted.iter().filter(|refusal| refusal.rule == "drift") {
            self.tell(&format!("  accepted: {}", refusal.message));
            self.edits.accept_losses_in(&refusal.message);
        }
        Ok(path)
    }
}
