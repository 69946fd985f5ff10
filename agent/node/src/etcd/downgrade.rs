//! Rewrites etcd's manifest for the previous minor version. kubeadm never does this.

use liftlock_agent_host::HostResult;
use liftlock_proto::etcd_release::EtcdRelease;

use crate::static_pod::with_tag;

/// What kubeadm writes for etcd 3.6, and what it wrote for 3.5. If an operator has added a flag that
/// 3.5 lacks, the rehearsal names it.
const BACK_TO_3_5: [(&str, &str); 2] = [
    ("--feature-gates=InitialCorruptCheck=", "--experimental-initial-corrupt-check="),
    ("--watch-progress-notify-interval", "--experimental-watch-progress-notify-interval"),
];

/// kubeadm 1.34 has also given the port of the probes a name. The earlier kubeadm would take this
/// for an operator's edit.
const PROBE_PORT: &str =
    "    ports:\n    - containerPort: 2381\n      name: probe-port\n      protocol: TCP\n";

/// The manifest for `release`. Everything else in `present` stays, also comments. Fails if `present`
/// is not a manifest of etcd.
pub fn manifest(present: &[u8], release: EtcdRelease) -> HostResult<String> {
    let mut text = with_tag("etcd", present, &release.image_tag())?;
    if release.minor == 5 {
        text = BACK_TO_3_5.iter().fold(text, |text, (new, old)| text.replace(new, old));
        if text.contains(PROBE_PORT) && !text.contains(&format!("{PROBE_PORT}    - ")) {
            text = text.replace(PROBE_PORT, "").replace("port: probe-port", "port: 2381");
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::static_pod::StaticPod;

    const REAL: &str = include_str!("../../../../tests/fixtures/v1.36/files/manifest-etcd/stdout");

    #[test]
    fn manifest_for_3_5_has_its_flags_and_keeps_those_of_the_operator() {
        let edited = REAL.replace("    - etcd\n", "    - etcd\n    - --quota-backend-bytes=9 # ours\n");
        let release = EtcdRelease::new(3, 5, 32);
        let text = manifest(edited.as_bytes(), release).unwrap();
        let pod = StaticPod::parse("etcd", text.as_bytes()).unwrap();
        assert_eq!(pod.image, "registry.k8s.io/etcd:3.5.32-0");
        assert_eq!(
            (pod.flag("feature-gates"), pod.flag("experimental-initial-corrupt-check")),
            (None, Some("true"))
        );
        assert!(text.contains("--quota-backend-bytes=9 # ours") && !text.contains("probe-port"), "{text}");
        assert_eq!(manifest(text.as_bytes(), release).unwrap(), text);
    }
}
