//! The commands of etcd's own tools.

use super::{Argv, argv};

/// `etcd --version`: prints the server's version, and starts nothing.
pub fn etcd_version() -> Argv {
    argv(&["etcd", "--version"])
}

/// `etcdutl version` or `etcdctl version`: prints the tool's version.
pub fn etcd_tool_version(program: &str) -> Argv {
    argv(&[program, "version"])
}

/// `etcdctl snapshot restore`: tests a snapshot by restoring it into a scratch folder. The folder
/// must not exist yet; the command creates it with mode 0700. The restored etcd cluster has one
/// member and is never started.
pub fn etcd_test_restore(program: &str, snapshot: &str, data_dir: &str) -> Argv {
    argv(&[program, "snapshot", "restore", snapshot, &format!("--data-dir={data_dir}")])
}

/// The folder to which an operator moves the static pod manifests during a restore of etcd.
pub const RESTORE_MANIFESTS_DIR: &str = "/etc/kubernetes/liftlock-restore";

/// `ctr … images list`: prints the image's name if the image exists in `k8s.io`, the containerd
/// namespace that the kubelet uses.
pub fn ctr_image(image: &str) -> Argv {
    argv(&["ctr", "--namespace", "k8s.io", "images", "list", "--quiet", &format!("name=={image}")])
}

/// Builds a command that runs an etcd tool in the etcd image. Liftlock prints this command but
/// never runs it.
///
/// The command uses containerd's `ctr`, so it works without the kubelet and the API server. The
/// tool sees /etc/kubernetes and `data_dir` at their usual paths, and can write only to `data_dir`.
pub fn in_etcds_image(image: &str, data_dir: &str, tool: Argv) -> Argv {
    let mount = |path: &str, access: &str| format!("type=bind,src={path},dst={path},options=rbind:{access}");
    let mut argv = argv(&["ctr", "--namespace", "k8s.io", "run", "--rm", "--net-host"]);
    for mount in [mount("/etc/kubernetes", "ro"), mount(data_dir, "rw")] {
        argv.extend(["--mount".to_owned(), mount]);
    }
    argv.extend([image.to_owned(), "liftlock-etcd".to_owned()]);
    argv.extend(tool);
    argv
}

/// Returns a `kubectl exec` command line that runs `command` in the etcd pod on `node`. The pod has
/// etcd's tools, and the certificates are at the same paths as on the node. Liftlock only prints
/// this command line, and never runs it.
pub fn in_etcds_pod(node: &str, command: Argv) -> Argv {
    let mut argv = argv(&["kubectl", "--namespace=kube-system", "exec", &format!("etcd-{node}"), "--"]);
    argv.extend(command);
    argv
}

/// An etcd member to restore from a snapshot.
#[derive(Debug, Clone, Copy)]
pub struct RestoredMember<'a> {
    /// The member's name, which is the name of its node.
    pub name: &'a str,
    /// The address at which the other members reach this member.
    pub peer_urls: &'a str,
    /// The new data folder, which must not exist yet.
    pub data_dir: &'a str,
    /// All members: `cp1=https://10.0.0.1:2380,cp2=…`
    pub initial_cluster: &'a str,
    /// The value of `--initial-cluster-token`. It must be new, so that no member of the old etcd
    /// cluster joins the restored cluster.
    pub token: &'a str,
    /// If true, the restored etcd jumps to a much higher revision, and marks all earlier revisions
    /// as compacted. Clients that watch Kubernetes objects must then list these objects again.
    /// Without the jump, etcd would reuse revisions that clients have already seen, and the clients
    /// would miss changes. This setting must be the same for all members.
    pub skip_revisions: bool,
}

/// A restore adds this number to etcd's revision (`--bump-revision`), so that the revision never
/// decreases. No cluster makes this many writes between a snapshot and its restore
/// (<https://etcd.io/docs/v3.6/op-guide/recovery/>).
pub const SKIPPED_REVISIONS: u64 = 1_000_000_000;

/// `etcdctl snapshot restore` for one member of a cluster. Liftlock prints this command and does
/// not run it.
pub fn etcd_restore(program: &str, snapshot: &str, member: &RestoredMember<'_>) -> Argv {
    let RestoredMember { name, peer_urls, data_dir, initial_cluster, token, skip_revisions } = member;
    let mut argv = argv(&[program, "snapshot", "restore", snapshot]);
    argv.extend([
        format!("--data-dir={data_dir}"),
        format!("--name={name}"),
        format!("--initial-cluster={initial_cluster}"),
        format!("--initial-cluster-token={token}"),
        format!("--initial-advertise-peer-urls={peer_urls}"),
    ]);
    if *skip_revisions {
        argv.extend([format!("--bump-revision={SKIPPED_REVISIONS}"), "--mark-compacted".to_owned()]);
    }
    argv
}

/// Returns an `etcdctl` command with the arguments `arguments`. The command connects to the local
/// etcd member at `client_url`, and uses kubeadm's certificates in the folder `certificates`.
/// Liftlock prints this command and does not run it.
pub fn etcdctl_local(client_url: &str, certificates: &str, arguments: &[&str]) -> Argv {
    let mut argv = argv(&[
        "etcdctl",
        &format!("--endpoints={client_url}"),
        &format!("--cacert={certificates}/etcd/ca.crt"),
        &format!("--cert={certificates}/etcd/healthcheck-client.crt"),
        &format!("--key={certificates}/etcd/healthcheck-client.key"),
    ]);
    argv.extend(arguments.iter().map(|&argument| argument.to_owned()));
    argv
}
