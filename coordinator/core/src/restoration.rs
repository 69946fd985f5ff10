//! Lists the commands that an operator runs to restore etcd from a snapshot. Also calculates which
//! data the restore loses.
//!
//! All members are restored together. If only one member were restored, it would start a new
//! cluster with old data. If only one member is broken and the others form a quorum, no snapshot is
//! needed. The broken member is then removed and added again, and copies its data from the others.
//!
//! A snapshot from before an upgrade contains outdated `ConfigMap`s for kubeadm (`kubeadm-config`),
//! kube-proxy and the kubelets. A later plan would not update them: the nodes already have the new
//! manifests and packages, so they count as upgraded. So after the restore, `kubeadm upgrade apply
//! --force` updates them to the nodes' current version.

mod tools;

use liftlock_proto::argv::{self, Argv, RESTORE_MANIFESTS_DIR as ASIDE, RestoredMember, SKIPPED_REVISIONS};
use liftlock_proto::name::NodeName;
use liftlock_proto::version::KubernetesVersion;

pub use self::tools::{RuntimeClient, Tools};

const MANIFESTS: &str = "/etc/kubernetes/manifests";
/// The title of the first stage of every etcd restore. This stage installs missing programs and
/// stops no pods. The stage comes first because the later stages stop the control plane, which
/// makes programs harder to install.
const PREPARE: &str = "prepare etcd's tools";
/// The manifests of the static pods that need etcd.
const CLIENTS: [&str; 3] = ["kube-apiserver.yaml", "kube-controller-manager.yaml", "kube-scheduler.yaml"];

/// The control planes and the state of etcd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Situation {
    /// The control planes that have an etcd member, in the order in which the members are restored.
    pub members: Vec<Member>,
    /// All nodes that are not control planes.
    pub workers: Vec<NodeName>,
    /// What the running etcd members report; `None` if no member answers.
    pub running: Option<Running>,
    /// The kubeadm preflight checks whose errors are ignored during an etcd restore. The list comes
    /// from the newest plan.
    pub ignore_preflight_errors: Vec<String>,
}

/// The settings with which a node starts its etcd member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node's name, which is also the name of its etcd member.
    pub node: NodeName,
    /// The URL at which the other members reach this member: `https://10.0.0.1:2380`
    pub peer_urls: String,
    /// The URL that clients on this node use to reach etcd: `https://127.0.0.1:2379`
    pub client_url: String,
    /// The folder with the member's data, such as `/var/lib/etcd`.
    pub data_dir: String,
    /// The folder of the certificates: `/etc/kubernetes/pki`
    pub certificates: String,
    /// How to run etcd's tools on this node.
    pub tools: Tools,
    /// How to reach the container runtime on this node.
    pub runtime: RuntimeClient,
    /// The version of the API server on this node; `None` if the manifest does not show the
    /// version.
    pub control_plane: Option<KubernetesVersion>,
}

/// The state of the running etcd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Running {
    /// The highest revision that any member reports.
    pub revision: u64,
    /// All members, as etcd lists them.
    pub members: Vec<RunningMember>,
}

/// A member, as etcd lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningMember {
    /// The member's ID.
    pub id: u64,
    /// The etcd member's name. Empty if the member has never started.
    pub name: String,
    /// The URLs at which the other members reach this member: `https://10.0.0.1:2380`
    pub peer_urls: Vec<String>,
    /// Whether this etcd member is reachable, is a voting member and reports no error.
    pub healthy: bool,
}

/// A snapshot of etcd that was tested.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The node that has the snapshot.
    pub node: NodeName,
    /// The path of the snapshot file on the node that has the snapshot.
    pub path: String,
    /// The etcd revision of the snapshot.
    pub revision: u64,
    /// The time at which the snapshot was taken, such as `2026-11-21T15:00:07Z`.
    pub taken_at: String,
    /// Whether the cluster ran without kube-proxy when the snapshot was taken.
    pub without_kube_proxy: bool,
}

/// One instruction for the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Instruction {
    /// Run this command on the node.
    Run(Argv),
    /// Run this command on the node and repeat it until the condition is met.
    Repeat(Argv, Until),
    /// A task that no single command can do, described in words.
    Do(String),
}

/// When to stop repeating a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Until {
    /// The command succeeds.
    Succeeds,
    /// The command succeeds and prints nothing.
    PrintsNothing,
}

/// Instructions for one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stage {
    /// The purpose of the instructions, as a heading.
    pub title: String,
    /// The node on which to run the instructions; `None` for the operator's own machine.
    pub node: Option<NodeName>,
    /// The instructions in order.
    pub instructions: Vec<Instruction>,
}

/// The writes that are lost if etcd is restored from a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// Nothing was written after the snapshot.
    Nothing,
    /// The number of revisions written since the snapshot. A restore loses all of them.
    Revisions(u64),
    /// The running etcd has a lower revision than the snapshot. So the snapshot cannot be an
    /// earlier state of etcd's current data.
    AnotherHistory,
    /// The number of lost writes is unknown, because etcd has been restored since the snapshot was
    /// taken. A restore makes etcd's revision number jump ahead, so the revision no longer shows
    /// how many writes there were.
    RestoredSince,
    /// No etcd member answers, so it is unknown what a restore would lose.
    Unknown,
}

impl Situation {
    /// Returns what would be lost by restoring the cluster to this etcd revision.
    pub fn loss(&self, revision: u64) -> Loss {
        match self.running.as_ref().map(|running| running.revision) {
            None => Loss::Unknown,
            Some(now) if now == revision => Loss::Nothing,
            Some(now) if now < revision => Loss::AnotherHistory,
            Some(now) if now - revision >= SKIPPED_REVISIONS => Loss::RestoredSince,
            Some(now) => Loss::Revisions(now - revision),
        }
    }

    /// Whether etcd still has a quorum without this node's member. If so, the member can be
    /// replaced without restoring a snapshot.
    pub fn others_are_a_quorum(&self, node: &NodeName) -> bool {
        let Some(running) = &self.running else { return false };
        let healthy = running.members.iter().filter(|member| member.healthy && member.name != node.as_str());
        let all = running.members.len();
        all > 1 && healthy.count() > all / 2
    }

    /// The commands that restore the whole cluster from one snapshot.
    pub fn restore(&self, snapshot: &Snapshot) -> Vec<Stage> {
        let peers = self.members.iter().map(|member| format!("{}={}", member.node, member.peer_urls));
        let initial_cluster = peers.collect::<Vec<_>>().join(",");
        let token = format!("liftlock-{}-{}", snapshot.node, snapshot.revision);
        // All etcd members must end up with the same data. So use `--bump-revision` only if the
        // etcd tools on every member support this flag.
        let skip_revisions = self.members.iter().all(|member| member.tools.skip_revisions());
        let prepare = |member: &Member| stage(PREPARE, member, member.tools.prepare_restore(member.runtime));
        let mut stages: Vec<Stage> = self.members.iter().map(prepare).collect();
        stages
            .extend(self.members.iter().map(|member| stage("stop the control plane", member, stop(member))));
        let from = format!("root@{}:{}", snapshot.node, snapshot.path);
        let others = self.members.iter().filter(|member| member.node != snapshot.node);
        let bring = others.map(|other| {
            run(&["scp", "-3", "-p", &from, &format!("root@{}:{}", other.node, snapshot_copy_path())])
        });
        stages.push(by_the_operator("copy the snapshot to the other control planes", bring.collect()));
        for member in &self.members {
            let path =
                if member.node == snapshot.node { snapshot.path.clone() } else { snapshot_copy_path() };
            // Restore into a subfolder, because the data folder may be a file system of its own.
            let restored_to = format!("{}/liftlock-restored", member.data_dir);
            let restored = RestoredMember {
                name: member.node.as_str(),
                peer_urls: &member.peer_urls,
                data_dir: &restored_to,
                initial_cluster: &initial_cluster,
                token: &token,
                skip_revisions,
            };
            let restore = member
                .tools
                .restore(&member.data_dir, |program| argv::etcd_restore(program, &path, &restored));
            let mut instructions = move_data_dir_aside(member);
            instructions.push(Instruction::Run(restore));
            let (from, to) = (format!("{restored_to}/member"), format!("{}/member", member.data_dir));
            instructions.push(run(&["mv", "--no-target-directory", &from, &to]));
            instructions.push(run(&["rmdir", &restored_to]));
            stages.push(stage("restore the etcd data", member, instructions));
        }
        stages.extend(
            self.members
                .iter()
                .map(|member| stage("start etcd", member, vec![move_manifest_back("etcd.yaml")])),
        );
        let first = self.members.first();
        stages.extend(first.map(wait_for_all));
        stages.extend(self.members.iter().map(start_etcd_clients));
        let ready = command(&["kubectl", "--kubeconfig=/etc/kubernetes/admin.conf", "get", "--raw=/readyz"]);
        let ready = vec![Instruction::Repeat(ready, Until::Succeeds)];
        stages.extend(first.map(|member| stage("wait until the API is ready", member, ready)));
        // Restart the kubelets, because their watches use etcd revisions that no longer exist after
        // the restore.
        let title = "restart the kubelet so that it sees the restored objects";
        stages.extend(self.workers.iter().map(|node| kubelet(title, node)));
        let title = "upgrade kubeadm's ConfigMaps and add-ons to the version that the nodes run";
        stages.extend(
            first.map(|member| stage(title, member, vec![self.reapply_kubeadm_objects(member, snapshot)])),
        );
        // Restart the kubelets once more. In Kubernetes 1.20, if a kube-proxy pod is replaced
        // before the kubelet has started it, the kubelet keeps the old pod forever.
        let title = "restart the kubelet so that it sees the updated objects";
        let everywhere = self.members.iter().map(|member| &member.node).chain(&self.workers);
        stages.extend(everywhere.map(|node| kubelet(title, node)));
        if !skip_revisions {
            let what = "restart everything else that watches the API, such as ingress controllers and \
                        operators. Their caches no longer match the restored data";
            let instructions = vec![Instruction::Do(what.to_owned())];
            stages.push(by_the_operator("restart everything else that watches the API", instructions));
        }
        stages.retain(|stage| !stage.instructions.is_empty());
        stages
    }

    /// Returns the command that updates kubeadm's objects after an etcd restore: kubeadm-config,
    /// kube-proxy and the kubelets' configuration. If the snapshot was taken before the last
    /// upgrade, these objects are outdated. The command sets them to the version that the nodes
    /// run. kubeadm, Liftlock and operators rely on these objects, so they must be up to date.
    ///
    /// The command does not touch the static pod manifests. The manifests already have the current
    /// version and contain the operators' settings.
    fn reapply_kubeadm_objects(&self, member: &Member, snapshot: &Snapshot) -> Instruction {
        let Some(version) = member.control_plane else {
            let what = "run `kubeadm upgrade apply VERSION --force`, where VERSION is the version that the \
                        nodes run";
            return Instruction::Do(what.to_owned());
        };
        let absent: &[&str] = if snapshot.without_kube_proxy { &["kube-proxy"] } else { &[] };
        let upgrade = argv::kubeadm_upgrade_objects(version, &self.ignore_preflight_errors);
        Instruction::Repeat(argv::without_addons(upgrade, version, absent), Until::Succeeds)
    }

    /// The commands that replace one etcd member. The new member copies its data from the other
    /// members. Returns `None` if the member is unknown or no other member is healthy.
    pub fn replace(&self, node: &NodeName) -> Option<Vec<Stage>> {
        let running = self.running.as_ref()?;
        let member = self.members.iter().find(|member| member.node == *node)?;
        let is_healthy = |other: &Member| {
            running.members.iter().any(|known| known.healthy && known.name == other.node.as_str())
        };
        let helper = self.members.iter().find(|other| other.node != *node && is_healthy(other))?;
        let prepare = |member: &Member| stage(PREPARE, member, member.tools.prepare_etcdctl());
        let mut stages = vec![prepare(member), prepare(helper)];
        stages.push(stage("stop the control plane", member, stop(member)));
        let (gone, others): (Vec<_>, Vec<_>) = running
            .members
            .iter()
            .partition(|known| known.name == node.as_str() || known.peer_urls.contains(&member.peer_urls));
        let remove = |known: &&RunningMember| {
            Instruction::Run(helper.etcdctl(&["member", "remove", &format!("{:x}", known.id)]))
        };
        stages.push(stage("remove the member", helper, gone.iter().map(remove).collect()));
        stages.push(stage("move the old data aside", member, move_data_dir_aside(member)));
        let peers = format!("--peer-urls={}", member.peer_urls);
        let add = Instruction::Run(helper.etcdctl(&["member", "add", node.as_str(), &peers]));
        stages.push(stage("add the member again", helper, vec![add]));
        // Include unhealthy members in `--initial-cluster`, because etcd compares this list with
        // all existing members.
        let others = others
            .iter()
            .flat_map(|known| known.peer_urls.iter().map(move |url| format!("{}={url}", known.name)));
        let initial_cluster: Vec<String> = others.chain([format!("{node}={}", member.peer_urls)]).collect();
        let mut start = write_initial_cluster(&initial_cluster.join(","));
        start.push(move_manifest_back("etcd.yaml"));
        stages.push(stage("start etcd", member, start));
        // Send the health check to the new member itself. A check through another member would skip
        // the new member until it has started.
        stages.push(wait_for_all(member));
        stages.push(start_etcd_clients(member));
        stages.retain(|stage| !stage.instructions.is_empty());
        Some(stages)
    }
}

impl Member {
    /// The command that runs `etcdctl` on the member's node and connects to this member. `args`
    /// are the arguments of `etcdctl`.
    fn etcdctl(&self, args: &[&str]) -> Argv {
        self.tools.etcdctl(&self.data_dir, argv::etcdctl_local(&self.client_url, &self.certificates, args))
    }
}

fn stage(title: &str, member: &Member, instructions: Vec<Instruction>) -> Stage {
    Stage { title: title.to_owned(), node: Some(member.node.clone()), instructions }
}

fn by_the_operator(title: &str, instructions: Vec<Instruction>) -> Stage {
    Stage { title: title.to_owned(), node: None, instructions }
}

fn run(args: &[&str]) -> Instruction {
    Instruction::Run(command(args))
}

fn command(args: &[&str]) -> Argv {
    args.iter().map(|&arg| arg.to_owned()).collect()
}

/// The commands that move the manifests to another folder, so that the kubelet stops the pods.
fn stop(member: &Member) -> Vec<Instruction> {
    let manifests = CLIENTS.iter().chain(&["etcd.yaml"]).map(|manifest| format!("{MANIFESTS}/{manifest}"));
    let mut mv = vec!["mv".to_owned()];
    mv.extend(manifests.chain([format!("{ASIDE}/")]));
    vec![
        run(&["mkdir", "--parents", "--mode=0700", ASIDE]),
        Instruction::Run(mv),
        Instruction::Repeat(member.runtime.control_plane(), Until::PrintsNothing),
    ]
}

/// Returns the commands that rename the data folder of an etcd member. The commands succeed even if
/// this folder is missing. They never overwrite a folder that an earlier restore renamed.
fn move_data_dir_aside(member: &Member) -> Vec<Instruction> {
    let data = format!("{}/member", member.data_dir);
    vec![
        run(&["mkdir", "--parents", "--mode=0700", &member.data_dir, &data]),
        run(&["mv", "--backup=numbered", "--no-target-directory", &data, &format!("{data}.before-restore")]),
    ]
}

/// The commands that write the member list into etcd's manifest, as `kubeadm join` does. [`stop`]
/// has moved the manifest to another folder, so the commands edit it there.
fn write_initial_cluster(initial_cluster: &str) -> Vec<Instruction> {
    let manifest = format!("{ASIDE}/etcd.yaml");
    let flags = format!(
        r"s|^( *- )--initial-cluster=.*|\1--initial-cluster={initial_cluster}\n\1--initial-cluster-state=existing|"
    );
    let written = format!("--regexp=--initial-cluster={initial_cluster}");
    let edit =
        ["sed", "--in-place", "--regexp-extended", "-e", "/^ *- --initial-cluster-state=/d", "-e", &flags];
    vec![run(&[&edit[..], &[&manifest]].concat()), run(&["grep", "--fixed-strings", &written, &manifest])]
}

fn wait_for_all(member: &Member) -> Stage {
    let health = member.etcdctl(&["endpoint", "health", "--cluster"]);
    stage("wait until every member is healthy", member, vec![Instruction::Repeat(health, Until::Succeeds)])
}

fn start_etcd_clients(member: &Member) -> Stage {
    let instructions =
        CLIENTS.iter().map(|manifest| move_manifest_back(manifest)).chain([restart_kubelet()]).collect();
    stage("start the rest of the control plane", member, instructions)
}

fn move_manifest_back(manifest: &str) -> Instruction {
    run(&["mv", &format!("{ASIDE}/{manifest}"), &format!("{MANIFESTS}/")])
}

fn kubelet(title: &str, node: &NodeName) -> Stage {
    Stage { title: title.to_owned(), node: Some(node.clone()), instructions: vec![restart_kubelet()] }
}

fn restart_kubelet() -> Instruction {
    Instruction::Run(argv::systemctl_restart_kubelet())
}

/// Where the other nodes keep their copy of the snapshot. Only root can read the parent folder.
fn snapshot_copy_path() -> String {
    format!("{ASIDE}/etcd-snapshot.db")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{name, owned};

    fn situation(members: usize, healthy: &[usize]) -> Situation {
        let member = |n: usize| Member {
            node: name(&format!("cp{n}")),
            peer_urls: format!("https://10.0.0.{n}:2380"),
            client_url: "https://[::1]:2379".to_owned(),
            data_dir: "/var/lib/etcd".to_owned(),
            certificates: "/etc/kubernetes/pki".to_owned(),
            runtime: RuntimeClient::Agent,
            tools: match n {
                1 => Tools::Installed("etcdctl 3.5.15".to_owned()),
                2 => Tools::Missing("3.5.15".to_owned()),
                _ => Tools::Image("registry.k8s.io/etcd:3.5.15-0".to_owned()),
            },
            control_plane: Some(KubernetesVersion::new(1, 30, 4)),
        };
        let running = |n: usize| RunningMember {
            id: 0xa0 + n as u64,
            name: format!("cp{n}"),
            peer_urls: vec![format!("https://10.0.0.{n}:2380")],
            healthy: healthy.contains(&n),
        };
        Situation {
            members: (1..=members).map(member).collect(),
            workers: vec![name("w1")],
            running: (!healthy.is_empty())
                .then(|| Running { revision: 1000, members: (1..=members).map(running).collect() }),
            ignore_preflight_errors: Vec::new(),
        }
    }

    fn snapshot() -> Snapshot {
        Snapshot {
            node: name("cp1"),
            path: "/etc/kubernetes/tmp/b/etcd-snapshot.db".to_owned(),
            revision: 900,
            taken_at: "2026-11-21T15:00:07Z".to_owned(),
            without_kube_proxy: false,
        }
    }

    /// Formats the instructions of all stages, in order. Each instruction becomes one line, such as
    /// `cp1: mv a b`.
    fn lines(stages: &[Stage]) -> Vec<String> {
        let line = |stage: &Stage, instruction: &Instruction| {
            let what = match instruction {
                Instruction::Run(argv) | Instruction::Repeat(argv, _) => argv.join(" "),
                Instruction::Do(what) => format!("({what})"),
            };
            format!("{}: {what}", stage.node.as_ref().map_or("here", NodeName::as_str))
        };
        stages.iter().flat_map(|stage| stage.instructions.iter().map(move |i| line(stage, i))).collect()
    }

    fn restored(situation: &Situation) -> Vec<String> {
        lines(&situation.restore(&snapshot()))
    }

    fn replaced(situation: &Situation, node: &str) -> Vec<String> {
        lines(&situation.replace(&name(node)).unwrap())
    }

    fn position(lines: &[String], wanted: &str) -> usize {
        lines.iter().position(|line| line.contains(wanted)).unwrap_or_else(|| panic!("{wanted}: {lines:#?}"))
    }

    /// The first line that contains `wanted`.
    fn line<'a>(lines: &'a [String], wanted: &str) -> &'a str {
        &lines[position(lines, wanted)]
    }

    /// During an etcd restore, kubeadm ignores the same preflight errors as during the upgrade. It
    /// also skips kube-proxy if the cluster had no kube-proxy.
    #[test]
    fn kubeadm_gets_the_same_options_during_an_etcd_restore_as_during_the_upgrade() {
        let mut situation = situation(1, &[]);
        situation.ignore_preflight_errors = owned(&["SystemVerification"]);
        let lines_at_1_30 = restored(&situation);
        let upgrade = line(&lines_at_1_30, "kubeadm upgrade apply");
        assert!(upgrade.contains("--ignore-preflight-errors=SystemVerification,CreateJob"), "{upgrade}");
        situation.members[0].control_plane = Some(KubernetesVersion::new(1, 36, 2));
        for without_kube_proxy in [false, true] {
            let lines = lines(&situation.restore(&Snapshot { without_kube_proxy, ..snapshot() }));
            let upgrade = line(&lines, "kubeadm upgrade apply");
            assert_eq!(upgrade.contains("--skip-phases=addon/kube-proxy"), without_kube_proxy, "{upgrade}");
        }
    }

    #[test]
    fn restoring_a_snapshot_loses_all_later_etcd_revisions() {
        let mut running = situation(3, &[1, 2, 3]);
        assert_eq!(running.loss(1000), Loss::Nothing);
        assert_eq!(running.loss(900), Loss::Revisions(100));
        assert_eq!(running.loss(1001), Loss::AnotherHistory);
        running.running.as_mut().unwrap().revision += SKIPPED_REVISIONS;
        assert_eq!(running.loss(900), Loss::RestoredSince);
        assert_eq!(situation(3, &[]).loss(900), Loss::Unknown);
    }

    #[test]
    fn etcd_member_can_be_replaced_only_if_the_other_members_have_a_quorum() {
        for (members, healthy, node, expected) in [
            (3, &[1, 2][..], "cp3", true),
            (3, &[1, 2, 3], "cp3", true),
            (3, &[1, 3], "cp3", false),
            (3, &[], "cp3", false),
            (2, &[1, 2], "cp2", false),
            (1, &[1], "cp1", false),
        ] {
            let quorum = situation(members, healthy).others_are_a_quorum(&name(node));
            assert_eq!(quorum, expected, "{node} of {members}, healthy: {healthy:?}");
        }
    }

    #[test]
    fn all_etcd_members_are_stopped_before_the_first_one_is_restored() {
        let lines = restored(&situation(3, &[1]));
        let order = [
            "cp3: mv /etc/kubernetes/manifests/",
            "cp1: etcdctl snapshot restore /etc/kubernetes/tmp/b/etcd-snapshot.db",
            "etcd:3.5.15-0 liftlock-etcd etcdctl snapshot restore",
            "cp1: mv /etc/kubernetes/liftlock-restore/etcd.yaml",
            "endpoint health",
            "liftlock-restore/kube-apiserver.yaml",
            "w1: systemctl restart kubelet",
        ]
        .map(|wanted| position(&lines, wanted));
        assert!(order.is_sorted_by(|before, after| before < after), "{order:?}: {lines:#?}");
        let version = position(&lines, "cp1: kubeadm upgrade apply v1.30.4 --force --yes");
        let later = &lines[version + 1..];
        assert!(later.iter().all(|line| line.ends_with(": systemctl restart kubelet.service")), "{later:?}");
        assert_eq!(later.len(), 4, "one restart for each node");
        let restores: Vec<&String> = lines.iter().filter(|line| line.contains("snapshot restore")).collect();
        let all =
            "--initial-cluster=cp1=https://10.0.0.1:2380,cp2=https://10.0.0.2:2380,cp3=https://10.0.0.3:2380";
        assert!(restores.len() == 3 && restores.iter().all(|line| line.contains(all)), "{restores:#?}");
        assert!(restores.iter().all(|line| line.contains("--initial-cluster-token=liftlock-cp1-900")));
        let scp =
            position(&lines, "here: scp -3 -p root@cp1:/etc/kubernetes/tmp/b/etcd-snapshot.db root@cp2:");
        assert!(scp > order[0], "the target folder must exist first");
        let alone = restored(&situation(1, &[]));
        assert!(!alone.iter().any(|line| line.contains("scp")), "{alone:#?}");
    }

    // Invariant: ETCD-4
    #[test]
    fn etcd_restore_renames_the_old_data_folder_and_never_deletes_it() {
        for lines in [restored(&situation(3, &[1])), replaced(&situation(3, &[1, 2]), "cp3")] {
            let aside = "--backup=numbered --no-target-directory /var/lib/etcd/member \
                         /var/lib/etcd/member.before-restore";
            position(&lines, aside);
            assert!(!lines.iter().any(|line| line.contains(" rm ")), "{lines:#?}");
        }
    }

    #[test]
    fn broken_etcd_member_is_removed_and_added_again_through_a_healthy_member() {
        let mut situation = situation(3, &[2, 3]);
        let lines = replaced(&situation, "cp1");
        let remove = position(&lines, "cp2: etcdctl --endpoints");
        assert!(lines[remove].ends_with("member remove a1"), "{}", lines[remove]);
        let add = position(&lines, "member add cp1 --peer-urls=https://10.0.0.1:2380");
        assert!(lines[add].starts_with("cp2: ") && remove < add);
        assert!(line(&lines, "endpoint health --cluster").starts_with("cp1: "), "{lines:#?}");
        let all = "--initial-cluster=cp2=https://10.0.0.2:2380,cp3=https://10.0.0.3:2380,cp1=";
        assert!(position(&lines, all) > add);

        // A member that never started has no name.
        situation.running.as_mut().unwrap().members[0].name.clear();
        let lines = replaced(&situation, "cp1");
        assert!(line(&lines, "member remove").ends_with("member remove a1"), "{lines:#?}");
    }

    #[test]
    fn new_etcd_member_gets_a_peer_list_that_includes_unhealthy_members() {
        let lines = replaced(&situation(5, &[2, 3, 4]), "cp1");
        let start = line(&lines, "sed --in-place");
        assert!(start.contains(",cp5=https://10.0.0.5:2380,cp1=https://10.0.0.1:2380"), "{start}");
    }

    /// If a node lacks etcd's tools, the restore installs them first.
    #[test]
    fn etcd_restore_chooses_the_etcd_tools_separately_for_each_node() {
        let mut situation = situation(3, &[3]);
        let restore = restored(&situation);
        position(&restore, "cp1: etcdctl snapshot restore");
        position(&restore, "cp2: etcdctl snapshot restore");
        position(&restore, "cp3: ctr --namespace k8s.io run");
        assert!(restore[0].starts_with("cp2: (install etcdctl 3.5.15. "), "{}", restore[0]);
        situation.members[0].tools = Tools::Image("registry.k8s.io/etcd:3.6.4-0".to_owned());
        assert_eq!(restored(&situation)[1], "cp1: liftlock-agent runtime pull registry.k8s.io/etcd:3.6.6-0");
        let replace = replaced(&situation, "cp2");
        assert!(replace[0].starts_with("cp2: (install etcdctl 3.5.15. "), "{}", replace[0]);
    }

    #[test]
    fn etcd_restore_bumps_the_revision_only_if_every_node_supports_that_option() {
        let mut situation = situation(3, &[]);
        let flags = "--bump-revision=1000000000 --mark-compacted";
        let of_restores = |situation: &Situation| {
            let lines = restored(situation);
            let with = lines.iter().filter(|line| line.contains("snapshot restore") && line.contains(flags));
            (with.count(), lines.last().unwrap().starts_with("here: (restart everything else that watches"))
        };
        assert_eq!(of_restores(&situation), (3, false));
        situation.members[0].tools = Tools::Installed("etcdctl 3.5.9".to_owned());
        assert_eq!(of_restores(&situation), (0, true));
    }

    #[test]
    fn etcdctl_uses_the_address_on_which_etcd_listens() {
        for lines in [restored(&situation(3, &[1])), replaced(&situation(3, &[1, 2]), "cp3")] {
            let asked: Vec<_> = lines.iter().filter(|line| line.contains("--endpoints=")).collect();
            assert!(!asked.is_empty());
            assert!(asked.iter().all(|line| line.contains("--endpoints=https://[::1]:2379 ")), "{asked:?}");
        }
    }
}
