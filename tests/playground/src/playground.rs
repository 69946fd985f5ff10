//! Implements `cargo demo --hold` and `liftlock playground`. Both run a stand-in cluster, on which
//! the user can try commands from another terminal.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use liftlock_core::plan::minors::minors;
use liftlock_fleet::binaries::Binaries;
use liftlock_fleet::{Fleet, Terms, free_port};
use liftlock_proto::version::KubernetesVersion;
use liftlock_standin::cluster::Shape;
use liftlock_standin::fault::{Fault, Point};
use liftlock_standin::node::Delays;
use liftlock_view::restoration::quoted;

use crate::narrator::Narrator;
use crate::{cluster, interrupted, story, was_interrupted};

/// The ports of API servers and of etcd. Each stand-in node uses them at its own loopback address.
const PORTS: [u16; 2] = [6443, 2379];

/// The delay before the demo restarts an agent or a coordinator that has exited. Their systemd
/// units have the same delay.
const RESTART: Duration = Duration::from_secs(1);

/// The node on which the user of the demo can cause a failure.
const FAILS: &str = "w1";

/// A loopback address that no simulated node uses. The demo binds to it to test whether a port is
/// free. The bind fails if another program listens on that port on all addresses.
const SPARE: Ipv4Addr = Ipv4Addr::new(127, 64, 0, 1);

/// The Kubernetes version that the cluster runs, and the version to upgrade to.
#[derive(Debug, Clone, Copy, Args)]
pub(super) struct Releases {
    /// The version that the cluster runs.
    #[arg(long = "version", value_name = "VERSION", default_value_t = story::FROM)]
    from: KubernetesVersion,
    /// The version to upgrade to. It may be several minor versions newer than the cluster's
    /// version.
    #[arg(long, value_name = "VERSION", default_value_t = story::TO)]
    to: KubernetesVersion,
}

impl Releases {
    /// Fails if Liftlock does not know the minor version of `from` or `to`, or if `to` is not newer
    /// than `from`.
    pub(super) fn check(self) -> Result<()> {
        let Self { from, to } = self;
        for version in [from, to] {
            ensure!(
                minors().of(version.minor).is_some(),
                "Liftlock does not know {}: choose another release with --version and --to",
                version.minor_name()
            );
        }
        ensure!(from < to, "{to} is not newer than {from}: choose a newer release with --to");
        Ok(())
    }

    /// Returns one release for each intermediate minor version, followed by the target version.
    fn offered(self) -> Vec<KubernetesVersion> {
        let stops = (self.from.minor + 1..self.to.minor).map(|minor| KubernetesVersion::new(1, minor, 0));
        stops.chain([self.to]).collect()
    }
}

/// Starts the cluster and prints how to use it. Stops the cluster when this process receives a
/// signal.
pub(super) async fn hold(narrator: &Narrator, releases: Releases, delays: Delays) -> Result<ExitCode> {
    // Build the programs before the signal handlers are installed, so that Ctrl-C during the build
    // ends both this program and cargo.
    let binaries = Binaries::find()?;
    PORTS.into_iter().try_for_each(must_be_free)?;
    narrator.line("Starting 3 control planes, 2 workers, their agents and a coordinator");
    let mut interrupted = pin!(interrupted());
    let (mut fleet, metrics) = tokio::select! {
        started = start(releases, delays) => started?,
        () = &mut interrupted => return Ok(was_interrupted(narrator)),
    };
    let liftlock = camino::absolute_utf8(&binaries.liftlock)?;
    let programs = liftlock.parent().context("the path of the program liftlock has no folder")?;
    let kubeconfig = fleet.cluster.machine("cp1")?.tree.at("/etc/kubernetes/admin.conf");
    let environment =
        environment(programs.as_str(), fleet.operator_identity().as_str(), &fleet.url(), kubeconfig.as_str());
    let fault = Fault::file(&fleet.cluster.machine(FAILS)?.tree, &Point::KubeadmStarted)?;
    explain(narrator, releases, &environment, &quoted(fault.as_str()), metrics);

    let mut restarts = tokio::time::interval(RESTART);
    loop {
        tokio::select! {
            () = &mut interrupted => break,
            _ = restarts.tick() => fleet
                .restart_ended()
                .await
                .context("the simulated cluster has ended, because a process could not be restarted")?,
        }
    }
    let left = cluster::end(fleet);
    narrator.line("");
    ensure!(left.is_empty(), "some processes or files still exist. Stop or delete them: {}", left.join(", "));
    narrator.line("All processes are stopped and all files are removed.");
    narrator.line("Close the other terminal, because it is still set up for this cluster there.");
    Ok(ExitCode::SUCCESS)
}

/// Returns the cluster, and the port of the coordinator's metrics.
async fn start(releases: Releases, delays: Delays) -> Result<(Fleet, u16)> {
    let shape = Shape {
        version: releases.from,
        offered: releases.offered(),
        machines: 1,
        delays,
        is_complete: true,
        ..Shape::new(3, 2)
    };
    let mut fleet = Fleet::start_on(&shape, Terms { without_detour: true, ..Terms::default() }).await?;
    let (page, metrics) = (free_port()?, free_port()?);
    fleet
        .reconfigure_coordinator(&format!(
            "page-listen = \"127.0.0.1:{page}\"\nmetrics-listen = \"127.0.0.1:{metrics}\"\n"
        ))
        .await?;
    cluster::add_shop(&fleet.cluster).await?;
    Ok((fleet, metrics))
}

/// Fails if another program, such as a real API server, already listens on `port` at the wildcard
/// address.
fn must_be_free(port: u16) -> Result<()> {
    let bound = TcpListener::bind((SPARE, port));
    ensure!(
        !bound.is_err_and(|error| error.kind() == ErrorKind::AddrInUse),
        "another program uses port {port}, which the simulated nodes need. `sudo ss -ltnp sport = :{port}` shows this \
         program: stop it, then try again"
    );
    Ok(())
}

/// Returns an `export` command that the user copies into a shell. The command adds `liftlock` to
/// `PATH`. It also makes `liftlock` connect to the demo's coordinator and cluster, even if the user has
/// configured others.
fn environment(programs: &str, identity: &str, coordinator: &str, kubeconfig: &str) -> String {
    format!(
        "export PATH={}:\"$PATH\" LIFTLOCK_IDENTITY={} LIFTLOCK_COORDINATOR={coordinator} KUBECONFIG={}",
        quoted(programs),
        quoted(identity),
        quoted(kubeconfig)
    )
}

/// Prints instructions for using the cluster. `fault` is the shell-quoted path of a file. The user
/// can create this file to make a node's upgrade fail.
fn explain(narrator: &Narrator, releases: Releases, environment: &str, fault: &str, metrics: u16) {
    let Releases { from, to } = releases;
    narrator.heading("The cluster is ready. Copy this line into another terminal:");
    narrator.line(&format!("\n{environment}"));
    narrator.heading("Then run these commands in that terminal:");
    narrator.line(&format!(
        "\n  liftlock check {to}\n  \
         liftlock nodes\n  \
         liftlock plan {to}\n  \
         liftlock apply {to} --canary 1 --detach\n  \
         liftlock status --watch\n\n\
         After the first worker, the upgrade waits for 10 minutes. During this time, you can\n\
         undo it. Leave `status` with Ctrl-C, and run:\n\n  \
         liftlock rollback --cluster\n\n\
         Without `--canary 1`, the upgrade runs to its end. After that, you can try:\n\n  \
         liftlock undo\n  \
         liftlock maintain --runtime 2.1 --system-updates --reboot if-needed --renew-certificates\n\n\
         To see the upgrade of {FAILS} fail, run this before `apply`:\n\n  \
         touch {fault}\n\n\
         To continue, remove this file and run `liftlock retry {FAILS}`.\n\n\
         All nodes are simulated and run {from}. An app has 2 pods, of which 1 must stay\n\
         ready. The machine n1 has not joined the cluster yet. To replace w2 with n1, run\n\
         `liftlock replace w2 --with n1`.\n\n\
         A rehearsal on these nodes always passes, and an undo cannot downgrade their etcd.\n\n\
         `liftlock page` opens the web page, and `liftlock backup -o FILE` saves the\n\
         coordinator. Its metrics are at http://127.0.0.1:{metrics}/metrics.\n\n\
         Ctrl-C in this terminal ends the cluster and removes its files."
    ));
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn releases(from: &str, to: &str) -> Releases {
        Releases { from: from.parse().unwrap(), to: to.parse().unwrap() }
    }

    #[test]
    fn demo_offers_every_minor_version_up_to_the_target() {
        let offered: Vec<String> =
            releases("v1.33.5", "v1.36.2").offered().iter().map(ToString::to_string).collect();
        assert_eq!(offered, ["v1.34.0", "v1.35.0", "v1.36.2"]);
    }

    /// The target version must be newer than the cluster's version, and Liftlock must know the
    /// target's minor version.
    #[test]
    fn demo_refuses_an_invalid_target_version() {
        releases("v1.33.4", "v1.33.5").check().unwrap();
        for (from, to, named) in [
            ("v1.31.2", "v1.31.2", "--to"),
            ("v1.31.2", "v1.30.4", "--to"),
            ("v1.31.2", "v1.999.0", "v1.999"),
        ] {
            let error = releases(from, to).check().unwrap_err().to_string();
            assert!(error.contains(named), "{error}");
        }
    }

    #[test]
    fn error_shows_the_port_number_if_the_port_is_already_in_use() {
        let other = TcpListener::bind((SPARE, 0)).unwrap();
        let port = other.local_addr().unwrap().port();
        let error = must_be_free(port).unwrap_err().to_string();
        assert!(error.contains(&format!("uses port {port}, ")), "{error}");
    }

    #[test]
    fn environment_variables_printed_by_the_demo_work_in_a_shell() {
        let folder = "/it's \"my\" $HOME";
        let line = environment(folder, folder, "https://127.0.0.1:7443", folder);
        let print = r#"printf '%s\n' "$PATH" "$LIFTLOCK_IDENTITY" "$LIFTLOCK_COORDINATOR" "$KUBECONFIG""#;
        let shell = Command::new("/bin/sh")
            .args(["-c", &format!("{line}\n{print}")])
            .env("PATH", "/usr/bin:/my programs")
            .env("LIFTLOCK_COORDINATOR", "https://liftlock.example:7443")
            .output()
            .unwrap();
        let read = String::from_utf8(shell.stdout).unwrap();
        assert_eq!(
            read,
            format!("{folder}:/usr/bin:/my programs\n{folder}\nhttps://127.0.0.1:7443\n{folder}\n")
        );
    }
}
