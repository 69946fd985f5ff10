//! Reports the files and objects that kubeadm overwrites. The coordinator compares each report with
//! earlier reports. In this way it notices if an operator edits this node while other nodes are
//! being upgraded.

use liftlock_agent_host::{Host, HostResult};
use liftlock_proto::v1::{EditFacts, RewrittenFile};

use super::diff::Difference;
use super::{KUBELET_CONFIGURATION, REWRITTEN, not_kept};
use crate::backup::digest::FileDigest;

/// Lists the files and objects that kubeadm overwrites. Each entry includes the operator's settings
/// that an upgrade would lose.
///
/// - `edits` describes the operator's changes. It is `None` if the installed kubeadm cannot
///   preserve any of them.
/// - `manifests` contains the differences that `kubeadm upgrade diff` found.
/// - `unread` is the error message if these differences could not be read, and is empty otherwise.
pub async fn rewritten(
    host: &Host,
    edits: Option<&EditFacts>,
    manifests: &[Difference],
    unread: &str,
) -> HostResult<Vec<RewrittenFile>> {
    let lost = |path: &str| -> Vec<String> {
        let is_diffed = path != KUBELET_CONFIGURATION && !path.ends_with("/etcd.yaml");
        match edits {
            Some(edits) if !edits.unread.is_empty() => vec![unknown(&edits.unread)],
            _ if is_diffed && !unread.is_empty() => vec![unknown(unread)],
            Some(edits) => edits.files.iter().filter(|file| file.path == path).flat_map(not_kept).collect(),
            None => {
                let lines = manifests.iter().filter(|manifest| manifest.path == path);
                lines.flat_map(|manifest| &manifest.lines).filter_map(|line| changed(line)).collect()
            }
        }
    };
    let mut found = Vec::new();
    for path in REWRITTEN {
        if let Some(FileDigest { sha256, .. }) = FileDigest::of_file(host, &host.layout.at(path)).await? {
            found.push(RewrittenFile { path: path.to_owned(), sha256, lost: lost(path) });
        }
    }
    let objects = edits.into_iter().flat_map(|edits| &edits.files).filter(|file| !file.path.starts_with('/'));
    found.extend(objects.map(|object| RewrittenFile {
        path: object.path.clone(),
        sha256: String::new(),
        lost: not_kept(object).collect(),
    }));
    Ok(found)
}

fn unknown(why: &str) -> String {
    format!("unknown changes ({why})")
}

/// Extracts the setting from a line of `kubeadm upgrade diff`. For the line `-    - --v=4`, it
/// returns `--v=4`. If the line starts with `+`, kubeadm would add back a setting that an operator
/// has removed. The result is then a text such as `--v=4 (removed)`.
fn changed(line: &str) -> Option<String> {
    let setting = |line: &str| line.trim().trim_start_matches("- ").to_owned();
    let removed = line.strip_prefix('+').map(|line| format!("{} (removed)", setting(line)));
    removed.or_else(|| line.strip_prefix('-').map(setting))
}

#[cfg(test)]
mod tests {
    use liftlock_model::{Shape, Twin};
    use liftlock_proto::v1::{Edit, EditFate, EditedFile};

    use super::*;

    const SCHEDULER: &str = "/etc/kubernetes/manifests/kube-scheduler.yaml";

    /// Returns the report that the simulated control plane cp1 makes for the file or object at
    /// `path`.
    fn reported(path: &str, edits: Option<&EditFacts>, manifests: &[Difference]) -> RewrittenFile {
        let version = "v1.30.4".parse().unwrap();
        let twin = Twin::new(Shape { control_planes: 1, workers: 0, version, offered: version });
        let host = twin.host("cp1");
        let found = twin.drive(rewritten(&host, edits, manifests, "")).done().unwrap().unwrap();
        found.into_iter().find(|file| file.path == path).unwrap()
    }

    fn edit(setting: &str, fate: EditFate) -> Edit {
        Edit { setting: setting.to_owned(), value: "x".to_owned(), fate: fate.into(), ..Edit::default() }
    }

    #[test]
    fn preserved_setting_is_not_reported_as_lost() {
        let edited = |path: &str| EditedFile {
            path: path.to_owned(),
            edits: vec![edit("--v", EditFate::Kept), edit("--controllers", EditFate::Lost)],
        };
        let object = "DaemonSet kube-system/kube-proxy";
        let edits = EditFacts { unread: String::new(), files: vec![edited(SCHEDULER), edited(object)] };
        let file = reported(SCHEDULER, Some(&edits), &[]);
        assert_eq!((file.sha256.len(), file.lost), (64, vec!["--controllers=x".to_owned()]));
        let object = reported(object, Some(&edits), &[]);
        assert_eq!((object.sha256.as_str(), object.lost), ("", vec!["--controllers=x".to_owned()]));
        assert_eq!(reported(KUBELET_CONFIGURATION, Some(&edits), &[]).lost, [""; 0]);
    }

    #[test]
    fn all_manifest_edits_are_lost_if_kubeadm_cannot_apply_patches() {
        let lines = ["-    - --v=4", "+    - --leader-elect=true"].map(str::to_owned).to_vec();
        let manifest = Difference { path: SCHEDULER.to_owned(), lines, made: String::new() };
        assert_eq!(reported(SCHEDULER, None, &[manifest]).lost, ["--v=4", "--leader-elect=true (removed)"]);
    }

    #[test]
    fn manifest_changes_are_reported_as_unknown_if_they_cannot_be_read() {
        let edits = EditFacts { unread: "the API server hangs".to_owned(), files: Vec::new() };
        assert_eq!(reported(SCHEDULER, Some(&edits), &[]).lost, ["unknown changes (the API server hangs)"]);
    }
}
