//! Removes secrets from the files that `liftlock bundle` and `liftlock report` write, because
//! people send these files to others.

use liftlock_proto::secrets::{MASK, is_operator_command, masked, masked_command, masked_output};
use liftlock_proto::v1;
use liftlock_view::history::HistoryEventView;
use liftlock_view::logs::LogsView;
use liftlock_view::plan::PlanView;

/// The warning that `liftlock bundle` and `liftlock report` print after writing a file.
pub(super) const WARNING: &str =
    "Known kinds of secrets are masked. Still, read the file before you send it to others.";

/// Removes secrets from the texts of a rollout.
pub(super) fn rollout(mut rollout: v1::Rollout) -> v1::Rollout {
    for node in &mut rollout.nodes {
        // Remove the node's last output line, because it may come from a hook and contain a secret.
        node.last_output.clear();
        node.set_last_output_kind(v1::OutputKind::Text);
        node.failure = masked(&node.failure);
    }
    let texts = [&mut rollout.reason, &mut rollout.plans, &mut rollout.taint];
    for text in texts.into_iter().chain(&mut rollout.warnings) {
        *text = masked(text);
    }
    rollout
}

/// Removes secrets from the texts of events.
pub(super) fn events(mut events: Vec<HistoryEventView>) -> Vec<HistoryEventView> {
    for event in &mut events {
        event.text = masked(&event.text);
    }
    events
}

/// Removes secrets from the arguments and the output of commands.
pub(super) fn logs(mut logs: LogsView) -> LogsView {
    for command in &mut logs.commands {
        command.output = command.output.take().map(|output| masked_output(&command.command, &output));
        command.command = masked_command(&command.command);
    }
    logs
}

/// Hides the arguments of a plan's custom commands, because they may contain secrets.
pub(super) fn plan(mut plan: PlanView) -> PlanView {
    let steps = plan.nodes.iter_mut().flat_map(|node| node.prepare.iter_mut().chain(&mut node.steps));
    for command in steps.flat_map(|step| &mut step.commands) {
        if command.len() > 1 && command.first().is_some_and(|program| is_operator_command(program)) {
            command.truncate(1);
            command.push(MASK.to_owned());
        }
    }
    plan
}

#[cfg(test)]
mod tests {
    use liftlock_core::plan::sequence::under_lease;
    use liftlock_proto::plan::{Policy, Role};
    use liftlock_proto::version::KubernetesVersion;
    use liftlock_testing as testing;
    use liftlock_view::View as _;
    use liftlock_view::paint::Paint;

    use super::*;

    /// A secret that looks like an ordinary word.
    const SECRET: &str = "opensesame";

    #[test]
    fn masking_removes_secrets_from_rollouts_and_logs() {
        let node = v1::RolloutNode {
            last_output: SECRET.to_owned(),
            failure: format!("`kubeadm upgrade node` failed: exit status 1; its last output: PIN={SECRET}"),
            ..v1::RolloutNode::default()
        };
        let reason = format!("w1: {}", node.failure);
        let warnings = vec![reason.clone()];
        let rollout = rollout(v1::Rollout { reason, warnings, nodes: vec![node], ..v1::Rollout::default() });
        assert!(!format!("{rollout:?}").contains(SECRET), "{rollout:?}");

        let command = |command: &str| v1::CommandEntry {
            command: format!("{command} --pin={SECRET}"),
            ..v1::CommandEntry::default()
        };
        let commands = vec![command("/opt/lb"), command("kubeadm upgrade node")];
        let mut view =
            LogsView::new(&"w1".parse().unwrap(), v1::Commands { commands, fencing_token: 0 }, true);
        for command in &mut view.commands {
            command.output = Some(format!("pulled an image\nlogin -p {SECRET}\n"));
        }
        let shown = logs(view).table(Paint::OFF);
        assert!(shown.contains("pulled an image") && shown.contains("$ /opt/lb ***"), "{shown}");
        assert!(!shown.contains(SECRET), "{shown}");
    }

    #[test]
    fn masked_plan_hides_the_arguments_of_custom_commands() {
        let command = ["/opt/replace".to_owned(), SECRET.to_owned()];
        let to = KubernetesVersion::new(1, 31, 2);
        let steps = under_lease(Role::Worker, to, &Policy::default(), Some(&command));
        let shown = testing::plan(vec![testing::planned("w1", Role::Worker, steps)]);
        let shown = plan(shown.into()).table(Paint::OFF);
        assert!(shown.contains("$ /opt/replace ***") && !shown.contains(SECRET), "{shown}");
    }
}
