//! What `liftlock` prints without a subcommand: a few lines about the nodes and the newest rollout,
//! and the command to run next.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use jiff::Timestamp;
use liftlock_core::rollout::absent::enrol_again;
use liftlock_proto::v1::ListNodesRequest;
use liftlock_proto::version::KubernetesVersion;
use liftlock_view::counted;
use liftlock_view::nodes::{NodeView, NodesView};
use liftlock_view::paint::{Paint, Tone};
use liftlock_view::rollout::RolloutView;

use crate::cli::connect::newest_rollout;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::{CliContext, Globals, output, print_error};

/// The text for a user who has no identity (key and certificate) yet. It lists the commands to run
/// first.
const START: &str = "
To start, with a kubeconfig and SSH access to the nodes:
  liftlock check VERSION                   show whether the cluster is ready; changes nothing
  liftlock install --ssh USER --sign KEY   install the coordinator and the agents
  liftlock apply VERSION                   upgrade the cluster

If Liftlock is installed already, run `liftlock login`. To try it without a cluster, run
`liftlock playground`. `liftlock --help` lists all commands.";

/// A line lists at most this many node names. If there are more nodes, it shows only their count.
const NAMED: usize = 5;

/// Prints the overview. If no client certificate is found, prints instructions for starting a
/// coordinator.
pub async fn run(globals: Globals) -> Exit {
    let context = CliContext::new(globals);
    let error = match overview(&context).await {
        Ok(()) | Err(CliError::ReaderGone) => return Exit::Done,
        Err(error) => error,
    };
    print_error(&error, context.error_paint);
    match error {
        CliError::NoIdentity(_) => {
            output::note(START);
            return Exit::Usage;
        }
        CliError::Unreachable { .. } => output::note("To find out why, run `liftlock doctor`."),
        _ => {}
    }
    error.exit()
}

async fn overview(context: &CliContext) -> Result<(), CliError> {
    let mut client = context.connect_options.connect().await?;
    let request = ListNodesRequest::default();
    let NodesView(nodes) = client.list_nodes(request).await?.into_inner().into();
    let rollout = newest_rollout(&mut client).await?.map(RolloutView::from);
    output::write_wrapped(&text(&nodes, rollout.as_ref(), Timestamp::now(), context.paint))
}

fn text(nodes: &[NodeView], rollout: Option<&RolloutView>, now: Timestamp, paint: Paint) -> String {
    let mut text = String::new();
    let standstill = rollout.and_then(|rollout| rollout.standstill(now));
    if let Some(standstill) = &standstill {
        let _ = writeln!(text, "{}", standstill.line(now, paint));
    }
    let _ = writeln!(text, "{}", versions(nodes));
    if let Some(outside) = named(nodes.iter().filter(|node| node.is_outside()), "machine") {
        let _ = writeln!(text, "Not in the cluster yet: {outside}");
    }
    if let Some(absent) = named(nodes.iter().filter(|node| !node.connected), "node") {
        let _ = writeln!(text, "{} {absent}", paint.paint(Tone::Bad, "No agent connected:"));
    }
    if let Some(rollout) = rollout {
        let _ = writeln!(text, "{}", rollout.headline(paint));
    }
    let runs = rollout.is_some_and(|rollout| rollout.ended_at.is_none());
    let next = match nodes.iter().find(|node| !node.connected) {
        _ if standstill.is_some() => "`liftlock status` shows the details.".to_owned(),
        _ if runs => "`liftlock status --watch` follows the rollout.".to_owned(),
        _ if nodes.is_empty() => {
            "`liftlock token create --nodes NAMES` prints the command that connects the agent of each node."
                .to_owned()
        }
        Some(NodeView { name, enrolled: false, .. }) => {
            format!(
                "`liftlock token create --nodes {name}` prints the command that connects the agent of {name}."
            )
        }
        Some(NodeView { name, revoked: true, .. }) => {
            format!("The certificate of {name} was revoked: {}.", enrol_again(name))
        }
        Some(NodeView { name, .. }) => {
            format!("`systemctl status liftlock-agent` on {name} shows why its agent is not connected.")
        }
        None => "`liftlock versions` shows the versions to which you can upgrade.".to_owned(),
    };
    let _ = writeln!(text, "\n{next}");
    text
}

/// Lists the names of nodes, such as `w1, w2`. If there are more than [`NAMED`] nodes, returns only
/// a count, such as `7 nodes`. `what` is the noun for this count. Returns `None` if there are no
/// nodes.
fn named<'a>(nodes: impl Iterator<Item = &'a NodeView>, what: &str) -> Option<String> {
    let names: Vec<&str> = nodes.map(|node| node.name.as_str()).collect();
    match names.len() {
        0 => None,
        1..=NAMED => Some(names.join(", ")),
        many => Some(counted(many, what)),
    }
}

/// The line with the nodes' versions, such as `Kubernetes v1.31.2 on 3 nodes, v1.30.4 on 1 node`.
fn versions(nodes: &[NodeView]) -> String {
    let mut counts: BTreeMap<KubernetesVersion, usize> = BTreeMap::new();
    let inside = nodes.iter().filter(|node| node.is_inside());
    for version in inside.filter_map(|node| node.kubelet_version.as_ref()?.parse::<KubernetesVersion>().ok())
    {
        *counts.entry(version).or_default() += 1;
    }
    let newest_first = counts.iter().rev();
    let versions: Vec<String> =
        newest_first.map(|(version, count)| format!("{version} on {}", counted(*count, "node"))).collect();
    if versions.is_empty() {
        "No node has reported its version yet.".to_owned()
    } else {
        format!("Kubernetes {}", versions.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use liftlock_proto::v1;

    use super::*;

    fn node(name: &str, version: &str, connected: bool) -> v1::NodeEntry {
        let facts = v1::NodeFacts { kubelet_version: version.to_owned(), ..v1::NodeFacts::default() };
        v1::NodeEntry {
            name: name.to_owned(),
            enrolled: true,
            connected,
            facts: Some(facts),
            ..v1::NodeEntry::default()
        }
    }

    fn shown(nodes: Vec<v1::NodeEntry>, rollout: Option<v1::Rollout>) -> String {
        let NodesView(nodes) = v1::ListNodesResponse { nodes, age_s: 0 }.into();
        text(&nodes, rollout.map(RolloutView::from).as_ref(), Timestamp::UNIX_EPOCH, Paint::OFF)
    }

    fn rollout(phase: v1::RolloutPhase, ended_at_ms: u64) -> v1::Rollout {
        let plan = v1::Plan {
            id: "p-0123456789ab".to_owned(),
            from_version: "v1.30.4".to_owned(),
            to_version: "v1.31.2".to_owned(),
            ..v1::Plan::default()
        };
        v1::Rollout { plan: Some(plan), phase: phase.into(), ended_at_ms, ..v1::Rollout::default() }
    }

    #[test]
    fn overview_shows_the_cluster_state_and_suggests_a_command() {
        let nodes =
            || vec![node("cp1", "v1.31.2", true), node("w1", "v1.9.4", true), node("w2", "v1.9.4", true)];
        assert_eq!(
            shown(nodes(), None),
            "Kubernetes v1.31.2 on 1 node, v1.9.4 on 2 nodes\n\n`liftlock versions` shows the versions to which you can \
             upgrade.\n"
        );
        let mut absent = nodes();
        absent[1].connected = false;
        assert_eq!(
            shown(absent, Some(rollout(v1::RolloutPhase::Raised, 1))),
            "Kubernetes v1.31.2 on 1 node, v1.9.4 on 2 nodes\nNo agent connected: w1\nRollout p-0123456789ab, v1.30.4 → \
             v1.31.2: upgraded, 0 of 0 nodes upgraded\n\n`systemctl status liftlock-agent` on w1 shows why its agent is \
             not connected.\n"
        );
        let running = shown(nodes(), Some(rollout(v1::RolloutPhase::Running, 0)));
        assert!(running.ends_with("\n`liftlock status --watch` follows the rollout.\n"), "{running}");
        let paused = shown(nodes(), Some(rollout(v1::RolloutPhase::Paused, 0)));
        assert!(paused.starts_with("On hold: the rollout is paused. Hint: `liftlock resume`"), "{paused}");
    }

    #[test]
    fn machine_that_has_not_joined_is_not_counted_as_a_node() {
        let mut machine = node("n1", "v1.31.2", true);
        machine.facts.as_mut().unwrap().not_joined = true;
        let text = shown(vec![node("cp1", "v1.31.2", true), machine], None);
        assert!(text.starts_with("Kubernetes v1.31.2 on 1 node\nNot in the cluster yet: n1\n"), "{text}");
    }

    #[test]
    fn overview_explains_how_to_connect_agents_if_there_are_no_nodes() {
        assert!(shown(Vec::new(), None).contains("`liftlock token create --nodes NAMES`"));
    }
}
