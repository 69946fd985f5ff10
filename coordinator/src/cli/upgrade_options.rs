//! Reads the target version and the policy for `plan` and `apply`, either from command-line options
//! or from an `UpgradePlan` document.

use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, Command, Id};
use liftlock_core::plan::compatibility::Table;
use liftlock_document::UpgradePlan;
use liftlock_proto::blocked::{NodePolicy, OnBlocked};
use liftlock_proto::control_planes::ControlPlanes;
use liftlock_proto::plan::Policy;
use liftlock_proto::strategy::Strategy;
use liftlock_proto::v1::MakePlanRequest;
use liftlock_proto::version::KubernetesVersion;
use liftlock_proto::workers::{Canary, SOAK_SECONDS, Share, Workers};

use crate::cli::connect::Client;
use crate::cli::duration::parse_seconds;
use crate::cli::error::CliError;
use crate::cli::general_options::{self, SharedArgs, SystemArgs, UpgradeArgs};
use crate::cli::target::Target;
use crate::cli::{document, output};

/// The arguments that describe an upgrade: either a version with policy options, or a document that
/// contains both.
#[derive(Debug, Args)]
pub struct UpgradeSpecArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// A file with more add-ons, or with newer facts about them.
    #[arg(long, value_name = "FILE")]
    add_ons: Option<PathBuf>,
    #[command(flatten)]
    policy: PolicyArgs,
}

/// The target of an upgrade: either a version, or a document that contains the version.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct TargetArgs {
    /// The version to upgrade to, such as v1.36.2. `1.36` stands for the newest release of that
    /// minor version, and `latest` for the newest of all.
    #[arg(value_name = "VERSION")]
    version: Option<Target>,
    /// Read the version and all upgrade settings from this `UpgradePlan` document (YAML or JSON),
    /// not from options. Use `-` for standard input.
    #[arg(short, long, value_name = "FILE", conflicts_with_all = set_by_documents())]
    file: Option<PathBuf>,
}

/// The command-line options that set the policy of an upgrade. Each flag that is declared here
/// needs an entry in [`FIELDS`].
#[derive(Debug, Args)]
struct PolicyArgs {
    #[command(flatten)]
    upgrade: UpgradeArgs,
    #[command(flatten)]
    shared: SharedArgs,
    #[command(flatten)]
    system: SystemArgs,
    /// What to do when disruption budgets still block the drain of a worker after --drain-timeout.
    /// With `pause`, the worker counts as failed, which by default halts the rollout. `skip`
    /// rolls the worker back and upgrades the others. `force` deletes the pods that cannot be
    /// evicted. To set the action for one node, put its name first, as in `w3=force`. Only this
    /// form can force a control plane. Repeatable. [default: pause]
    #[arg(long, help_heading = "Policy", value_name = "[NODE=]WHAT")]
    on_blocked: Vec<BlockedArg>,
    /// The control planes that the cluster should have after the upgrade. The number of control
    /// planes must stay the same. Liftlock first upgrades the current control planes. Then it
    /// replaces the control planes that you did not list, one at a time. The new machines in your
    /// list take their place. [default: the current control planes]
    #[arg(long, help_heading = "Control planes", value_name = "NODE,…", value_delimiter = ',')]
    control_planes: Vec<String>,
    /// How many workers may be unavailable at once, such as 2 or 20%. Workers in different zones
    /// are never upgraded at the same time. To set a limit for each pool, use --file. [default: one
    /// worker at a time]
    #[arg(long, help_heading = "Workers", value_name = "N|PERCENT%")]
    max_unavailable: Option<Share>,
    /// Upgrade this many workers (the canaries) first, one at a time. The other workers follow when
    /// the --soak time has passed and all gates are open. [default: no canaries]
    #[arg(long, help_heading = "Workers", value_name = "N", value_parser = number_of_workers)]
    canary: Option<u32>,
    /// How long to observe the canaries before the other workers are upgraded. With --strategy
    /// blue-green: how long to observe the new nodes before the old ones leave. [default: 10m]
    #[arg(long, help_heading = "Workers", value_name = "DURATION", value_parser = parse_seconds)]
    soak: Option<u32>,
    /// How many workers may fail without halting the upgrade.
    #[arg(
        long,
        help_heading = "Workers",
        value_name = "N",
        default_value_t = 0,
        value_parser = number_of_workers
    )]
    failure_budget: u32,
    /// How to upgrade the workers: in-place (upgrade each worker), surge (new machines replace the
    /// workers, a few at a time) or blue-green (all new machines join first, and the old workers
    /// leave after the --soak time).
    #[arg(long, help_heading = "Workers", value_name = "STRATEGY", default_value_t = Strategy::InPlace)]
    strategy: Strategy,
    /// How many new machines join at a time: a number such as 2, or a percentage of the workers
    /// such as 20%. After they have joined, the same number of old workers leaves. Only with
    /// --strategy surge. [default: 1]
    #[arg(long, help_heading = "Workers", value_name = "N|PERCENT%", requires = "strategy")]
    max_surge: Option<Share>,
    /// New machines to add to the cluster, in the order given. Requires --strategy surge or
    /// blue-green. [default: all machines that have a connected agent and have not joined yet,
    /// sorted by name]
    #[arg(
        long,
        help_heading = "Workers",
        value_name = "NODE,…",
        value_delimiter = ',',
        requires = "strategy"
    )]
    with: Vec<String>,
}

/// The document field for each command-line argument that this file declares.
const FIELDS: [(&str, &str); 10] = [
    ("[VERSION]", "spec.toVersion"),
    ("--on-blocked", "spec.policy.onBlocked or spec.workers.nodes"),
    ("--control-planes", "spec.controlPlanes.nodes"),
    ("--max-unavailable", "spec.workers.maxUnavailable"),
    ("--canary", "spec.workers.canary.nodes"),
    ("--soak", "spec.workers.canary.soakSeconds"),
    ("--failure-budget", "spec.workers.failureBudget"),
    ("--strategy", "spec.workers.strategy"),
    ("--max-surge", "spec.workers.maxSurge"),
    ("--with", "spec.workers.with"),
];

/// Lists the options that cannot be combined with `--file`. These are all options that set the
/// policy of an upgrade.
fn set_by_documents() -> Vec<Id> {
    let options = PolicyArgs::augment_args(Command::new(""));
    options.get_arguments().map(|option| option.get_id().clone()).collect()
}

/// Returns the document field for a command-line argument, or `None` if there is no such field.
/// `argument` has the form used in clap's errors, such as `--canary <N>`.
pub(super) fn field_for(argument: &str) -> Option<String> {
    let name = argument.split(' ').next()?;
    let listed = FIELDS.iter().find(|(known, _)| *known == name);
    listed.map(|(_, field)| (*field).to_owned()).or_else(|| general_options::field_for(name))
}

fn number_of_workers(text: &str) -> Result<u32, String> {
    text.parse().map_err(|_| "give a number of workers, such as 1".to_owned())
}

/// An argument of `--on-blocked`: an action such as `skip`, or a worker's name and its action, such
/// as `w3=force`.
#[derive(Debug, Clone)]
struct BlockedArg {
    node: Option<String>,
    action: OnBlocked,
}

impl FromStr for BlockedArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (node, action) = match text.split_once('=') {
            Some((node, action)) => (Some(node.to_owned()), action),
            None => (None, text),
        };
        Ok(Self { node, action: action.parse()? })
    }
}

impl UpgradeSpecArgs {
    /// Whether the upgrade comes from an `UpgradePlan` document.
    pub fn is_document(&self) -> bool {
        self.target.file.is_some()
    }

    /// Reads the options, or the document.
    pub(super) fn read(&self) -> Result<Wanted, CliError> {
        let (add_ons, table) = self.add_ons()?;
        let (target, request, document) = match (&self.target.file, self.target.version) {
            (Some(path), _) => {
                let read = document::read(path)?;
                if read.follow().is_some() {
                    output::note("`spec.follow` works only in an UpgradePlan that the coordinator watches.");
                }
                let name = read.name().map_or_default(ToString::to_string);
                let target = Target::Release(read.clone().wanted().0);
                (target, document::request(read), Some(name))
            }
            (None, Some(target)) => {
                let any = UpgradePlan::new(KubernetesVersion::new(1, 0, 0), self.policy.policy()?);
                let request = MakePlanRequest { to_version: String::new(), ..document::request(any) };
                (target, request, None)
            }
            (None, None) => return Err(CliError::Usage("give a VERSION or --file FILE".to_owned())),
        };
        Ok(Wanted { target, request: MakePlanRequest { add_ons, ..request }, table, document })
    }

    /// The content of the file of add-ons, and Liftlock's table with that file's entries.
    fn add_ons(&self) -> Result<(Vec<u8>, Table), CliError> {
        let Some(file) = &self.add_ons else { return Ok((Vec::new(), Table::built_in())) };
        let content = document::content(file, Table::LARGEST_FILE as u64, "a file of add-ons")?;
        let table = Table::built_in().with(&content).map_err(|why| {
            CliError::Usage(format!("{} is not a valid file of add-ons. Cause: {why}", document::name(file)))
        })?;
        Ok((content, table))
    }
}

/// The upgrade that an operator has asked for.
pub(super) struct Wanted {
    pub(super) target: Target,
    /// The request for a plan. It may still lack its version.
    pub(super) request: MakePlanRequest,
    /// The facts about add-ons, including the operator's.
    pub(super) table: Table,
    /// The document's name, which may be empty; `None` if there is no document.
    document: Option<String>,
}

impl Wanted {
    /// Returns the request for the release that the target stands for, and the document's name.
    pub(super) async fn request(
        self,
        client: &mut Client,
    ) -> Result<(MakePlanRequest, Option<String>), CliError> {
        let to_version = self.target.release(client).await?.to_string();
        Ok((MakePlanRequest { to_version, ..self.request }, self.document))
    }
}

impl PolicyArgs {
    fn policy(&self) -> Result<Policy, CliError> {
        if self.soak.is_some() && self.canary.is_none() && self.strategy != Strategy::BlueGreen {
            let why = "--soak needs --canary N or --strategy blue-green";
            return Err(CliError::Usage(why.to_owned()));
        }
        let of_all = self.on_blocked.iter().rev().find(|arg| arg.node.is_none());
        let of_one = |BlockedArg { node, action }: &BlockedArg| {
            Some(NodePolicy { name: node.clone()?, on_blocked: *action })
        };
        Ok(Policy {
            control_planes: ControlPlanes {
                strategy: if self.control_planes.is_empty() { Strategy::InPlace } else { Strategy::Surge },
                nodes: self.control_planes.clone(),
            },
            workers: Workers {
                max_unavailable: self.max_unavailable,
                failure_budget: self.failure_budget,
                canary: self
                    .canary
                    .map(|nodes| Canary { nodes, soak_seconds: self.soak.unwrap_or(SOAK_SECONDS) }),
                pools: Vec::new(),
                strategy: self.strategy,
                max_surge: self.max_surge,
                with: self.with.clone(),
                soak_seconds: self.soak.filter(|_| self.strategy == Strategy::BlueGreen),
                nodes: self.on_blocked.iter().filter_map(of_one).collect(),
            },
            on_blocked: of_all.map_or_default(|arg| arg.action),
            ..self.upgrade.set_in(self.shared.set_in(self.system.set_in(Policy::default())))
        })
    }
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches;

    use super::*;

    fn command() -> Command {
        PolicyArgs::augment_args(Command::new("").no_binary_name(true))
    }

    fn policy_from(flags: &str) -> Policy {
        let matches = command().try_get_matches_from(flags.split_whitespace()).unwrap();
        PolicyArgs::from_arg_matches(&matches).unwrap().policy().unwrap()
    }

    #[test]
    fn every_policy_option_has_a_field_in_the_upgradeplan_schema() {
        let (command, schema) = (command(), liftlock_document::schema().to_value());
        let flags = command.get_arguments().filter_map(clap::Arg::get_long).map(|long| format!("--{long}"));
        for argument in flags.chain(["[VERSION]".to_owned()]) {
            let fields = field_for(&argument).unwrap_or_else(|| panic!("{argument} has no entry in FIELDS"));
            for field in fields.split(" or ") {
                let known = field.split('.').fold(&schema, |parent, name| &parent["properties"][name]);
                assert!(known.is_object(), "documents have no field {field}");
            }
        }
    }

    #[test]
    fn flags_have_the_same_defaults_as_the_policy() {
        assert_eq!(policy_from(""), Policy::default());
    }

    #[test]
    fn flags_and_document_fields_set_the_same_policy() {
        let policy = policy_from(
            "--drain-timeout 2m --delete-unmanaged-pods --delete-empty-dir-data --redeploy \
             --ignore-preflight-errors Swap,Mem --accept api-outage --accept drift \
             --on-failure roll-back-node --workers-skip-stops",
        );
        let fields = serde_json::json!({
            "drainTimeoutSeconds": 120, "deleteUnmanagedPods": true, "deleteEmptyDirData": true,
            "redeploy": true, "ignorePreflightErrors": ["Swap", "Mem"], "accepted": ["api-outage", "drift"],
            "onFailure": "roll-back-node", "workersSkipStops": true,
        });
        assert_eq!(serde_json::to_value(&policy).unwrap(), fields);
        let spec: liftlock_document::PolicySpec = serde_json::from_value(fields).unwrap();
        assert_eq!(Policy::from(spec), policy);
    }
}
