//! Gates for the workloads of kube-system.

use liftlock_proto::kube_proxy::MAX_NODES_TO_WAIT_FOR;

use super::Occasion::{Check, Maintenance, Undo, Upgrade};
use super::{Acceptable, Finding, Gate, GateCheck, Needs, When};
use crate::cluster::{Replicas, Workload};
use crate::lists::listed_if_any;
use crate::plan::situation::Situation;

/// The last minor version in which kubeadm waits for a ready `CoreDNS` pod. kubeadm waits because
/// it removes kube-dns next. If no pod becomes ready, kubeadm hangs without output until its
/// timeout (seen on a real cluster). Later versions no longer support kube-dns
/// (<https://github.com/kubernetes/kubernetes/pull/99646>).
const LAST_TO_WAIT_FOR_COREDNS: u16 = 20;

/// Refuses an upgrade while no `CoreDNS` pod is ready. Without `CoreDNS`, pods cannot find Services
/// by name.
pub(super) static COREDNS_UNREADY: Gate = Gate {
    name: "coredns-unready",
    about: "at least one CoreDNS pod is ready",
    occasions: &[Upgrade, Undo, Maintenance, Check(Needs::Nothing)],
    acceptable: Acceptable::Always,
    when: When::Between,
    check: GateCheck::Once(|situation, cluster| {
        let waits = situation.target.minor <= LAST_TO_WAIT_FOR_COREDNS;
        let consequence = if waits {
            "`kubeadm upgrade apply` would hang silently until a CoreDNS pod is ready"
        } else {
            "pods cannot find Services by name. Note: Pods that a drain moves to another node may fail to \
             start"
        };
        let found = Finding::of("whether a CoreDNS pod is ready", &cluster.dns, |dns| {
            dns.filter(|dns| dns.ready == 0).map(|dns| missing(dns, consequence))
        });
        found.map(|found| Finding { fatal: waits, ..found })
    }),
};

/// Refuses an upgrade while some `CoreDNS` pods are not ready, because a drain may stop the last
/// ready one.
pub(super) static COREDNS_DEGRADED: Gate = Gate {
    name: "coredns-degraded",
    about: "all CoreDNS pods are ready",
    occasions: &[Upgrade, Undo, Check(Needs::Nothing)],
    acceptable: Acceptable::Always,
    when: When::Before,
    check: GateCheck::Once(|_, cluster| {
        // If the state of CoreDNS is unknown, do not report it here. The gate `coredns-unready`
        // already does.
        let dns = cluster.dns.as_ref().ok().copied().flatten()?;
        let some_ready = dns.ready > 0 && dns.ready < dns.wanted;
        some_ready.then(|| {
            Finding::closed(missing(dns, "a drain may evict the last ready one and briefly interrupt DNS"))
        })
    }),
};

fn missing(Replicas { wanted, ready }: Replicas, consequence: &str) -> String {
    format!(
        "{ready} of {wanted} CoreDNS pods are ready, so {consequence}. Hint: To see why the CoreDNS pods \
         are not ready, run `kubectl -n kube-system get pods -l k8s-app=kube-dns`"
    )
}

/// Refuses an upgrade while pods of the system are not ready, such as those in kube-system. The pods
/// would still be broken afterwards, and operators would wrongly blame the upgrade.
pub(super) static PODS: Gate = Gate {
    name: "system-pods",
    about: "all pods of kube-system, of the network plug-in and of other node-critical DaemonSets are ready and up to date",
    occasions: &[Upgrade, Undo, Check(Needs::Nothing)],
    acceptable: Acceptable::Always,
    when: When::Before,
    check: GateCheck::Once(|_, cluster| {
        let workloads = &cluster.findings.unready_workloads;
        Finding::of("whether the pods of kube-system are ready", workloads, |unready| {
            let describe = |Workload { name, pods: Replicas { wanted, ready }, .. }: &Workload| {
                format!("{name} ({ready} of {wanted} ready)")
            };
            let cause = unready.iter().find_map(cause).unwrap_or_default();
            let unready = listed_if_any(unready.iter().map(describe))?;
            Some(format!(
                "pods that the cluster needs are not ready: {unready}{cause}. Hint: Repair these pods first. To \
                 list them, run `kubectl get pods -A -o wide`"
            ))
        })
    }),
};

fn cause(workload: &Workload) -> Option<String> {
    Some(format!(". Cause: {}", workload.error.as_ref()?))
}

/// Delays the upgrade of workers while Kubernetes replaces the kube-proxy pods.
///
/// kubeadm changes the template of kube-proxy's `DaemonSet` when it upgrades the last control plane
/// (before 1.28, the first control plane). Kubernetes then replaces the pods one by one. While a
/// node has no kube-proxy pod, its routing rules for Services are not updated. A drain moves pods
/// to new addresses, and such a node would keep sending traffic to the old ones. So the drain of a
/// worker must wait.
pub(super) static KUBE_PROXIES: Gate = Gate {
    name: "kube-proxy-rolling",
    about: "kube-proxy is ready and up to date on every node (checked only if there are at most 10 nodes)",
    occasions: &[Upgrade, Undo, Maintenance, Check(Needs::Nothing)],
    acceptable: Acceptable::Always,
    when: When::BeforeWorkers,
    check: GateCheck::Once(|situation, cluster| {
        let workloads = &cluster.findings.unready_workloads;
        Finding::of("whether kube-proxy is ready and up to date on every node", workloads, |unready| {
            rolling(situation, unready)
                .or_else(|| starting(situation, &cluster.findings.starting_kube_proxies))
        })
    }),
};

fn rolling(situation: &Situation<'_>, unready: &[Workload]) -> Option<String> {
    let proxies = unready.iter().find(|workload| workload.name == "DaemonSet kube-proxy")?;
    let Replicas { wanted, ready } = proxies.pods;
    // A missing kube-proxy pod does not matter on nodes that this rollout made unavailable.
    // These nodes run neither clients nor backends of Services.
    let away = situation.nodes().filter(|node| node.excused).count();
    let away = u32::try_from(away).unwrap_or(u32::MAX);
    (wanted <= MAX_NODES_TO_WAIT_FOR && wanted.saturating_sub(ready) > away).then(|| {
        let cause = cause(proxies).unwrap_or_default();
        format!(
            "kube-proxy is ready and up to date on only {ready} of {wanted} nodes{cause}. Note: On the \
             other nodes, Services may still point to pods that a drain has evicted. Hint: To wait \
             for the remaining kube-proxy pods, run `kubectl -n kube-system rollout status \
             daemonset kube-proxy`"
        )
    })
}

/// kube-proxy has no readiness probe, so its pod is Ready before it follows the Services.
fn starting(situation: &Situation<'_>, nodes: &[String]) -> Option<String> {
    let is_away = |name: &String| situation.nodes().any(|node| node.excused && node.name.as_str() == name);
    Some(format!(
        "kube-proxy is still starting on {}. Note: Services there may still point to pods that a drain has \
         evicted. This lasts for at most a minute",
        listed_if_any(nodes.iter().filter(|name| !is_away(name)))?
    ))
}
