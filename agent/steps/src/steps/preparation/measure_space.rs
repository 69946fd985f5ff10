//! Checks a node's free disk space before its upgrade starts, and refuses the node if there is too
//! little.

use async_trait::async_trait;
use liftlock_agent_engine::context::PrepareContext;
use liftlock_agent_engine::step::{Preparation, StepFailure};
use liftlock_agent_host::{Host, HostResult};
use liftlock_agent_node::control_plane_folders;
use liftlock_agent_node::protect::copies;
use liftlock_agent_node::protect::rules::Rules;
use liftlock_proto::packages::{PackageManager, PackageSource};
use liftlock_proto::plan::Role;

use crate::software::space::{MIB, Need, require_space, room_for_a_snapshot, too_full};

/// The number of copies of etcd's data that kubeadm may make during an upgrade. kubeadm makes one
/// copy in every run and never removes it. The value allows for two runs.
const KUBEADMS_COPIES_OF_ETCD: u64 = 2;
/// The space for the manifests, certificates and `ConfigMap`s in a backup, in bytes.
const BACKUP: u64 = 32 * MIB;
/// The free space to leave for the growth of etcd's data, in bytes. For example, etcd preallocates
/// its next write-ahead log file (64 MB).
const ETCD_GROWTH: u64 = 256 * MIB;
/// The space for downloaded packages, in bytes. The compressed packages of kubelet, kubeadm and
/// kubectl take about 60 MiB together.
const DOWNLOADS: u64 = 256 * MIB;
/// The space for unpacked packages, in bytes. dpkg unpacks new files next to the old ones.
/// Together, kubelet, kubeadm and kubectl take about 230 MiB.
const UNPACKING: u64 = 384 * MIB;
/// The space for the journal and the output of commands, in bytes.
const STATE: u64 = 32 * MIB;

pub(crate) struct MeasureSpace {
    pub(crate) role: Role,
}

impl MeasureSpace {
    async fn needs(&self, host: &Host) -> HostResult<Vec<Need>> {
        let layout = &host.layout;
        let PackageSource { manager, directory, .. } = host.packages.source().await?;
        let mut needs = vec![
            Need { path: layout.at("/usr/bin"), bytes: UNPACKING },
            Need { path: layout.state_dir.clone(), bytes: STATE },
        ];
        match manager {
            // No space for downloads is needed: the packages come from a local folder, and the
            // agent has copied them already.
            PackageManager::Apt | PackageManager::Dnf | PackageManager::Zypper if directory.is_some() => {}
            PackageManager::Apt => {
                needs.insert(0, Need { path: layout.at("/var/cache/apt/archives"), bytes: DOWNLOADS });
            }
            // dnf's cache needs space too, because dnf downloads the packages a second time when it
            // installs them.
            PackageManager::Dnf => needs.push(Need { path: layout.at("/var/cache/dnf"), bytes: DOWNLOADS }),
            PackageManager::Zypper => {
                needs.push(Need { path: layout.at("/var/cache/zypp"), bytes: DOWNLOADS });
            }
            // The agent keeps a copy of each program that it replaces, so its state folder needs
            // space.
            PackageManager::Files => needs.push(Need { path: layout.state_dir.clone(), bytes: UNPACKING }),
        }
        let mut backups = BACKUP + copies::LIMIT;
        let files = &host.files;
        let etcd = layout.at(control_plane_folders::etcd(files.as_ref(), layout).await?.data.as_str());
        // Count etcd's data only if etcd runs as a static pod. An external etcd may run on the same
        // machine, but kubeadm does not copy it, and its snapshot's own step checks the space.
        let is_local = files.exists(&layout.manifests().join("etcd.yaml")).await?;
        if self.role.is_control_plane() && is_local && files.exists(&etcd).await? {
            // If etcd's data folder is a symbolic link, kubeadm copies only the link. So do not
            // follow the link when computing the size of kubeadm's copies.
            backups += KUBEADMS_COPIES_OF_ETCD * files.size_of_tree(&etcd).await?;
            let etcd = files.resolve(&etcd).await?;
            backups += room_for_a_snapshot(files.size_of_tree(&etcd).await?);
            needs.push(Need { path: etcd, bytes: ETCD_GROWTH });
        }
        needs.push(Need { path: layout.backups(), bytes: backups });
        Ok(needs)
    }
}

/// Describes each file system that has too little free space for an upgrade of this node.
pub async fn missing_space(host: &Host, role: Role) -> HostResult<Vec<String>> {
    too_full(host, MeasureSpace { role }.needs(host).await?).await
}

/// Returns the disk space that is needed to download the packages. The download happens before the
/// node gets its lease.
///
/// The result is empty if the packages come from a local folder. Such packages are only copied, and
/// a full disk simply makes the copy fail. So there is no need to check the space in advance.
pub(crate) async fn room_for_downloads(cx: &PrepareContext) -> HostResult<Vec<Need>> {
    let PackageSource { manager, directory, .. } = cx.host.packages.source().await?;
    let into = match (manager, directory) {
        (PackageManager::Files, _) | (_, Some(_)) => return Ok(Vec::new()),
        (PackageManager::Apt, None) => cx.host.layout.at("/var/cache/apt/archives"),
        (PackageManager::Dnf | PackageManager::Zypper, None) => cx.host.layout.state_dir.clone(),
    };
    Ok(vec![Need { path: into, bytes: DOWNLOADS }])
}

#[async_trait]
impl Preparation for MeasureSpace {
    async fn run(&self, cx: &PrepareContext) -> Result<(), StepFailure> {
        // Load the protection rules here only so that an invalid rule is reported early. The agent
        // loads the rules again during the lease.
        Rules::load(&cx.host).await?;
        require_space(cx, self.needs(&cx.host).await?, "run the plan").await?;
        if self.role.is_control_plane() {
            let (backups, manifests) = (cx.host.layout.backups(), cx.host.layout.manifests());
            if cx.host.files.space(&backups).await?.device != cx.host.files.space(&manifests).await?.device {
                return Err(StepFailure::Refused(format!(
                    "{backups} and {manifests} are on different file systems, and kubeadm cannot move \
                     manifests between file systems (EXDEV, kubernetes/kubeadm issue 3023). Hint: Put both \
                     folders on the same file system, then run `liftlock retry {}`",
                    cx.node
                )));
            }
        }
        Ok(())
    }
}
