//! Converts the control planes' reports about etcd to the types of `core/`. These reports are
//! needed to restore an etcd snapshot.

use liftlock_proto::name::NodeName;
use liftlock_proto::v1;

use crate::restoration::{Member, Running, RunningMember, RuntimeClient, Situation, Tools};

impl Situation {
    /// Adds the etcd member of the control plane `node`. `etcd` is the description that the node's
    /// agent has sent.
    pub fn add(&mut self, node: NodeName, etcd: v1::EtcdDescription) {
        // Use default values if an older agent does not report etcd's client URL or the folder of
        // the certificates.
        let or =
            |reported: String, usual: &str| if reported.is_empty() { usual.to_owned() } else { reported };
        self.members.push(Member {
            node,
            peer_urls: etcd.peer_urls,
            client_url: or(etcd.client_url, "https://127.0.0.1:2379"),
            data_dir: etcd.data_dir,
            certificates: or(etcd.certificates_dir, "/etc/kubernetes/pki"),
            tools: Tools::of(etcd.tool, etcd.image, or(etcd.version, &etcd.configured_version)),
            runtime: if etcd.has_runtime_verb { RuntimeClient::Agent } else { RuntimeClient::Crictl },
            control_plane: etcd.control_plane_version.parse().ok(),
        });
        if !etcd.unreachable.is_empty() {
            return;
        }
        let revision = etcd.revision;
        let members = etcd.members.into_iter().map(|member| RunningMember {
            id: member.id,
            healthy: !member.learner && member.flaw.is_empty(),
            name: member.name,
            peer_urls: member.peer_urls,
        });
        // Each etcd member reports a list of all members. The member with the highest revision has
        // the newest list.
        if self.running.as_ref().is_none_or(|running| running.revision <= revision) {
            self.running = Some(Running { revision, members: members.collect() });
        }
    }
}
