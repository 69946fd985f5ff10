//! Checks that no user other than root can write to a file.

use camino::Utf8Path;
use liftlock_agent_host::trees::{Kind, Survey};
use liftlock_agent_host::{HostResult, Layout, Trees};

/// Checks whether a file can be trusted. If not, returns a message with the reason and the remedy.
///
/// The file and all its parent folders must have the same owner as the root folder (`/`). Only the
/// owner and the group of `/` may have write access to the file and these folders. As an exception,
/// anyone may write to a folder with the sticky bit. The file's path must not contain a symbolic
/// link.
pub async fn untrusted_reason(
    trees: &dyn Trees,
    layout: &Layout,
    place: &Utf8Path,
) -> HostResult<Option<String>> {
    let look = async |path: &Utf8Path| HostResult::Ok(trees.survey(Survey::at(path)).await?.root);
    // Find the owner of the node's root folder. If that folder is `/`, the lookup returns nothing,
    // because `/` has no parent folder. In that case, assume that the owner is `root`.
    let (uid, gid) = look(&layout.root).await?.map_or((0, 0), |root| (root.uid, root.gid));
    for path in place.ancestors().take_while(|path| *path != layout.root) {
        let Some(entry) = look(path).await? else { continue };
        if matches!(entry.kind, Kind::Link(_)) {
            return Ok(Some(format!(
                "{path} is a symbolic link, which the agent does not follow for security reasons. Hint: If \
                 you set this path with a flag or in a file in /etc/liftlock, change it to the link's \
                 target. Hint: Otherwise, replace the link with a copy of its target"
            )));
        }
        let others = if entry.gid == gid { 0o002 } else { 0o022 };
        // In a folder with the sticky bit, users cannot rename the files of other users.
        let sticky = path != place && entry.mode & 0o1000 != 0;
        if entry.uid != uid || (entry.mode & others != 0 && !sticky) {
            return Ok(Some(format!(
                "{path} is writable by users other than root, so the agent does not trust it. Hint: Run \
                 `chown root:root {path}` and `chmod go-w {path}`"
            )));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::disallowed_methods, reason = "the tests create their own files")]

    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt, symlink};

    use camino::Utf8PathBuf;
    use liftlock_agent_linux::system::RealTrees;
    use tempfile::TempDir;

    use super::*;

    // Invariant: PKG-3
    /// The test also checks that a file is not trusted if its path contains a symbolic link.
    #[tokio::test]
    async fn file_that_other_users_can_change_is_not_trusted() {
        let folder = TempDir::new().unwrap();
        let root = Utf8PathBuf::from_path_buf(folder.path().canonicalize().unwrap()).unwrap();
        fs::create_dir_all(root.join("srv/offline/v1.31.2")).unwrap();
        let at = |path: &str| root.join("srv").join(path);
        let permit = |path: &str, mode| fs::set_permissions(at(path), Permissions::from_mode(mode)).unwrap();
        fs::write(at("offline/v1.31.2/kubeadm"), "a program").unwrap();
        for (path, mode) in
            [("", 0o755), ("offline", 0o755), ("offline/v1.31.2", 0o755), ("offline/v1.31.2/kubeadm", 0o644)]
        {
            permit(path, mode);
        }
        let layout = Layout { state_dir: root.join("state"), root: root.clone() };
        let trees = RealTrees::new(layout.clone());
        let why = async |path: &str| {
            untrusted_reason(&trees, &layout, &at(path)).await.unwrap().unwrap_or_default()
        };
        let file = "offline/v1.31.2/kubeadm";
        assert_eq!(why(file).await, "");
        for (path, wrong, right) in [
            (file, 0o646, 0o644),
            ("offline/v1.31.2", 0o757, 0o755),
            ("offline", 0o777, 0o755),
            ("", 0o757, 0o755),
        ] {
            permit(path, wrong);
            let refused = why(file).await;
            permit(path, right);
            assert!(refused.contains(at(path).as_str().trim_end_matches('/')), "{path:?}: {refused}");
        }
        // A folder with the sticky bit, such as /tmp, is trusted, because users cannot rename other
        // users' files in it.
        permit("", 0o1777);
        assert_eq!(why(file).await, "");
        symlink("/etc/passwd", at("offline/kubelet")).unwrap();
        assert!(why("offline/kubelet").await.contains("symbolic link"));
        symlink(at("offline"), at("elsewhere")).unwrap();
        let through = untrusted_reason(&trees, &layout, &at("elsewhere/v1.31.2/kubeadm")).await;
        assert!(format!("{through:?}").contains("symbolic link"), "{through:?}");
    }
}
