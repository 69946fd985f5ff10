//! What the steps that use the package manager share.

use std::time::Duration;

use liftlock_agent_engine::step::StepPolicy;
use liftlock_proto::version::KubernetesVersion;

/// Extracts the Kubernetes version from a package's version, such as `1.19.7-00`, `1.31.2-1.1` or
/// `0:1.31.2-1.1`. For example, `1.19.7-00` gives `v1.19.7`.
pub(crate) fn kubernetes_version(package_version: &str) -> Option<KubernetesVersion> {
    let upstream = package_version.split_once(':').map_or(package_version, |(_, rest)| rest);
    upstream.split('-').next()?.parse().ok()
}

/// The retry policy for steps that use the package manager. An attempt can fail because another run
/// of the package manager holds the lock. A user or an earlier agent process may have started that
/// run.
pub(crate) const RETRY: StepPolicy = StepPolicy { attempts: 4, pause: Duration::from_secs(15) };

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_version_is_read_from_a_package_version() {
        let version = Some(KubernetesVersion::new(1, 31, 2));
        for text in ["1.31.2-1.1", "1.31.2-00", "0:1.31.2-1.1", "1.31.2"] {
            assert_eq!(kubernetes_version(text), version, "{text}");
        }
        assert_eq!(kubernetes_version("1.31.20-1.1"), Some(KubernetesVersion::new(1, 31, 20)));
        assert_eq!(kubernetes_version("1.31.2~rc1-1"), None);
    }
}
