//! Tests of the human-readable and machine-readable output. The tests use fixed gRPC messages as
//! input.

use insta::assert_snapshot;
use jiff::{SignedDuration, Timestamp};
use liftlock_core::cluster::edits::{Edit, Fate};
use liftlock_core::plan::blocked::with_on_blocked;
use liftlock_core::plan::sequence::{prepare, under_lease};
use liftlock_core::plan::undo::Stage;
use liftlock_core::rollout::alerts::AlertFilter;
use liftlock_core::rollout::conduct::Conduct;
use liftlock_core::rollout::hooks::Hooks;
use liftlock_core::rollout::window::{Day, Window};
use liftlock_document as document;
use liftlock_proto::blocked::OnBlocked;
use liftlock_proto::packages::PackageSource;
use liftlock_proto::plan::{OnFailure, Plan, PlanKind, PlannedNode, Policy, Replacement, Role};
use liftlock_proto::v1;
use liftlock_proto::version::KubernetesVersion;
use liftlock_proto::workers::{Canary, Place, PlannedPool, Workers};

use crate::changes::changes;
use crate::forecast::ForecastView;
use crate::format::{Format, render, render_one_of_many};
use crate::history::HistoryView;
use crate::node::RolloutNodeDetails;
use crate::nodes::NodesView;
use crate::paint::Paint;
use crate::plan::{PlanAnswerView, PlanView, RefusalView, quote_argument};
use crate::refusal::{reasons, upgrade_refused};
use crate::rollout::RolloutView;
use crate::time::format_timestamp;
use crate::tokens::{NewTokenView, TokensView};
use crate::upgrade_plan::UpgradePlanView;
use crate::versions::VersionsView;
use crate::{Named as _, View};

/// 2026-01-01T12:00:00Z
const NOON: u64 = 1_767_268_800_000;

/// What `liftlock status` prints at 12:20.
fn status(rollout: v1::Rollout, paint: Paint) -> String {
    RolloutView::from(rollout).text("2026-01-01T12:20:00Z".parse().unwrap(), paint)
}

const NODES: [(&str, Role); 5] = [
    ("cp1", Role::FirstControlPlane),
    ("cp2", Role::ControlPlane),
    ("cp3", Role::ControlPlane),
    ("w1", Role::Worker),
    ("w2", Role::Worker),
];

fn plan_between(from: &str, to: &str, policy: Policy) -> Plan {
    let to: KubernetesVersion = to.parse().unwrap();
    let planned = |(name, role): (&str, Role)| PlannedNode {
        name: name.parse().unwrap(),
        role,
        prepare: prepare(role, to),
        steps: under_lease(role, to, &policy, None),
        place: None,
        packages: PackageSource::default(),
    };
    Plan {
        id: "p-0123456789ab".parse().unwrap(),
        hash: "0123456789ab".repeat(5) + "0123",
        from_version: from.parse().unwrap(),
        to_version: to,
        nodes: NODES.into_iter().map(planned).collect(),
        policy,
        pools: Vec::new(),
    }
}

fn plan() -> Plan {
    plan_between("v1.19.7", "v1.20.2", Policy::default())
}

fn node(name: &str, role: v1::Role, phase: v1::NodePhase) -> v1::RolloutNode {
    v1::RolloutNode {
        name: name.to_owned(),
        role: role.into(),
        phase: phase.into(),
        steps_total: 12,
        connected: true,
        ..Default::default()
    }
}

fn raised() -> v1::RolloutNode {
    v1::RolloutNode {
        fencing_token: 7,
        step: "restore-schedulability".to_owned(),
        step_number: 12,
        leased_at_ms: NOON + 20_000,
        lease_ended_at_ms: NOON + 82_000,
        timings: Some(v1::Timings {
            lease_ms: 61_200,
            child_ms: 48_100,
            wait_ms: 11_500,
            snapshot_ms: 1_150,
        }),
        ..node("cp1", v1::Role::FirstControlPlane, v1::NodePhase::Raised)
    }
}

fn leased() -> v1::RolloutNode {
    v1::RolloutNode {
        fencing_token: 8,
        step: "kubeadm-upgrade-node".to_owned(),
        step_number: 5,
        leased_at_ms: NOON + 82_000,
        last_output: "[upgrade] Upgrading your Static Pod-hosted control plane instance".to_owned(),
        ..node("cp2", v1::Role::ControlPlane, v1::NodePhase::Leased)
    }
}

fn failed() -> v1::RolloutNode {
    v1::RolloutNode {
        phase: v1::NodePhase::Failed.into(),
        failure: "drain: pod web/app-1 could not be evicted within 600 s, its disruption budget web/app allows none: \
                  scale the app up, then retry"
            .to_owned(),
        lease_ended_at_ms: NOON + 800_000,
        timings: Some(v1::Timings { lease_ms: 718_000, child_ms: 40_000, wait_ms: 677_000, snapshot_ms: 900 }),
        step: "drain".to_owned(),
        step_number: 7,
        connected: false,
        ..leased()
    }
}

fn rollout(phase: v1::RolloutPhase, second: v1::RolloutNode) -> v1::Rollout {
    v1::Rollout {
        plan: Some(plan().into()),
        phase: phase.into(),
        started_at_ms: NOON,
        started_by: "alice".to_owned(),
        nodes: vec![raised(), second, node("w1", v1::Role::Worker, v1::NodePhase::Prepared)],
        ..Default::default()
    }
}

fn running() -> v1::Rollout {
    rollout(v1::RolloutPhase::Running, leased())
}

fn halted() -> v1::Rollout {
    let reason = format!("cp2: {}", failed().failure);
    v1::Rollout { reason, ..rollout(v1::RolloutPhase::Halted, failed()) }
}

#[test]
fn plan_table_lists_nodes_with_their_commands() {
    assert_snapshot!(PlanView::from(plan()).table(Paint::OFF));
}

#[test]
fn plan_table_shows_how_policy_options_change_the_upgrade_steps() {
    let policy = Policy {
        drain_timeout_seconds: 90,
        delete_unmanaged_pods: true,
        delete_empty_dir_data: true,
        ignore_preflight_errors: vec!["CoreDNSMigration".to_owned()],
        accepted: vec!["api-outage".to_owned(), "drain-only-node".to_owned()],
        on_failure: OnFailure::RollBackNode,
        ..Policy::default()
    };
    assert_snapshot!(PlanView::from(plan_between("v1.21.1", "v1.22.0", policy)).table(Paint::OFF));
}

#[test]
fn redeploy_plan_shows_the_command_that_replaces_the_operating_system() {
    let mut plan = plan_between("v1.20.2", "v1.20.9", Policy { redeploy: true, ..Policy::default() });
    for node in &mut plan.nodes {
        let command = ["/usr/local/sbin/replace-system".to_owned(), "--image=node".to_owned()];
        node.steps = under_lease(node.role, plan.to_version, &plan.policy, Some(&command));
    }
    assert_snapshot!(PlanView::from(plan).table(Paint::OFF));
}

#[test]
fn plan_summary_describes_pools() {
    let workers = Workers { failure_budget: 2, ..Workers::default() };
    let mut plan = plan_between("v1.20.2", "v1.20.9", Policy { workers, ..Policy::default() });
    let place =
        |pool: &str, zone: Option<&str>| Place { pool: pool.to_owned(), zone: zone.map(str::to_owned) };
    plan.nodes[3].place = Some(place("gpu", Some("a")));
    plan.nodes[4].place = Some(place("others", None));
    let canary = Some(Canary { nodes: 1, soak_seconds: 600 });
    let pool = |name: &str, max_unavailable, canary, pause_after| PlannedPool {
        name: name.to_owned(),
        max_unavailable,
        canary,
        pause_after,
        on_blocked: pause_after.then_some(OnBlocked::Skip),
    };
    plan.pools = vec![pool("gpu", Some(3), canary, true), pool("others", None, None, false)];
    let mut larger_pool = plan.clone();
    larger_pool.nodes[4].place = Some(place("gpu", Some("a")));
    larger_pool.pools.pop();
    let summary = PlanView::from(larger_pool).summary(Paint::OFF);
    let expected = "Pool gpu: w1, w2 (zone a). Up to 3 nodes of the same zone are upgraded at a time. \
                    First, 1 canary node is upgraded and observed for 10 min.";
    assert!(summary.contains(expected), "{summary}");
    let plan = PlanView::from(plan);
    assert_snapshot!(plan.summary(Paint::OFF));
    let json = serde_json::to_value(&plan).unwrap();
    assert_eq!((&json["pools"][0]["soak_s"], &json["nodes"][3]["zone"]), (&600.into(), &"a".into()));
    assert_eq!((json["policy"]["failure_budget"].as_u64(), json["nodes"][4].get("zone")), (Some(2), None));
}

#[test]
fn status_of_a_waiting_rollout_shows_why_it_waits() {
    let reason = "pool others: the soak time of the canaries ends in 3 min 10 s".to_owned();
    let soaking = v1::Rollout { reason, ..rollout(v1::RolloutPhase::Running, raised()) };
    let table = RolloutView::from(soaking).table(Paint::OFF);
    assert!(table.contains("pool others: the soak time of the canaries ends in 3 min 10 s"), "{table}");
}

/// If Liftlock cannot update a node's taint, the rollout continues. The progress log reports the
/// failure only once.
#[test]
fn status_reports_that_a_taint_could_not_be_updated() {
    let taint = "liftlock.dev/not-raised could not be brought up to date by cp1".to_owned();
    let before = RolloutView::from(running());
    let now = RolloutView::from(v1::Rollout { taint: taint.clone(), ..running() });
    let table = now.table(Paint::OFF);
    assert!(table.contains(&format!("Taint: {taint}\n")) && !table.contains("On hold:"), "{table}");
    assert_eq!(texts(Some(&before), &now), [format!("taint: {taint}")]);
    assert!(texts(Some(&now), &now).is_empty(), "it is reported once");
    assert!(!serde_json::to_string(&before).unwrap().contains("taint"));
}

#[test]
fn status_keeps_showing_a_warning_but_the_log_prints_it_only_once() {
    let warning = "w1 will not be upgraded, because settings were changed".to_owned();
    let before = RolloutView::from(running());
    let now = RolloutView::from(v1::Rollout { warnings: vec![warning.clone()], ..running() });
    let table = now.table(Paint::OFF);
    assert!(table.contains(&format!("Warning: {warning}\n")) && !table.contains("On hold:"), "{table}");
    assert_eq!(texts(Some(&before), &now), [format!("warning: {warning}")]);
    assert!(texts(Some(&now), &now).is_empty(), "it is reported once");
}

#[test]
fn log_reports_a_soak_only_once() {
    let waiting = |cause: &str, reason: &str| {
        let (waits_for, reason) = (cause.to_owned(), reason.to_owned());
        RolloutView::from(v1::Rollout { waits_for, reason, ..running() })
    };
    let (started, later) = (waiting("soak", "ends in 10 min"), waiting("soak", "ends in 9 min 55 s"));
    assert_eq!(texts(Some(&running().into()), &started), ["on hold: ends in 10 min"]);
    assert!(texts(Some(&started), &later).is_empty());
    assert_eq!(texts(Some(&later), &waiting("alerts", "an alert fires")), ["on hold: an alert fires"]);
}

#[test]
fn halted_rollout_is_still_active_while_a_node_has_a_lease() {
    let halted = rollout(v1::RolloutPhase::Halted, leased());
    assert!(!RolloutView::from(halted).is_at_rest());
}

/// `is_unfinished` is true while a node waits for its lease or holds it. It is false for every node
/// if the rollout has halted and no node holds a lease.
#[test]
fn node_counts_as_unfinished_until_its_lease_ends() {
    let running = RolloutView::from(running());
    assert_eq!(
        ["cp1", "cp2", "w1", "w9"].map(|node| running.is_unfinished(node)),
        [false, true, true, false]
    );
    assert!(!RolloutView::from(halted()).is_unfinished("w1"));
}

#[test]
fn plan_summary_lists_nodes_and_point_of_no_return() {
    assert_snapshot!(PlanView::from(plan()).summary(Paint::OFF));
    assert_snapshot!(
        PlanView::from(plan_between("v1.20.2", "v1.20.9", Policy::default())).summary(Paint::OFF)
    );
}

#[test]
fn plan_summary_shows_the_options_that_can_lose_data() {
    let policy = Policy {
        delete_unmanaged_pods: true,
        delete_empty_dir_data: true,
        ignore_preflight_errors: vec!["all".to_owned()],
        ..Policy::default()
    };
    let mut risky = plan_between("v1.20.2", "v1.20.9", policy);
    risky.nodes[4].steps = with_on_blocked(risky.nodes[4].steps.clone(), OnBlocked::Force);
    assert_snapshot!(PlanView::from(risky).summary(Paint::OFF));
}

#[test]
fn plan_of_a_replacement_does_not_suggest_the_on_failure_flag() {
    let kind = PlanKind::Replacement(Replacement { old: "w1".parse().unwrap(), with: "n1".parse().unwrap() });
    let plan = plan_between("v1.20.2", "v1.20.2", Policy { kind, ..Policy::default() });
    let summary = PlanView::from(plan).summary(Paint::OFF);
    assert!(summary.contains("the replacement halts") && !summary.contains("--on-failure"), "{summary}");
}

#[test]
fn plan_json_shows_each_command_as_a_list_of_arguments() {
    let mut small = plan();
    small.nodes.truncate(1);
    let answer = PlanAnswerView { plan: Some(small.into()), ..PlanAnswerView::default() };
    assert_snapshot!(render(&answer, Format::Json, Paint::OFF).unwrap());
}

#[test]
fn refused_plan_says_which_closed_gates_the_operator_can_accept() {
    let against = [
        v1::Refusal {
            rule: "downgrade".to_owned(),
            message: "the cluster runs v1.22.7 and v1.21.1 is older: kubeadm does not support downgrades"
                .to_owned(),
            acceptable: false,
        },
        v1::Refusal {
            rule: "api-outage".to_owned(),
            message: "etcd has 1 member: the API is unavailable while it restarts".to_owned(),
            acceptable: true,
        },
    ];
    let against: Vec<RefusalView> = against.into_iter().map(Into::into).collect();
    assert_snapshot!(reasons(&upgrade_refused("v1.21.1"), &against, None, Paint::OFF));
    let answer = PlanAnswerView { refusals: against, ..PlanAnswerView::default() };
    assert_snapshot!(render(&answer, Format::Yaml, Paint::OFF).unwrap());
}

/// Returns the plans for an upgrade of two nodes from v1.19.7 through v1.20.2 to v1.21.1.
fn path() -> PlanAnswerView {
    let stop = |from, to| {
        let mut plan = plan_between(from, to, Policy::default());
        plan.nodes.retain(|node| node.name.as_str() == "cp1" || node.name.as_str() == "w1");
        PlanView::from(plan)
    };
    PlanAnswerView {
        plan: Some(stop("v1.19.7", "v1.20.2")),
        onward: vec![stop("v1.20.2", "v1.21.1")],
        ..PlanAnswerView::default()
    }
}

#[test]
fn plan_output_for_a_multi_minor_upgrade_shows_the_summary_before_the_commands() {
    assert_snapshot!(PlanAnswerView { with_details: true, ..path() }.table(Paint::OFF));
    assert_snapshot!(path().table(Paint::OFF));
}

#[test]
fn plan_shows_which_custom_node_settings_the_upgrade_keeps() {
    let edit = |file: &str, setting: &str, value: &str, fate, instead: &str| Edit {
        file: file.to_owned(),
        setting: setting.to_owned(),
        value: value.to_owned(),
        fate,
        instead: instead.to_owned(),
        kept_from_minor: None,
    };
    let (kubelet, manifest) =
        ("/var/lib/kubelet/config.yaml", "/etc/kubernetes/manifests/kube-controller-manager.yaml");
    let workers = || (1..=7).map(|number| format!("w{number}")).collect();
    let edits = [
        edit(kubelet, "maxPods", "250", Fate::Kept, "").on_nodes(workers()),
        edit(kubelet, "clusterDomain", "old.local", Fate::Replaced, "cluster.local")
            .on_nodes(vec!["w1".to_owned()]),
        edit(manifest, "--controllers", "*", Fate::Lost, "*,tokencleaner").on_nodes(vec!["cp1".to_owned()]),
        edit(manifest, "--leader-elect", "", Fate::Lost, "true").on_nodes(vec!["cp1".to_owned()]),
    ];
    let mut answer = PlanAnswerView { edits: edits.map(Into::into).into(), ..path() };
    let table = answer.table(Paint::OFF);
    let at = table.find("Your edits").unwrap();
    assert_snapshot!(&table[at..]);
    assert_snapshot!(serde_json::to_string_pretty(&answer.edits[..2]).unwrap());
    answer.onward[0].nodes[1].steps[0].step = "kubeadm-join";
    let table = answer.table(Paint::OFF);
    assert!(table.contains("New nodes (w1) do not get the edits"), "{table}");
}

#[test]
fn plan_says_that_microsoft_windows_nodes_must_be_upgraded_by_hand() {
    let answer = PlanAnswerView { raised_by_hand: vec!["win1".to_owned(), "win2".to_owned()], ..path() };
    let text = answer.table(Paint::OFF);
    let excluded = "\nThese nodes are not in the plan, because they run Windows, for which Liftlock has no \
         agent: win1, win2. Upgrade them by hand";
    assert!(text.contains(excluded), "{text}");
}

/// Returns a forecast with three kinds of problems: a blocked drain, workload downtime, and a pod
/// that fits on no node.
fn forecast() -> v1::Forecast {
    let finding = |kind: v1::ForecastKind, node: &str, message: &str| v1::ForecastFinding {
        kind: kind.into(),
        node: node.to_owned(),
        to_version: "v1.20.2".to_owned(),
        workload: "Deployment shop/cart".to_owned(),
        pods: 1,
        budgets: Vec::new(),
        message: message.to_owned(),
        on_blocked: v1::OnBlocked::Pause.into(),
        ..v1::ForecastFinding::default()
    };
    let budget = v1::DisruptionBudget {
        namespace: "shop".to_owned(),
        name: "cart".to_owned(),
        rule: "minAvailable: 2".to_owned(),
        disruptions_allowed: 0,
        current_healthy: 2,
        desired_healthy: 2,
        ..v1::DisruptionBudget::default()
    };
    let blocked =
        finding(v1::ForecastKind::Blocked, "w2", "the drain of w2 will wait for the budget shop/cart");
    let downs = (1..=12).map(|number| {
        finding(
            v1::ForecastKind::Downtime,
            "w1",
            &format!("Deployment shop/one-{number} is down while it moves"),
        )
    });
    let durations = vec![v1::RoleDuration {
        role: v1::Role::Worker.into(),
        lease_ms: 61_200,
        leases: 7,
        ..v1::RoleDuration::default()
    }];
    let no_room = finding(
        v1::ForecastKind::NoRoom,
        "w1",
        "1 pod of Deployment shop/cart will have no other node to run on",
    );
    v1::Forecast {
        findings: downs.chain([no_room, v1::ForecastFinding { budgets: vec![budget], ..blocked }]).collect(),
        bound_otherwise: 3,
        durations,
        ..v1::Forecast::default()
    }
}

#[test]
fn forecast_table_lists_blocked_drains_first() {
    let show = |forecast: v1::Forecast| ForecastView::from(forecast).table(Paint::OFF);
    let durations = forecast().durations;
    let well = v1::Forecast { durations, duration_ms: Some(725_000), ..v1::Forecast::default() };
    let unknown = "no control plane's agent is connected".to_owned();
    let unseen = v1::Forecast { unknown, ..v1::Forecast::default() };
    assert_snapshot!([well, unseen, forecast()].map(show).join("\n"));
}

#[test]
fn forecast_summary_says_how_a_blocked_drain_is_handled() {
    let verdict = |actions: &[v1::OnBlocked]| {
        let blocked = forecast().findings.pop().unwrap();
        let of =
            |action: &v1::OnBlocked| v1::ForecastFinding { on_blocked: (*action).into(), ..blocked.clone() };
        let forecast = v1::Forecast { findings: actions.iter().map(of).collect(), ..v1::Forecast::default() };
        let table = ForecastView::from(forecast).table(Paint::OFF);
        table.split_once(": ").unwrap().1.split_once(". The duration").unwrap().0.to_owned()
    };
    let (pause, skip, force) = (v1::OnBlocked::Pause, v1::OnBlocked::Skip, v1::OnBlocked::Force);
    assert_eq!(verdict(&[skip]), "the rollout will skip w2");
    assert_eq!(verdict(&[force]), "the rollout will delete pods despite their disruption budgets");
    assert_eq!(
        verdict(&[skip, force]),
        "the rollout will skip w2. It will also delete pods despite their disruption budgets"
    );
    assert_eq!(verdict(&[skip, pause]), "the rollout will halt at a drain");
}

#[test]
fn forecast_json_contains_disruption_budgets() {
    let mut forecast = forecast();
    forecast.findings.drain(..11);
    assert_snapshot!(serde_json::to_string_pretty(&ForecastView::from(forecast)).unwrap());
}

/// A rollout at the first of two stops.
fn on_the_way(phase: v1::RolloutPhase, reason: &str) -> v1::Rollout {
    let nodes =
        vec![raised(), v1::RolloutNode { name: "w1".to_owned(), role: v1::Role::Worker.into(), ..raised() }];
    let onward = vec![v1::Stop {
        plan_id: "p-ba9876543210".to_owned(),
        to_version: "v1.21.1".to_owned(),
        ..v1::Stop::default()
    }];
    v1::Rollout { reason: reason.to_owned(), nodes, stop: 1, onward, ..rollout(phase, leased()) }
}

#[test]
fn status_of_a_path_shows_the_current_stop_and_the_next_stops() {
    let reason = "before v1.21.1: w1 has not said yet what it is like now";
    let waiting = RolloutView::from(on_the_way(v1::RolloutPhase::BetweenStops, reason));
    assert!(!waiting.is_at_rest());
    assert_snapshot!(waiting.table(Paint::OFF));
    let halted =
        RolloutView::from(on_the_way(v1::RolloutPhase::Halted, "stop 1 of 2 is reached: w9 has joined"));
    assert!(halted.is_at_rest());
    assert_snapshot!(halted.table(Paint::OFF));
    let left = RolloutView::from(on_the_way(v1::RolloutPhase::Raised, ""));
    assert!(!left.is_at_rest(), "the next stop has started");
    assert_snapshot!(render(&left, Format::Json, Paint::OFF).unwrap());
    let aborted = RolloutView::from(on_the_way(v1::RolloutPhase::Aborted, ""));
    assert!(aborted.advice().contains("liftlock plan v1.21.1"), "{}", aborted.advice());
    assert!(!aborted.table(Paint::OFF).contains("Next stops"));
}

#[test]
fn undo_is_half_done_only_if_the_rollback_has_left_an_earlier_stop() {
    let mut back = RolloutView::from(on_the_way(v1::RolloutPhase::RolledBack, ""));
    for (stage, advice) in [(Stage::Kubelets, "are rolled back"), (Stage::ControlPlanes, "is not complete")] {
        back.undo = Some(stage);
        assert!(back.advice().contains(advice), "{}", back.advice());
    }
}

#[test]
fn progress_log_that_starts_late_lists_earlier_events_in_the_order_of_time() {
    let to_roll_back = |name, fencing_token| v1::RolloutNode {
        fencing_token,
        leased_at_ms: NOON + fencing_token * 1000,
        ..node(name, v1::Role::Worker, v1::NodePhase::ToRollBack)
    };
    let nodes = vec![to_roll_back("w1", 1), to_roll_back("w2", 2)];
    let rollout = v1::Rollout { nodes, ..on_the_way(v1::RolloutPhase::RollingBack, "") };
    let expected =
        ["w1: lease 1 granted", "w2: lease 2 granted", "w1: will be rolled back", "w2: will be rolled back"];
    assert_eq!(texts(None, &rollout.into())[1..5], expected);
}

#[test]
fn progress_log_reports_each_stop_of_an_upgrade_path() {
    let reached = RolloutView::from(on_the_way(v1::RolloutPhase::BetweenStops, ""));
    let mut next = on_the_way(v1::RolloutPhase::Preparing, "");
    next.plan = Some(v1::Plan {
        id: "p-ba9876543210".to_owned(),
        ..plan_between("v1.20.2", "v1.21.1", Policy::default()).into()
    });
    next.onward = vec![];
    next.stop = 2;
    next.nodes = vec![node("cp1", v1::Role::FirstControlPlane, v1::NodePhase::Pending)];
    assert_eq!(
        texts(None, &reached).last().unwrap(),
        "reached an intermediate version: the control planes run v1.20.2"
    );
    let left = RolloutView::from(on_the_way(v1::RolloutPhase::Raised, ""));
    assert_eq!(texts(None, &left), texts(None, &reached));
    assert!(texts(Some(&reached), &left).is_empty(), "it was reported already");
    let expected =
        ["rollout p-ba9876543210: v1.20.2 → v1.21.1, stop 2 of 2, 1 node", "the rollout is preparing"];
    assert_eq!(texts(Some(&reached), &next.into()), expected);
}

#[test]
fn names_of_phases_in_json_stay_the_same_in_every_release() {
    let phases = (0..11).map(|number| v1::RolloutPhase::try_from(number).unwrap().name());
    let names = "unknown preparing running paused halted aborting raised aborted rolling-back rolled-back between-stops";
    assert_eq!(phases.collect::<Vec<_>>().join(" "), names);
    assert_eq!([v1::RolloutPhase::Raised.shown(), v1::NodePhase::Raised.shown()], ["upgraded"; 2]);
    let phases = (0..331).filter_map(|number| Some(v1::NodePhase::try_from(number).ok()?.name()));
    let names = "unknown pending prepared leased raised failed to-roll-back rolled-back quarantined gone joined emptied left done to-retry";
    assert_eq!(phases.collect::<Vec<_>>().join(" "), names);
}

#[test]
fn status_shows_the_expected_end_time_of_the_rollout() {
    let at = |expected_end_ms| status(v1::Rollout { expected_end_ms, ..running() }, Paint::OFF);
    let in_time = at(NOON + 45 * 60_000);
    assert!(in_time.contains(" by alice, expected end 2026-01-01T12:45:00Z, in 25 min\n"), "{in_time}");
    let soon = at(NOON + 20 * 60_000 + 2000);
    assert!(soon.contains("expected end 2026-01-01T12:20:02Z, in less than a minute\n"), "{soon}");
    let late = at(NOON + 60_000);
    assert!(late.contains("expected end 2026-01-01T12:01:00Z (late)\n"), "{late}");
}

#[test]
fn table_of_a_running_rollout_shows_each_node() {
    assert_snapshot!(status(running(), Paint::OFF));
    assert_snapshot!(status(running(), Paint::OFF.widened()));
}

#[test]
fn halted_rollout_shows_the_failure_and_what_the_operator_can_do() {
    assert_snapshot!(status(halted(), Paint::OFF));
}

#[test]
fn rollout_status_suggests_only_commands_that_are_currently_allowed() {
    let back = v1::RolloutNode { phase: v1::NodePhase::RolledBack.into(), ..leased() };
    let advice = |phase, rollback_of_all| {
        let accepted_orders = Some(v1::AcceptedOrders { rollback_of_all, ..v1::AcceptedOrders::default() });
        RolloutView::from(v1::Rollout { accepted_orders, ..rollout(phase, back.clone()) }).advice()
    };
    assert_eq!(
        advice(v1::RolloutPhase::Halted, false),
        "Repeat the upgrade with `liftlock retry cp2`. Or cancel the rest of the rollout with `liftlock \
         abort`."
    );
    assert!(advice(v1::RolloutPhase::Halted, true).contains("`liftlock rollback --cluster`"));
    assert!(advice(v1::RolloutPhase::RolledBack, false).contains("`liftlock plan v1.20.2`"));
}

#[test]
fn rollout_table_fits_into_a_terminal_of_80_columns() {
    let mut rollout = halted();
    for node in &mut rollout.nodes {
        node.name = format!("ip-10-0-12-{}.eu-central-1.compute.internal", node.name);
    }
    let table = |paint| {
        let text = status(rollout.clone(), paint);
        text.lines()
            .skip_while(|line| !line.starts_with("NODE"))
            .take(4)
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    let narrow = table(Paint::OFF.with_columns(Some(80)));
    assert!(narrow.iter().all(|line| line.chars().count() <= 80), "{narrow:#?}");
    assert!(narrow[2].starts_with("ip-10-0-12-cp2") && narrow[2].contains('…'), "{narrow:#?}");
    assert!(!table(Paint::OFF).concat().contains('…'), "without a terminal nothing is shortened");
}

/// Creates a history event for the lease `token` on cp2. `seconds` is the event's time, in seconds
/// after noon.
fn event(seconds: u64, token: u64, kind: &str, text: &str) -> v1::HistoryEvent {
    v1::HistoryEvent {
        at_ms: NOON + seconds * 1000,
        kind: kind.to_owned(),
        node: "cp2".to_owned(),
        fencing_token: token,
        text: text.to_owned(),
        ..v1::HistoryEvent::default()
    }
}

#[test]
fn details_of_a_node_show_its_steps_and_its_failure() {
    let events = vec![
        event(10, 3, "lease-failed", "cp2 failed: an earlier lease"),
        event(82, 8, "lease-granted", "lease 8 was granted to cp2"),
        event(83, 8, "step-started", "cp2 started kubeadm-upgrade-node"),
        event(140, 8, "step-succeeded", "cp2 completed kubeadm-upgrade-node"),
        event(141, 8, "step-started", "cp2 started drain"),
    ];
    let details = |rollout: v1::Rollout, name: &str| {
        let history = v1::HistoryResponse { events: events.clone() };
        RolloutNodeDetails::new(rollout.into(), name, history.into())
    };
    let now = "2026-01-01T12:20:00Z".parse().unwrap();
    assert_snapshot!(details(halted(), "cp2").unwrap().text(now, Paint::OFF));
    assert!(details(halted(), "w9").is_none());
}

#[test]
fn node_details_still_show_the_cause_of_a_failure_after_a_rollback() {
    let failure = |phase: v1::NodePhase, fencing_token, end: &str| {
        let events = vec![
            event(90, 8, end, "cp2 failed: drain: a pod is blocked"),
            event(91, 9, "lease-granted", "lease 9 was granted to cp2, to roll it back"),
            event(95, 9, "lease-ended", "cp2 is rolled back"),
        ];
        let cp2 = v1::RolloutNode { phase: phase.into(), fencing_token, ..leased() };
        let rollout = rollout(v1::RolloutPhase::RollingBack, cp2);
        let history = v1::HistoryResponse { events };
        RolloutNodeDetails::new(rollout.into(), "cp2", history.into()).unwrap().node.failure
    };
    let why = Some("drain: a pod is blocked".to_owned());
    assert_eq!(failure(v1::NodePhase::RolledBack, 9, "lease-failed"), why);
    assert_eq!(failure(v1::NodePhase::Leased, 9, "lease-failed"), why);
    assert_eq!(failure(v1::NodePhase::RolledBack, 9, "lease-ended"), None, "it was upgraded");
}

#[test]
fn rollout_json_contains_lease_times() {
    assert_snapshot!(render(&RolloutView::from(running()), Format::Json, Paint::OFF).unwrap());
}

/// The overhead is the part of a lease's duration that Liftlock spends on its own work.
#[test]
fn rollout_view_shows_liftlocks_overhead_for_each_finished_lease() {
    let view = RolloutView::from(running());
    let time = view.nodes.first().unwrap().time;
    assert_eq!((time.lease_s, time.overhead_s), (Some(61.2), Some(0.45)));
    assert_eq!(view.nodes.get(1).unwrap().time.lease_s, None, "a current lease has no times yet");
}

#[test]
fn watching_a_rollout_prints_each_update_as_one_line_of_json() {
    let line = render_one_of_many(&RolloutView::from(running()), Format::Json, Paint::OFF).unwrap();
    assert_eq!(line.matches('\n').count(), 1);
    let value: serde_json::Value = serde_json::from_str(&line).unwrap();
    assert_eq!(value.pointer("/phase"), Some(&"running".into()));
}

#[test]
fn json_and_yaml_contain_the_same_values() {
    let view = UpgradePlanView::try_from(halted()).unwrap();
    let json: serde_json::Value =
        serde_json::from_str(&render(&view, Format::Json, Paint::OFF).unwrap()).unwrap();
    let yaml: serde_json::Value =
        serde_saphyr::from_str(&render(&view, Format::Yaml, Paint::OFF).unwrap()).unwrap();
    assert_eq!(json, yaml);
}

fn saturday_nights() -> Conduct {
    let time = |text: &str| text.to_owned().try_into().unwrap();
    let time_zone = "Europe/Berlin".to_owned().try_into().unwrap();
    Conduct {
        health_checks: Vec::new(),
        hooks: Hooks::default(),
        alerts: AlertFilter::default(),
        windows: vec![Window {
            days: vec![Day::Sat, Day::Sun],
            from: time("22:00"),
            to: time("04:00"),
            time_zone,
        }],
    }
}

/// The status shows why the rollout waits, and for how much longer. The progress log prints the
/// reason only once.
#[test]
fn status_shows_why_and_how_long_a_rollout_waits() {
    let until = Timestamp::now() + SignedDuration::from_secs(3 * 3600 + 10 * 60 - 5);
    let reason = "waits for the window that opens Sat 2026-11-28 22:00 Europe/Berlin".to_owned();
    let held_until_ms = until.as_millisecond().try_into().unwrap();
    let first = node("w1", v1::Role::Worker, v1::NodePhase::Prepared);
    let held = v1::Rollout { reason, held_until_ms, ..rollout(v1::RolloutPhase::Running, first) };
    let held = RolloutView::from(held);
    let text = held.table(Paint::OFF);
    assert!(
        text.contains(
            "On hold: waits for the window that opens Sat 2026-11-28 22:00 Europe/Berlin, in 3 h 10 min\n"
        ),
        "{text}"
    );
    let before = RolloutView::from(running());
    let hold_lines =
        |before| texts(Some(before), &held).iter().filter(|text| text.starts_with("on hold:")).count();
    assert_eq!((hold_lines(&before), hold_lines(&held)), (1, 0));
}

#[test]
fn plan_shows_whether_the_upgrade_fits_into_the_maintenance_windows() {
    let windows =
        "the upgrade of the first node can start now. Together, the upgrades of all nodes fit into one window"
            .to_owned();
    let forecast = v1::Forecast { windows: windows.clone(), ..v1::Forecast::default() };
    let answer = PlanAnswerView { conduct: saturday_nights(), forecast: Some(forecast.into()), ..path() };
    let text = answer.table(Paint::OFF);
    assert!(
        text.contains("\nMaintenance window for node upgrades: sat, sun 22:00–04:00 Europe/Berlin\n"),
        "{text}"
    );
    assert!(text.contains(&format!("\n  Maintenance windows: {windows}\n")), "{text}");
}

#[test]
fn liftlock_get_prints_a_valid_upgradeplan_document() {
    let policy = Policy {
        on_failure: OnFailure::RollBackNode,
        accepted: vec!["drift".to_owned()],
        ..Policy::default()
    };
    let rollout = v1::Rollout {
        plan: Some(plan_between("v1.19.7", "v1.20.2", policy.clone()).into()),
        onward: vec![v1::Stop {
            plan_id: "p-ba9876543210".to_owned(),
            to_version: "v1.21.1".to_owned(),
            ..v1::Stop::default()
        }],
        ..halted()
    };
    let view = UpgradePlanView::try_from(rollout).unwrap();
    for format in [Format::Yaml, Format::Json] {
        let document = document::parse(&render(&view, format, Paint::OFF).unwrap()).unwrap();
        assert_eq!(document, view.document);
        assert_eq!(document.wanted(), (KubernetesVersion::new(1, 21, 1), policy.clone()));
    }
}

/// Compares two views of a rollout, and returns a text for each change from `before` to `now`.
fn texts(before: Option<&RolloutView>, now: &RolloutView) -> Vec<String> {
    changes(before, now).into_iter().map(|change| change.text).collect()
}

#[test]
fn progress_log_lists_each_change_of_the_rollout_once() {
    let states: Vec<RolloutView> = [
        rollout(v1::RolloutPhase::Preparing, node("cp2", v1::Role::ControlPlane, v1::NodePhase::Pending)),
        rollout(v1::RolloutPhase::Running, node("cp2", v1::Role::ControlPlane, v1::NodePhase::Prepared)),
        running(),
        running(),
        halted(),
        rollout(
            v1::RolloutPhase::Running,
            v1::RolloutNode {
                fencing_token: 9,
                step_number: 1,
                step: "etcd-quorum-gate".to_owned(),
                ..leased()
            },
        ),
    ]
    .into_iter()
    .map(Into::into)
    .collect();
    let befores = std::iter::once(None).chain(states.iter().map(Some));
    let log = befores
        .zip(&states)
        .map(|(before, now)| texts(before, now).into_iter().map(|text| text + "\n").collect());
    assert_snapshot!(log.collect::<Vec<String>>().join("---\n"));
}

#[test]
fn progress_output_explains_a_halt_even_if_no_node_failed() {
    let reason = "the hook `silence-alerts` failed".to_owned();
    let pending = node("cp2", v1::Role::ControlPlane, v1::NodePhase::Prepared);
    let log = texts(None, &v1::Rollout { reason, ..rollout(v1::RolloutPhase::Halted, pending) }.into());
    assert_eq!(log.last().unwrap(), "the rollout is halted: the hook `silence-alerts` failed");
}

#[test]
fn progress_log_shows_the_times_at_which_leases_started_and_ended() {
    let log = changes(None, &halted().into());
    let at =
        |text: &str| format_timestamp(log.iter().find(|change| change.text.starts_with(text)).unwrap().at);
    assert_eq!(at("rollout "), "2026-01-01T12:00:00Z");
    assert_eq!(at("cp2: lease 8 granted"), "2026-01-01T12:01:22Z");
    assert_eq!(at("cp2 failed:"), "2026-01-01T12:13:20Z");
}

fn nodes() -> v1::ListNodesResponse {
    let object = |name: &str, control_plane| v1::ClusterNode {
        name: name.to_owned(),
        kubelet_version: "v1.19.7".to_owned(),
        control_plane,
        ready: true,
        ..Default::default()
    };
    let cp1 = v1::NodeEntry {
        name: "cp1".to_owned(),
        enrolled: true,
        connected: true,
        last_seen_ms: NOON,
        facts: Some(v1::NodeFacts {
            control_plane: true,
            kubelet_version: "v1.19.7".to_owned(),
            kubeadm_version: "v1.20.2".to_owned(),
            control_plane_version: "v1.20.2".to_owned(),
            offered_versions: vec!["v1.19.7".to_owned(), "v1.20.2".to_owned()],
            agent_version: "0.1.0".to_owned(),
            agent_memory_bytes: 9_000_000,
            errors: vec!["etcd on 127.0.0.1:2379 does not answer".to_owned()],
            ..Default::default()
        }),
        cluster_node: Some(object("cp1", true)),
        revoked: false,
    };
    let w1 = v1::NodeEntry {
        name: "w1".to_owned(),
        cluster_node: Some(v1::ClusterNode { unschedulable: true, ..object("w1", false) }),
        ..Default::default()
    };
    let stranger =
        v1::NodeEntry { name: "w9".to_owned(), enrolled: true, last_seen_ms: NOON, ..Default::default() };
    v1::ListNodesResponse { nodes: vec![cp1, w1, stranger], age_s: 0 }
}

#[test]
fn node_table_shows_versions_and_agents() {
    assert_snapshot!(NodesView::from(nodes()).table(Paint::OFF));
}

#[test]
fn node_state_is_shown_as_unknown_until_a_control_plane_reports_it() {
    let mut nodes = nodes();
    for node in &mut nodes.nodes {
        (node.cluster_node, node.facts) = (None, None);
    }
    let table = NodesView::from(nodes).table(Paint::OFF);
    assert!(table.contains("\nw1    -     unknown yet "), "{table}");
    assert!(!table.contains("worker") && !table.contains("not in the cluster"), "{table}");
}

#[test]
fn node_table_fits_into_a_terminal_of_80_columns() {
    let mut nodes = nodes();
    for node in &mut nodes.nodes {
        node.name = format!("ip-10-0-12-{}.eu-central-1.compute.internal", node.name);
    }
    let table = NodesView::from(nodes).table(Paint::OFF.with_columns(Some(80)));
    let rows: Vec<&str> = table.lines().take(4).collect();
    assert!(rows.iter().all(|row| row.chars().count() <= 80), "{rows:#?}");
    assert!(rows[1].starts_with("ip-10-0-12-cp1") && rows[1].contains("v1.19.7"), "{rows:#?}");
}

#[test]
fn terminal_output_wraps_long_lines_between_words() {
    let text = |paint| render(&path(), Format::Table, paint).unwrap();
    let (whole, wrapped) = (text(Paint::OFF), text(Paint::OFF.with_columns(Some(80))));
    assert!(wrapped.lines().all(|line| line.chars().count() <= 80), "{wrapped}");
    assert!(wrapped.split_whitespace().eq(whole.split_whitespace()), "{wrapped}");
}

#[test]
fn node_table_marks_the_node_at_which_the_rollout_is_stuck() {
    let rollout = v1::Rollout {
        phase: v1::RolloutPhase::Halted.into(),
        nodes: vec![node("w1", v1::Role::Worker, v1::NodePhase::Failed)],
        ..v1::Rollout::default()
    };
    let mut view = NodesView::from(nodes());
    view.mark(&rollout.into(), Timestamp::UNIX_EPOCH);
    let table = view.table(Paint::OFF);
    assert!(table.contains("ready, cordoned, upgrade stuck") && table.contains("  ready  "), "{table}");
    assert!(
        table.ends_with("STUCK: w1 failed. Hint: Fix the cause and run `liftlock retry w1`.\n"),
        "{table}"
    );
}

#[test]
fn node_json_has_null_for_unreported_fields() {
    assert_snapshot!(render(&NodesView::from(nodes()), Format::Json, Paint::OFF).unwrap());
}

fn versions() -> v1::ListVersionsResponse {
    let entry = |version: &str, offered_by, standing: v1::VersionStanding, text: &str| v1::VersionEntry {
        version: version.to_owned(),
        offered_by,
        standing: standing.into(),
        text: text.to_owned(),
        ..Default::default()
    };
    let named = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect();
    let off = v1::VersionStanding::OffCatalogue;
    let installed = v1::VersionEntry {
        kubelets: named(&["cp1", "cp2", "w1", "w2"]),
        control_planes: named(&["cp2"]),
        ..entry("v1.19.7", 0, off, "")
    };
    let half = v1::VersionEntry {
        kubelets: named(&["cp3"]),
        control_planes: named(&["cp1", "cp3"]),
        required_stop: true,
        ..entry("v1.20.2", 5, v1::VersionStanding::Approved, "volumes are\n  migrated here\n")
    };
    let bad = entry("v1.20.5", 5, v1::VersionStanding::KnownBad, "it loses pods");
    let next = entry("v1.21.1", 3, v1::VersionStanding::Approved, "");
    v1::ListVersionsResponse {
        catalogue: "/etc/liftlock/catalogue.toml".to_owned(),
        catalogue_flaw: String::new(),
        nodes: 5,
        silent: vec!["w2".to_owned()],
        versions: vec![installed, half, bad, next],
    }
}

#[test]
fn version_table_shows_which_nodes_run_each_version_and_whether_the_version_is_approved() {
    assert_snapshot!(VersionsView::from(versions()).table(Paint::OFF));
    let first = v1::ListVersionsResponse { versions: versions().versions.split_off(1), ..versions() };
    assert_snapshot!(render(&VersionsView::from(first), Format::Json, Paint::OFF).unwrap());
    let unspoken =
        |entry| v1::VersionEntry { standing: 0, text: String::new(), required_stop: false, ..entry };
    let unread = v1::ListVersionsResponse {
        catalogue_flaw: "line 3, column 1: unknown field `versoin`".to_owned(),
        versions: versions().versions.into_iter().map(unspoken).collect(),
        silent: Vec::new(),
        ..versions()
    };
    assert_snapshot!(VersionsView::from(unread).table(Paint::OFF));
}

#[test]
fn history_lists_events_from_the_oldest_to_the_newest() {
    let event = |sequence, kind: &str, text: &str| v1::HistoryEvent {
        sequence,
        at_ms: NOON + sequence * 1_500,
        kind: kind.to_owned(),
        text: text.to_owned(),
        ..Default::default()
    };
    let events = vec![
        v1::HistoryEvent {
            plan_id: "p-0123456789ab".to_owned(),
            operator: "alice".to_owned(),
            ..event(1, "plan-applied", "v1.19.7 to v1.20.2, 5 nodes")
        },
        v1::HistoryEvent {
            plan_id: "p-0123456789ab".to_owned(),
            node: "cp1".to_owned(),
            fencing_token: 7,
            ..event(2, "lease-granted", "12 steps")
        },
        event(3, "token-created", "for node w3"),
    ];
    let view = HistoryView::from(v1::HistoryResponse { events });
    assert_snapshot!(view.table(Paint::OFF));
    assert_snapshot!(render(&view, Format::Json, Paint::OFF).unwrap());
}

#[test]
fn history_does_not_repeat_the_word_created_for_a_new_join_token() {
    for text in ["a join token for node w3", "created a join token for node w3"] {
        let event = v1::HistoryEvent {
            kind: "token-created".to_owned(),
            text: text.to_owned(),
            ..Default::default()
        };
        let view = HistoryView::from(v1::HistoryResponse { events: vec![event] });
        assert_eq!(view.0[0].sentence(), "created a join token for node w3");
    }
}

#[test]
fn token_list_hides_secrets() {
    let entry = |id: &str, subject: v1::Subject, name: &str, used| v1::TokenEntry {
        id: id.to_owned(),
        subject: subject.into(),
        name: name.to_owned(),
        expires_at_ms: NOON,
        used,
        ..Default::default()
    };
    let tokens = vec![
        entry("0a1b2c3d", v1::Subject::Node, "cp1", true),
        entry("4e5f6a7b", v1::Subject::Operator, "alice", false),
    ];
    let view = TokensView::from(v1::ListTokensResponse { tokens });
    assert_snapshot!(view.table(Paint::OFF));
    let created = v1::CreateTokenResponse {
        token: "liftlock1.0a1b2c3d.secret.hash".to_owned(),
        id: "0a1b2c3d".to_owned(),
        expires_at_ms: NOON,
        ..Default::default()
    };
    assert_eq!(NewTokenView::from(created).table(Paint::OFF), "liftlock1.0a1b2c3d.secret.hash\n");
}

#[test]
fn arguments_with_spaces_or_control_characters_are_shown_in_quotes() {
    for plain in ["/usr/local/sbin/replace-system", "kubeadm=1.20.2-*", "--option=Dpkg::Use-Pty=0", "größer"]
    {
        assert_eq!(quote_argument(plain), plain);
    }
    for (argument, shown) in [
        ("", "\"\""),
        ("a b", "\"a b\""),
        ("\u{1b}[2K", "\"\\u{1b}[2K\""),
        ("a\n$ true", "\"a\\n$ true\""),
        ("\u{202e}x", "\"\\u{202e}x\""),
    ] {
        assert_eq!(quote_argument(argument), shown);
    }
}

#[test]
fn plan_says_why_an_api_server_gets_a_graceful_shutdown() {
    let (reason, setting) = (v1::GracefulReason::BufferedAudit.into(), "--audit-log-mode".to_owned());
    let server = v1::GracefulApiServer {
        node: "cp1".to_owned(),
        shutdown: Some(v1::GracefulShutdown { reason, setting }),
    };
    let forecast = v1::Forecast { graceful_api_servers: vec![server], ..v1::Forecast::default() };
    let answer = PlanAnswerView { forecast: Some(forecast.into()), ..path() };
    let table = answer.table(Paint::OFF);
    assert!(
        table.contains("is off):\n  cp1: the server buffers audit events (--audit-log-mode)\n"),
        "{table}"
    );
    assert_eq!(
        serde_json::to_value(&answer).unwrap()["forecast"]["graceful_api_servers"],
        serde_json::json!([{"node": "cp1", "reason": "buffered-audit", "setting": "--audit-log-mode"}])
    );
}
