//! Answers an operator's questions. Each question is answered in its own thread, so a slow answer
//! does not delay lease renewals or other questions.

use std::collections::BTreeSet;

use futures::future::select_all;
use liftlock_agent_host::idle::Idle;
use liftlock_agent_host::outputs;
use liftlock_agent_host::{Host, HostError};
use liftlock_agent_linux::packages::agent_package;
use liftlock_agent_node::addons::Addons;
use liftlock_agent_node::addons::preview::preview;
use liftlock_agent_node::backup::inventory::{Inventory, Stored};
use liftlock_agent_node::backup::prune::{PruneOptions, prune};
use liftlock_agent_node::backup::rehearsal::{Rehearsal, rehearse};
use liftlock_agent_node::backup::snapshot;
use liftlock_agent_node::backup::verification::Verdict;
use liftlock_agent_node::backup::workloads;
use liftlock_agent_node::etcd::description::describe;
use liftlock_agent_node::invitation::{self, NotInvited};
use liftlock_agent_node::new_pod_first;
use liftlock_agent_node::protect::report;
use liftlock_agent_rehearsal::rehearse_rollback;
use liftlock_proto::frozen::UNKNOWN_QUESTION;
use liftlock_proto::name::{FencingToken, NameError, NodeName};
use liftlock_proto::plan::Role;
use liftlock_proto::v1;
use liftlock_proto::v1::answer::Outcome;
use liftlock_proto::v1::asked::Kind;
use liftlock_proto::v1::reply::Kind as ReplyKind;
use liftlock_proto::v1::{Answer, DescribeWorkloads, Reply, WorkloadDescription};
use liftlock_proto::version::VersionError;
use liftlock_survey::{Api, installed, manifests};

use crate::doctor;
use crate::session::duties::AgentContext;
use crate::session::fact_requests::ToLog;
use crate::session::tasks::{Task, TaskFailed};
use crate::session::{admission, order, preparing};

/// How many questions from operators the agent answers at the same time. The number is limited
/// because one answer may require reading a whole disk.
const MAX_CONCURRENT_QUESTIONS: usize = 4;

/// How many questions for the drains of nodes the agent answers at the same time. They have a limit
/// of their own, so that drains and operators never make each other wait.
const MAX_CONCURRENT_DRAINS: usize = 8;

/// The running tasks that answer questions.
#[derive(Default)]
pub(crate) struct Questions(Vec<Open>);

struct Open {
    id: u64,
    is_for_drain: bool,
    reply: Task<Result<ReplyKind, NoReply>>,
}

/// Why the agent cannot answer an operator's question.
#[derive(Debug, thiserror::Error)]
enum NoReply {
    /// The agent refused to answer and changed nothing. The text says why.
    #[error("{0}")]
    Refused(String),
    /// The agent is older than the question.
    #[error("{0}")]
    UnknownQuestion(String),
    /// The machine reported an error.
    #[error(transparent)]
    Host(#[from] HostError),
    /// The task that computes the answer failed.
    #[error(
        "the agent could not answer, because of an internal error. Cause: {0}. Hint: Please report this bug"
    )]
    Task(#[from] TaskFailed),
}

/// Whether this node is idle. `Ok` means that no lease is active on the node, and contains an
/// [`Idle`] guard. `Err` says why the node may be busy.
pub(crate) type Idleness = Result<Idle, String>;

impl Questions {
    /// Starts to answer a question from the coordinator. An unknown question is refused with a
    /// reason.
    ///
    /// Some questions ask the agent to change the node or the cluster. For these, this method first
    /// calls `idle` to check that the node holds no lease.
    ///
    /// `lease` is the fencing token of the current lease, or 0 if there is none.
    pub(crate) fn ask(
        &mut self,
        place: &AgentContext,
        question: v1::Question,
        idle: impl FnOnce() -> Idleness,
        lease: FencingToken,
    ) {
        let node = &place.node;
        let kind = question.asked.and_then(|asked| asked.kind);
        let is_for_drain = matches!(kind, Some(Kind::DescribeReplicas(_) | Kind::StartNewPods(_)));
        let limit = if is_for_drain { MAX_CONCURRENT_DRAINS } else { MAX_CONCURRENT_QUESTIONS };
        let open = self.0.iter().filter(|open| open.is_for_drain == is_for_drain).count();
        let asked = match kind {
            None => Err(NoReply::UnknownQuestion(format!(
                "the agent on {node} is probably too old for this command. Cause: the coordinator asked \
                 for information, but the agent {UNKNOWN_QUESTION}. Hint: Install the same version of \
                 Liftlock on {node} and on the coordinator"
            ))),
            // The limit `MAX_CONCURRENT_QUESTIONS` does not apply to a request for join
            // credentials. A joining machine must not have to wait until the agent has answered
            // operators' questions.
            Some(kind) if open >= limit && !matches!(kind, Kind::Invite(_)) => {
                Err(NoReply::Refused(format!(
                    "the agent on {node} is already answering {limit} other requests. \
                     Hint: Try again later"
                )))
            }
            Some(kind) => Ok((needs_idleness(&kind).then(idle), kind)),
        };
        let own = place.clone();
        // This needs its own thread: comparing a large tree keeps the processor busy.
        let reply = Task::start_blocking(place.tasks.as_ref(), async move {
            let (idle, kind) = asked?;
            reply(&own, kind, idle, lease).await
        });
        self.0.push(Open { id: question.id, is_for_drain, reply });
    }

    /// Waits until the answer to one of the operators' questions is ready. Waits forever if no
    /// question is open.
    pub(crate) async fn done(&mut self) -> Answer {
        if self.0.is_empty() {
            return std::future::pending().await;
        }
        let (reply, at, _) = select_all(self.0.iter_mut().map(|open| &mut open.reply)).await;
        let id = self.0.swap_remove(at).id;
        let reply = reply.unwrap_or_else(|failed| Err(failed.into()));
        let kind = match reply {
            Err(NoReply::UnknownQuestion(_)) => v1::RefusalKind::UnknownQuestion,
            _ => v1::RefusalKind::Other,
        };
        Answer { id, outcome: Some(outcome(reply)), refusal_kind: kind.into() }
    }
}

fn outcome(reply: Result<ReplyKind, NoReply>) -> Outcome {
    match reply {
        Ok(kind) => Outcome::Reply(Reply { kind: Some(kind) }),
        Err(NoReply::Refused(why) | NoReply::UnknownQuestion(why)) => Outcome::Refusal(why),
        Err(error) => Outcome::Failure(error.to_string()),
    }
}

/// Whether answering this kind of question changes the node or the cluster. If so, the agent may
/// answer only while the node holds no lease.
fn needs_idleness(kind: &Kind) -> bool {
    matches!(
        kind,
        Kind::PruneBackups(_)
            | Kind::RehearseSnapshot(_)
            | Kind::RehearseUpgrade(_)
            | Kind::RehearseRollback(_)
            | Kind::Invite(_)
            | Kind::UpgradeAgent(_)
    )
}

async fn workloads(place: &AgentContext, wanted: &DescribeWorkloads) -> Result<WorkloadDescription, NoReply> {
    let (host, api) = (&place.host, Api::from(&place.host));
    let mut found = host.kube.workloads().await?;
    if wanted.manifests {
        let manifests = manifests::read(&api, &wanted.removed_apis, &wanted.gone_apis);
        (found.manifests, found.installed) = Some(futures::join!(manifests, installed::read(&api))).unzip();
    }
    for query in &wanted.checked {
        let resource = crate::facts::objects::resource(host, &place.resources.signing, query).await;
        found.unreportable.push(resource.err().unwrap_or_default());
    }
    Ok(found)
}

/// Answers a question. Some questions require an idle node, that is, a node with no running lease.
/// For those, `idle` says whether the node is idle. For other questions, `idle` is `None`.
async fn reply(
    place: &AgentContext,
    kind: Kind,
    idle: Option<Idleness>,
    lease: FencingToken,
) -> Result<ReplyKind, NoReply> {
    let (host, node) = (&place.host, &place.node);
    match kind {
        Kind::ListBackups(_) => Ok(ReplyKind::Backups(Inventory::take(host, node).await?.into())),
        Kind::DescribeEtcd(_) => Ok(ReplyKind::Etcd(describe(host).await)),
        Kind::DescribeWorkloads(wanted) => Ok(ReplyKind::Workloads(workloads(place, &wanted).await?)),
        Kind::DescribeReplicas(wanted) => Ok(ReplyKind::Replicas(host.kube.replicas(&wanted).await?)),
        Kind::StartNewPods(wanted) => {
            Ok(ReplyKind::Replicas(new_pod_first::start(host.kube.as_ref(), &wanted).await?))
        }
        Kind::ListCommands(wanted) => commands(host, node, &wanted.step, lease).await,
        Kind::ReadOutput(wanted) => output(host, node, &wanted).await,
        Kind::CheckMachine(_) => Ok(ReplyKind::Checkup(doctor::check(host, node, &place.disk).await)),
        Kind::DescribeAgent(_) => {
            let file = &place.resources.hooks.file;
            Ok(ReplyKind::Agent(doctor::describe(host, place.disk.as_ref(), file).await))
        }
        Kind::DescribeAgentPackage(wanted) => {
            Ok(ReplyKind::AgentPackage(agent_package::describe(host, &wanted).await?))
        }
        Kind::UpgradeAgent(wanted) => {
            Err(agent_package::upgrade(host, &idleness(idle)?, &wanted.version).await.into())
        }
        Kind::PreviewAddons(wanted) => previewed(host, &place.resources.addons, &wanted).await,
        Kind::Invite(wanted) => invitation(place, &idleness(idle)?, wanted).await,
        Kind::RehearseSnapshot(wanted) => rehearsed(host, node, &idleness(idle)?, &wanted.backup).await,
        Kind::RehearseUpgrade(wanted) => rehearsed_upgrade(place, &idleness(idle)?, wanted).await,
        Kind::RehearseRollback(wanted) => {
            rehearsed_rollback(host, node, &idleness(idle)?, &wanted.plan_id).await
        }
        Kind::ShowProtectedPaths(_) => Ok(ReplyKind::ProtectedPaths(report::show(host, node).await?)),
        Kind::CompareProtectedPaths(_) => {
            let verdict = report::verify(host, node).await?.ok_or_else(|| {
                NoReply::Refused(format!(
                    "cannot check the protected paths of {node} for changes, because their state has not \
                     been recorded yet. Note: Liftlock records it during the next upgrade, before it \
                     changes the node"
                ))
            })?;
            Ok(ReplyKind::ProtectedPathsVerdict(verdict))
        }
        Kind::VerifyBackups(wanted) => verify(host, node, &wanted.backup).await,
        Kind::PruneBackups(wanted) => {
            let wish = PruneOptions {
                retention: wanted.retention.map_or(place.retention, Into::into),
                kubeadm_leftovers: wanted.kubeadm_leftovers,
                dry_run: wanted.dry_run,
            };
            let (pruned, kept) = prune(host, node, &idleness(idle)?, wish).await?;
            Ok(ReplyKind::Pruned(v1::PrunedBackups {
                pruned,
                kept: u32::try_from(kept).unwrap_or(u32::MAX),
                dry_run: wish.dry_run,
            }))
        }
    }
}

/// Lists the commands whose output is stored on this node. The request may limit the list to one
/// step.
async fn commands(
    host: &Host,
    node: &NodeName,
    step: &str,
    lease: FencingToken,
) -> Result<ReplyKind, NoReply> {
    let commands = outputs::list(host.files.as_ref(), &host.layout, step).await?;
    if commands.is_empty() && !step.is_empty() {
        let all = outputs::list(host.files.as_ref(), &host.layout, "").await?;
        let steps: BTreeSet<String> = all.into_iter().map(|command| command.step).collect();
        let others = match steps.len() {
            0 => "Note: The node has no output for other steps either".to_owned(),
            _ => format!("Hint: These steps have output: {}", Vec::from_iter(steps).join(", ")),
        };
        return Err(NoReply::Refused(format!(
            "{node} has no output for the step {step}. Cause: either the step never ran a command on this \
             node, or the output was removed to make room for newer output. {others}"
        )));
    }
    let commands = commands.into_iter().map(Into::into).collect();
    Ok(ReplyKind::Commands(v1::Commands { commands, fencing_token: lease.0 }))
}

/// Reads one part of a command's output.
async fn output(host: &Host, node: &NodeName, wanted: &v1::ReadOutput) -> Result<ReplyKind, NoReply> {
    let page = outputs::page(host.files.as_ref(), &host.layout, wanted).await?;
    page.map(ReplyKind::Output).ok_or_else(|| {
        NoReply::Refused(format!(
            "{node} no longer has the output of the command {}. Hint: To list the output that the node \
             still has, run `liftlock logs {node}`",
            wanted.command
        ))
    })
}

/// Previews what the add-ons of a version would change.
async fn previewed(host: &Host, addons: &Addons, wanted: &v1::PreviewAddons) -> Result<ReplyKind, NoReply> {
    let version = wanted.version.parse().map_err(|error: VersionError| refused(&error))?;
    let preview = preview(host, addons, version, &wanted.digest).await?.map_err(NoReply::Refused)?;
    Ok(ReplyKind::Addons(preview))
}

/// Creates the credentials that another machine needs to join the cluster.
async fn invitation(place: &AgentContext, idle: &Idle, wanted: v1::Invite) -> Result<ReplyKind, NoReply> {
    let role = Role::try_from(wanted.role).map_err(|error| refused(&error))?;
    let joining: NodeName = wanted.node.parse().map_err(|error: NameError| refused(&error))?;
    let key = admission::invitation(place, &joining, role, &wanted.invitation_key, wanted.approval.as_ref());
    let key = key.await.map_err(|error| refused(&error))?;
    match invitation::make(&place.host, idle, &joining, role).await {
        Ok(invitation) => {
            tracing::info!(node = %joining, role = role.name(), "created credentials for a new machine \
                that will join the cluster");
            Ok(ReplyKind::Invitation(invitation.for_key(key)?))
        }
        Err(NotInvited::Refused(why)) => Err(NoReply::Refused(why)),
        Err(NotInvited::Host(error)) => Err(error.into()),
    }
}

/// Creates the reply that refuses an invalid request from the coordinator. `error` gives the
/// reason.
fn refused(error: &dyn std::error::Error) -> NoReply {
    NoReply::Refused(error.to_string())
}

fn idleness(idle: Option<Idleness>) -> Result<Idle, NoReply> {
    let asked = idle.unwrap_or_else(|| {
        Err("internal error: the agent refuses this request, because it does not know whether the node is \
             being upgraded. Hint: Please report this bug"
            .to_owned())
    });
    asked.map_err(NoReply::Refused)
}

/// All backups of this node, or only the backup `name` if `name` is not empty.
async fn named(host: &Host, node: &NodeName, name: &str) -> Result<Vec<Stored>, NoReply> {
    let mut backups = Inventory::take(host, node).await?.backups;
    if !name.is_empty() {
        backups.retain(|backup| backup.name.to_string() == name);
        if backups.is_empty() {
            return Err(NoReply::Refused(format!(
                "there is no backup {name} on {node}. Hint: See `liftlock backups list {node}`"
            )));
        }
    }
    Ok(backups)
}

/// Verifies all files of a backup, and tests whether its etcd snapshot can be restored.
async fn rehearsed(host: &Host, node: &NodeName, idle: &Idle, name: &str) -> Result<ReplyKind, NoReply> {
    let backups = named(host, node, name).await?;
    let backup = backups.last().ok_or_else(|| NoReply::Refused(format!("there is no backup on {node}")))?;
    let name = &backup.name;
    let Verdict { findings, .. } = Verdict::of(host, backup).await?;
    if !findings.is_empty() {
        return Err(NoReply::Refused(format!(
            "the backup {name} on {node} is damaged, so the agent does not test whether it can be restored. \
             Cause: {}",
            findings.join("; ")
        )));
    }
    if !backup.snapshot {
        return Err(NoReply::Refused(format!("the backup {name} on {node} contains no etcd snapshot")));
    }
    let unit = format!("liftlock-{}-rehearsal", backup.name.plan);
    let to_log = ToLog("testing the restore of an etcd snapshot");
    let Rehearsal { contents, with } =
        rehearse(host, &backup.folder, None, &unit, || Ok(idle), &to_log).await?;
    let without_kube_proxy = workloads::lack_kube_proxy(host, &backup.folder).await?;
    Ok(ReplyKind::Rehearsal(v1::Rehearsal {
        path: snapshot::path(&backup.folder).into_string(),
        taken_at_ms: backup.name.taken_at_ms(),
        revision: contents.revision,
        keys: contents.keys,
        with,
        without_kube_proxy,
    }))
}

/// Prepares the node as for a rollout, and rehearses the upgrade.
async fn rehearsed_upgrade(
    place: &AgentContext,
    _: &Idle,
    wanted: v1::RehearseUpgrade,
) -> Result<ReplyKind, NoReply> {
    let v1::RehearseUpgrade { plan_id, steps, approval } = wanted;
    let order = order::preparation(v1::Prepare { plan_id, steps, approval, rehearse: true });
    let rehearsal =
        preparing::alone(place, order.map_err(|error| refused(&error))?).await.map_err(NoReply::Refused)?;
    let nothing =
        || NoReply::Refused("these steps upgrade nothing, so there is nothing to rehearse".to_owned());
    rehearsal.map(ReplyKind::UpgradeRehearsal).ok_or_else(nothing)
}

/// This needs no signature, because only programs run that the node itself has run.
async fn rehearsed_rollback(
    host: &Host,
    node: &NodeName,
    _: &Idle,
    plan: &str,
) -> Result<ReplyKind, NoReply> {
    let backups = Inventory::take(host, node).await?.backups;
    let backup = backups.iter().rfind(|backup| backup.name.plan.to_string() == plan && !backup.closed);
    Ok(ReplyKind::UpgradeRehearsal(match backup {
        Some(backup) => rehearse_rollback(host, &backup.folder, &liftlock_agent_host::Silent).await,
        None => v1::UpgradeRehearsal::none(format!("{node} has no backup of this plan")),
    }))
}

/// Verifies one backup, or all if the name is empty.
async fn verify(host: &Host, node: &NodeName, name: &str) -> Result<ReplyKind, NoReply> {
    let backups = named(host, node, name).await?;
    let mut verdicts = Vec::new();
    for backup in &backups {
        let Verdict { files, bytes, findings } = Verdict::of(host, backup).await?;
        let (name, taken_at_ms) = (backup.name.to_string(), backup.name.taken_at_ms());
        verdicts.push(v1::BackupVerdict { name, taken_at_ms, files, bytes, findings });
    }
    Ok(ReplyKind::Verdicts(v1::BackupVerdicts { verdicts }))
}
