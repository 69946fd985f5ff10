//! Measures a real coordinator with thousands of agents. docs/reference/performance.md explains the
//! result.

#![expect(
    clippy::disallowed_methods,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a benchmark runs programs, and prints its result"
)]

use std::fs;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::Parser;
use futures::{StreamExt, TryStreamExt, stream};
use liftlock_fleet::{binaries, keys};
use liftlock_identity::token::MAX_AT_ONCE;
use liftlock_proto::v1;
use liftlock_trust::{approval, enrollment};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};
use ssh_key::LineEnding;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

mod agent;
mod cluster;
mod coordinator;
mod tally;

use agent::{Agent, World};
use cluster::{CONTROL_PLANES, Cluster, TO};
use coordinator::{Coordinator, Liftlock};
use tally::Tally;

/// The time limit of the whole run.
const LIMIT: Duration = Duration::from_mins(30);

/// Upgrades an imagined cluster with a real coordinator, which is killed half way.
#[derive(Parser)]
struct Options {
    /// The number of nodes, from 20 to 10,000. Three of them are control planes.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u16).range(20..=10_000))]
    agents: u16,
    /// The number of labels on each Node.
    #[arg(long, default_value_t = 40, value_parser = clap::value_parser!(u8).range(2..=100))]
    labels: u8,
    /// Upgrade one worker at a time, instead of 5% of its pool.
    #[arg(long)]
    one_by_one: bool,
    /// Print the result as one line of JSON.
    #[arg(long)]
    json: bool,
}

// One thread leaves the other processors to the coordinator.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode> {
    coordinator::launch()?;
    let options = Options::parse();
    let failed = |error| json!({"ok": false, "agents": options.agents, "error": format!("{error:#}")});
    let result = run(&options).await.unwrap_or_else(failed);
    if options.json {
        println!("{result}");
    } else {
        println!("{result:#}");
    }
    Ok(ExitCode::from(u8::from(result.get("ok") != Some(&true.into()))))
}

async fn run(options: &Options) -> Result<Value> {
    let (size, maximum) = (usize::from(options.agents), getrlimit(Resource::Nofile).maximum);
    let files = u64::from(options.agents) + 512;
    ensure!(
        maximum.is_none_or(|most| most >= files),
        "this run needs {files} open files: raise `ulimit -Hn`"
    );
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let program = binaries::build(&["liftlock"])?.canonicalize_utf8()?.join("liftlock");
    let folder = tempfile::Builder::new().prefix("liftlock-fleet-").tempdir()?;
    let liftlock = Liftlock { program, folder: folder.path().to_owned().try_into()? };

    let key = keys::private_key("alice");
    key.write_openssh_file(liftlock.folder.join("key").as_std_path(), LineEnding::LF)?;
    let workers = json!({
        "maxUnavailable": if options.one_by_one { json!(1) } else { json!("5%") },
        "pools": [{"name": "gpu", "selector": "pool=gpu"}, {"name": "general", "selector": "pool=general"}],
    });
    let spec = json!({"toVersion": TO, "workers": workers});
    let document = json!({"apiVersion": "liftlock.dev/v1", "kind": "UpgradePlan", "spec": spec});
    fs::write(liftlock.folder.join("plan.yaml"), document.to_string())?;
    let budget = |workers: usize| if options.one_by_one { 1 } else { (workers / 20).max(1) };
    let world = Arc::new(World {
        cluster: Cluster::new(size, options.labels.into()),
        tally: watch::Sender::new(Tally::new(size, budget)),
        signer: approval::fingerprint(key.public_key()).map_err(anyhow::Error::msg)?,
    });

    let whole = async {
        let coordinator = liftlock.serve("127.0.0.1:0").await?;
        let mut agents = enrol(&liftlock, &coordinator, &world).await?;
        tokio::select! {
            result = measure(&liftlock, coordinator, &world) => result,
            Some(ended) = agents.join_next() => ended?.and_then(|()| bail!("an agent has ended")),
        }
    };
    let mut terminated = signal(SignalKind::terminate())?;
    let why = tokio::select! {
        result = whole => return result,
        () = sleep(LIMIT) => "the run takes too long",
        _ = tokio::signal::ctrl_c() => "interrupted",
        _ = terminated.recv() => "terminated",
    };
    let Tally { connected, connections_lost, ended, .. } = *world.tally.borrow();
    bail!(
        "{why}: {connected} agents were connected, {connections_lost} sessions lost, and {ended} nodes done"
    )
}

/// Gives every node a certificate, and starts its agent.
async fn enrol(
    liftlock: &Liftlock,
    coordinator: &Coordinator,
    world: &Arc<World>,
) -> Result<JoinSet<Result<()>>> {
    eprintln!("enrolling {} agents", world.cluster.size);
    let (mut operator, url) = (liftlock.operator().await?, coordinator.url.parse()?);
    let (names, mut tokens) = ((0..world.cluster.size).map(cluster::name).collect::<Vec<_>>(), Vec::new());
    for nodes in names.chunks(MAX_AT_ONCE) {
        let request =
            v1::CreateTokensRequest { nodes: nodes.to_vec(), ttl_seconds: 3600, scope: String::new() };
        tokens.extend(operator.client.create_tokens(request).await?.into_inner().tokens);
    }
    let enrol = async |(node, created): (usize, v1::CreateTokenResponse)| {
        let (token, key) = (created.token.parse()?, enrollment::new_key()?);
        let identity = enrollment::enroll(&url, &token, &cluster::name(node), &key).await?;
        anyhow::Ok(Agent::new(node, Arc::clone(world)).run(identity.endpoint(&url)?))
    };
    let (mut enrolled, mut agents) =
        (stream::iter(tokens.into_iter().enumerate()).map(enrol).buffered(16), JoinSet::new());
    while let Some(agent) = enrolled.try_next().await? {
        agents.spawn(agent);
    }
    Ok(agents)
}

async fn measure(liftlock: &Liftlock, first: Coordinator, world: &World) -> Result<Value> {
    let size = world.cluster.size;
    let until =
        async |is_so: &dyn Fn(&Tally) -> bool| world.tally.subscribe().wait_for(is_so).await.map(drop);
    until(&|tally| tally.connected == size).await?;
    eprintln!("planning");
    let at_start = first.cpu()?;
    liftlock.run("plan", &["-f", "plan.yaml"]).await?;
    let (at_apply, threads, began) = (first.cpu()?, first.status("Threads")?, Instant::now());

    eprintln!("upgrading");
    let apply = liftlock.run("apply", &["-f", "plan.yaml", "--yes", "--sign", "key"]);
    let interfere = async {
        until(&|tally| tally.granted() > 0).await?;
        let at_first_lease = first.cpu()?;
        until(&|tally| tally.ended >= CONTROL_PLANES).await?;
        let at_workers = first.cpu()?;
        until(&|tally| tally.ended >= size / 2 && tally.granted() > tally.ended).await?;
        let (first_half, first_peak) = (first.cpu()?.saturating_sub(at_workers), first.status("VmHWM")?);

        eprintln!("killing the coordinator");
        let (address, killed) = (first.url.replace("https://", ""), Instant::now());
        world.tally.send_modify(|tally| (tally.kills, tally.connected) = (1, 0));
        first.kill().await?;
        let second = liftlock.serve(&address).await?;
        until(&|tally| tally.connected == size).await?;
        let (reconnect, at_reconnect) = (killed.elapsed(), second.cpu()?);
        until(&|tally| tally.ended >= size).await?;
        let for_workers = first_half + second.cpu()?.saturating_sub(at_reconnect);
        Ok((second, at_first_lease, for_workers, first_peak, reconnect))
    };
    let ((), (second, at_first_lease, for_workers, first_peak, reconnect)) =
        tokio::try_join!(apply, interfere)?;

    let tally = world.tally.borrow();
    Ok(json!({
        "ok": world.cluster.upgraded() == size && tally.connections_lost == 0 && tally.leases_doubled == 0,
        "agents": size,
        "plan_cpu_s": seconds(at_apply.saturating_sub(at_start), 2),
        "first_lease_cpu_s": seconds(at_first_lease.saturating_sub(at_apply), 2),
        "cpu_per_node_s": seconds(for_workers / u32::try_from(world.cluster.workers())?, 5),
        "peak_rss_bytes": 1024 * first_peak.max(second.status("VmHWM")?),
        "threads": threads.max(second.status("Threads")?),
        "handover_p50_ms": tally.handover_ms(50),
        "handover_p99_ms": tally.handover_ms(99),
        "reconnect_s": seconds(reconnect, 1),
        "connections_lost": tally.connections_lost,
        "leases_doubled": tally.leases_doubled,
        "most_leases": tally.most_leases,
        "cluster_reports": tally.cluster_reports,
        "wall_s": seconds(began.elapsed(), 1),
    }))
}

fn seconds(time: Duration, decimals: i32) -> f64 {
    (time.as_secs_f64() * 10_f64.powi(decimals)).round() / 10_f64.powi(decimals)
}
