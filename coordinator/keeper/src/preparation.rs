//! Records the end of a node's preparation, with the result of its rehearsal.

use liftlock_core::history::{HistoryKind, HistoryRecord};
use liftlock_core::plan::rehearsal;
use liftlock_core::rollout::Event;
use liftlock_proto::message;
use liftlock_proto::name::{FencingToken, NodeName};
use liftlock_proto::v1::{PrepareReport, UpgradeRehearsal};

use super::sessions::clipped;
use super::{Keeper, Result, State};

impl Keeper {
    pub(super) fn prepare_reported(
        &self,
        state: &mut State,
        node: &NodeName,
        report: &PrepareReport,
    ) -> Result<()> {
        if !state.is_running(&report.plan_id) {
            let plan = clipped(&report.plan_id);
            tracing::info!(
                plan,
                "ignored a report from {node}, because it is about a rollout that has ended"
            );
            return Ok(());
        }
        let (_, rollout) = state.require_rollout()?;
        let mut failure = Some(report.failure.clone()).filter(|failure| !failure.is_empty());
        let mut records = Vec::new();
        if let Some((planned, _)) = rollout.node(node)
            && failure.is_none()
            && rehearsal::is_due(&rollout.plan, planned)
        {
            let rehearsed = report.rehearsal.clone().unwrap_or_else(UpgradeRehearsal::of_older_agent);
            let refusals = rehearsal::refusals(&rollout.plan, planned, &rehearsed);
            let refusals = refusals.into_iter().map(|refusal| refusal.message).collect::<Vec<_>>();
            failure = (!refusals.is_empty()).then(|| message::joined(&refusals));
            let gaps = rehearsal::gaps(&rehearsed);
            let remarks = rehearsal::summary(&rehearsed).into_iter().chain(gaps.clone());
            records
                .extend(remarks.map(|text| (HistoryKind::StepRemarked, format!("{node} rehearsal: {text}"))));
            // Many nodes have the same gap, and `liftlock status` shows every warning.
            let warnings =
                gaps.into_iter().map(|gap| format!("{gap}. Note: `liftlock history` names the nodes"));
            let warnings = warnings.chain(rehearsal::opens_unknown_minor(&rollout.plan));
            let of_plan = || state.saved.warnings().filter(|old| old.plan.as_ref() == Some(&rollout.plan.id));
            let warnings =
                warnings.filter(|text| failure.is_none() && of_plan().all(|old| old.text != clipped(text)));
            records.extend(warnings.map(|text| (HistoryKind::Warning, text)));
        }
        let failure = failure.as_deref().map(clipped);
        let event = Event::PrepareReported { node: node.clone(), failure: failure.clone() };
        if rollout.after(&event)? == *rollout {
            return Ok(());
        }
        records.push(match failure {
            None => (HistoryKind::NodePrepared, format!("{node} is prepared for the rollout")),
            Some(failure) => (
                HistoryKind::NodeUnprepared,
                format!("{node} could not be prepared for the rollout. Cause: {failure}"),
            ),
        });
        // A warning is about all nodes. It lasts only with a token: 0 is the work before any lease.
        let record = |(kind, text): (HistoryKind, String)| HistoryRecord {
            node: (kind != HistoryKind::Warning).then(|| node.clone()),
            token: (kind == HistoryKind::Warning).then(FencingToken::default),
            ..self.record(kind, clipped(&text))
        };
        self.stage_event(state, &event, records.into_iter().map(record).collect())
    }
}
