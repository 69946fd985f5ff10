//! Simulates `kubeadm upgrade apply` and `kubeadm upgrade node`.
//!
//! Every simulated version prints the output of kubeadm v1.20.2, which is recorded in
//! `tests/fixtures/real/upgrade/`. Later releases of the real kubeadm print some lines differently,
//! so no code may rely on the wording. For kubeadm 1.36, tests compare the simulated decisions and
//! resulting files with the recordings in `tests/fixtures/v1.36/upgrade/`.

use std::collections::BTreeMap;
use std::slice;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_proto::argv;
use liftlock_proto::etcd_release::EtcdRelease;

use super::manifest::{
    self, INSTANCE_CONFIG, KUBELET_CONFIG, KUBELET_FLAGS, Node, image, image_of, images, setting, tag,
};
use super::patches::patched;
use super::release::{Release, STATIC_PODS};
use super::{Action, policy};

/// What kubeadm reads about the node and the cluster before it changes anything.
#[derive(Debug, Clone)]
pub struct State {
    /// The node's name and address.
    pub node: Node,
    /// The release of the installed kubeadm.
    pub kubeadm: Release,
    /// `ClusterConfiguration` in kubeadm-config.
    pub configuration: String,
    /// The kubelet configuration that is stored in the cluster's `ConfigMap`.
    pub kubelet_config: String,
    /// The manifests of the node's static pods, by component.
    pub manifests: BTreeMap<&'static str, String>,
    /// The name and content of each file in the `--patches` folder.
    pub patches: Vec<(String, Vec<u8>)>,
    /// Whether the node has instance-config.yaml.
    pub has_instance_config: bool,
    /// Whether the Node has the annotation with the path of the container runtime's socket.
    pub names_cri_socket: bool,
    /// The current time, in the format that kubeadm uses in the names of its temporary folders:
    /// `2026-11-21-15-00-07`.
    pub time: String,
    /// The part of the state that only an administrator can read. `None` on a node without
    /// admin.conf, such as a worker.
    pub cluster: Option<Cluster>,
}

/// The cluster state that kubeadm sees on a control plane.
#[derive(Debug, Clone)]
pub struct Cluster {
    /// The image of each API server, by node.
    pub api_servers: Vec<(String, String)>,
    /// The image of the running `CoreDNS`; empty if there is none.
    pub coredns: String,
    /// Whether the `ConfigMap` of kube-proxy exists.
    pub has_kube_proxy: bool,
    /// Whether a Job would complete. This is the case if the controller manager and the scheduler
    /// have leaders.
    pub completes_jobs: bool,
    /// The control planes that are not Ready.
    pub unready: Vec<String>,
}

/// The actions of a `kubeadm upgrade` command.
pub fn upgrade(arguments: &[&str], state: &State) -> Vec<Action> {
    let (options, positional): (Vec<&str>, Vec<&str>) =
        arguments.iter().partition(|argument| argument.starts_with('-'));
    let mut run = Run { state, options, actions: Vec::new() };
    let done = match positional.as_slice() {
        ["upgrade", "apply", target] => run.apply(target),
        ["upgrade", "node"] => run.node(),
        ["upgrade", "node", "phase", "control-plane"] => {
            state.cluster_release().and_then(|release| run.static_pods(release))
        }
        ["upgrade", "node", "phase", "addon", "kube-proxy"] if state.kubeadm.has_phases() => {
            run.options.push("--skip-phases=addon/coredns");
            state.cluster_release().and_then(|release| run.apply_addons(release))
        }
        _ => Err(format!("unknown command \"{}\" for \"kubeadm\"", positional.join(" "))),
    };
    run.actions.extend(done.err().map(Action::Fail));
    run.actions
}

impl State {
    /// The Kubernetes release that is set in the `ConfigMap` kubeadm-config.
    fn cluster_release(&self) -> Result<Release, String> {
        let version = setting(&self.configuration, "kubernetesVersion").unwrap_or_default();
        version.parse().map(Release).map_err(|error| format!("{error}"))
    }

    /// Returns the manifest of `component` after an upgrade to `release`. etcd's manifest stays
    /// unchanged if the node's etcd is newer than the etcd of `release`.
    pub fn manifest(&self, component: &str, release: Release) -> String {
        let image = image(component, release, &self.configuration);
        let etcd = |image: &str| image.rsplit_once("/etcd:")?.1.parse::<EtcdRelease>().ok();
        match self.manifests.get(component) {
            Some(live) if image_of(live).and_then(etcd) > etcd(&image) => live.clone(),
            _ => {
                let (members, configuration) = (slice::from_ref(&self.node), &self.configuration);
                let manifest = manifest::render(component, &image, &self.node, members, configuration);
                patched(manifest, component, &self.patches)
            }
        }
    }

    /// The output of `kubeadm upgrade diff`, which leaves etcd out.
    pub fn diff(&self, target: &str) -> Result<String, String> {
        let release = target.parse().map(Release).map_err(|error| format!("{error}"))?;
        let mut lines = Vec::new();
        for component in STATIC_PODS.into_iter().skip(1) {
            let live = self.manifests.get(component).ok_or_else(|| format!("no manifest of {component}"))?;
            let new = self.manifest(component, release);
            if *live != new {
                lines.push(format!("--- {}\n+++ new manifest\n@@ -1 +1 @@", manifest::path(component)));
                lines.extend(diff_lines(live, &new));
            }
        }
        Ok(lines.join("\n"))
    }

    /// Fails if kubeadm needs the path of the CRI socket but cannot find it. kubeadm 1.34 and older
    /// need this path (`util/config/cluster.go`). They look for it in the Node's annotation and in
    /// the kubelet's instance configuration.
    pub fn require_cri_socket(&self) -> Result<(), String> {
        if self.names_cri_socket || self.has_instance_config || !self.kubeadm.needs_cri_socket() {
            return Ok(());
        }
        Err(format!("node {} doesn't have kubeadm.alpha.kubernetes.io/cri-socket annotation", self.node.name))
    }
}

/// The path of one of kubeadm's working folders in /etc/kubernetes/tmp.
fn temporary(kind: &str, time: &str) -> Utf8PathBuf {
    Utf8Path::new("/etc/kubernetes/tmp").join(format!("kubeadm-{kind}-{time}"))
}

/// The certificates that kubeadm renews when it upgrades a component.
pub fn certificates(component: &str) -> &'static [&'static str] {
    match component {
        "etcd" => &["etcd-server", "etcd-peer", "etcd-healthcheck-client"],
        "kube-apiserver" => {
            &["apiserver", "apiserver-kubelet-client", "front-proxy-client", "apiserver-etcd-client"]
        }
        "kube-controller-manager" => &["controller-manager.conf"],
        "kube-scheduler" => &["scheduler.conf"],
        _ => &["admin.conf"],
    }
}

struct Run<'a> {
    state: &'a State,
    options: Vec<&'a str>,
    actions: Vec<Action>,
}

impl Run<'_> {
    /// Prints these lines.
    fn say(&mut self, lines: &str) {
        self.actions.extend(lines.lines().map(|line| Action::Say(line.to_owned())));
    }

    fn say_that_it_reads(&mut self, phase: &str) {
        self.say(&format!(
            "[{phase}] Reading configuration from the cluster...\n\
             [{phase}] FYI: You can look at this config file with 'kubectl -n kube-system get cm kubeadm-config -o yaml'"
        ));
    }

    /// Whether `value` is in the comma-separated list of a command-line option, as in
    /// `--option=value,other`.
    fn names(&self, option: &str, value: &str) -> bool {
        let mut given = self.options.iter().filter_map(|given| given.strip_prefix(option)?.strip_prefix('='));
        given.any(|values| values.split(',').any(|one| one == value))
    }

    fn ignores(&self, check: &str) -> bool {
        let given = self.options.iter().find_map(|given| given.strip_prefix("--ignore-preflight-errors="));
        let names = given.into_iter().flat_map(|names| names.split(','));
        argv::ignores(&names.map(str::to_owned).collect::<Vec<_>>(), check)
    }

    fn apply(&mut self, target: &str) -> Result<(), String> {
        let state = self.state;
        if !state.kubeadm.has_phases()
            && self.options.iter().any(|option| option.starts_with("--skip-phases"))
        {
            return Err("unknown flag: --skip-phases".to_owned());
        }
        self.say("[upgrade/config] Making sure the configuration is correct:");
        self.say_that_it_reads("upgrade/config");
        state.require_cri_socket()?;
        self.say("[preflight] Running pre-flight checks.");
        if self.coredns_is_newer(state.kubeadm) && !self.ignores("CoreDNSMigration") {
            return Err(fatal("CoreDNSMigration", "CoreDNS will not be upgraded: cannot migrate up"));
        }
        self.say("[upgrade] Running cluster health checks");
        self.check_health()?;
        let release = target.parse().map(Release).map_err(|_| {
            format!(
                "version \"{target}\" doesn't match patterns for neither semantic version nor labels (stable, latest, ...)"
            )
        })?;
        let cluster = state.cluster_release()?;
        self.say(&format!(
            "[upgrade/version] You have chosen to change the cluster version to \"{target}\"\n\
             [upgrade/versions] Cluster version: {}\n[upgrade/versions] kubeadm version: {}",
            cluster.0, state.kubeadm.0
        ));
        let force = self.options.iter().any(|option| matches!(*option, "-f" | "--force"));
        policy::check(cluster, state.kubeadm, release, force)?;
        self.pull("upgrade/prepull", release);
        self.say(&format!(
            "[upgrade/apply] Upgrading your Static Pod-hosted control plane to version \"{target}\"..."
        ));
        self.static_pods(release)?;
        self.say(
            "[upgrade/postupgrade] Applying label node-role.kubernetes.io/control-plane='' to Nodes with label \
             node-role.kubernetes.io/master='' (deprecated)\n\
             [upload-config] Storing the configuration used in ConfigMap \"kubeadm-config\" in the \"kube-system\" Namespace",
        );
        self.actions.push(Action::UploadConfiguration(release));
        self.say(&format!(
            "[kubelet] Creating a ConfigMap \"{}\" in namespace kube-system with the configuration for the kubelets in the \
             cluster",
            release.kubelet_config_map()
        ));
        if !self.names("--skip-phases", "kubelet-config") {
            self.configure_kubelet(release);
        }
        self.say(
            "[bootstrap-token] configured RBAC rules to allow Node Bootstrap tokens to get nodes\n\
             [bootstrap-token] configured RBAC rules to allow Node Bootstrap tokens to post CSRs in order for nodes to get \
             long term certificate credentials\n\
             [bootstrap-token] configured RBAC rules to allow the csrapprover controller automatically approve CSRs from a \
             Node Bootstrap Token\n\
             [bootstrap-token] configured RBAC rules to allow certificate rotation for all node client certificates in the \
             cluster",
        );
        self.apply_addons(release)?;
        self.actions.push(Action::AwaitDns);
        self.say(&format!(
            "\n[upgrade/successful] SUCCESS! Your cluster was upgraded to \"{target}\". Enjoy!\n\n\
             [upgrade/kubelet] Now that your control plane is upgraded, please proceed with upgrading your kubelets if you \
             haven't already done so."
        ));
        Ok(())
    }

    fn node(&mut self) -> Result<(), String> {
        let state = self.state;
        self.say_that_it_reads("upgrade");
        let release = state.cluster_release()?;
        state.require_cri_socket()?;
        self.say("[preflight] Running pre-flight checks");
        if state.manifests.contains_key("kube-apiserver") {
            self.pull("preflight", release);
            self.say(&format!(
                "[upgrade] Upgrading your Static Pod-hosted control plane instance to version \"{}\"...",
                release.0
            ));
            self.static_pods(release)?;
            self.say("[upgrade] The control plane instance for this node was successfully updated!");
            if release.applies_addons_last() {
                self.apply_addons(release)?;
            }
        } else {
            self.say(
                "[preflight] Skipping prepull. Not a control plane node.\n\
                 [upgrade] Skipping phase. Not a control plane node.",
            );
            if state.cluster.is_none() && state.kubeadm.0.minor < 22 {
                // This warning is harmless. Before 1.22, kubeadm prints it on every worker, because
                // a kubelet is not allowed to read kube-proxy's configuration.
                self.actions.push(Action::Warn(format!(
                    "W0101 00:00:00.000000       1 configset.go:77] Warning: No kubeproxy.config.k8s.io/v1alpha1 config is \
                     loaded. Continuing without it: configmaps \"kube-proxy\" is forbidden: User \"system:node:{name}\" \
                     cannot get resource \"configmaps\" in API group \"\" in the namespace \"kube-system\": no relationship \
                     found between node '{name}' and this object",
                    name = state.node.name
                )));
            }
        }
        self.configure_kubelet(release);
        self.say(
            "[upgrade] The configuration for this node was successfully updated!\n\
             [upgrade] Now you should go ahead and upgrade the kubelet package using your package manager.",
        );
        Ok(())
    }

    fn check_health(&self) -> Result<(), String> {
        let Some(cluster) = &self.state.cluster else { return Ok(()) };
        if !cluster.completes_jobs && !self.ignores("CreateJob") {
            let why = "Job \"upgrade-health-check\" in the namespace \"kube-system\" did not complete in 15s: no condition of \
                       type Complete";
            return Err(fatal("CreateJob", why));
        }
        if !cluster.unready.is_empty() {
            let why =
                format!("there are NotReady control-planes in the cluster: [{}]", cluster.unready.join(" "));
            return Err(fatal("ControlPlaneNodesReady", &why));
        }
        let is_missing = |component: &&str| !self.state.manifests.contains_key(*component);
        let missing: Vec<&str> = STATIC_PODS.into_iter().skip(1).filter(is_missing).collect();
        if !missing.is_empty() {
            return Err(fatal("StaticPodManifest", &format!("manifest files not found: {missing:?}")));
        }
        Ok(())
    }

    fn pull(&mut self, phase: &str, release: Release) {
        self.say(&format!(
            "[{phase}] Pulling images required for setting up a Kubernetes cluster\n\
             [{phase}] This might take a minute or two, depending on the speed of your internet connection\n\
             [{phase}] You can also perform this action in beforehand using 'kubeadm config images pull'"
        ));
        self.actions.push(Action::PullImages(images(release, &self.state.configuration)));
    }

    /// Upgrades the static pods, etcd first. For each component whose manifest differs, kubeadm
    /// moves the old manifest away, moves the new one in, and waits until the new pod runs.
    fn static_pods(&mut self, release: Release) -> Result<(), String> {
        let time = &self.state.time;
        let own_etcd =
            setting(&self.state.configuration, "dataDir").is_some() && !self.names("--etcd-upgrade", "false");
        self.actions.extend(STATIC_PODS.into_iter().skip(1).map(Action::ReadHash));
        let new = temporary("upgraded-manifests", time);
        let backup = temporary("backup-manifests", time);
        self.actions.extend([Action::MakeFolder(new.clone()), Action::MakeFolder(backup.clone())]);
        if own_etcd {
            self.say("[upgrade/etcd] Upgrading to TLS for etcd");
            let copy = Action::Copy("/var/lib/etcd".into(), temporary("backup-etcd", time).join("etcd"));
            self.actions.extend([Action::ReadHash("etcd"), copy]);
        }
        for component in STATIC_PODS.into_iter().skip(usize::from(!own_etcd)) {
            if component == "kube-apiserver" {
                self.say(&format!(
                    "[upgrade/etcd] Waiting for etcd to become available\n\
                     [upgrade/staticpods] Writing new Static Pod manifests to \"{new}\""
                ));
            }
            self.static_pod(component, release, &new, &backup)?;
        }
        self.actions.push(Action::KeepManifests(new));
        Ok(())
    }

    fn static_pod(
        &mut self,
        component: &'static str,
        release: Release,
        new: &Utf8Path,
        backup: &Utf8Path,
    ) -> Result<(), String> {
        self.say(&format!("[upgrade/staticpods] Preparing for \"{component}\" upgrade"));
        let live = manifest::path(component);
        let manifest = self.state.manifest(component, release);
        let before = self.state.manifests.get(component);
        if *before.ok_or_else(|| format!("open {live}: no such file or directory"))? == manifest {
            self.say(&format!(
                "[upgrade/staticpods] Current and new manifests of {component} are equal, skipping upgrade"
            ));
            return Ok(());
        }
        if !self.names("--certificate-renewal", "false") {
            for certificate in certificates(component) {
                self.say(&format!("[upgrade/staticpods] Renewing {certificate} certificate"));
            }
            self.actions.push(Action::IssueCertificates(component));
        }
        let [new, kept] = [new, backup].map(|folder| folder.join(format!("{component}.yaml")));
        self.actions.extend([
            Action::WriteFile(new.clone(), manifest),
            Action::MoveManifest(live.clone(), kept.clone()),
            Action::MoveManifest(new, live.clone()),
        ]);
        self.say(&format!(
            "[upgrade/staticpods] Moved new manifest to \"{live}\" and backed up old manifest to \"{kept}\"\n\
             [upgrade/staticpods] Waiting for the kubelet to restart the component\n\
             [upgrade/staticpods] This might take a minute or longer depending on the component/version gap (timeout 5m0s)"
        ));
        self.actions.push(Action::AwaitStaticPod(component));
        self.say(&format!("[upgrade/staticpods] Component \"{component}\" upgraded successfully!"));
        Ok(())
    }

    fn configure_kubelet(&mut self, release: Release) {
        let backup = temporary("kubelet-config", &self.state.time);
        if release.backs_up_kubelet_config() {
            let copy = Action::Copy(KUBELET_CONFIG.into(), backup.join("config.yaml"));
            self.actions.extend([Action::MakeFolder(backup), copy]);
        }
        if release.has_instance_config() && !self.state.has_instance_config {
            self.actions.extend([
                Action::WriteFile(INSTANCE_CONFIG.into(), manifest::instance_config()),
                Action::WriteFile(KUBELET_FLAGS.into(), manifest::kubelet_flags(release)),
            ]);
        }
        self.say(&format!("[kubelet-start] Writing kubelet configuration to file \"{KUBELET_CONFIG}\""));
        let content = manifest::upgraded_kubelet_config(release, &self.state.kubelet_config);
        let content = patched(content, "kubeletconfiguration", &self.state.patches);
        self.actions.push(Action::WriteFile(KUBELET_CONFIG.into(), content));
        if release.has_instance_config() {
            self.actions.push(Action::ForgetCriSocket);
        }
    }

    /// Returns true if the cluster runs a newer `CoreDNS` than `release` has. kubeadm cannot
    /// downgrade `CoreDNS`.
    fn coredns_is_newer(&self, release: Release) -> bool {
        let numbers = |image: &str| -> Vec<u16> {
            tag(image).trim_start_matches('v').split('.').flat_map(str::parse).collect()
        };
        let running = self.state.cluster.as_ref().map_or("", |cluster| cluster.coredns.as_str());
        numbers(running) > numbers(&release.image("coredns", ""))
    }

    /// Applies kubeadm's add-ons. From 1.28 on, kubeadm applies them only if all other control
    /// planes are already upgraded (`cmd/kubeadm/app/cmd/phases/upgrade/addons.go`).
    fn apply_addons(&mut self, release: Release) -> Result<(), String> {
        let Some(cluster) = &self.state.cluster else { return Ok(()) };
        let image = image("kube-apiserver", release, &self.state.configuration);
        let others = cluster.api_servers.iter().filter(|(node, _)| *node != self.state.node.name);
        let waiting: Vec<&str> =
            others.filter(|(_, running)| *running != image).map(|(node, _)| node.as_str()).collect();
        if release.applies_addons_last() && !waiting.is_empty() {
            self.say(&format!(
                "[upgrade/addon] Skipping upgrade of addons because control plane instances [{}] have not been upgraded",
                waiting.join(" ")
            ));
            return Ok(());
        }
        if !self.names("--skip-phases", "addon/coredns") {
            if self.coredns_is_newer(release) {
                return Err(
                    "unable to get list of changes to the configuration.: cannot migrate up".to_owned()
                );
            }
            self.actions.push(Action::ApplyAddon("coredns", release));
            self.say("[addons] Applied essential addon: CoreDNS");
        }
        // Before v1.32, `kubeadm upgrade apply` has no phases, and skips kube-proxy if the
        // ConfigMap of kube-proxy does not exist.
        let skips = !release.has_phases() && !cluster.has_kube_proxy;
        if !skips && !self.names("--skip-phases", "addon/kube-proxy") {
            self.actions.push(Action::ApplyAddon("kube-proxy", release));
            self.say("[addons] Applied essential addon: kube-proxy");
        }
        Ok(())
    }
}

/// Returns kubeadm's error message for a failed preflight check. kubeadm fails with this error even
/// with `--force`.
fn fatal(check: &str, why: &str) -> String {
    format!(
        "[preflight] Some fatal errors occurred:\n\t[ERROR {check}]: {why}\n\
         [preflight] If you know what you are doing, you can make a check non-fatal with `--ignore-preflight-errors=...`"
    )
}

/// Returns the lines of a unified diff. The diff has a single hunk, which covers the whole file.
/// All lines from the first difference to the last are marked as changed.
fn diff_lines(live: &str, new: &str) -> Vec<String> {
    let (live, new): (Vec<&str>, Vec<&str>) = (live.lines().collect(), new.lines().collect());
    let same = |pair: &(&&str, &&str)| pair.0 == pair.1;
    let before = live.iter().zip(&new).take_while(same).count();
    let shorter = live.len().min(new.len()) - before;
    let after = live.iter().rev().zip(new.iter().rev()).take(shorter).take_while(same).count();
    let part =
        |sign: char, lines: &[&str]| lines.iter().map(|line| format!("{sign}{line}")).collect::<Vec<_>>();
    let (head, rest) = live.split_at(before);
    let (gone, tail) = rest.split_at(rest.len() - after);
    let brought = new.get(before..new.len() - after).unwrap_or_default();
    [part(' ', head), part('-', gone), part('+', brought), part(' ', tail)].concat()
}
