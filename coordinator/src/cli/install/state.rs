//! What is installed on a machine, as the verb `state` of `deploy/remote` reports it.

/// The line after which an answer has the agent's configuration file.
const CONFIGURATION: &[u8] = b"configuration\n";

/// The state of Liftlock on one machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct State {
    /// `deb` or `rpm`; empty if the machine uses neither.
    pub(super) format: String,
    /// `x86_64` or `aarch64`
    pub(super) architecture: String,
    /// The node's name in the kubelet's certificate; `None` if it is unknown.
    pub(super) node: Option<String>,
    pub(super) has_agent: bool,
    /// Whether the package `liftlock` is installed. It may serve only as the command line.
    pub(super) has_coordinator: bool,
    pub(super) runs_coordinator: bool,
    /// Whether the machine belongs to a cluster.
    pub(super) has_joined: bool,
    /// The URL of the coordinator with which the agent has enrolled.
    pub(super) enrolled: Option<String>,
    /// Whether the agent runs, and has read its current configuration.
    pub(super) runs_agent: bool,
    /// The bytes of /etc/liftlock/agent.toml.
    pub(super) configuration: Vec<u8>,
}

impl State {
    pub(super) fn parse(answer: &[u8]) -> Self {
        let start = answer.windows(CONFIGURATION.len()).position(|line| line == CONFIGURATION);
        let (facts, rest) = answer.split_at(start.unwrap_or(answer.len()));
        let facts = String::from_utf8_lossy(facts);
        let value = |key: &str| facts.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
        let text = |key: &str| value(key).map(|text| liftlock_proto::printable::line(text).into_owned());
        Self {
            format: text("format").unwrap_or_default(),
            architecture: text("architecture").unwrap_or_default(),
            node: text("node").filter(|name| !name.is_empty()),
            has_agent: value("agent").is_some(),
            has_coordinator: value("coordinator").is_some(),
            runs_coordinator: value("coordinates").is_some(),
            has_joined: value("joined").is_some(),
            enrolled: text("enrolled"),
            runs_agent: value("runs").is_some(),
            configuration: rest.get(CONFIGURATION.len()..).unwrap_or_default().to_vec(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_cannot_pose_as_state() {
        let state = State::parse(b"format=deb\nagent=yes\nconfiguration\nruns=yes\nconfiguration\n");
        let configuration = b"runs=yes\nconfiguration\n".to_vec();
        assert_eq!(
            state,
            State { format: "deb".to_owned(), has_agent: true, configuration, ..State::default() }
        );
    }
}
