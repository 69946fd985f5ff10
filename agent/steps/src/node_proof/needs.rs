//! What pods need from their node, and the trial of these needs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::{join, join_all};
use liftlock_agent_engine::context::Context;
use liftlock_agent_host::probe::{Probe, Request, Surroundings};
use liftlock_agent_host::{HostError, HostResult};
use liftlock_agent_node::kubelet::Settings;
use liftlock_proto::message::{parts, without_hints};
use serde::{Deserialize, Serialize};

use super::probe_pod::ProbePod;
use crate::progress::api::retry_transient;
use crate::progress::meanwhile::within;
use crate::progress::waiting::Progress;
use crate::supervision::not_starting;

/// How long one request waits for its answer.
const ANSWER: Duration = Duration::from_secs(1);

/// The pause before the next attempt, at first and after the first seconds.
const PAUSES: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(2)];

/// After this time, a need that is not met is worth a line, and further attempts are less urgent.
const SOON: Duration = Duration::from_secs(5);

/// The most registries that are tried, and the most pods on other nodes.
const REGISTRIES: usize = 8;
const PEERS: usize = 3;

/// One thing that pods need.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Need {
    Start,
    Peer,
    Service,
    Dns,
    /// The runtime gets this image from its registry, or from a mirror.
    Pull(String),
}

impl fmt::Display for Need {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start => f.write_str("start a pod"),
            Self::Peer => f.write_str("reach a pod on another node"),
            Self::Service => f.write_str("reach the Service kubernetes"),
            Self::Dns => f.write_str("look up a name"),
            Self::Pull(image) => write!(f, "pull from {}", registry(image)),
        }
    }
}

fn registry(image: &str) -> &str {
    image.split('/').next().unwrap_or(image)
}

/// An error without labels, so that it can stand inside a list.
fn cause(error: HostError) -> String {
    let text = if let HostError::Api { why, .. } = error { why } else { error.to_string() };
    parts(&without_hints(&text)).join(", ")
}

/// When a trial gives up.
#[derive(Clone, Copy)]
pub(super) struct Patience {
    /// How long the pod may take to start.
    pub(super) start: Duration,
    /// How long each other need may take to be met.
    pub(super) answer: Duration,
}

/// The result of a trial. A need that could not be tried is in neither field.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) worked: BTreeSet<Need>,
    /// Each need that was not met, with the reason.
    pub(super) failed: Vec<String>,
}

/// The result for one need. `None` if the cluster has nothing to try it with.
type Tried = Option<Result<(), String>>;

/// A trial of some needs.
pub(super) struct Trial<'a> {
    cx: &'a Context,
    probe: &'a dyn Probe,
    kubelet: Settings,
    needs: BTreeSet<Need>,
}

impl<'a> Trial<'a> {
    /// Every need, with the smallest image of each registry.
    pub(super) async fn all(cx: &'a Context, probe: &'a dyn Probe) -> HostResult<Self> {
        let mut needs = BTreeSet::from([Need::Start, Need::Peer, Need::Service, Need::Dns]);
        // A node that takes its packages from a folder is not meant to ask any server.
        if !cx.host.packages.source().await.is_ok_and(|source| source.directory.is_some()) {
            let images = retry_transient(cx, || probe.pulled_images()).await?;
            let smallest: BTreeMap<_, _> =
                images.iter().rev().map(|image| (registry(image), image)).collect();
            needs.extend(smallest.into_values().take(REGISTRIES).cloned().map(Need::Pull));
        }
        Ok(Self { cx, probe, kubelet: Settings::now(&cx.host).await?, needs })
    }

    /// The needs that `worked` before. Another image stands in for one that the kubelet has removed since.
    pub(super) async fn again(
        cx: &'a Context,
        probe: &'a dyn Probe,
        worked: &BTreeSet<Need>,
    ) -> HostResult<Self> {
        let images = retry_transient(cx, || probe.pulled_images()).await?;
        let needs = worked.iter().filter_map(|need| match need {
            Need::Pull(image) if !images.contains(image) => {
                let repository = |image: &str| image.split('@').next().map(str::to_owned);
                let other = images.iter().find(|other| repository(other) == repository(image));
                if other.is_none() {
                    cx.reporter.warn(cx.step, &format!("the probe does not {need}, because {image} is gone"));
                }
                other.cloned().map(Need::Pull)
            }
            need => Some(need.clone()),
        });
        Ok(Self { cx, probe, needs: needs.collect(), kubelet: Settings::now(&cx.host).await? })
    }

    /// Tries all needs at the same time. Leaves no pod behind, unless the lease is lost.
    pub(super) async fn run(self, patience: Patience) -> HostResult<Outcome> {
        let pulls = self.needs.iter().filter_map(|need| match need {
            Need::Pull(image) => {
                let pull = move || async move { Some(self.cx.host.runtime.pull(image).await.map_err(cause)) };
                Some(self.until_met(need, patience.answer, pull))
            }
            _ => None,
        });
        let (pulls, of_pod) = join(join_all(pulls), self.with_pod(patience)).await;
        let mut outcome = Outcome::default();
        for (need, tried) in of_pod?.into_iter().chain(pulls) {
            match tried {
                Some(Ok(())) => drop(outcome.worked.insert(need)),
                Some(Err(why)) => outcome.failed.push(format!("cannot {need} ({why})")),
                None => self.cx.reporter.line(self.cx.step, &format!("the cluster offers no way to {need}")),
            }
        }
        Ok(outcome)
    }

    async fn with_pod(&self, patience: Patience) -> HostResult<Vec<(Need, Tried)>> {
        let cx = self.cx;
        if !self.needs.contains(&Need::Start) {
            return Ok(Vec::new());
        }
        let free_pods = retry_transient(cx, || self.probe.surroundings()).await?.free_pods;
        let pod = match ProbePod::plan(cx, &self.kubelet, free_pods).await? {
            Ok(pod) => pod,
            Err(why) => {
                cx.reporter.warn(cx.step, &format!("no pod tries the network of {}, because {why}", cx.node));
                return Ok(Vec::new());
            }
        };
        pod.create(cx).await?;
        let tried = self.try_from(&pod, patience).await;
        pod.remove(cx).await.map(|()| tried)
    }

    async fn try_from(&self, pod: &ProbePod, patience: Patience) -> Vec<(Need, Tried)> {
        let (cx, name) = (self.cx, pod.full_name(self.cx));
        let process = || async {
            let found = self.probe.process_of(&name).await.map_err(cause)?;
            found.ok_or_else(|| format!("{name} does not run"))
        };
        let start = || async { Some(process().await.map(drop)) };
        if let (need, Some(Err(why))) = self.until_met(&Need::Start, patience.start, start).await {
            let of_kubelet = not_starting::cannot_create(cx, std::slice::from_ref(&name)).await;
            return vec![(need, Some(Err(of_kubelet.map_or(why, |failed| failed.error))))];
        }
        let needs = [Need::Peer, Need::Service, Need::Dns];
        let requests = needs.iter().filter(|need| self.needs.contains(need)).map(|need| {
            self.until_met(need, patience.answer, move || async move {
                match process().await {
                    Ok(process) => self.reach(need, process).await,
                    Err(why) => Some(Err(why)),
                }
            })
        });
        [vec![(Need::Start, Some(Ok(())))], join_all(requests).await].concat()
    }

    /// Succeeds if one of the requests that stand for this need gets an answer. Pods move during a drain,
    /// so each attempt looks for them again.
    async fn reach(&self, need: &Need, process: u64) -> Tried {
        let around = match self.probe.surroundings().await {
            Ok(around) => around,
            Err(error) => return Some(Err(cause(error))),
        };
        let sent = self.requests(need, &around).into_iter().map(|request| async move {
            let (Request::Connect(address) | Request::LookUp(address, _)) = &request;
            self.probe.reach(process, &request, ANSWER).await.map_err(|why| format!("{address}: {why}"))
        });
        join_all(sent).await.into_iter().reduce(|one, other| other.or(one))
    }

    /// The peers are the pods of the cluster's DNS: every pod may talk to them, and they do not mind.
    fn requests(&self, need: &Need, around: &Surroundings) -> Vec<Request> {
        match need {
            Need::Peer => {
                let elsewhere = around.dns_pods.iter().filter(|(node, _)| node != self.cx.node.as_str());
                elsewhere.take(PEERS).map(|(_, address)| Request::Connect(*address)).collect()
            }
            Need::Service => around.service.map(Request::Connect).into_iter().collect(),
            // On the only node of a cluster, DNS has no pod until the uncordon.
            Need::Dns if !around.dns_pods.is_empty() => self.lookup().into_iter().collect(),
            _ => Vec::new(),
        }
    }

    /// Asks the server that the kubelet names to its pods, which may be a cache on the node.
    fn lookup(&self) -> Option<Request> {
        let (servers, _) = self.kubelet.value("cluster-dns", "clusterDNS")?;
        let server = servers.split(['[', ']', '"', ',']).find_map(|server| server.parse().ok())?;
        let (domain, _) = self.kubelet.value("cluster-domain", "clusterDomain")?;
        Some(Request::LookUp(SocketAddr::new(server, 53), format!("kubernetes.default.svc.{domain}")))
    }

    /// Repeats an attempt until it does not fail, for at most `limit`. Nothing announces that the network
    /// of a new pod is complete.
    async fn until_met<F>(&self, need: &Need, limit: Duration, attempt: impl Fn() -> F) -> (Need, Tried)
    where
        F: Future<Output = Tried>,
    {
        let (cx, clock) = (self.cx, self.cx.host.clock.as_ref());
        let (began, mut progress, mut last) =
            (clock.monotonic(), Progress::default(), "no answer".to_owned());
        let attempts = async {
            loop {
                match attempt().await {
                    Some(Err(why)) => last = why,
                    tried => return tried,
                }
                let is_late = clock.monotonic() >= began + SOON;
                if is_late && progress.is_due(clock.monotonic(), &[]) {
                    cx.reporter
                        .waiting(cx.step, &format!("waiting until the probe can {need}. Last state: {last}"));
                }
                let [first, later] = PAUSES;
                clock.sleep(if is_late { later } else { first }).await;
            }
        };
        let tried = within(clock, limit, attempts).await;
        (need.clone(), tried.unwrap_or(Some(Err(last))))
    }
}
