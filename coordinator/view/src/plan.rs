//! Shows a plan to operators: the order in which the nodes are upgraded, the point of no return,
//! and the commands that run on each node.

use std::fmt::Write as _;

use liftlock_core::lists::{LONGEST_LIST, listed};
use liftlock_core::plan::etcd_minors::EtcdMinor;
use liftlock_core::plan::maintenance;
use liftlock_core::plan::stop_kind::StopKind;
use liftlock_core::plan::undo::Stage;
use liftlock_core::rollout::conduct::Conduct;
use liftlock_core::rollout::point_of_no_return::{
    Cause, PointOfNoReturn, changes_etcd_minor, point_of_no_return,
};
use liftlock_proto::argv::{Argv, commands, kubeadm_upgrade_apply_rollback};
use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::convert::MessageError;
use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::name::NodeName;
use liftlock_proto::packages::{PackageManager, PackageSource};
use liftlock_proto::plan::{Plan, PlannedNode, Role};
use liftlock_proto::step::{self, Step};
use liftlock_proto::v1;
use liftlock_proto::version::KubernetesVersion;
use liftlock_proto::workers::Place;
use serde::Serialize;

use crate::addons::AddonsView;
use crate::compatibility::CompatibilityView;
use crate::edits::{self, EditView};
use crate::forecast::ForecastView;
use crate::paint::{Paint, Tone};
use crate::policy::{self, PolicyView};
use crate::pools::{PoolView, write_pools};
use crate::refusal::ConsentView;
use crate::rehearsal::{self, RehearsalView};
use crate::{View, counted, graceful, once};

/// The coordinator's answer to a request for a plan. It has either one plan per stop, or the
/// reasons why the upgrade is refused.
#[derive(Debug, Default, Serialize)]
pub struct PlanAnswerView {
    /// The plan for the first stop; null if the upgrade is refused.
    pub plan: Option<PlanView>,
    /// The plans for the stops that follow.
    pub onward: Vec<PlanView>,
    /// The maintenance windows, alerts and hooks from the `UpgradePlan` document.
    #[serde(skip)]
    pub conduct: Conduct,
    /// How the drains will probably affect workloads; null if a gate other than `drain-will-halt`
    /// refuses the plan.
    pub forecast: Option<ForecastView>,
    /// Whether the cluster's add-ons and settings fit the target; omitted unless this is an upgrade.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compatibility: Option<CompatibilityView>,
    /// What follows if the operator accepts the refusals.
    #[serde(skip)]
    pub consent: ConsentView,
    /// The changes that applying the add-ons would make. There is one entry for each stop that has
    /// add-ons.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub addons: Vec<AddonsView>,
    /// How the upgrade affects settings that operators have edited in kubeadm's files.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub edits: Vec<EditView>,
    /// The Windows nodes. They must be upgraded by hand, because there is no agent for Windows.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub raised_by_hand: Vec<String>,
    /// What the plans mean for the coordinator's own machine; omitted if they do not disturb it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub coordinator_note: Option<String>,
    /// The limits of Liftlock that apply to the plans on this cluster; omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<String>,
    /// What the target's programs did on each node; only with `--rehearse`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rehearsal: Vec<RehearsalView>,
    /// The reasons why the upgrade is refused; empty if there is a plan.
    pub refusals: Vec<RefusalView>,
    /// Whether the table also lists each drain, the sources about add-ons, and the commands of each step.
    #[serde(skip)]
    pub with_details: bool,
}

/// A reason why the upgrade is refused.
#[derive(Debug, Serialize)]
pub struct RefusalView {
    /// The name of the closed gate.
    pub rule: String,
    /// What is wrong, why, and what to do.
    pub message: String,
    /// Whether the operator can override this refusal with `--accept NAME`.
    pub acceptable: bool,
}

/// A plan with its nodes, steps and commands.
#[derive(Debug, Serialize)]
pub struct PlanView {
    /// The plan's id: `p-` and the first 12 digits of its hash.
    pub id: String,
    /// The SHA-256 of the plan's content.
    pub hash: String,
    /// The version from which the upgrade starts.
    pub from_version: KubernetesVersion,
    /// The target version.
    pub to_version: KubernetesVersion,
    /// The options of the upgrade.
    pub policy: PolicyView,
    /// The nodes, in the order in which they get their leases.
    pub nodes: Vec<PlannedNodeView>,
    /// The worker pools, in upgrade order. If this field is omitted, workers are upgraded one at a
    /// time, sorted by name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pools: Vec<PoolView>,
    /// The step after which the cluster cannot be rolled back. Null if a rollback stays possible
    /// throughout the plan. Also null if a rollback was already impossible before the plan started.
    pub point_of_no_return: Option<PointOfNoReturnView>,
    #[serde(skip)]
    way_back: PointOfNoReturn,
    #[serde(skip)]
    risks: Vec<String>,
    /// What the rehearsal cannot check, if it opens the gate `unknown-minor`; otherwise omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unknown_minor: Option<String>,
    /// A text that says which nodes join the cluster and which leave it; omitted if all nodes stay.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub membership: Option<String>,
    /// The new release of etcd, if the plan upgrades only etcd; otherwise omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etcd: Option<EtcdRelease>,
    /// What the plan downgrades, if it is part of an undo.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo: Option<Stage>,
    /// What the nodes get, if the plan keeps the version of Kubernetes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<String>,
}

/// The steps that the plan has for one node.
#[derive(Debug, Serialize)]
pub struct PlannedNodeView {
    /// The Node's name.
    pub name: String,
    /// The node's role in the upgrade.
    pub role: Role,
    /// The worker's pool; omitted if the plan has no pools.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// The worker's zone; omitted if it has none, or the plan has no pools.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The steps that prepare the node before it gets its lease.
    pub prepare: Vec<StepView>,
    /// The steps that the node runs while it holds its lease.
    pub steps: Vec<StepView>,
    /// The source of the node's packages. Omitted in the default case: the node uses apt, and its
    /// repositories have all minor versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub packages: Option<String>,
}

/// One step of a node, with the commands that it runs.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct StepView {
    /// The step's name.
    pub step: &'static str,
    /// The commands that the step runs, each as a program and its arguments.
    pub commands: Vec<Argv>,
    /// Describes the work that the agent does itself in this step, without running a command. Null
    /// if the step only runs commands.
    pub asks: Option<String>,
    /// How the step can be undone in this plan.
    pub reversal: Reversal,
}

/// How a step can be undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reversal {
    /// There is nothing to undo.
    Nothing,
    /// To undo the step, the agent restores what it saved before the step.
    Automatic,
    /// To undo the step, the agent runs `kubeadm upgrade apply --force` with the previous
    /// Kubernetes version.
    KubeadmForce,
    /// The step cannot be undone, because it installs another minor version of etcd or replaces the
    /// node's operating system.
    Impossible,
}

/// The step after which the cluster cannot be rolled back.
#[derive(Debug, Serialize)]
pub struct PointOfNoReturnView {
    /// The node that runs the step.
    pub node: String,
    /// The step's name.
    pub step: &'static str,
    /// Why the cluster cannot be rolled back after this step.
    pub why: String,
}

impl From<v1::Refusal> for RefusalView {
    fn from(message: v1::Refusal) -> Self {
        let v1::Refusal { rule, message, acceptable } = message;
        Self { rule, message, acceptable }
    }
}

impl From<Plan> for PlanView {
    fn from(plan: Plan) -> Self {
        let (way_back, kind) = (point_of_no_return(&plan), StopKind::of(&plan));
        let etcd_changes = changes_etcd_minor(&plan);
        let point = match &way_back {
            PointOfNoReturn::At { node, step, cause } => Some(PointOfNoReturnView {
                node: node.to_string(),
                step,
                why: point_of_no_return_text(*cause, plan.to_version),
            }),
            PointOfNoReturn::Nowhere | PointOfNoReturn::Behind => None,
        };
        Self {
            undo: kind.stage(),
            maintenance: maintenance::described(&plan.policy).filter(|_| kind == StopKind::Maintenance),
            risks: policy::risks(&plan),
            unknown_minor: liftlock_core::plan::rehearsal::opens_unknown_minor(&plan),
            id: plan.id.into(),
            hash: plan.hash,
            from_version: plan.from_version,
            to_version: plan.to_version,
            policy: plan.policy.into(),
            pools: plan.pools.into_iter().map(Into::into).collect(),
            nodes: plan.nodes.into_iter().map(|node| planned_node(node, etcd_changes)).collect(),
            point_of_no_return: point,
            way_back,
            membership: kind.membership().map(ToString::to_string),
            etcd: kind.etcd(),
        }
    }
}

fn planned_node(node: PlannedNode, etcd_changes: bool) -> PlannedNodeView {
    let views =
        |steps: &[Step]| steps.iter().map(|step| step_view(step, &node.packages, etcd_changes)).collect();
    let (pool, zone) = node.place.map(|Place { pool, zone }| (pool, zone)).unzip();
    PlannedNodeView {
        pool,
        zone: zone.flatten(),
        prepare: views(&node.prepare),
        steps: views(&node.steps),
        packages: (!node.packages.is_default()).then(|| node.packages.describe()),
        name: node.name.into(),
        role: node.role,
    }
}

fn step_view(step: &Step, source: &PackageSource, etcd_changes: bool) -> StepView {
    let reversal = match step.reversal() {
        step::Reversal::Nothing => Reversal::Nothing,
        step::Reversal::Automatic => Reversal::Automatic,
        step::Reversal::KubeadmForce if etcd_changes => Reversal::Impossible,
        step::Reversal::KubeadmForce => Reversal::KubeadmForce,
        step::Reversal::Never => Reversal::Impossible,
    };
    let asks = describe_agent_work(step).or_else(|| describe_local_packages(step, source));
    StepView { step: step.name(), commands: commands(step, source), asks, reversal }
}

impl View for PlanAnswerView {
    fn table(&self, paint: Paint) -> String {
        let mut text = self.each_stop(paint) + &self.left_out() + &self.conduct();
        for note in self.coordinator_note.iter().chain(&self.limits) {
            let _ = writeln!(text, "{}", paint.paint(Tone::Notice, note));
        }
        for note in self.plans().filter_map(|plan| plan.unknown_minor.as_ref()) {
            let _ = writeln!(text, "{note}.");
        }
        if let Some(found) = &self.compatibility {
            text += &(found.way() + &once::section(Tone::Notice, "Warnings", &found.warnings, paint));
        }
        if let Some(forecast) = &self.forecast {
            let table = if self.with_details { forecast.table(paint) } else { forecast.short_table(paint) };
            let _ = write!(text, "\n{table}");
        }
        text.extend(self.compatibility.as_ref().map(|found| found.table(self.with_details, paint)));
        text.extend(self.forecast.as_ref().map(|all| graceful::table(&all.graceful_api_servers, paint)));
        text.push_str(&edits::table(&self.edits, &self.joins(), paint));
        for addons in &self.addons {
            let _ = write!(text, "\n{}", addons.table(paint));
        }
        text.push_str(&rehearsal::table(&self.rehearsal, paint));
        if self.with_details {
            text.push_str(&self.commands(paint));
        }
        text
    }
}

impl PlanAnswerView {
    /// Converts the coordinator's answer into a view. `conduct` comes from the request, not from
    /// the answer. Fails if the answer contains an invalid plan.
    pub fn new(answer: v1::MakePlanResponse, conduct: Option<v1::Conduct>) -> Result<Self, MessageError> {
        let conduct = Conduct::try_from(conduct.unwrap_or_default())?;
        let refusals: Vec<RefusalView> = answer.refusals.into_iter().map(Into::into).collect();
        let (forecast, compatibility) =
            (answer.forecast.map(Into::into), answer.compatibility.map(Into::into));
        let consent = answer.consent.unwrap_or_default();
        let consent = ConsentView {
            refusals: consent.refusals.into_iter().map(Into::into).collect(),
            forecast: consent.forecast.map(Into::into),
        };
        let Some(plan) = answer.plan.filter(|_| refusals.is_empty()) else {
            return Ok(Self { conduct, forecast, compatibility, consent, refusals, ..Self::default() });
        };
        let view = |plan| Plan::try_from(plan).map(PlanView::from);
        Ok(Self {
            plan: Some(view(plan)?),
            onward: answer.onward.into_iter().map(view).collect::<Result<_, _>>()?,
            forecast,
            compatibility,
            consent,
            addons: answer.addons.into_iter().map(Into::into).collect(),
            edits: answer.edits.into_iter().map(Into::into).collect(),
            raised_by_hand: answer.raised_by_hand,
            coordinator_note: Some(answer.coordinator_note).filter(|note| !note.is_empty()),
            limits: answer.limits,
            conduct,
            rehearsal: Vec::new(),
            refusals,
            with_details: false,
        })
    }

    fn left_out(&self) -> String {
        if self.raised_by_hand.is_empty() {
            return String::new();
        }
        format!(
            "These nodes are not in the plan, because they run Windows, for which Liftlock has no agent: \
             {}. Upgrade them by hand afterwards with `kubeadm upgrade node`.\n",
            listed(&self.raised_by_hand)
        )
    }

    fn conduct(&self) -> String {
        let mut text = String::new();
        for window in &self.conduct.windows {
            let _ = writeln!(text, "Maintenance window for node upgrades: {window}");
        }
        for check in &self.conduct.health_checks {
            let _ = writeln!(text, "Health check of each {}: {}", check.selection(), check.expr);
        }
        for (field, hooks) in self.conduct.hooks.lists().into_iter().filter(|(_, hooks)| !hooks.is_empty()) {
            let each: Vec<String> = hooks.iter().map(|hook| hook.target.to_string()).collect();
            let _ = writeln!(text, "The coordinator calls the `{field}` hooks: {}", each.join(", "));
        }
        text
    }

    /// The machines that join the cluster.
    fn joins(&self) -> Vec<&str> {
        let nodes = self.plans().flat_map(|plan| &plan.nodes);
        let join = |node: &&PlannedNodeView| node.steps.iter().any(|step| step.step == "kubeadm-join");
        nodes.filter(join).map(|node| node.name.as_str()).collect()
    }

    /// The plan of each stop.
    fn plans(&self) -> impl Iterator<Item = &PlanView> {
        self.plan.iter().chain(&self.onward)
    }

    /// The heading of a stop, such as `Stop 1 of 2: v1.36.2`.
    fn heading(&self, number: usize, plan: &PlanView, paint: Paint) -> String {
        let etcd = plan.etcd.map(|etcd| format!("etcd {etcd}"));
        let undo = plan.undo.map(|stage| stage.subject().to_owned());
        let what = plan.membership.clone().or(etcd).or(undo).unwrap_or_else(|| plan.to_version.to_string());
        paint.paint(Tone::Strong, &format!("Stop {number} of {}: {what}", self.onward.len() + 1))
    }

    /// Describes each stop of the path, with the stop's nodes and its point of no return.
    fn each_stop(&self, paint: Paint) -> String {
        let Some(first) = &self.plan else { return String::new() };
        if self.onward.is_empty() {
            return first.summary(paint);
        }
        let stops = self.onward.len() + 1;
        let mut way = vec![first.from_version.to_string()];
        way.extend(self.plans().map(|plan| plan.to_version.to_string()));
        // A plan that replaces machines does not change the Kubernetes version, so the same version
        // can appear twice in a row. List it only once.
        way.dedup();
        let way = format!("Path: {}, {stops} stops, one after the other", way.join(" → "));
        let mut text = format!(
            "{}\nEach stop has its own plan. Before a plan starts, the coordinator recomputes it from the \
             current state of the nodes. If the plan has changed, the rollout halts.\n",
            paint.paint(Tone::Strong, &way)
        );
        for (number, plan) in (1..).zip(self.plans()) {
            let _ = write!(text, "\n{}\n{}", self.heading(number, plan, paint), plan.summary(paint));
            if number > 1 && plan.membership.is_none() && plan.etcd.is_none() && plan.undo.is_none() {
                let _ = writeln!(
                    text,
                    "Earlier stops cannot be rolled back. A rollback of this stop returns the nodes to {}.",
                    plan.from_version
                );
            }
        }
        text
    }

    /// The steps of each stop with their commands.
    fn commands(&self, paint: Paint) -> String {
        let mut text = String::new();
        for (number, plan) in (1..).zip(self.plans()) {
            if !self.onward.is_empty() {
                let _ = writeln!(text, "\n{}", self.heading(number, plan, paint));
            }
            text.push_str(&plan.commands(paint));
        }
        text
    }
}

impl View for PlanView {
    fn table(&self, paint: Paint) -> String {
        format!("{}{}\n{}\n", self.heading(paint), self.commands(paint), self.rollback_limit_text(paint))
    }
}

impl PlanView {
    /// Lists the steps of each node with their commands. Consecutive nodes that have the same steps
    /// share one list.
    fn commands(&self, paint: Paint) -> String {
        let mut text = String::new();
        let prepare = groups(&self.nodes, |node| &node.prepare);
        for group in prepare.iter().filter(|group| group.iter().any(|node| !node.prepare.is_empty())) {
            let who = if prepare.len() == 1 { "every node".to_owned() } else { names(group) };
            let _ = writeln!(
                text,
                "\n{}",
                paint
                    .paint(Tone::Strong, &format!("Preparation of {who} (in parallel, without disruption):"))
            );
            for (number, step) in (1..).zip(group.iter().take(1).flat_map(|node| &node.prepare)) {
                write_step(&mut text, number, step, None, paint);
            }
        }
        let mut position = 1;
        for group in groups(&self.nodes, |node| &node.steps) {
            self.write_group(&mut text, position, group, paint);
            position += group.len();
        }
        text
    }

    /// A summary of the plan. It shows the nodes and the point after which no rollback is possible,
    /// but does not list the steps.
    pub fn summary(&self, paint: Paint) -> String {
        let mut text = self.heading(paint);
        let share_a_line = |one: &PlannedNodeView, next: &PlannedNodeView| {
            self.is_large() && [one.role, next.role] == [Role::Worker; 2] && one.pool == next.pool
        };
        let mut position = 1;
        for nodes in self.nodes.chunk_by(share_a_line) {
            let _ = writeln!(text, "{position:>4}  {}", summary_line(nodes));
            position += nodes.len();
        }
        if self.is_large() {
            text.push_str("`--details` names every node.\n");
        }
        let _ = writeln!(text, "{}", self.rollback_limit_text(paint));
        text
    }

    /// Whether the summary counts the workers instead of naming each.
    pub(super) fn is_large(&self) -> bool {
        self.nodes.len() > LONGEST_LIST
    }

    fn heading(&self, paint: Paint) -> String {
        let nodes = counted(self.nodes.len(), "node");
        let order =
            if self.pools.is_empty() { "one after the other" } else { "control planes one after the other" };
        let (id, from, to) = (&self.id, self.from_version, self.to_version);
        let line = match (&self.membership, self.etcd) {
            (Some(membership), _) => format!("Plan {id} (Kubernetes {to}): {membership}"),
            (None, Some(etcd)) => {
                format!("Plan {id} (Kubernetes {to}): upgrade etcd to {etcd} on {nodes}, {order}")
            }
            (None, None) if let Some(work) = &self.maintenance => {
                format!("Plan {id} (Kubernetes {to}): {work}; {nodes}, {order}")
            }
            (None, None) => format!("Plan {id}: {from} → {to}, {nodes}, {order}"),
        };
        let mut text = format!("{}\n", paint.paint(Tone::Strong, &line));
        if let Some(etcd) = self.etcd {
            text.push_str(&why_etcd(etcd));
        }
        let _ = writeln!(text, "When a node fails: {}", self.policy.when_a_node_fails());
        write_pools(&mut text, self);
        if self.policy.redeploy {
            let _ = writeln!(
                text,
                "Each node's whole operating system is replaced (--redeploy). The command for this is set \
                 in the node's agent.toml"
            );
        }
        if !self.policy.control_planes.is_empty() && self.membership.is_none() {
            let _ = writeln!(
                text,
                "Later in this upgrade, the control plane moves to these nodes: {}",
                self.policy.control_planes.join(", ")
            );
        }
        if !self.policy.strategy.is_in_place() && self.membership.is_none() {
            let _ = writeln!(
                text,
                "Workers are not upgraded; other machines replace them later (--strategy {})",
                self.policy.strategy
            );
        }
        if self.policy.workers_skip_stops {
            let _ = writeln!(
                text,
                "Workers skip some intermediate versions, because Kubernetes allows a kubelet to be older \
                 than the API server"
            );
        }
        for risk in &self.risks {
            let _ = writeln!(text, "{risk}");
        }
        text
    }

    fn write_group(&self, text: &mut String, position: usize, group: &[PlannedNodeView], paint: Paint) {
        let Some(first) = group.first() else { return };
        let last = position + group.len() - 1;
        let positions = if last == position { position.to_string() } else { format!("{position}–{last}") };
        let one_by_one = match first.pool {
            Some(_) => ", as many at a time as the pool allows",
            None if group.len() > 1 => ", one after the other",
            None => "",
        };
        let heading = format!("{positions}. {} ({}){one_by_one}:", names(group), title(first.role));
        let _ = writeln!(text, "\n{}", paint.paint(Tone::Strong, &heading));
        for (number, step) in (1..).zip(&first.steps) {
            let here = matches!(&self.way_back, PointOfNoReturn::At { node, step: at, .. }
                if node.as_str() == first.name && *at == step.step);
            let begins = matches!(
                self.way_back,
                PointOfNoReturn::At { cause: Cause::EtcdMinor | Cause::Replaced | Cause::Membership, .. }
            );
            if here && begins {
                write_point(text, paint);
            }
            write_step(text, number, step, Some(self.undo_text(step.reversal)), paint);
            if here && !begins {
                write_point(text, paint);
            }
        }
    }

    fn undo_text(&self, reversal: Reversal) -> String {
        match reversal {
            Reversal::Nothing => "(needs no rollback)".to_owned(),
            Reversal::Automatic => "(a rollback undoes this step)".to_owned(),
            Reversal::Impossible => "(cannot be rolled back)".to_owned(),
            Reversal::KubeadmForce => {
                let argv =
                    kubeadm_upgrade_apply_rollback(self.from_version, &self.policy.ignore_preflight_errors);
                format!("(a rollback runs `{}`)", argv.join(" "))
            }
        }
    }

    /// Returns a sentence that says when a rollback becomes impossible.
    pub(super) fn rollback_limit_text(&self, paint: Paint) -> String {
        match (&self.way_back, &self.point_of_no_return) {
            (way_back, Some(end)) => {
                let line = format!("Point of no return: the step {} on {}.", end.step, end.node);
                // Usually no node can be rolled back after the point of no return.
                // `Cause::ApiMinor` is an exception: individual nodes can still be rolled back, as
                // long as some node is not upgraded yet.
                let until = match way_back {
                    PointOfNoReturn::At { cause: Cause::ApiMinor, .. } => {
                        " After the last node is upgraded, only `liftlock undo` leads back."
                    }
                    _ => "",
                };
                format!("{} {}.{until}", paint.paint(Tone::Notice, &line), end.why)
            }
            (PointOfNoReturn::Behind, _) => format!(
                "{} The first control plane already runs {}. You can roll back single nodes with `liftlock \
                 rollback NODE` until the last node is upgraded.",
                paint.paint(Tone::Notice, "The cluster cannot be rolled back as a whole."),
                self.to_version
            ),
            _ if self.maintenance.is_some() => {
                "Kubernetes keeps its version. Runtimes and certificates can be rolled back until the last node is done."
                    .to_owned()
            }
            _ if self.undo.is_some() => {
                format!(
                    "No backup is restored, so today's data stays. Until its last node is done, `liftlock \
                     rollback` returns this stop to {}.",
                    self.from_version
                )
            }
            _ if self.membership.is_some() => {
                "Until the old nodes leave the cluster, this plan can be rolled back with `liftlock \
                 rollback --cluster`."
                    .to_owned()
            }
            _ => {
                let changes = if self.etcd.is_some() { "patch release of etcd" } else { "patch release" };
                format!(
                    "This plan can be rolled back until the last node is upgraded, because it changes \
                     only the {changes}."
                )
            }
        }
    }
}

/// Describes one node, or consecutive workers of one pool.
fn summary_line(nodes: &[PlannedNodeView]) -> String {
    let most = nodes.iter().map(|node| node.steps.len()).max().unwrap_or_default();
    let steps = counted(most, "step");
    match nodes {
        [] => String::new(),
        [node] => format!("{}, {}, {steps}", node.name, title(node.role)),
        [first, .., last] => {
            let pool = first.pool.as_ref().map_or_default(|pool| format!(" of the pool {pool}"));
            let up_to = if nodes.iter().all(|node| node.steps.len() == most) { "" } else { "up to " };
            format!(
                "{} workers{pool}, {up_to}{steps} each; first {}, last {}",
                nodes.len(),
                first.name,
                last.name
            )
        }
    }
}

/// Explains why a plan upgrades only etcd, and what stays unchanged.
fn why_etcd(release: EtcdRelease) -> String {
    let why = EtcdMinor::after(release).map_or_else(String::new, |next| {
        format!(
            "The next minor version of Kubernetes installs etcd {}. To prepare for this, every etcd member \
             must run {} or later. Otherwise, {}.\n",
            next.name(),
            next.wants,
            next.otherwise
        )
    });
    format!(
        "{why}In this plan, kubeadm upgrades only etcd: Kubernetes, the kubelets and the pods do not \
         change. Liftlock temporarily sets `etcd.local.imageTag` in kubeadm-config to {release}.\n"
    )
}

fn point_of_no_return_text(cause: Cause, to: KubernetesVersion) -> String {
    let minor = to.minor_name();
    match cause {
        Cause::EtcdMinor => format!(
            "This step upgrades etcd to a new minor version. The old version cannot read the data that the \
             new version writes. After this step, no rollback is possible. Finish the upgrade to {minor}, \
             or abort it and run `liftlock undo`, which also downgrades etcd"
        ),
        Cause::Membership => {
            "From this step on, the old nodes are removed from the cluster, and `liftlock rollback \
             --cluster` can no longer bring them back. If a node fails, retry it"
                .to_owned()
        }
        Cause::Replaced => "This step replaces the node's whole operating system, and no copy of the old \
             system remains. If a node fails, retry it"
            .to_owned(),
        Cause::ApiMinor => format!(
            "After this step, API servers of {minor} may store objects in a format that older API servers \
             cannot read. From then on, kubeadm does not support a rollback of the whole cluster. You can \
             still retry or roll back single nodes"
        ),
    }
}

/// Groups consecutive nodes that have the same steps.
fn groups(
    nodes: &[PlannedNodeView],
    steps: fn(&PlannedNodeView) -> &Vec<StepView>,
) -> Vec<&[PlannedNodeView]> {
    nodes.chunk_by(|a, b| steps(a) == steps(b)).collect()
}

fn names(nodes: &[PlannedNodeView]) -> String {
    nodes.iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ")
}

pub(super) fn title(role: Role) -> &'static str {
    match role {
        Role::FirstControlPlane => "first control plane",
        Role::ControlPlane => "control plane",
        Role::Worker => "worker",
    }
}

fn write_step(text: &mut String, number: usize, step: &StepView, undone: Option<String>, paint: Paint) {
    let undone = undone.map_or_default(|undone| paint.paint(Tone::Faint, &undone));
    let line = format!("{number:>4}  {:<24}{undone}", step.step);
    let _ = writeln!(text, "{}", line.trim_end());
    for command in &step.commands {
        let args: Vec<String> = command.iter().map(|argument| quote_argument(argument)).collect();
        let _ = writeln!(text, "{}", paint.unbreakable(&format!("        $ {}", args.join(" "))));
    }
    if let Some(asks) = &step.asks {
        let _ = writeln!(text, "        The agent {asks}");
    }
}

/// Quotes a command's argument if it has spaces or control characters. Some commands come from a
/// node's configuration and cannot be trusted. Without quoting, an argument could look like another
/// command, or send control sequences to the terminal.
pub(super) fn quote_argument(argument: &str) -> String {
    let quoted = format!("{argument:?}");
    let is_plain = quoted.len() == argument.len() + 2 && !argument.contains(char::is_whitespace);
    if is_plain && !argument.is_empty() { argument.to_owned() } else { quoted }
}

fn write_point(text: &mut String, paint: Paint) {
    let _ = writeln!(text, "      {}", paint.paint(Tone::Notice, "── point of no return ──"));
}

/// Describes a step that gets its packages from a local directory or from plain files. Returns
/// `None` if the step does not handle packages, or if the packages come from repositories.
fn describe_local_packages(step: &Step, source: &PackageSource) -> Option<String> {
    let directory = source.directory.as_deref().unwrap_or("the node's configured package folder");
    let listed = format!("in {directory}, verified against that folder's SHA256SUMS");
    if source.directory.is_none() && source.manager != PackageManager::Files {
        return None;
    }
    match step {
        Step::RefreshPackages {} => Some(format!("reads SHA256SUMS in {directory}")),
        Step::FetchPackages { version } => Some(format!("finds the packages of {version} {listed}")),
        Step::InstallKubeadm { version } => Some(format!("installs kubeadm {version} from a file {listed}")),
        Step::InstallKubelet { version } => {
            Some(format!("installs kubelet and kubectl {version} from files {listed}"))
        }
        _ => None,
    }
}

/// Describes the work that the agent does itself in `step`, without running a command. Returns
/// `None` if the step only runs commands.
fn describe_agent_work(step: &Step) -> Option<String> {
    Some(match step {
        Step::RefreshPackages {}
        | Step::FetchPackages { .. }
        | Step::InstallKubeadm { .. }
        | Step::KubeadmUpgradeApply { .. }
        | Step::KubeadmUpgradeNode { .. }
        | Step::InstallKubelet { .. }
        | Step::RestartKubelet { .. } => return None,
        Step::KubeadmDowngrade { version, .. } => format!("first gives the controller manager and the scheduler the images of {version}"),
        Step::DowngradeKubeProxy { version } => format!("sets kube-proxy's image to {version}, and waits for its pods"),
        Step::DowngradeCoredns { version } => format!("sets the image of CoreDNS that {version} has, and waits for its pods"),
        Step::DowngradeEtcd { release } => format!("lets etcd convert its data, and then starts this node's member with {release}"),
        Step::RestoreCriSocket {} => "moves the container runtime's socket back to the Node and to the kubelet's flags".to_owned(),
        Step::FetchRuntime { runtime, .. } => format!("downloads the container runtime {runtime}, and keeps the present one's package"),
        Step::UpgradeRuntime { runtime, .. } => format!("installs the container runtime {runtime}, tests it through CRI, and goes back if it fails"),
        Step::UpdateSystem {} => "updates all packages but those of Kubernetes, the runtime and Liftlock".to_owned(),
        Step::Reboot { only_if_needed: true, .. } => "does this only if the system asks for it, and waits until the node is back".to_owned(),
        Step::Reboot { .. } => "waits until the node is back".to_owned(),
        Step::RenewCertificates { .. } => "restarts the static pods, and checks which certificates they present".to_owned(),
        Step::PullImages { version, .. } => {
            format!("pulls the images of {version} for this node with the container runtime")
        }
        Step::PullEtcdImage { release, .. } => {
            format!("pulls the image of etcd {release} ({}) with the container runtime", release.image_tag())
        }
        Step::UpgradeEtcd { release, .. } => format!(
            "upgrades etcd to the image tag {}. It sets this tag in kubeadm-config only for the duration \
             of the step",
            release.image_tag()
        ),
        Step::SwitchRepository { version } => format!(
            "switches this node to the package repositories of {}",
            version.minor_name()
        ),
        Step::MeasureSpace { .. } => "checks that there is enough free space for packages and backups".to_owned(),
        Step::EtcdQuorumGate { allow_api_outage } => {
            let may_be_missed = if *allow_api_outage {
                "If etcd has only 1 or 2 members, this plan accepts an API outage while this node's member \
                 is down"
            } else {
                "etcd must keep its quorum while this node's member is down"
            };
            format!("checks that every etcd member is healthy and can vote, and that there is no alarm. {may_be_missed}")
        }
        Step::EtcdSnapshot {} => {
            "saves a snapshot of etcd in this node's backup folder and verifies its SHA-256".to_owned()
        }
        Step::ExternalEtcdSnapshot {} => {
            "checks that the external etcd is healthy, and saves a verified snapshot of it in this node's backup folder".to_owned()
        }
        Step::BackUpNode { role } if role.is_control_plane() => {
            "copies manifests, pki, kubeconfigs, kubelet files, ConfigMaps and package versions into the backup folder".to_owned()
        }
        Step::BackUpNode { .. } => {
            "copies kubeconfigs, kubelet files and package versions into the backup folder".to_owned()
        }
        Step::SealProtectedPaths {} => {
            "records the state of the protected paths, to detect changes later. It also backs up small \
             files that the upgrade must not change".to_owned()
        }
        Step::VerifyControlPlane { version } => {
            format!("checks that the control plane's containers, this node's API server and kubeadm-config \
                     are at {version}")
        }
        Step::Drain { timeout_seconds, delete_unmanaged_pods, delete_empty_dir_data, allow_only_schedulable_node, on_blocked } => {
            let mut text = format!("cordons the node and tries for up to {timeout_seconds} s to evict its \
                                    pods. Evictions respect disruption budgets");
            let also = [
                (*delete_unmanaged_pods, "The drain also deletes pods that no controller would recreate"),
                (*delete_empty_dir_data, "The drain also deletes pods with emptyDir data"),
                (*allow_only_schedulable_node, "The drain continues even if no other node accepts pods"),
                (*on_blocked == OnBlocked::Skip, "If disruption budgets still block the drain after the \
                    time limit, the node is rolled back and skipped"),
                (*on_blocked == OnBlocked::Force, "After the time limit, pods that a budget still blocks \
                    are deleted instead"),
            ];
            for (_, what) in also.into_iter().filter(|(wanted, _)| *wanted) {
                let _ = write!(text, ". {what}");
            }
            text
        }
        Step::Redeploy { version, .. } => format!(
            "stops the containers, saves the files that are listed as protected, and replaces the operating \
             system. The step ends when the new system has these files, plus kubeadm and kubelet {version}"
        ),
        Step::KubeadmJoin { role, .. } => {
            let also = if role.is_control_plane() { " and a key that decrypts the cluster's certificates" } else { "" };
            format!(
                "joins the node to the cluster with a bootstrap token{also}. A control plane creates new \
                 credentials for this join. Liftlock never shows them, and deletes them from the node when \
                 kubeadm ends"
            )
        }
        Step::KubeadmReset { role: Role::Worker } => {
            "removes the node from the cluster, and stops the remaining containers".to_owned()
        }
        Step::KubeadmReset { .. } => {
            "removes the node and its etcd member from the cluster, and stops the remaining containers".to_owned()
        }
        Step::RemoveEtcdMember { node } => {
            format!("removes a leftover etcd member of {node}, but only if this member is down and the \
                others have a quorum")
        }
        Step::DeleteNode { node, also } if also.is_empty() => format!("deletes the Node {node}"),
        Step::DeleteNode { node, also } => {
            let also: Vec<&str> = also.iter().map(NodeName::as_str).collect();
            format!("deletes the Nodes {node}, {}", also.join(", "))
        }
        Step::VerifyNode { version } | Step::VerifyKubelet { version } => format!("waits until the Node is Ready and its kubelet runs {version}"),
        Step::RestoreSchedulability {} => "uncordons the node, unless it was cordoned before the upgrade".to_owned(),
        Step::RunHooks { hooks, .. } => {
            let names: Vec<&str> = hooks.iter().map(|hook| hook.name.as_str()).collect();
            format!("runs hooks from this node's configuration: {}", names.join(", then "))
        }
        Step::ApplyAddons { version, digest } => format!(
            "applies this node's add-on manifests for {version} (SHA-256 {}…), waits until they are rolled out, and \
             deletes the objects that the manifests no longer contain",
            digest.get(..12).unwrap_or(digest)
        ),
        Step::VerifyProtectedPaths {} => {
            "reports changes to protected files, and fails if a data folder was replaced".to_owned()
        }
    })
}
