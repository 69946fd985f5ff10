//! The part of `liftlock install` that concerns the coordinator: finds or starts it, and logs the
//! operator in.

use liftlock_proto::address::{CoordinatorUrl, DEFAULT_PORT};
use liftlock_proto::v1::{ListNodesRequest, NodeEntry};
use serde::Deserialize;

use super::machines::{Machine, Site};
use super::packages::Packages;
use super::source::Listed;
use crate::cli::connect::{Client, ConnectOptions};
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::{login, output};

const PACKAGE: &str = "liftlock";

/// The coordinator that the agents will belong to.
pub(super) enum Coordinator<'a> {
    /// The operator is logged in already. The coordinator knows these nodes.
    Known(Client, Vec<NodeEntry>),
    /// The coordinator runs on this machine, or will.
    On(&'a Machine),
}

/// The output of `liftlock token create`.
#[derive(Deserialize)]
struct Created {
    token: String,
    coordinator: Option<String>,
}

/// Connects to the coordinator of this site. `None` if the operator has no valid login.
pub(super) async fn logged_in(
    options: &ConnectOptions,
    site: &Site,
) -> Result<Option<(Client, Vec<NodeEntry>)>, CliError> {
    let mut client = match options.connect().await {
        Err(CliError::NoIdentity(_) | CliError::NoCoordinator | CliError::CertificateEnded { .. }) => {
            return Ok(None);
        }
        // The coordinator of the stored login is gone, or the operator is moving to another one.
        Err(CliError::Unreachable { .. }) if site.named.is_some() => return Ok(None),
        Err(error @ CliError::Unreachable { .. }) => {
            output::note(
                "If this coordinator is gone for good, name the machine for a new one with --on HOST.",
            );
            return Err(error);
        }
        connected => connected?,
    };
    let request = ListNodesRequest { refresh: true, ..ListNodesRequest::default() };
    let known = client.list_nodes(request).await?.into_inner().nodes;
    // The login may be for another cluster, whose nodes may even have the same names.
    let entry = |name: &str| known.iter().find(|entry| entry.name == name);
    let reached = || {
        site.nodes
            .iter()
            .filter_map(|node| Some((entry(node.name.as_str()), &node.machine.as_ref().ok()?.state)))
    };
    let has_namesake = reached()
        .any(|(entry, state)| entry.is_some_and(|entry| entry.connected) && state.enrolled.is_none());
    let members: Vec<_> = reached().filter(|(_, state)| state.has_joined).collect();
    let is_foreign = known.iter().any(|entry| entry.cluster_node.is_some())
        && !members.is_empty()
        && members.iter().all(|(entry, _)| entry.is_none());
    if has_namesake || is_foreign {
        return Err(CliError::Refused(format!(
            "you are logged in to the coordinator of another cluster, at {}. Hint: Give each cluster its own folder \
             with --identity DIR",
            options.coordinator()?
        )));
    }
    Ok(Some((client, known)))
}

impl<'a> Coordinator<'a> {
    pub(super) async fn find(options: &ConnectOptions, site: &'a Site) -> Result<Self, CliError> {
        if let Some((client, known)) = logged_in(options, site).await? {
            return Ok(Self::Known(client, known));
        }
        if let Some(machine) = site.coordinator() {
            return Ok(Self::On(machine));
        }
        if let Some(url) = site.reached().find_map(|machine| machine.state.enrolled.as_ref()) {
            return Err(CliError::Refused(format!(
                "agents have enrolled with the coordinator at {url}, but you are not logged in to it. Hint: Name \
                 its machine with --on HOST. Hint: Or run `liftlock login`"
            )));
        }
        site.control_planes().next().map(Self::On).ok_or_else(|| {
            let first = site.nodes.iter().find_map(|node| node.machine.as_ref().err());
            let cause = first.map_or_default(|why| format!(". Cause: {why}"));
            CliError::Failed(format!("there is no control plane that could run the coordinator{cause}"))
        })
    }

    /// The machine that needs the coordinator's package, if one does.
    pub(super) fn bare_machine(&self) -> Option<&Machine> {
        let Self::On(machine) = self else { return None };
        Some(*machine).filter(|machine| !machine.state.has_coordinator)
    }

    /// The package that will be installed. Fails if it is missing.
    pub(super) fn package<'p>(&self, packages: &'p Packages) -> Result<Option<&'p Listed>, CliError> {
        self.bare_machine()
            .map(|machine| packages.file(PACKAGE, &machine.state))
            .transpose()
            .map_err(CliError::Usage)
    }

    /// What will be done, in words.
    pub(super) fn work(&self, package: Option<&Listed>, login: &Login) -> Option<String> {
        let Self::On(machine) = self else { return None };
        let mut work = Vec::from_iter(package.map(|file| format!("install {}", file.place)));
        if !machine.state.runs_coordinator || login.name.is_some() {
            work.push(format!("start it at {}", login.name.as_ref().unwrap_or(&machine.address)));
        }
        work.push(format!("log you in as {}", login.operator));
        Some(format!("coordinator on {}: {}", machine.host, work.join(", ")))
    }

    /// Does the [`Self::work`]. Returns a connection, and the nodes that the coordinator knows.
    pub(super) async fn set_up(
        self,
        options: &ConnectOptions,
        site: &Site,
        packages: &Packages,
        login: &Login,
    ) -> Result<(Client, Vec<NodeEntry>), CliError> {
        let machine = match self {
            Self::Known(client, known) => return Ok((client, known)),
            Self::On(machine) => machine,
        };
        let failed = |why: String| {
            CliError::Failed(format!("cannot set up the coordinator on {}. Cause: {why}", machine.host))
        };
        if !machine.state.has_coordinator {
            packages.install(&site.ssh, machine, PACKAGE).await.map_err(failed)?;
        }
        let (name, how) = login.name.as_ref().map_or((&machine.address, "guessed"), |name| (name, "chosen"));
        let answer = site
            .ssh
            .run(&machine.host, &["coordinate", &login.operator, name, how], &[])
            .await
            .map_err(failed)?;
        let created: Created =
            serde_json::from_slice(&answer).map_err(|_| failed("it printed no token".to_owned()))?;
        let own = created.coordinator.unwrap_or_else(|| format!("https://{name}:{DEFAULT_PORT}"));
        let url: CoordinatorUrl = match &options.coordinator {
            Some(named) => named.clone(),
            None => own.parse().map_err(|_| failed(format!("its address {own} is invalid")))?,
        };
        login::with_token(options, &url, &created.token.parse()?, "").await.inspect_err(|error| {
            if error.exit() != Exit::Unreachable {
                return;
            }
            output::note(&format!(
                "The coordinator runs, but this machine must reach it too. Give it another address with --name. Or \
                 run `ssh -N -L {DEFAULT_PORT}:localhost:{DEFAULT_PORT} {}`, and add --coordinator \
                 https://localhost:{DEFAULT_PORT}.",
                machine.host
            ));
        })?;
        output::note(&format!("coordinator: runs at {own}, and you are logged in"));
        let mut client = options.stored().connect().await?;
        let known = client.list_nodes(ListNodesRequest::default()).await?.into_inner().nodes;
        Ok((client, known))
    }
}

/// The names for a new coordinator and its first operator.
pub(super) struct Login {
    pub(super) operator: String,
    /// The address at which the agents reach the coordinator, if the operator has chosen one.
    pub(super) name: Option<String>,
}
