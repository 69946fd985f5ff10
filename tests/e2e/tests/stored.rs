//! Opens the data that released versions of Liftlock have stored. Each archive in
//! `tests/fixtures/released` is from the middle of an upgrade with `--redeploy`: cp1 is upgraded,
//! and the system of w1 is being replaced. The archives contain no keys.

#![expect(clippy::disallowed_methods, reason = "tests use files directly")]

use std::env;
use std::fs::{self, File};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use camino::{Utf8Path, Utf8PathBuf};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use liftlock_agent_engine::journal::Journal;
use liftlock_agent_host::{Host, Layout};
use liftlock_agent_linux::LocalDisk;
use liftlock_agent_linux::system::RealFiles;
use liftlock_agent_node::protect::manifest::Manifest;
use liftlock_agent_node::{backup, redeploy};
use liftlock_fleet::{Fleet, STORE, Terms, journals, process};
use liftlock_model::Twin;
use liftlock_proto::v1::Policy;
use liftlock_standin::cluster::Shape;
use liftlock_standin::fault::{Action, Fault, Point};
use liftlock_standin::packages::WITHOUT_SHA512;
use serde_json::Value;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../fixtures/released");
const BACKUPS: &str = "/etc/kubernetes/tmp";
const LIMIT: Duration = Duration::from_mins(3);

#[tokio::test]
async fn stored_data_of_every_release_opens_whole() -> Result<()> {
    let archives = entries(FIXTURES.into())?;
    ensure!(archives.len() >= 2, "{archives:?}");
    for archive in archives {
        let mut fleet = Fleet::without_agents(&Shape::new(1, 1)).await?;
        let stored = fleet.folder().join("stored");
        tar::Archive::new(GzDecoder::new(File::open(&archive)?)).unpack(&stored)?;
        check_coordinator(&mut fleet, &stored).await.with_context(|| archive.clone())?;
        for (node, token) in [("cp1", 1), ("w1", 2)] {
            check_node(&stored, node, token).await.with_context(|| format!("{node} in {archive}"))?;
        }
    }
    Ok(())
}

/// Starts today's coordinator on the store, and compares its answers with those of the release.
async fn check_coordinator(fleet: &mut Fleet, stored: &Utf8Path) -> Result<()> {
    fleet.kill_coordinator()?;
    fs::remove_dir_all(fleet.coordinator_state().join("store"))?;
    fs::rename(stored.join("store"), fleet.coordinator_state().join("store"))?;
    fleet.start_coordinator().await?;
    for (verb, list, fields) in [
        ("history", "", &["kind", "node", "fencing_token", "operator"][..]),
        ("status", "/nodes", &["name", "role", "phase", "step"]),
    ] {
        let rows = |json: &str| -> Result<Vec<Vec<Value>>> {
            let json: Value = serde_json::from_str(json)?;
            let rows = json.pointer(list).and_then(Value::as_array).context("the list is missing")?;
            Ok(rows.iter().map(|row| fields.iter().map(|&field| row[field].clone()).collect()).collect())
        };
        let then = rows(&fs::read_to_string(stored.join(verb))?)?;
        let now = rows(&fleet.cli(&[verb, "-o", "json"]).await?.stdout)?;
        ensure!(then.len() > 1 && now.starts_with(&then), "{verb} was {then:?}, and is {now:?}");
    }
    Ok(())
}

/// Reads a node's files. Each reader verifies the checksum of its file.
async fn check_node(stored: &Utf8Path, node: &str, token: u64) -> Result<()> {
    let root = stored.join(node);
    let layout = Layout { state_dir: root.join("var/lib/liftlock"), root };
    ensure!(journals::fence(&layout.state_dir)? == token);
    let journal = Journal::open(&LocalDisk, only(&layout.state_dir.join("journal"))?)?;
    let header = journal.header();
    ensure!(header.token.0 == token && header.steps.iter().any(|step| step.name() == "redeploy"));

    let version = "v1.30.4".parse()?;
    let twin = Twin::new(liftlock_model::Shape { control_planes: 1, workers: 1, version, offered: version });
    let host = Host { files: Arc::new(RealFiles::new(layout.clone())), layout, ..twin.host(node) };
    let name = only(&host.layout.at(BACKUPS))?;
    let name = name.file_name().and_then(|name| name.parse().ok()).context("no backup")?;
    let folder = backup::Folder::of(&host, &name);
    let index = backup::index::Index::read(&host, &folder).await?.context("no index")?;
    ensure!(index.plan == header.plan && index.snapshot.is_some() == (node == "cp1"), "{index:?}");
    let protected = Manifest::read(&host, &folder, &index).await?.context("no protected paths")?;
    ensure!(!protected.trees.is_empty());
    if node == "w1" {
        let export = redeploy::index::Index::read(&host, &only(&host.layout.at(STORE))?, None).await?;
        ensure!(export.token == header.token && export.size() > 0, "{export:?}");
    }
    Ok(())
}

fn entries(folder: &Utf8Path) -> Result<Vec<Utf8PathBuf>> {
    folder.read_dir_utf8()?.map(|entry| Ok(entry?.into_path())).collect()
}

fn only(folder: &Utf8Path) -> Result<Utf8PathBuf> {
    let mut found = entries(folder)?;
    found.pop().filter(|_| found.is_empty()).with_context(|| format!("{folder} must have one entry"))
}

#[tokio::test]
#[ignore = "it writes a fixture: run tests/released/run --record COMMIT"]
async fn record_the_stored_data_of_a_release() -> Result<()> {
    let programs = Utf8PathBuf::from(env::var("LIFTLOCK_RELEASED_DIR")?);
    let [liftlock, agent] =
        ["liftlock", "liftlock-agent"].map(|name| &*Box::leak(programs.join(name).into_boxed_path()));
    let terms = Terms { coordinator: Some(liftlock), agent: Some(agent), redeploy: true, ..Terms::default() };
    let mut fleet = Fleet::start_on(&Shape::new(1, 1), terms).await?;
    fs::write(fleet.cluster.machine("cp1")?.facts.repository.join(WITHOUT_SHA512), "")?;
    let fault = Fault::arm(&fleet.cluster.machine("w1")?.tree, &Point::ReplaceStarted, &Action::Pause)?;
    let accepted = ["api-outage", "drain-only-node"].map(str::to_owned).into();
    let policy = Policy { drain_timeout_seconds: 60, redeploy: true, accepted, ..Policy::default() };
    fleet.operator().await?.apply("v1.31.2", policy).await?;
    fleet.start_new_system("cp1", LIMIT).await.with_context(|| fleet.end_of_logs())?;
    fault.reached(LIMIT).await.with_context(|| fleet.end_of_logs())?;

    let release = programs.file_name().context("the folder has no name")?;
    let file = File::create(format!("{FIXTURES}/{release}.tar.gz"))?;
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::best()));
    for verb in ["history", "status"] {
        let (identity, file) = (fleet.operator_identity(), fleet.folder().join(verb));
        let output =
            process::run(liftlock, &[verb, "-o", "json"], &[("LIFTLOCK_IDENTITY", identity.as_str())])
                .await?;
        fs::write(&file, output.success()?.stdout)?;
        archive.append_path_with_name(file, verb)?;
    }
    fleet.kill_coordinator()?;
    archive.append_dir_all("store", fleet.coordinator_state().join("store"))?;
    for node in fleet.nodes() {
        let tree = &fleet.cluster.machine(&node)?.tree;
        let mut files = entries(&tree.agent_state().join("journal"))?;
        files.push(tree.agent_state().join("fence"));
        for folder in [entries(&tree.at(BACKUPS))?, entries(&tree.at(STORE))?].concat() {
            files.extend(["index.json", "protected.json"].map(|name| folder.join(name)));
        }
        for file in files.iter().filter(|file| file.is_file()) {
            archive
                .append_path_with_name(file, Utf8Path::new(&node).join(file.strip_prefix(tree.root())?))?;
        }
    }
    archive.into_inner()?.finish()?;
    Ok(())
}
