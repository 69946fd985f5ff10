//! Compares the kubelet's state files with its future settings. A kubelet exits at its start if a
//! state file was written under another policy.

use liftlock_agent_host::{Host, HostResult};
use liftlock_agent_node::kubelet::Settings;
use liftlock_proto::v1::{Obstacle, ObstacleKind};
use serde_json::Value;

/// The kubelet's managers that save their policy, each with its default policy.
const MANAGERS: [(&str, &str); 2] = [("cpu", "none"), ("memory", "None")];

pub(super) async fn conflicts(host: &Host) -> HostResult<Vec<Obstacle>> {
    let settings = Settings::after_upgrade(host).await?;
    let mut found = Vec::new();
    for (manager, default) in MANAGERS {
        let path = format!("{}/{manager}_manager_state", settings.root_dir());
        let state = host.files.read(&host.layout.at(&path)).await?.unwrap_or_default();
        let state: Value = serde_json::from_slice(&state).unwrap_or_default();
        let field = format!("{manager}ManagerPolicy");
        let set = settings.value(&format!("{manager}-manager-policy"), &field);
        let (policy, origin) =
            set.as_ref().map_or((default, "its default"), |(policy, file)| (policy.as_str(), file.as_str()));
        if let Some(saved) = state.get("policyName").and_then(Value::as_str).filter(|saved| *saved != policy)
        {
            let message = format!(
                "it gets {field}: {policy} from {origin}, but {path} has the policy {saved}. Hint: Set the policy \
                 back to {saved}. Hint: Or change it before the upgrade: drain the node, stop the kubelet, remove \
                 {path}, put the new policy into the kubelet's configuration file, and start the kubelet"
            );
            found.push(Obstacle { kind: ObstacleKind::KubeletState.into(), message });
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use liftlock_model::{Shape, Twin};

    use super::*;

    #[test]
    fn policy_must_match_the_state_file_wherever_the_unit_gets_it_from() {
        let version = "v1.32.3".parse().unwrap();
        let twin = Twin::new(Shape { control_planes: 1, workers: 1, version, offered: version });
        let with = |path: &str, text: &str| {
            twin.world().change("w1", |machine| machine.disk.put(path, text, 0o600));
            let host = twin.host("w1");
            twin.drive(conflicts(&host)).done().unwrap().unwrap().pop().map(|found| found.message)
        };
        assert_eq!(with("/var/lib/kubelet/cpu_manager_state", r#"{"policyName":"none"}"#), None);
        with("/etc/default/kubelet", "KUBELET_EXTRA_ARGS=--config=/etc/kubelet.yaml\n");
        let found = with("/etc/kubelet.yaml", "cpuManagerPolicy: static\n").unwrap();
        assert!(found.contains("cpuManagerPolicy: static from /etc/kubelet.yaml"), "{found}");
        assert_eq!(
            with(
                "/etc/default/kubelet",
                "KUBELET_EXTRA_ARGS=--config=/etc/kubelet.yaml --cpu-manager-policy=none\n"
            ),
            None
        );
    }
}
