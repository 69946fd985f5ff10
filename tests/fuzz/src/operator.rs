//! The fuzz target for the code that reads and formats the coordinator's answers to an operator.

use liftlock_core::approval::Proposal;
use liftlock_core::restoration::{Situation, Snapshot};
use liftlock_proto::name::NodeName;
use liftlock_proto::v1;
use liftlock_proto::v1::reply::Kind;
use liftlock_view::View;
use liftlock_view::backups::{BackupsView, PrunedView, VerdictsView};
use liftlock_view::doctor::{Component, DoctorView};
use liftlock_view::gates::GatesView;
use liftlock_view::history::HistoryView;
use liftlock_view::logs::LogsView;
use liftlock_view::nodes::NodesView;
use liftlock_view::notify::NotifyView;
use liftlock_view::paint::Paint;
use liftlock_view::plan::{PlanAnswerView, PlanView};
use liftlock_view::protect::{ProtectedPathsView, ProtectionVerdictView};
use liftlock_view::restoration::RestorationView;
use liftlock_view::rollout::RolloutView;
use liftlock_view::tokens::{NewTokenView, TokensView};
use liftlock_view::versions::VersionsView;
use prost::Message;

/// Decodes `bytes` as an answer of the coordinator, and formats the answer as text. The first byte
/// selects the type of the answer. The remaining bytes are the protobuf message.
pub fn to_operator(bytes: &[u8]) -> Option<()> {
    let (kind, bytes) = bytes.split_first()?;
    let text = match kind {
        0 => text(&RolloutView::from(read::<v1::Rollout>(bytes)?)),
        1 => text(&NodesView::from(read::<v1::ListNodesResponse>(bytes)?)),
        2 => text(&HistoryView::from(read::<v1::HistoryResponse>(bytes)?)),
        3 => text(&GatesView::from(read::<v1::ListGatesResponse>(bytes)?)),
        4 => text(&TokensView::from(read::<v1::ListTokensResponse>(bytes)?)),
        5 => text(&VersionsView::from(read::<v1::ListVersionsResponse>(bytes)?)),
        6 => proposal(read(bytes)?)?,
        7 => text(&PlanAnswerView::new(read(bytes)?, None).ok()?),
        8 => reply(read::<v1::AskResponse>(bytes)?.reply?.kind?)?,
        9 => checks(read::<v1::CheckCoordinatorResponse>(bytes)?.checkup?.checks),
        10 => text(&NewTokenView::from(read::<v1::CreateTokensResponse>(bytes)?.tokens.pop()?)),
        11 => {
            let destinations = read::<v1::NotifyResponse>(bytes)?.destinations;
            text(&NotifyView {
                tested: true,
                destinations: destinations.into_iter().map(Into::into).collect(),
            })
        }
        12 => read::<v1::RevokeTokenResponse>(bytes)?.ended,
        13 => format!("{:?}", read::<v1::OpenPageResponse>(bytes)?),
        14 => format!("{:?}", read::<v1::StoredRecords>(bytes)?),
        _ => read::<v1::EnrollResponse>(bytes)?.certificate_pem,
    };
    (!text.is_empty()).then_some(())
}

fn read<M: Message + Default>(bytes: &[u8]) -> Option<M> {
    M::decode(bytes).ok()
}

fn text(view: &impl View) -> String {
    view.table(Paint::OFF)
}

fn checks(checks: Vec<v1::Check>) -> String {
    text(&DoctorView {
        checks: checks.into_iter().map(|check| Component::Coordinator.checked(check)).collect(),
    })
}

/// Checks the proposal that an operator is asked to sign, and formats its plans as text. Returns
/// `None` if the proposal is missing, unreadable or invalid.
fn proposal(answer: v1::GetProposalResponse) -> Option<String> {
    let proposal = Proposal::try_from(answer.proposal?).ok()?;
    proposal.root();
    let flaw = proposal.flaw();
    let onward = proposal.plans.into_iter().map(PlanView::from).collect();
    let text = text(&PlanAnswerView { onward, with_details: true, ..PlanAnswerView::default() });
    flaw.is_none().then_some(text)
}

/// Formats an agent's answer as the text that an operator sees.
fn reply(kind: Kind) -> Option<String> {
    let node: NodeName = "cp1".parse().ok()?;
    Some(match kind {
        Kind::Backups(backups) => text(&BackupsView::new(&node, backups)),
        Kind::Verdicts(verdicts) => text(&VerdictsView::new(&node, verdicts)),
        Kind::Pruned(pruned) => text(&PrunedView::new(&node, pruned)),
        Kind::ProtectedPaths(paths) => text(&ProtectedPathsView::new(&node, paths)),
        Kind::ProtectedPathsVerdict(verdict) => text(&ProtectionVerdictView::new(&node, verdict)),
        Kind::Commands(commands) => text(&LogsView::new(&node, commands, true)),
        Kind::Checkup(checkup) => checks(checkup.checks),
        Kind::Etcd(etcd) => restore(node, etcd),
        // For these answers, `Debug` formatting is enough. The fuzz target `to_coordinator` covers
        // the answers about workloads, add-ons and invitations. The other answers in this list
        // contain only plain values.
        other @ (Kind::Workloads(_)
        | Kind::Replicas(_)
        | Kind::Addons(_)
        | Kind::Invitation(_)
        | Kind::Rehearsal(_)
        | Kind::UpgradeRehearsal(_)
        | Kind::Output(_)
        | Kind::Agent(_)
        | Kind::AgentPackage(_)) => format!("{other:?}"),
    })
}

/// Returns the instructions for restoring etcd, based on the description of etcd that `node` has
/// sent.
fn restore(node: NodeName, etcd: v1::EtcdDescription) -> String {
    let mut situation = Situation {
        members: Vec::new(),
        workers: Vec::new(),
        running: None,
        ignore_preflight_errors: Vec::new(),
    };
    situation.add(node.clone(), etcd);
    situation.replace(&node);
    let (path, taken_at) = ("/snapshot.db".to_owned(), String::new());
    let snapshot = Snapshot { node, path, revision: 7, taken_at, without_kube_proxy: false };
    let (loss, stages) = (situation.loss(snapshot.revision), situation.restore(&snapshot));
    text(&RestorationView::restore("backup", &snapshot, loss, String::new(), stages))
}
