//! Edits an active rollout. Only maintenance windows, alerts, health checks and hooks can be edited.
//! A setting cannot be edited if it is part of the plan's hash.

use liftlock_core::history::{HistoryKind, HistoryRecord};
use liftlock_core::plan::path::Path;
use liftlock_core::rollout::{Event, Rollout};
use liftlock_document::{Difference, UpgradePlan, differences};
use liftlock_proto::plan::{Plan, PlanKind};
use liftlock_store::records::Change;

use super::{Followed, Keeper, KeeperError, Result, reasons};

/// The fields of an `UpgradePlan` that an operator may change during a rollout. A change to these
/// fields affects a node only if the node's upgrade has not started yet.
const EDITABLE: [&str; 4] = ["spec.windows", "spec.alerts", "spec.healthChecks", HOOKS];

/// The field of an `UpgradePlan` that lists the hooks. During a rollout, an operator may change the
/// hooks that the coordinator calls, but not the hooks that run on nodes.
const HOOKS: &str = "spec.hooks";

impl Keeper {
    /// Edits the current rollout to match `document`. Only the maintenance windows, alerts and
    /// hooks may change.
    pub fn edit(&self, document: &UpgradePlan, operator: &str) -> Result<()> {
        self.edit_as(document, operator, None)
    }

    /// Replaces the maintenance windows, alerts and hooks of the current rollout with those in
    /// `document`. Use this method instead of [`Keeper::edit`] if the document comes from a watched
    /// folder or from the cluster. `hash` is the document's hash.
    pub fn edit_by_document(&self, document: &UpgradePlan, followed: &Followed, hash: String) -> Result<()> {
        self.edit_as(document, &followed.to_string(), Some((followed, hash)))
    }

    fn edit_as(
        &self,
        document: &UpgradePlan,
        operator: &str,
        acted_on: Option<(&Followed, String)>,
    ) -> Result<()> {
        let mut state = self.lock();
        let (number, rollout) = state.require_rollout()?;
        let found =
            differences(&wanted(rollout).spec, &as_applied(document, rollout).spec).map_err(|error| {
                KeeperError::Invalid(format!(
                    "cannot compare the UpgradePlan with the rollout. Cause: {error}"
                ))
            })?;
        // Hooks that run on nodes are steps of the plan, and the plan never changes. So these hooks
        // cannot be edited.
        let steps = document.spec.hooks.of_nodes() != rollout.plan.policy.node_hooks;
        let editable = |found: &&Difference| {
            let sealed = steps && is_within(&found.field, HOOKS);
            !sealed && EDITABLE.iter().any(|field| is_within(&found.field, field))
        };
        let (changed, sealed): (Vec<&Difference>, Vec<&Difference>) = found.iter().partition(editable);
        if !sealed.is_empty() {
            let [windows, alerts, checks, hooks] = EDITABLE;
            let fields: Vec<String> = sealed
                .iter()
                .map(|Difference { field, one, other }| {
                    format!("{field} (the rollout has {one}, the UpgradePlan has {other})")
                })
                .collect();
            return Err(KeeperError::NotNow(format!(
                "these fields cannot change during a rollout: {}. Note: Only `{windows}`, `{alerts}`, \
                 `{checks}` and the coordinator's hooks in `{hooks}` can change. Hint: To change other fields, \
                 run `liftlock abort` and apply the new UpgradePlan",
                fields.join(", "),
            )));
        }
        if changed.is_empty() {
            // The document changes nothing. If an operator submitted it by hand, report success. If
            // the coordinator watches the document, return an error. The document then does not
            // count as handled, so the coordinator checks it again when the rollout has ended.
            if acted_on.is_none() {
                return Ok(());
            }
            let why = "the active rollout already uses the same settings. Note: The coordinator will check \
                 this UpgradePlan again after the rollout has ended";
            return Err(KeeperError::NotNow(why.to_owned()));
        }
        let conduct = document.conduct();
        let path = Path { first: Plan::clone(&rollout.plan), onward: Vec::new() };
        let refusals = state.conduct_refusals(&path, &conduct, self.clock.as_ref());
        if !refusals.is_empty() {
            let why = format!(
                "the edit is refused, and the rollout continues unchanged. Cause: {}",
                reasons(&refusals)
            );
            return Err(KeeperError::NotNow(why));
        }
        let fields: Vec<&str> = changed.iter().map(|found| found.field.as_str()).collect();
        let record = self.record(HistoryKind::Edited, format!("changed {}", fields.join(", ")));
        let record = HistoryRecord { operator: Some(operator.to_owned()), ..record };
        // Store the edit and the document's hash in one batch. The hash marks the document as
        // handled. Without this mark, the same document could start a new rollout after an operator
        // has aborted the current one.
        // A document that asks for a later version has that upgrade still before it.
        let acted_on = acted_on.filter(|_| document.spec.to_version <= rollout.target());
        let remembered = acted_on.map(|(followed, hash)| followed.remember(hash, Some(number)));
        let change = Change { history: vec![record], ..remembered.unwrap_or_default() };
        self.apply_event_with(&mut state, &Event::Edited { conduct }, change)?;
        state.reset_gate_recheck();
        self.advance(&mut state);
        Ok(())
    }
}

/// The document that describes this rollout.
fn wanted(rollout: &Rollout) -> UpgradePlan {
    UpgradePlan::new(rollout.target(), rollout.plan.policy.clone()).with_conduct(rollout.conduct.clone())
}

/// The document, with the rollout's values for what the document has not decided.
fn as_applied(document: &UpgradePlan, rollout: &Rollout) -> UpgradePlan {
    let ((version, policy), target, applied) =
        (document.clone().wanted(), rollout.target(), &rollout.plan.policy);
    let has_followed = document.follow().is_some() && version.minor == target.minor && version < target;
    let mut document = document.clone();
    document.spec.follow = None;
    let is_set_by_options = matches!(applied.kind, PlanKind::Undo { .. } | PlanKind::Maintenance(_));
    if has_followed || is_set_by_options {
        document.spec.to_version = target;
    }
    if is_set_by_options {
        document.spec.policy = policy.changing_systems_like(applied).into();
    }
    document
}

/// Returns whether `field` equals `whole` or is nested in `whole`, as `a.b` is nested in `a`.
fn is_within(field: &str, whole: &str) -> bool {
    field.strip_prefix(whole).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}
