//! Facts that a control plane reads about the cluster: etcd, the health of workloads, and kured.
//! `liftlock-survey` reads the others.

use liftlock_agent_host::{EtcdMember, Host, HostResult};
use liftlock_agent_node::edits::FIRST_WITH_PATCHES;
use liftlock_agent_node::kubeadm_config::ClusterConfiguration;
use liftlock_agent_node::static_pod::StaticPod;
use liftlock_proto::kube_proxy::MAX_NODES_TO_WAIT_FOR;
use liftlock_proto::v1::{self, EtcdFacts, EtcdMemberFacts, EtcdPinFacts, HealthFacts};
use liftlock_proto::workload::WorkloadHealth;
use prost::Message as _;

use super::or_unread;

/// etcd's default for `--quota-backend-bytes`: 2 GiB
/// (<https://etcd.io/docs/v3.5/dev-guide/limit/#storage-size-limit>).
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// The share of a message that the health of the workloads may take, in MiB.
const MAX_HEALTH_MIB: usize = 8;

/// How many `DaemonSets` get the error of a pod quoted.
const QUOTED: usize = 4;

/// Collects the facts about etcd. The caller passes the current list of etcd's members in
/// `members`.
pub(crate) async fn etcd(host: &Host, members: &[EtcdMember]) -> EtcdFacts {
    let found = async {
        Ok(EtcdFacts {
            unread: String::new(),
            members: members.iter().map(member).collect(),
            alarms: host.etcd.alarms().await?,
            quota_bytes: quota(host).await?,
        })
    };
    or_unread(found.await, |facts| &mut facts.unread)
}

/// The facts about an external etcd; `None` if kubeadm-config names none.
pub(crate) async fn external_etcd(host: &Host) -> Option<EtcdFacts> {
    ClusterConfiguration::read(host).await.ok().filter(ClusterConfiguration::has_external_etcd)?;
    let found = async {
        let members = host.etcd.members().await?.iter().map(member).collect();
        Ok(EtcdFacts { members, alarms: host.etcd.alarms().await?, ..EtcdFacts::default() })
    };
    Some(or_unread(found.await, |facts| &mut facts.unread))
}

fn member(member: &EtcdMember) -> EtcdMemberFacts {
    let status = member.status.as_ref().ok();
    EtcdMemberFacts {
        name: if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() },
        version: status.map_or_default(|status| status.version.clone()),
        db_bytes: status.map_or(0, |status| status.db_size),
        learner: member.learner,
    }
}

/// The storage quota, in bytes, that this node's etcd member will have after an upgrade. The other
/// members get the same quota, because kubeadm creates their manifests from the same
/// kubeadm-config.
async fn quota(host: &Host) -> HostResult<u64> {
    let manifest = host.files.read(&host.layout.manifests().join("etcd.yaml")).await?;
    let manifest = manifest.map(|manifest| StaticPod::parse("etcd", &manifest)).transpose()?;
    let configured = ClusterConfiguration::read(host).await?.arguments("etcd");
    let kubeadm = host.packages.binary_version("kubeadm").await;
    let is_lost = kubeadm.is_ok_and(|kubeadm| kubeadm.minor < FIRST_WITH_PATCHES);
    Ok(quota_after_upgrade(&configured, manifest.filter(|_| !is_lost).as_ref()))
}

/// The storage quota of etcd after an upgrade, in bytes. kubeadm takes the quota from the flags in
/// kubeadm-config. If these flags set no quota, the upgrade keeps the quota from etcd's manifest.
fn quota_after_upgrade(configured: &[(String, String)], manifest: Option<&StaticPod>) -> u64 {
    let configured = configured.iter().rfind(|(flag, _)| flag == "--quota-backend-bytes");
    let given = match configured {
        Some((_, bytes)) => Some(bytes.as_str()),
        None => manifest.and_then(|manifest| manifest.flag("quota-backend-bytes")),
    };
    // Treat a quota of 0 as not set, because etcd then uses its default quota.
    let given = given.and_then(|bytes| bytes.parse::<u64>().ok()).filter(|&bytes| bytes > 0);
    given.unwrap_or(DEFAULT_QUOTA_BYTES)
}

/// The health of all workloads.
pub(crate) async fn health(host: &Host) -> HealthFacts {
    let read = async {
        let all = host.kube.workload_health().await?;
        Ok(HealthFacts { errors: pod_errors(host, &all).await, ..within_limit(all) })
    };
    or_unread(read.await, |facts| &mut facts.unread)
}

/// Those of `kube-system` come first, because the other pods depend on them.
async fn pod_errors(host: &Host, all: &[WorkloadHealth]) -> Vec<v1::PodError> {
    let mut lacking: Vec<_> =
        all.iter().filter(|one| one.workload.is_daemon_set() && one.missing() > 0).collect();
    lacking.sort_by_key(|one| one.workload.namespace != "kube-system");
    let mut errors = Vec::new();
    for one in lacking.into_iter().take(QUOTED) {
        errors.push(async move {
            Some(v1::PodError {
                text: host.kube.pod_error(one).await?,
                workload: Some(one.workload.clone().into()),
            })
        });
    }
    futures::future::join_all(errors).await.into_iter().flatten().collect()
}

fn within_limit(all: Vec<WorkloadHealth>) -> HealthFacts {
    let facts =
        HealthFacts { workloads: all.into_iter().map(Into::into).collect(), ..HealthFacts::default() };
    if facts.encoded_len() <= MAX_HEALTH_MIB << 20 {
        return facts;
    }
    let unread = format!(
        "the cluster has {} workloads, but an agent reports only as many as fit into {MAX_HEALTH_MIB} MiB",
        facts.workloads.len()
    );
    HealthFacts { unread, ..HealthFacts::default() }
}

/// The nodes whose kube-proxy is still starting. Empty in a cluster that is too large to wait for them.
pub(crate) async fn starting_kube_proxies(host: &Host, nodes: usize) -> HostResult<Vec<String>> {
    let is_small = u32::try_from(nodes).is_ok_and(|nodes| nodes <= MAX_NODES_TO_WAIT_FOR);
    if is_small { host.kube.starting_kube_proxies().await } else { Ok(Vec::new()) }
}

/// kured's locks.
pub(crate) async fn kured(host: &Host) -> v1::KuredFacts {
    let found = host.kube.kured_locks().await.map(|locks| v1::KuredFacts { unread: String::new(), locks });
    or_unread(found, |facts| &mut facts.unread)
}

/// The etcd release that is pinned in the `ConfigMap` `kubeadm-config`.
pub(crate) async fn etcd_pin(host: &Host) -> EtcdPinFacts {
    let found = host.kube.etcd_pin().await.map(|pin| EtcdPinFacts {
        unread: String::new(),
        image_tag: pin.image_tag,
        replaced_by: pin.replaced_by.unwrap_or_default(),
    });
    or_unread(found, |facts| &mut facts.unread)
}

#[cfg(test)]
mod tests {
    use liftlock_proto::workload::WorkloadName;

    use super::*;

    #[test]
    fn health_of_100000_workloads_is_reported_but_not_of_150000() {
        let workload =
            WorkloadName { kind: "Deployment".to_owned(), namespace: "n".repeat(20), name: "w".repeat(30) };
        let one = WorkloadHealth { workload, revision: "12".to_owned(), wanted: 2, ready: 2 };
        assert_eq!(within_limit(vec![one.clone(); 100_000]).workloads.len(), 100_000);
        assert!(within_limit(vec![one; 150_000]).unread.contains("150000 workloads"));
    }

    #[test]
    fn agent_predicts_which_quota_etcd_will_have_after_the_upgrade() {
        let manifest = |flag: &str| {
            let manifest = format!("spec: {{containers: [{{name: etcd, command: [etcd, '{flag}']}}]}}");
            StaticPod::parse("etcd", manifest.as_bytes()).unwrap()
        };
        let edited = manifest("--quota-backend-bytes=8589934592");
        assert_eq!(quota_after_upgrade(&[], Some(&edited)), 8 << 30, "a patch keeps this flag");
        let configured = [("--quota-backend-bytes".to_owned(), "4294967296".to_owned())];
        assert_eq!(
            quota_after_upgrade(&configured, Some(&edited)),
            4 << 30,
            "kubeadm overwrites the manifest"
        );
        for usual in [None, Some(&manifest("--quota-backend-bytes=0"))] {
            assert_eq!(quota_after_upgrade(&[], usual), DEFAULT_QUOTA_BYTES);
        }
    }
}
