//! Simulates kubeadm's commands in memory.

use std::time::Duration;

use camino::Utf8Path;
use jiff::Timestamp;

use super::children::fail;
use super::join::{CA, host, join};
use super::kube::api_server;
use super::machine::{Failure, Machine, RENEWED};
use super::world::World;
use crate::rules::addons;
use crate::rules::manifest::{INSTANCE_CONFIG, MANIFESTS};
use crate::rules::membership::{ETCD_DATA, KUBELET_CONF, PKI, reset};
use crate::rules::release::{Release, STATIC_PODS};
use crate::rules::upgrade::{Cluster, State, upgrade};
use crate::rules::{Action, manifest};

/// The socket of a second container runtime, on machines that have two.
pub(super) const SECOND_RUNTIME: &str = "/var/run/crio/crio.sock";
/// kubeadm's error if there are two runtimes and no option selects one.
pub(super) const SEVERAL_RUNTIMES: &str = "found multiple CRI endpoints on the host";

/// How long `kubeadm upgrade apply` waits for its health check Job, which it runs before the
/// upgrade.
const JOB: Duration = Duration::from_secs(15);
/// How long `kubeadm upgrade` waits for the mirror pod of the node's API server.
const MIRROR_POD: Duration = Duration::from_mins(1);

/// Returns the actions of a kubeadm command. If the command fails before its first action, returns
/// kubeadm's error message.
pub(super) fn script(world: &World, node: &str, arguments: &[&str]) -> Result<Vec<Action>, String> {
    let has = |path: &str| world.machine(node).is_some_and(|machine| machine.disk.exists(path.into()));
    let is_member = |node: &str| world.cluster.etcd_members.iter().any(|member| member == node);
    match arguments {
        ["reset", options @ ..] => {
            if has(SECOND_RUNTIME) && !options.iter().any(|option| option.starts_with("--cri-socket=")) {
                return Err(SEVERAL_RUNTIMES.to_owned());
            }
            // `kubeadm reset` cleans up as much as it can, even if the API server or etcd is
            // unavailable.
            let mut actions =
                reset(is_member(node) && has("/etc/kubernetes/admin.conf") && world.api_is_up());
            if options.contains(&"--skip-phases=remove-etcd-member") {
                actions.retain(|action| !matches!(action, Action::Empty(path) if path == ETCD_DATA));
            }
            Ok(actions)
        }
        ["certs", "renew", "all"] => {
            world.machine(node).map_or(Ok(Vec::new()), |machine| renew_certificates(machine, world.now()))
        }
        _ if !world.api_is_up() => Err("couldn't create a Kubernetes client: connection refused".to_owned()),
        ["join", options @ ..] => join(world, node, options),
        _ => {
            let runs = |member: &str| {
                world.machine(member).is_some_and(|machine| machine.containers.contains_key("etcd"))
            };
            if let Some(dead) = world.cluster.etcd_members.iter().find(|member| !runs(member))
                && has(manifest::path("kube-apiserver").as_str())
            {
                return Err(format!(
                    "[upgrade/etcd] Failed to upgrade etcd: {dead}: context deadline exceeded"
                ));
            }
            if world
                .machine(node)
                .is_some_and(|machine| world.now() + MIRROR_POD < machine.has_mirror_pods_from)
            {
                return Err(format!(
                    "could not retrieve API endpoints for node \"{node}\" using pod annotations: context deadline exceeded"
                ));
            }
            Ok(upgrade(arguments, &state(world, node, arguments)?))
        }
    }
}

/// Collects the state that `kubeadm upgrade` reads.
pub(super) fn state(world: &World, node: &str, arguments: &[&str]) -> Result<State, String> {
    let machine = world.machine(node).ok_or("no such machine")?;
    let cluster = &world.cluster;
    let manifests = STATIC_PODS.into_iter().filter_map(|component| {
        Some((component, String::from_utf8_lossy(machine.manifest(component)?).into_owned()))
    });
    let patches = arguments.iter().find_map(|argument| argument.strip_prefix("--patches="));
    let patches = patches.map_or_default(|folder| machine.disk.below(folder.into()));
    let patches = patches
        .into_iter()
        .map(|(path, file)| (path.file_name().unwrap_or_default().to_owned(), file.content.to_vec()));
    let time = i64::try_from(world.unix_ms(node)).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let image = |machine: &Machine| {
        Some((machine.name.clone(), machine.containers.get("kube-apiserver")?.image.clone()))
    };
    let coredns = cluster.stored.get(&addons::workload("coredns")).and_then(addons::image);
    let leads = |component: &&str| world.is_led_at(component, world.now() + JOB);
    let unready = cluster.nodes.iter().filter(|(_, node)| node.control_plane && !node.ready);
    Ok(State {
        node: host(node),
        kubeadm: Release(machine.unpacked("kubeadm").unwrap_or(cluster.version)),
        configuration: cluster.configuration(),
        kubelet_config: manifest::kubelet_config(Release(cluster.version)),
        manifests: manifests.collect(),
        patches: patches.collect(),
        has_instance_config: machine.disk.exists(INSTANCE_CONFIG.into()),
        names_cri_socket: cluster.nodes.get(node).is_some_and(|node| node.cri_socket.is_some()),
        time: time.unwrap_or_default().strftime("%Y-%m-%d-%H-%M-%S").to_string(),
        cluster: Some(Cluster {
            api_servers: world.machines().filter_map(image).collect(),
            coredns: coredns.unwrap_or_default().to_owned(),
            has_kube_proxy: cluster.stored.get(&addons::config_map("kube-proxy")).is_some(),
            completes_jobs: world.now() >= cluster.jobs_start_from
                && ["kube-controller-manager", "kube-scheduler"].iter().all(leads),
            unready: unready.map(|(name, _)| name.clone()).collect(),
        }),
    })
}

/// Returns a short description of what `action` changes, such as `child: stop the kubelet`. `None`
/// if it changes nothing.
pub(super) fn change(action: &Action) -> Option<String> {
    Some(match action {
        Action::Say(_)
        | Action::Warn(_)
        | Action::Fail(_)
        | Action::PullImages(_)
        | Action::ReadHash(_)
        | Action::AwaitStaticPod(_)
        | Action::AwaitDns => return None,
        Action::MakeFolder(path) => format!("child: make {path}"),
        Action::WriteFile(path, _) | Action::WriteAuthority(path) => format!("child: write {path}"),
        Action::AwaitCredentials => format!("child: write {KUBELET_CONF}"),
        Action::Copy(from, to) => format!("child: copy {from} to {to}"),
        Action::Remove(path) | Action::Empty(path) | Action::KeepManifests(path) => {
            format!("child: remove {path}")
        }
        Action::IssueCertificates(component) => format!("child: issue the certificates of {component}"),
        Action::MoveManifest(from, to) => format!("child: move {from} to {to}"),
        Action::UploadConfiguration(release) => format!("child: set kubeadm-config to {}", release.0),
        Action::ApplyAddon(addon, release) => format!("child: set {addon} to {}", release.0),
        Action::ForgetCriSocket => "child: remove the CRI socket from the Node".to_owned(),
        Action::RestartKubelet => "child: restart the kubelet".to_owned(),
        Action::StopKubelet => "child: stop the kubelet".to_owned(),
        Action::StopContainers => "child: stop every container".to_owned(),
        Action::AddMember => "child: add the member of etcd".to_owned(),
        Action::RemoveMember => "child: remove the member of etcd".to_owned(),
        Action::AwaitNode { .. } => "child: create the Node".to_owned(),
    })
}

/// Simulates one action of the command that runs in the systemd unit `unit`.
pub(super) fn apply(world: &mut World, node: &str, unit: &str, action: &Action) {
    let now = world.now();
    let cluster = &mut world.cluster;
    match action {
        Action::Fail(message) => return fail(world, node, unit, Failure::Message(message.clone())),
        Action::UploadConfiguration(release) => cluster.version = release.0,
        Action::ApplyAddon(addon, release) => cluster.apply_addon(addon, *release),
        Action::ForgetCriSocket => {
            if let Some(object) = cluster.nodes.get_mut(node) {
                object.cri_socket = None;
            }
        }
        // Mark the Node as not Ready. In a real cluster, the node lifecycle controller does this
        // when the kubelet no longer reports.
        Action::StopContainers => {
            if let Some(object) = cluster.nodes.get_mut(node) {
                object.ready = false;
            }
        }
        Action::AddMember if !cluster.etcd_members.iter().any(|member| member == node) => {
            cluster.etcd_members.push(node.to_owned());
        }
        Action::RemoveMember => cluster.etcd_members.retain(|member| member != node),
        Action::RestartKubelet => world.restart_kubelet(node),
        Action::AwaitNode { control_plane } => world.register(node, *control_plane),
        _ => {}
    }
    let Some(machine) = world.machine_mut(node) else { return };
    if let Some(unit) = machine.units.get_mut(unit) {
        match action {
            Action::MoveManifest(from, to) if from.starts_with(MANIFESTS) => {
                unit.moved.push((to.clone(), from.clone()));
            }
            Action::KeepManifests(_) => unit.moved.clear(),
            _ => {}
        }
    }
    machine.carry_out(action, now);
    world.look_at_manifests(node);
}

impl Machine {
    /// Writes a file without syncing it. As with open(2), an existing file keeps its mode.
    fn write(&mut self, path: &Utf8Path, content: &str) {
        let mode = self.disk.file(path).map_or(0o600, |file| file.mode);
        self.unsynced(path, |machine| machine.disk.put(path, content, mode));
    }

    /// Carries out an action that concerns only this machine.
    pub(super) fn carry_out(&mut self, action: &Action, now: Duration) {
        match action {
            Action::MakeFolder(path) => self.disk.make_folder(path, 0o700),
            Action::WriteFile(path, content) => self.write(path, content),
            Action::Copy(from, to) => {
                for (path, file) in self.disk.below(from) {
                    if let Ok(rest) = path.strip_prefix(from) {
                        let to = if rest.as_str().is_empty() { to.clone() } else { to.join(rest) };
                        self.unsynced(&to, |machine| machine.disk.put(&to, file.content, file.mode));
                    }
                }
            }
            Action::Remove(path) | Action::KeepManifests(path) => self.disk.remove_tree(path),
            Action::Empty(path) => {
                if let Some(mode) = self.disk.folder_mode(path) {
                    self.disk.remove_tree(path);
                    self.disk.make_folder(path, mode);
                }
            }
            Action::WriteAuthority(path) => self.write(path, CA),
            Action::IssueCertificates(component) => {
                let path = match *component {
                    "etcd" => format!("{PKI}/etcd/server.crt"),
                    "kube-apiserver" => format!("{PKI}/apiserver.crt"),
                    _ => format!("/etc/kubernetes/{}.conf", component.trim_start_matches("kube-")),
                };
                let content = format!("issued by kubeadm {:?}", self.unpacked("kubeadm"));
                let (path, content) = (Utf8Path::new(&path), self.dated(&content, now));
                if path.extension() == Some("crt") {
                    self.write(&path.with_extension("key"), &Self::key_of(&content));
                    self.write(path, &content);
                } else {
                    self.write(path, &(content + "\n"));
                }
            }
            Action::MoveManifest(from, to) => {
                let manifest = if from.starts_with(MANIFESTS) { from } else { to };
                self.unsynced(manifest, |machine| _ = machine.disk.rename(from, to));
            }
            Action::AwaitCredentials => {
                let is_control_plane = self.manifest("kube-apiserver").is_some();
                let server = api_server(if is_control_plane { &self.name } else { "cluster" });
                let content =
                    format!("clusters:\n- cluster:\n    server: {server}\nusers:\n- name: {}\n", self.name);
                self.write(KUBELET_CONF.into(), &content);
            }
            Action::StopKubelet => self.kubelet = None,
            Action::StopContainers => self.containers.clear(),
            _ => {}
        }
    }
}

/// `kubeadm certs renew all`. It empties each file before it writes it.
fn renew_certificates(machine: &Machine, now: Duration) -> Result<Vec<Action>, String> {
    let mut actions = Vec::new();
    for (name, key) in [("apiserver.crt", "ca.key"), ("etcd/server.crt", "etcd/ca.key")] {
        let path = Utf8Path::new(PKI).join(name);
        if machine.disk.read(&path).is_some_and(<[u8]>::is_empty) {
            return Err(format!("failed to load existing certificate {name}"));
        }
        if machine.disk.exists(format!("{PKI}/{key}").as_str().into()) {
            let new = machine.dated(RENEWED, now);
            for (path, content) in [(path.with_extension("key"), Machine::key_of(&new)), (path, new)] {
                actions
                    .extend([String::new(), content].map(|content| Action::WriteFile(path.clone(), content)));
            }
        }
    }
    Ok(actions)
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use liftlock_agent_host::lease::Lease;
    use liftlock_agent_host::{Limits, Lines};
    use liftlock_proto::argv::{self, Argv};
    use liftlock_proto::name::FencingToken;
    use liftlock_proto::plan::Role;
    use liftlock_proto::version::KubernetesVersion;
    use serde_json::json;

    use super::super::join::CERTIFICATE_KEY;
    use super::*;
    use crate::{Shape, Twin};

    const FROM: KubernetesVersion = KubernetesVersion::new(1, 19, 7);
    const TO: KubernetesVersion = KubernetesVersion::new(1, 20, 2);

    #[derive(Default)]
    struct Output(Mutex<Vec<String>>);

    impl Lines for Output {
        fn line(&self, line: &str) {
            self.0.lock().unwrap().push(timeless(line));
        }

        fn origin(&self) -> Option<liftlock_agent_host::outputs::Origin> {
            None
        }
    }

    /// Takes a line of kubeadm's output. If the line names kubeadm's temporary folder, removes the
    /// timestamp or random number from that name.
    fn timeless(line: &str) -> String {
        let is_time = |c: char| c.is_ascii_digit() || c == '-';
        match line.split_once("-manifests") {
            Some((before, after)) => format!("{before}{}", after.trim_start_matches(is_time)),
            None => line.to_owned(),
        }
    }

    /// Runs a command of the simulated kubeadm. Checks that the command's output lines also appear
    /// in `transcript`, in the same order. `transcript` is the recorded output of the real kubeadm.
    fn as_recorded(twin: &Twin, node: &str, argv: &Argv, transcript: &str) -> Vec<String> {
        let (host, output) = (twin.host(node), Output::default());
        let permit = Lease::new(FencingToken(1), Duration::MAX).permit(host.clock.as_ref()).unwrap();
        let bounds = Limits { time: Duration::MAX, silence: Duration::MAX }.into();
        let run = host.commands.run(&permit, "kubeadm", argv, &bounds, &output);
        twin.drive(run).done().unwrap().unwrap();
        let output = output.0.into_inner().unwrap();
        assert!(output.len() >= 3, "{output:?}");
        let mut recorded = transcript.lines().map(timeless);
        for line in &output {
            assert!(
                recorded.any(|recorded| recorded == *line),
                "missing in the transcript, or in another order: {line}"
            );
        }
        output
    }

    /// Simulates the cluster in which the real kubeadm's output was recorded. All nodes except w2
    /// have the new kubeadm.
    fn cluster() -> Twin {
        let twin = Twin::new(Shape { control_planes: 3, workers: 2, version: FROM, offered: TO });
        for node in ["cp1", "cp2", "cp3", "w1"] {
            twin.world().change(node, |machine| {
                "1.20.2-00".clone_into(&mut machine.packages.get_mut("kubeadm").unwrap().version);
            });
        }
        twin
    }

    macro_rules! transcript {
        ($name:literal) => {
            include_str!(concat!("../../fixtures/real/", $name, "/stdout"))
        };
    }

    /// Every simulated line must appear in the real output, in the same order.
    #[test]
    fn output_of_the_simulated_kubeadm_upgrade_matches_the_real_output() {
        let twin = cluster();
        let apply = argv::kubeadm_upgrade_apply(TO, &[]);
        as_recorded(&twin, "cp1", &apply, transcript!("upgrade/cp1-apply"));
        as_recorded(&twin, "cp1", &apply, transcript!("upgrade/cp1-apply-again"));
        let node = argv::kubeadm_upgrade_node(&[]);
        as_recorded(&twin, "cp2", &node, transcript!("upgrade/cp2-node-out"));
        as_recorded(&twin, "w1", &node, transcript!("upgrade/w1-node"));
        twin.world().change("cp3", |machine| machine.disk.remove(&manifest::path("kube-apiserver")));
        let without = transcript!("upgrade/cp3-node-without-apiserver-manifest");
        let without = as_recorded(&twin, "cp3", &node, without);
        assert!(without.iter().any(|line| line.contains("Not a control plane node")));
    }

    #[test]
    fn simulated_kubeadm_backs_up_only_files_that_the_real_kubeadm_backs_up() {
        const TMP: &str = "/etc/kubernetes/tmp";
        let twin = cluster();
        let apply = argv::kubeadm_upgrade_apply(TO, &[]);
        as_recorded(&twin, "cp1", &apply, transcript!("upgrade/cp1-apply"));
        let world = twin.world();
        let disk = &world.machine("cp1").unwrap().disk;
        let recorded = transcript!("files/tmp-after-apply");
        for folder in disk.list(TMP.into()) {
            let below = disk.list(&Utf8Path::new(TMP).join(&folder));
            let prefix = folder.trim_end_matches(|c: char| c.is_ascii_digit() || c == '-');
            for name in below {
                let left =
                    recorded.lines().any(|line| line.contains(prefix) && line.ends_with(&format!("/{name}")));
                assert!(left, "{folder}/{name}");
            }
        }
    }

    /// Every simulated line must appear in the real output, in the same order.
    #[test]
    fn output_of_the_simulated_kubeadm_join_and_reset_matches_the_real_output() {
        let twin = Twin::new(Shape { control_planes: 3, workers: 1, version: FROM, offered: FROM });
        for (machine, control_plane) in [("n1", true), ("n2", false)] {
            let token = "abcdef.0123456789abcdef";
            let mut configuration = json!({"discovery": {"bootstrapToken": {"token": token}}});
            if control_plane {
                configuration["controlPlane"] = json!({"certificateKey": CERTIFICATE_KEY});
            }
            let mut world = twin.world();
            world.add_machine(machine, FROM);
            world.cluster.tokens.push(token.to_owned());
            world.change(machine, |machine| machine.disk.put("/join.json", configuration.to_string(), 0o600));
        }
        let (join, reset) = (argv::kubeadm_join("/join.json", &[]), argv::kubeadm_reset);
        as_recorded(&twin, "n1", &join, transcript!("membership/cp4-join"));
        as_recorded(&twin, "n2", &join, transcript!("membership/w1-join"));
        as_recorded(&twin, "n1", &reset(Role::ControlPlane), transcript!("membership/cp4-reset"));
        as_recorded(&twin, "n2", &reset(Role::Worker), transcript!("membership/w1-reset"));
        let members = transcript!("membership/members-after-reset");
        assert!(members.lines().count() == 2 && !members.contains("cp4"), "the reset must remove the member");
        assert_eq!(twin.world().cluster.etcd_members.len(), 3);
    }
}
