//! `liftlock install`: puts the coordinator, the agents and the signing keys on a cluster, over SSH.
//!
//! It keeps no record of its own. Each run looks at the machines, and does what is missing. So a run
//! can be killed at any point.

mod agents;
mod coordinator;
mod inventory;
mod machines;
mod nodes_file;
mod packages;
mod signers;
mod source;
mod ssh;
mod state;
pub(super) mod uninstall;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use futures::{StreamExt as _, stream};
use liftlock_core::lists::listed_if_any;
use liftlock_identity::names::parse_name;
use liftlock_identity::subject::Subject;
use liftlock_proto::message::without_hints;
use liftlock_proto::name::NodeName;
use liftlock_proto::v1;
use liftlock_view::counted;
use nix::unistd::{User, geteuid};
use ssh_key::Fingerprint;

use crate::cli::confirm::{ConfirmArgs, confirm};
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::signing_key::SigningKey;
use crate::cli::{CliContext, login, output};
use agents::Work;
use coordinator::{Coordinator, Login};
use machines::{MachineArgs, Site};
use packages::Packages;
use signers::{Signers, Wanted};
use source::SourceArgs;

/// How many machines are worked on at once. By default, a jump host's sshd starts to drop
/// connections when 10 are logging in.
const AT_ONCE: usize = 8;

/// The nodes on which the work could not be done, each with the reason.
type Failures = BTreeMap<NodeName, String>;

/// Options of `install`.
#[derive(Debug, Args)]
pub struct InstallArgs {
    /// Your SSH key. The agents then run only plans that you have signed with it. Later commands use
    /// it by themselves, to sign and to log in.
    #[arg(long, value_name = "KEY")]
    sign: Option<PathBuf>,
    /// Let the owners of all public SSH keys in this file sign plans too. Repeatable.
    #[arg(long, value_name = "FILE")]
    add_key: Vec<PathBuf>,
    /// Remove signing keys from the agents: all in a file, or one by its fingerprint (SHA256:…). Repeatable.
    #[arg(long, value_name = "KEY")]
    remove_key: Vec<String>,
    #[command(flatten)]
    source: SourceArgs,
    /// DNS name or IP address at which you and the agents reach a new coordinator [default: its
    /// machine's address].
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    name: Option<String>,
    /// Your name in the history [default: your user name].
    #[arg(long, value_name = "NAME")]
    operator: Option<String>,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    machines: MachineArgs,
}

pub(crate) async fn run(context: &CliContext, args: InstallArgs) -> Result<Exit, CliError> {
    let options = &context.connect_options;
    let own_key = args.sign.as_deref().map(SigningKey::read).transpose()?;
    if let Some(key) = &own_key {
        key.check().await?;
    }
    let (mut keys, login) = (args.keys(own_key.as_ref())?, args.login()?);
    let source = args.source.source(options.own_folder.as_deref())?;
    args.confirm.check()?;

    let site = args.machines.survey().await?;
    let mut enrolled = site.control_planes().filter(|machine| machine.state.enrolled.is_some());
    keys.inherited =
        enrolled.find_map(|machine| Signers::of(&machine.state.configuration)).unwrap_or_default();
    let coordinator = Coordinator::find(options, &site).await?;
    let mut agents = site.nodes.iter().flat_map(|node| &node.machine);
    // A change of keys must also work while the release's server is away.
    let packages = if coordinator.bare_machine().is_some() || agents.any(|machine| !machine.state.has_agent) {
        Packages::of(source).await.map_err(CliError::Failed)?
    } else {
        Packages::default()
    };
    let (mut work, mut failures) = (Vec::new(), Failures::new());
    for node in &site.nodes {
        match Work::of(node, &packages, &keys) {
            Ok(missing) => work.push(missing),
            Err(why) => drop(failures.insert(node.name.clone(), why)),
        }
    }
    let known_key = options.stored().own_key().filter(|_| matches!(coordinator, Coordinator::Known(..)));
    let new_key =
        own_key.as_ref().filter(|key| known_key.is_none_or(|known| known.fingerprint != key.fingerprint));
    let package = coordinator.package(&packages)?;
    // A damaged package must fail before any machine changes.
    let of_agents = work.iter().filter_map(|work| Some((work.package?, work.machine)));
    let files = package.zip(coordinator.bare_machine()).into_iter().chain(of_agents);
    let files: BTreeMap<_, _> = files.map(|(file, machine)| (&file.place, (file, machine))).collect();
    for (file, machine) in files.into_values() {
        packages.check(&site.ssh, machine, file).await.map_err(CliError::Failed)?;
    }
    let mut lines = Vec::from_iter(coordinator.work(package, &login));
    lines.extend(
        new_key.map(|key| format!("you: log in and sign with the key {} from now on", key.fingerprint)),
    );
    let described =
        work.iter().map(|work| (&work.node.name, work.described())).filter(|(_, text)| !text.is_empty());
    lines.extend(grouped(described));
    show(&lines, &failures)?;
    let has = |key: &String| {
        site.reached()
            .filter_map(|machine| Signers::of(&machine.state.configuration))
            .any(|signers| signers.has(key))
    };
    for key in keys.removed.iter().filter(|key| !has(key)) {
        output::note(&format!("warning: none of these nodes has the key {key}"));
    }
    if args.confirm.dry_run {
        return ending(&failures, "Nothing was changed.");
    }
    if !lines.is_empty() && !args.confirm.yes {
        confirm("Do this? [y/N] ".to_owned()).await?;
    }

    let (reached, ()) = tokio::join!(
        coordinator.set_up(options, &site, &packages, &login),
        on_each(&mut work, &mut failures, async |work| work.prepare(&site.ssh, &packages, &keys).await),
    );
    let (mut client, known) = reached?;
    if let Some(key) = new_key {
        login::register_own_key(options, &mut client, key).await?;
    }
    let known: BTreeMap<&str, &v1::NodeEntry> =
        known.iter().map(|entry| (entry.name.as_str(), entry)).collect();
    let start = async |work: &Work<'_>| {
        work.start(&site.ssh, client.clone(), known.get(work.node.name.as_str()).copied()).await
    };
    on_each(&mut work, &mut failures, start).await;
    failures.extend(agents::wait_for(&mut client, work.iter().map(|work| &work.node.name).collect()).await?);
    ending(&failures, &summary(&site, &keys))
}

impl InstallArgs {
    fn keys(&self, own: Option<&SigningKey>) -> Result<Wanted, CliError> {
        let others: Vec<_> =
            self.add_key.iter().map(|file| SigningKey::read_all(file)).collect::<Result<_, _>>()?;
        let added: Vec<&SigningKey> = own.into_iter().chain(others.iter().flatten()).collect();
        let mut removed = Vec::new();
        for key in &self.remove_key {
            if key.starts_with("SHA256:") {
                key.parse::<Fingerprint>().map_err(|_| {
                    CliError::Usage(format!(
                        "{key} is not a fingerprint. Hint: `ssh-keygen -l -f KEY` prints one"
                    ))
                })?;
                removed.push(key.clone());
            } else {
                removed.extend(SigningKey::read_all(Path::new(key))?.into_iter().map(|key| key.fingerprint));
            }
        }
        if let Some(both) = added.iter().find(|key| removed.contains(&key.fingerprint)) {
            return Err(CliError::Usage(format!(
                "the key {} cannot be both added and removed",
                both.fingerprint
            )));
        }
        Ok(Wanted {
            added: added.iter().map(|key| key.public.to_string()).collect(),
            removed,
            ..Wanted::default()
        })
    }

    fn login(&self) -> Result<Login, CliError> {
        let own = || Some(User::from_uid(geteuid()).ok()??.name);
        let operator = self.operator.clone().or_else(own).unwrap_or_default();
        Subject::requested(v1::Subject::Operator, &operator)
            .map_err(|why| CliError::Usage(format!("{why}. Hint: Set your name with --operator NAME")))?;
        Ok(Login { operator, name: self.name.clone() })
    }
}

/// Runs `step` for several nodes at once. Moves the nodes on which it fails to `failures`.
async fn on_each<'a>(
    work: &mut Vec<Work<'a>>,
    failures: &mut Failures,
    step: impl AsyncFn(&Work<'a>) -> Result<(), String>,
) {
    let failed = async |work: &Work<'a>| step(work).await.err().map(|why| (work.node.name.clone(), why));
    let failed: Vec<_> = stream::iter(work.iter()).map(failed).buffer_unordered(AT_ONCE).collect().await;
    failures.extend(failed.into_iter().flatten());
    work.retain(|work| !failures.contains_key(&work.node.name));
}

/// One line for each text, which starts with the nodes that have this text.
fn grouped<'a>(texts: impl Iterator<Item = (&'a NodeName, String)>) -> Vec<String> {
    let mut groups = BTreeMap::<String, Vec<&str>>::new();
    for (name, text) in texts {
        groups.entry(text).or_default().push(name.as_str());
    }
    let mut lines: Vec<_> =
        groups.into_iter().map(|(text, names)| format!("{}: {text}", names.join(", "))).collect();
    lines.sort();
    lines
}

fn show(work: &[String], failures: &Failures) -> Result<(), CliError> {
    let left_out = grouped(
        failures.iter().map(|(name, why)| (name, format!("left out. Cause: {}", without_hints(why)))),
    );
    let lines: Vec<String> = work.iter().cloned().chain(left_out).map(|line| format!("  {line}\n")).collect();
    output::write_wrapped(&if lines.is_empty() {
        "There is nothing to do.\n".to_owned()
    } else {
        format!("To do:\n{}", lines.concat())
    })
}

fn summary(site: &Site, keys: &Wanted) -> String {
    let is_signed = !keys.added.is_empty()
        || site.reached().all(|machine| Signers::of(&machine.state.configuration).is_some())
        || keys.inherited != Signers::default();
    let unsigned = if is_signed {
        ""
    } else {
        " They accept unsigned plans until you run this command with --sign KEY."
    };
    format!(
        "Liftlock is connected to {}.{unsigned} Next: `liftlock apply VERSION`.",
        counted(site.nodes.len(), "agent")
    )
}

/// Prints `done`, or fails with the reason for each node.
fn ending(failures: &Failures, done: &str) -> Result<Exit, CliError> {
    for line in grouped(failures.iter().map(|(name, why)| (name, why.clone()))) {
        output::note(&line);
    }
    match listed_if_any(failures.keys()) {
        None => output::write_wrapped(&format!("{done}\n")).map(|()| Exit::Done),
        Some(nodes) => Err(CliError::Failed(format!(
            "the work on {nodes} is not done. Hint: Solve the problems above, and run this command again"
        ))),
    }
}
