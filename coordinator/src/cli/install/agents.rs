//! The part of `liftlock install` that concerns the agents.

use std::collections::BTreeMap;
use std::time::Duration;

use liftlock_proto::name::NodeName;
use liftlock_proto::v1::{CreateTokenRequest, ListNodesRequest, NodeEntry, Subject};
use tokio::time::{Instant, sleep};

use super::machines::{Machine, Node};
use super::packages::{Packages, sha256};
use super::signers::Wanted;
use super::source::Listed;
use super::ssh::Ssh;
use crate::cli::connect::Client;
use crate::cli::error::CliError;
use crate::cli::output;

pub(super) const PACKAGE: &str = "liftlock-agent";

/// A join token is used at once. If `install` is killed before, it should not stay valid for long.
const TOKEN_SECONDS: u32 = 600;

/// How long a started agent may take to connect.
const CONNECT_LIMIT: Duration = Duration::from_mins(1);

/// How long it may take to connect and to report its facts. For those, it runs kubeadm and the
/// package manager, which are slow on a busy node.
const REPORT_LIMIT: Duration = Duration::from_mins(3);

const PAUSE: Duration = Duration::from_millis(300);

/// What is missing on one node.
pub(super) struct Work<'a> {
    pub(super) node: &'a Node,
    pub(super) machine: &'a Machine,
    pub(super) package: Option<&'a Listed>,
    /// The changes of the signing keys, in words.
    keys: Vec<String>,
}

impl<'a> Work<'a> {
    /// Fails if the node was not reached, has no package, or would be left with too few keys.
    pub(super) fn of(node: &'a Node, packages: &'a Packages, keys: &Wanted) -> Result<Self, String> {
        let machine = node.machine.as_ref()?;
        let state = &machine.state;
        let package = (!state.has_agent).then(|| packages.file(PACKAGE, state)).transpose()?;
        let keys = keys.edit(&state.configuration, state.enrolled.is_none())?;
        Ok(Self { node, machine, package, keys: keys.map_or_default(|edit| edit.changes) })
    }

    /// An agent whose certificate was revoked stays out. Only `uninstall` lets it start anew.
    fn enrols(&self) -> bool {
        self.machine.state.enrolled.is_none()
    }

    fn restarts(&self) -> bool {
        !self.machine.state.runs_agent || !self.keys.is_empty()
    }

    /// The work in words; empty if nothing is missing.
    pub(super) fn described(&self) -> String {
        let package = self.package.map(|file| format!("install {}", file.place));
        let start = match (self.enrols(), self.restarts()) {
            (true, _) => Some(format!("enrol as {}", self.node.role)),
            (false, restarts) => restarts.then(|| "restart the agent".to_owned()),
        };
        package.into_iter().chain(self.keys.clone()).chain(start).collect::<Vec<_>>().join(", ")
    }

    /// Installs the package and the keys. This comes before the enrolment, so that the agent never
    /// accepts an unsigned plan.
    pub(super) async fn prepare(&self, ssh: &Ssh, packages: &Packages, keys: &Wanted) -> Result<(), String> {
        let mut configuration = self.machine.state.configuration.clone();
        if self.package.is_some() {
            configuration = packages.install(ssh, self.machine, PACKAGE).await?;
            self.say("installed the package");
        }
        if let Some(edit) = keys.edit(&configuration, self.enrols())? {
            let verb = ["configure", &sha256(&configuration), &sha256(edit.text.as_bytes())];
            let written = ssh.run(&self.machine.host, &verb, edit.text.as_bytes()).await;
            written.map_err(|why| format!("cannot change the signing keys. Cause: {why}"))?;
            self.say("wrote the signing keys");
        }
        Ok(())
    }

    /// Enrols or restarts the agent. `known` is what the coordinator knows about the node.
    pub(super) async fn start(
        &self,
        ssh: &Ssh,
        mut client: Client,
        known: Option<&NodeEntry>,
    ) -> Result<(), String> {
        let (host, name) = (&self.machine.host, &self.node.name);
        if self.enrols() {
            let (subject, scope) = (Subject::Node.into(), self.node.role.to_string());
            let request =
                CreateTokenRequest { subject, name: name.to_string(), ttl_seconds: TOKEN_SECONDS, scope };
            let created =
                client.create_token(request).await.map_err(|status| CliError::from(status).to_string())?;
            let (token, url) = (format!("{}\n", created.get_ref().token), &created.get_ref().coordinator);
            let enrolled = ssh.run(host, &["enrol", name.as_str(), url], token.as_bytes()).await;
            enrolled.map_err(|why| format!("the agent cannot enrol. Cause: {why}"))?;
            self.say("enrolled");
        } else if self.restarts() {
            ssh.run(host, &["start"], &[])
                .await
                .map_err(|why| format!("the agent does not start. Cause: {why}"))?;
            self.say("restarted the agent");
        }
        match &self.machine.state.enrolled {
            Some(url) if known.is_none_or(|known| !known.enrolled || known.revoked) => Err(format!(
                "the agent has enrolled with {url}, but your coordinator does not know it, or has revoked it. Hint: \
                 To enrol it anew, first run `liftlock uninstall --nodes {name}`"
            )),
            _ => Ok(()),
        }
    }

    fn say(&self, what: &str) {
        output::note(&format!("{}: {what}", self.node.name));
    }
}

/// Waits until these agents are connected and have reported. Returns those that have not, with
/// advice.
pub(super) async fn wait_for(
    client: &mut Client,
    mut nodes: Vec<&NodeName>,
) -> Result<BTreeMap<NodeName, String>, CliError> {
    let began = Instant::now();
    let mut failures = BTreeMap::new();
    loop {
        let known = client.list_nodes(ListNodesRequest::default()).await?.into_inner().nodes;
        let known: BTreeMap<&str, &NodeEntry> =
            known.iter().map(|entry| (entry.name.as_str(), entry)).collect();
        nodes.retain(|&name| match Start::of(known.get(name.as_str()).copied(), began.elapsed()) {
            Start::Pending => true,
            Start::Done => false,
            Start::Failed(why) => {
                failures.insert(name.clone(), why);
                false
            }
        });
        if nodes.is_empty() {
            return Ok(failures);
        }
        sleep(PAUSE).await;
    }
}

/// How far a started agent has come.
#[derive(Debug, PartialEq)]
enum Start {
    Pending,
    Done,
    Failed(String),
}

impl Start {
    fn of(entry: Option<&NodeEntry>, waited: Duration) -> Self {
        let (limit, problem) = match entry.filter(|entry| entry.connected) {
            Some(entry) if entry.facts.is_some() => return Self::Done,
            Some(_) => (REPORT_LIMIT, "is connected, but has not inspected its node"),
            None => (CONNECT_LIMIT, "has not connected"),
        };
        if waited < limit {
            return Self::Pending;
        }
        Self::Failed(format!(
            "the agent {problem} within {} s. Hint: See `journalctl -u liftlock-agent` on that node",
            limit.as_secs()
        ))
    }
}

#[cfg(test)]
mod tests {
    use liftlock_proto::v1::NodeFacts;

    use super::*;

    fn failure(entry: Option<&NodeEntry>, waited: Duration) -> String {
        match Start::of(entry, waited) {
            Start::Failed(why) => why,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn connected_agent_gets_more_time_for_its_first_report() {
        let mut entry = NodeEntry { connected: true, ..NodeEntry::default() };
        assert_eq!(Start::of(Some(&entry), CONNECT_LIMIT), Start::Pending);
        let why = failure(Some(&entry), REPORT_LIMIT);
        assert!(why.contains("is connected, but has not inspected its node within 180 s"), "{why}");
        entry.facts = Some(NodeFacts::default());
        assert_eq!(Start::of(Some(&entry), REPORT_LIMIT), Start::Done);
    }

    #[test]
    fn earlier_report_does_not_count_for_an_agent_that_is_away() {
        let away = NodeEntry { facts: Some(NodeFacts::default()), ..NodeEntry::default() };
        for entry in [None, Some(&away)] {
            assert_eq!(Start::of(entry, Duration::ZERO), Start::Pending);
            let why = failure(entry, CONNECT_LIMIT);
            assert!(why.contains("has not connected within 60 s"), "{why}");
        }
    }
}
