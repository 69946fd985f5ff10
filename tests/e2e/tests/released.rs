//! Runs this version of Liftlock together with the programs of the last release.
//! `tests/released/run` builds these programs and starts the tests.

#![expect(clippy::disallowed_methods, reason = "a test changes a repository directly")]

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use camino::{Utf8Path, Utf8PathBuf};
use liftlock_fleet::{Fleet, Terms, process, proofs};
use liftlock_identity::authority::{Authority, CheckedRequest};
use liftlock_identity::clock::SystemClock;
use liftlock_identity::subject::Peer;
use liftlock_proto::v1::{Policy, RolloutPhase};
use liftlock_proto::version::KubernetesVersion;
use liftlock_standin::cluster::Shape;
use liftlock_standin::fault::{Action, Fault, Point};
use liftlock_standin::packages::WITHOUT_SHA512;
use liftlock_standin::pki::write_secret;
use liftlock_trust::enrollment::CertificateRequest;
use serde_json::Value;

/// The version of a new cluster.
const FROM: KubernetesVersion = KubernetesVersion::new(1, 30, 4);
/// The target version of the first upgrade.
const TO: KubernetesVersion = KubernetesVersion::new(1, 31, 2);
/// The target version of the second upgrade.
const NEXT: KubernetesVersion = KubernetesVersion::new(1, 32, 0);

const LIMIT: Duration = Duration::from_mins(3);

/// Returns the path of a program from the last release. Uses `Box::leak` to give the path a
/// `'static` lifetime.
fn released(program: &str) -> Result<&'static Utf8Path> {
    let folder = env::var("LIFTLOCK_RELEASED_DIR").context("start this test with tests/released/run")?;
    Ok(Box::leak(Utf8PathBuf::from(folder).join(program).into_boxed_path()))
}

/// Starts the tests' default upgrade. Accepts the gate `api-outage`, because the cluster has only
/// one control plane, and the upgrade therefore interrupts the Kubernetes API.
async fn apply(fleet: &Fleet) -> Result<()> {
    let policy =
        Policy { drain_timeout_seconds: 60, accepted: vec!["api-outage".to_owned()], ..Policy::default() };
    fleet.operator().await?.apply(&TO.to_string(), policy).await.map(drop)
}

/// Waits for the end of the upgrade, and then checks that every node runs the target version.
async fn upgraded(fleet: &Fleet) -> Result<()> {
    ends_as(fleet, RolloutPhase::Raised).await?;
    proofs::everything_runs(fleet, TO)?;
    proofs::holds_are_back(fleet)?;
    proofs::only_cordoned(fleet, &[])?;
    proofs::one_lease_at_a_time(&fleet.operator().await?.history().await?)?;
    Ok(())
}

#[tokio::test]
#[ignore = "it needs the programs of the last release: run tests/released/run"]
async fn agents_of_the_last_release_work_with_the_current_coordinator() -> Result<()> {
    let terms = Terms { agent: Some(released("liftlock-agent")?), ..Terms::default() };
    let fleet = Fleet::start_on(&Shape::new(1, 2), terms).await?;
    // Remove the SHA-512 checksums from the repository, because the agents of the first release do
    // not accept them.
    fs::write(fleet.cluster.machine("cp1")?.facts.repository.join(WITHOUT_SHA512), "")?;
    apply(&fleet).await?;
    upgraded(&fleet).await
}

#[tokio::test]
#[ignore = "it needs the programs of the last release: run tests/released/run"]
async fn new_coordinator_continues_an_upgrade_that_the_previous_liftlock_release_started() -> Result<()> {
    let terms = Terms { coordinator: Some(released("liftlock")?), ..Terms::default() };
    let mut fleet = Fleet::start_on(&Shape::new(1, 2), terms).await?;
    let node = fleet.cluster.machine("w1")?.tree.clone();
    let fault = Fault::arm(&node, &Point::AptUnpacked("kubeadm".to_owned()), &Action::Pause)?;
    apply(&fleet).await?;
    fault.reached(LIMIT).await.with_context(|| fleet.end_of_logs())?;
    fleet.upgrade_coordinator().await?;
    fault.disarm()?;
    upgraded(&fleet).await
}

/// Starts an upgrade with only the programs of the last release. Returns when the node has reached
/// the fault.
async fn under_way(node: &str, point: &Point, action: &Action) -> Result<(Fleet, Fault)> {
    let (coordinator, agent) = (Some(released("liftlock")?), Some(released("liftlock-agent")?));
    let fleet = Fleet::start_on(&Shape::new(1, 2), Terms { coordinator, agent, ..Terms::default() }).await?;
    fs::write(fleet.cluster.machine("cp1")?.facts.repository.join(WITHOUT_SHA512), "")?;
    let fault = Fault::arm(&fleet.cluster.machine(node)?.tree, point, action)?;
    apply(&fleet).await?;
    fault.reached(LIMIT).await.with_context(|| fleet.end_of_logs())?;
    Ok((fleet, fault))
}

async fn ends_as(fleet: &Fleet, phase: RolloutPhase) -> Result<()> {
    let rollout = fleet.operator().await?.watch_to_the_end(LIMIT).await;
    let rollout = rollout.with_context(|| fleet.end_of_logs())?;
    ensure!(rollout.phase() == phase, "{}\n{}", rollout.reason, fleet.end_of_logs());
    Ok(())
}

#[tokio::test]
#[ignore = "it needs the programs of the last release: run tests/released/run"]
async fn lease_and_backup_stay_when_all_of_liftlock_is_upgraded_while_kubeadm_runs() -> Result<()> {
    let point = Point::KubeadmManifestReplaced("kube-apiserver".to_owned());
    let (mut fleet, fault) = under_way("cp1", &point, &Action::Pause).await?;
    let backups = proofs::backups_of(&fleet, "cp1")?;
    fleet.upgrade_coordinator().await?;
    fleet.upgrade_agents().await?;
    fault.disarm()?;
    upgraded(&fleet).await?;
    ensure!(backups.len() == 1 && proofs::backups_of(&fleet, "cp1")? == backups, "{backups:?}");
    let leases = proofs::leases_by_node(&fleet.operator().await?.history().await?);
    ensure!(leases.values().map(Vec::len).eq([1; 3]), "{leases:?}");
    Ok(())
}

/// The last release upgrades cp1 and halts at w1. The operator then writes a file on w1, upgrades
/// Liftlock, and gives the order. Her file must stay, although the old agent has sealed its folder.
async fn halt_ends_with(order: &[&str], phase: RolloutPhase, version: KubernetesVersion) -> Result<()> {
    let (mut fleet, fault) =
        under_way("w1", &Point::KubeadmStarted, &Action::Fail("broken".to_owned())).await?;
    ends_as(&fleet, RolloutPhase::Halted).await?;
    fault.disarm()?;
    let own = fleet.cluster.machine("w1")?.tree.at("/etc/kubernetes/repair.conf");
    fs::write(&own, "mine")?;
    fleet.upgrade_coordinator().await?;
    fleet.upgrade_agents().await?;
    fleet.operator().await?.wait_for_facts(&fleet.nodes(), LIMIT).await?;
    fleet.cli(order).await?.success()?;
    ends_as(&fleet, phase).await?;
    proofs::everything_runs(&fleet, version)?;
    proofs::holds_are_back(&fleet)?;
    proofs::only_cordoned(&fleet, &[])?;
    ensure!(fs::read_to_string(&own).context("the operator's file is gone")? == "mine");
    Ok(())
}

#[tokio::test]
#[ignore = "it needs the programs of the last release: run tests/released/run"]
async fn rollout_that_halted_under_the_last_release_is_retried() -> Result<()> {
    halt_ends_with(&["retry", "w1"], RolloutPhase::Raised, TO).await
}

#[tokio::test]
#[ignore = "it needs the programs of the last release: run tests/released/run"]
async fn rollout_that_halted_under_the_last_release_is_rolled_back() -> Result<()> {
    halt_ends_with(&["rollback", "--cluster"], RolloutPhase::RolledBack, FROM).await
}

/// The agents and an operator get their certificates while Liftlock's previous release is running.
/// Then the test upgrades the coordinator and the agents, and makes the agents require signed
/// plans. No agent has to enrol again, and the operator does not have to log in again.
#[tokio::test]
#[ignore = "it needs the programs of the last release: run tests/released/run"]
async fn agents_and_operators_keep_their_access_after_liftlock_is_upgraded() -> Result<()> {
    let (liftlock, agent) = (released("liftlock")?, released("liftlock-agent")?);
    let terms = Terms { coordinator: Some(liftlock), agent: Some(agent), ..Terms::default() };
    let mut fleet = Fleet::start_on(&Shape::new(1, 2), terms).await?;
    let (token, otto) = (fleet.folder().join("token"), fleet.folder().join("otto"));
    write_secret(&token, &fleet.token(&["--operator", "otto"]).await?)?;
    let login = ["login", "--token-file", token.as_str(), "--coordinator", &fleet.url()];
    process::run(liftlock, &login, &[("LIFTLOCK_IDENTITY", otto.as_str())]).await?.success()?;
    let identity = fleet.cluster.machine("cp1")?.tree.agent_state().join("identity");
    let certificate =
        || -> Result<Peer> { Ok(Peer::of_pem(&fs::read_to_string(identity.join("cert.pem"))?)?) };

    fleet.upgrade_coordinator().await?;
    fleet.operator().await?.wait_for_facts(&fleet.nodes(), LIMIT).await?;
    // Make cp1's certificate 13 hours older, so that it is due for renewal.
    let (old, state) = (certificate()?, fleet.coordinator_state());
    let request = CertificateRequest::for_key(&fs::read_to_string(identity.join("key.pem"))?, "cp1")?;
    let validity = old.not_before_s - 13 * 3600..old.not_after_s - 13 * 3600;
    let authority = Authority::open(state.join("ca").as_std_path(), &SystemClock)?;
    let aged =
        authority.sign(&CheckedRequest::parse(&request.csr_der)?, &old.subject, &old.scope, validity)?;
    write_secret(&identity.join("cert.pem"), &aged)?;
    fleet.require_signatures(1);
    fleet.upgrade_agents().await?;
    let end = tokio::time::Instant::now() + LIMIT;
    while fleet.cli(&["doctor"]).await?.stdout.contains("unsigned plans")
        || certificate()?.key_sha256 == old.key_sha256
    {
        ensure!(
            tokio::time::Instant::now() < end,
            "the new agents have not connected\n{}",
            fleet.end_of_logs()
        );
    }
    let new = certificate()?;
    ensure!(new.not_after_s - new.not_before_s < 25 * 3600, "{new:?}");

    fleet.operator().await?.wait_for_facts(&fleet.nodes(), LIMIT).await?;
    fleet.cli_as(&otto, &["token", "list"]).await?.success()?;
    let apply = [
        "apply",
        "v1.31.2",
        "--accept",
        "api-outage",
        "--yes",
        "--detach",
        "--sign",
        &fleet.key_of("alice")?,
    ];
    fleet.cli_as(&otto, &apply).await?.success()?;
    upgraded(&fleet).await
}

/// The agents of the first release are too old for `liftlock upgrade-agents`.
#[tokio::test]
#[ignore = "it needs the programs of the last release: run tests/released/run"]
async fn first_release_needs_a_manual_upgrade_of_its_agents() -> Result<()> {
    let terms = Terms { agent: Some(released("liftlock-agent")?), ..Terms::default() };
    let fleet = Fleet::start_on(&Shape::new(1, 0), terms).await?;
    let refused = fleet.cli(&["upgrade-agents", "--dry-run"]).await?;
    let has = |text: &str| refused.stdout.contains(text);
    ensure!(refused.code == 3 && has("the agent on cp1 is too old") && has("apt install"), "{refused:?}");
    Ok(())
}

#[tokio::test]
#[ignore = "it needs the programs of the last release: run tests/released/run"]
async fn new_cli_refuses_an_option_that_the_first_release_would_ignore() -> Result<()> {
    let terms = Terms { coordinator: Some(released("liftlock")?), ..Terms::default() };
    let fleet = Fleet::start_on(&Shape::new(1, 2), terms).await?;
    let output = fleet.cli(&["plan", &TO.to_string(), "--accept", "api-outage", "--new-pod-first"]).await?;
    ensure!(output.code == 3 && output.stderr.contains("the coordinator is too old"), "{}", output.stderr);
    Ok(())
}

/// Runs the last release's `liftlock` CLI against the last release's coordinator, and then against
/// the current coordinator. The CLI must print the same JSON fields both times, because users'
/// programs read these fields.
#[tokio::test]
#[ignore = "it needs the programs of the last release: run tests/released/run"]
async fn old_cli_prints_the_same_json_fields_with_a_new_coordinator() -> Result<()> {
    let terms = Terms { coordinator: Some(released("liftlock")?), ..Terms::default() };
    let shape = Shape { offered: vec![TO, NEXT], ..Shape::new(1, 2) };
    let mut fleet = Fleet::start_on(&shape, terms).await?;
    let before = printed(&fleet, TO).await?;
    fleet.upgrade_coordinator().await?;
    fleet.operator().await?.wait_for_facts(&fleet.nodes(), LIMIT).await?;
    let after = printed(&fleet, NEXT).await?;
    for (verb, fields) in before {
        let now = after.get(verb).context("a verb is missing")?;
        let missing: Vec<&String> = fields.difference(now).collect();
        ensure!(missing.is_empty(), "`liftlock {verb} -o json` no longer prints {missing:?}");
    }
    Ok(())
}

/// Upgrades the cluster with the `liftlock` program of the last release. Returns the JSON fields
/// that each subcommand prints.
async fn printed(
    fleet: &Fleet,
    version: KubernetesVersion,
) -> Result<BTreeMap<&'static str, BTreeSet<String>>> {
    let (program, identity) = (released("liftlock")?, fleet.operator_identity());
    let home = fleet.folder().join("home");
    let environment = [("LIFTLOCK_IDENTITY", identity.as_str()), ("HOME", home.as_str())];
    let version = version.to_string();
    let mut printed = BTreeMap::new();
    for (verb, options) in [
        ("plan", &[version.as_str(), "--accept", "api-outage"][..]),
        ("apply", &[&version, "--accept", "api-outage", "--yes"]),
        ("nodes", &[]),
        ("status", &[]),
        ("history", &[]),
    ] {
        let arguments = [&[verb], options, &["-o", "json"]].concat();
        let output = process::run(program, &arguments, &environment).await?.success();
        let output = output.with_context(|| fleet.end_of_logs())?;
        let mut found = BTreeSet::new();
        collect_fields(&serde_json::from_str(&output.stdout)?, "", &mut found);
        ensure!(!found.is_empty(), "`liftlock {verb} -o json` has printed nothing");
        printed.insert(verb, found);
    }
    Ok(printed)
}

/// Adds to `found` the JSON path of every non-null field, such as `.nodes[].name`.
fn collect_fields(value: &Value, path: &str, found: &mut BTreeSet<String>) {
    match value {
        Value::Null => {}
        Value::Array(list) => {
            for value in list {
                collect_fields(value, &format!("{path}[]"), found);
            }
        }
        Value::Object(fields) => {
            for (name, value) in fields {
                collect_fields(value, &format!("{path}.{name}"), found);
            }
        }
        _ => {
            found.insert(path.to_owned());
        }
    }
}
