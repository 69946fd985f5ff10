//! Fits the messages that grow with the cluster to the coordinator that receives them. A message
//! that is too large for it would end the session.

use liftlock_proto::changes::SentFacts;
use liftlock_proto::limits::MAX_AGENT_MESSAGE;
use liftlock_proto::v1::agent_message::Message;
use liftlock_proto::v1::answer::Outcome;
use liftlock_proto::v1::reply::Kind;
use liftlock_proto::v1::{self, Reply};

/// The size limit of the coordinator in Liftlock's first release, in bytes.
const OLDEST_LIMIT: usize = 1 << 20;

/// Room for the node's name around a message, in bytes.
const ENVELOPE: usize = 1024;

/// The coordinator of one session.
pub(crate) enum Receiver {
    /// It takes only small and whole messages, or it has not sent its `Welcome` yet.
    Older,
    Current(SentFacts),
}

impl Receiver {
    pub(crate) fn of(welcome: &v1::Welcome) -> Self {
        if welcome.takes_changes { Self::Current(SentFacts::default()) } else { Self::Older }
    }

    /// Returns what to send instead of `message`. The caller must send it.
    pub(crate) fn fit(&mut self, mut message: Message) -> Message {
        let limit = if matches!(self, Self::Older) { OLDEST_LIMIT } else { MAX_AGENT_MESSAGE } - ENVELOPE;
        let bytes = message.encoded_len();
        if bytes > limit {
            let why = format!(
                "the cluster is too large: its description has {bytes} bytes, but this coordinator takes {limit}"
            );
            shrink(&mut message, why);
        }
        if let (Self::Current(sent), Message::Facts(facts)) = (self, &mut message) {
            sent.reduce(facts);
        }
        message
    }
}

fn shrink(message: &mut Message, why: String) {
    match message {
        Message::Facts(facts) => {
            let Some(cluster) = &mut facts.cluster else { return };
            for node in &mut cluster.nodes {
                (node.labels, node.labels_left_out) = (Vec::new(), true);
            }
            cluster.health = Some(v1::HealthFacts { unread: why, ..v1::HealthFacts::default() });
        }
        Message::Answer(v1::Answer { outcome: Some(outcome), .. }) => {
            if matches!(outcome, Outcome::Reply(Reply { kind: Some(Kind::Workloads(_) | Kind::Replicas(_)) }))
            {
                *outcome = Outcome::Refusal(why);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_current_coordinator_gets_large_messages() {
        let long = "x".repeat(OLDEST_LIMIT);
        let labels = vec![v1::Label { key: long.clone(), value: String::new() }];
        let cluster = Some(v1::ClusterFacts {
            nodes: vec![v1::ClusterNode { labels, ..Default::default() }],
            ..Default::default()
        });
        let pods = vec![v1::PodGroup { workload: long, ..Default::default() }];
        let kind = Some(Kind::Workloads(v1::WorkloadDescription { pods, ..Default::default() }));
        for message in [
            Message::Facts(Box::new(v1::NodeFacts { cluster, ..Default::default() })),
            Message::Answer(v1::Answer {
                outcome: Some(Outcome::Reply(Reply { kind })),
                ..Default::default()
            }),
        ] {
            let sent = |takes_changes| {
                Receiver::of(&v1::Welcome { takes_changes, ..Default::default() }).fit(message.clone())
            };
            assert_eq!(sent(true), message);
            assert!(sent(false).encoded_len() < 1000);
        }
    }
}
