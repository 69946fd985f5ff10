//! What a person does to the cluster without Liftlock.

use liftlock_model::rules::manifest::{self, KUBELET_CONFIG};
use liftlock_proto::version::KubernetesVersion;

use super::checks::edits::Edit;
use super::checks::skew::api_servers;
use super::time::SETTLING;
use super::{Checked, Life};

/// Files that no upgrade needs to write, in each kind of protected folder.
const OWN_FILES: [(u64, &str); 6] = [
    (4, "/etc/kubernetes/enc/enc.yaml"),
    (1, "/etc/kubernetes/pki/oidc.pem"),
    (1, "/etc/kubernetes/audit.conf"),
    (1, "/etc/default/kubelet"),
    (1, "/etc/cni/net.d/10-net.conflist"),
    (1, "/root/notes"),
];

/// Components, each with a flag that kubeadm does not set.
const FLAGS: [(u64, (&str, &str)); 3] = [
    (3, ("kube-apiserver", "--audit-log-maxage=")),
    (1, ("kube-scheduler", "--kube-api-burst=")),
    (1, ("etcd", "--max-snapshots=")),
];

type Act = fn(&mut Life, &str);

impl Life {
    /// Draws and carries out some acts, while no node has a lease.
    pub(super) fn person_acts(&mut self) -> Checked {
        if self.random.percent(50) {
            self.switch_on()?;
        }
        for _ in 0..self.random.within(0..3) {
            let node = self.any_node();
            if !self.site.nodes.contains_key(&node) {
                continue;
            }
            let (cp, has_api) =
                (u64::from(node.starts_with("cp")), u64::from(self.site.twin.world().api_is_up()));
            let act = self.random.weighted::<Act>(&[
                (6, |life, _| life.edit_own_file()),
                (4 * cp, Self::set_flag),
                (2, Self::configure_kubelet),
                (3 * cp, Self::renew_certificates),
                (3 * has_api, Self::toggle_cordon),
                (has_api * u64::from(self.nodes().len() < 6), |life, _| life.join_worker()),
                (3 * has_api, Self::upgrade_by_hand),
                (if self.is_rolling_out() { 6 } else { 1 }, Self::switch_off),
                (2, |life, _| life.stay_away()),
            ]);
            self.check_edits()?;
            act(self, &node);
            // What the person's own commands overwrite is not Liftlock's fault.
            self.edits.forget_lost(&self.site.twin.world());
            self.pass(SETTLING)?;
            self.upgrades.observe(&self.site.twin.world());
        }
        Ok(())
    }

    /// Whether a rollout is active.
    pub(super) fn is_rolling_out(&self) -> bool {
        self.run.as_ref().is_some_and(|run| !run.has_ended)
    }

    /// Writes or removes a file, as configuration management does at any time.
    pub(super) fn edit_own_file(&mut self) {
        let (node, path) = (self.any_node(), self.random.weighted(&OWN_FILES));
        let content = self.random.percent(85).then(|| format!("# {}\n", self.site.now.as_secs()));
        // Nothing can keep what is written to a system that is being erased.
        let last = self.site.twin.world().changes(&node).last().unwrap_or_default().to_owned();
        if [liftlock_model::redeploy::COMMAND, "replace the system", "-redeploy.json"]
            .iter()
            .any(|sign| last.contains(sign))
        {
            return;
        }
        self.site.twin.world().change(&node, |machine| match &content {
            Some(content) => machine.disk.put(path, content, 0o600),
            None => drop(machine.disk.remove(path.into())),
        });
        self.has_set("edits a file", &node, path, Edit::File(content));
    }

    fn set_flag(&mut self, node: &str) {
        let (component, flag) = self.random.weighted(&FLAGS);
        self.set_line("edits a manifest", node, manifest::path(component).as_str(), flag, |line| {
            line.strip_suffix(component).filter(|start| start.trim() == "-")
        });
    }

    fn configure_kubelet(&mut self, node: &str) {
        self.set_line("configures a kubelet", node, KUBELET_CONFIG, "maxPods: ", |line| {
            line.starts_with("kind:").then_some("")
        });
    }

    /// Gives a setting a new value. `place` knows the line before it, and returns its indentation.
    fn set_line(
        &mut self,
        act: &str,
        node: &str,
        path: &str,
        name: &'static str,
        place: impl Fn(&str) -> Option<&str>,
    ) {
        let value = self.site.now.as_secs().to_string();
        let written = self.site.twin.world().change(node, |machine| {
            let text = str::from_utf8(machine.disk.read(path.into())?).ok()?;
            let mut lines: Vec<&str> = text.lines().filter(|line| !line.contains(name)).collect();
            let (at, start) = lines.iter().enumerate().find_map(|(at, line)| Some((at, place(line)?)))?;
            let line = format!("{start}{name}{value}");
            lines.insert(at + 1, &line);
            let text = lines.join("\n") + "\n";
            machine.disk.put(path, text, 0o600);
            Some(())
        });
        if written.flatten().is_some() {
            self.has_set(act, node, path, Edit::Setting { name, value });
        }
    }

    fn renew_certificates(&mut self, node: &str) {
        if self.site.twin.world().run_by_hand(node, "kubeadm certs renew all") {
            self.has_set("renews certificates", node, "/etc/kubernetes/pki/apiserver.crt", Edit::Certificate);
        }
    }

    fn toggle_cordon(&mut self, node: &str) {
        let is_cordoned = self.site.twin.world().cluster.nodes[node].unschedulable;
        self.cordon(node, !is_cordoned);
    }

    /// `kubectl cordon`, or `kubectl uncordon`.
    pub(super) fn cordon(&mut self, node: &str, unschedulable: bool) {
        self.site.twin.world().cordon_by_hand(node, unschedulable);
        if unschedulable {
            self.has_set("cordons", node, "spec.unschedulable", Edit::Cordon);
        } else {
            self.edits.forget_lost(&self.site.twin.world());
            self.note("person uncordons", node);
        }
    }

    /// Lets every control plane run ordinary pods.
    pub(super) fn untaint(&mut self) {
        self.site.twin.world().cluster.nodes.values_mut().for_each(|node| node.tainted = false);
        self.note("person removes taints", "");
    }

    fn has_set(&mut self, act: &str, node: &str, place: &str, edit: Edit) {
        self.note(&format!("person {act}"), &format!("on {node}: {place} {edit:?}"));
        self.edits.add(node, place, edit, self.site.now);
    }

    fn stay_away(&mut self) {
        let days = self.random.weighted(&[(2, 1), (2, 8), (1, 100)]);
        self.days_pass(days);
        self.note("person stays away", &format!("for {days} days"));
    }

    /// The version of the API servers, if all run and have the one in kubeadm-config.
    fn settled_version(&self) -> Option<KubernetesVersion> {
        let world = self.site.twin.world();
        let settled = api_servers(&world).filter(|version| *version == world.cluster.version).count();
        (settled == world.cluster.etcd_members.len()).then_some(world.cluster.version)
    }

    fn join_worker(&mut self) {
        let (Some(version), name) = (self.settled_version(), self.new_name("w")) else { return };
        self.site.twin.world().join(name.clone(), false, version);
        self.install_agent(&name);
        self.note("person joins a worker", &format!("{name} with {version}"));
    }

    /// Takes a worker to the cluster's version, or all control planes to a new patch release. The
    /// person may forget the kubelet of a control plane.
    fn upgrade_by_hand(&mut self, node: &str) {
        let Some(version) = self.settled_version() else { return };
        if node.starts_with('w') {
            if let Some(run) = &mut self.run {
                run.excuse_from_undo(&self.site.twin.world(), node);
            }
            self.run_kubeadm(node, version, "node", true);
        } else if !self.is_rolling_out() {
            let version = self.new_release(0);
            let mut how = format!("apply {version}");
            for node in self.nodes().iter().filter(|node| node.starts_with("cp")) {
                let with_kubelet = self.random.percent(50);
                if !self.run_kubeadm(node, version, &how, with_kubelet) {
                    return;
                }
                "node".clone_into(&mut how);
            }
        }
    }

    fn run_kubeadm(&mut self, node: &str, version: KubernetesVersion, how: &str, with_kubelet: bool) -> bool {
        let mut world = self.site.twin.world();
        world.install_by_hand(node, "kubeadm", version);
        if self.site.around.split_repositories {
            world.change(node, liftlock_model::Machine::split_repositories);
        }
        let has_worked = world.run_by_hand(node, &format!("kubeadm upgrade {how}"));
        if has_worked && with_kubelet {
            world.install_by_hand(node, "kubelet", version);
            world.install_by_hand(node, "kubectl", version);
            world.run_by_hand(node, "systemctl restart kubelet.service");
        }
        drop(world);
        self.note(
            "person upgrades",
            &format!("{node} to {version} (kubeadm: {has_worked}, kubelet: {with_kubelet})"),
        );
        has_worked
    }

    /// Switches a machine off, if the cluster can do without it.
    fn switch_off(&mut self, node: &str) {
        if self.off.is_none()
            && (node.starts_with('w') || self.site.twin.world().cluster.etcd_members.len() > 2)
        {
            self.off = self.site.switch_off(node).map(|machine| (node.to_owned(), machine));
            self.note("person switches off", node);
        }
    }

    /// Starts the machine that is off, and returns whether there was one. A machine stays off while
    /// it is being replaced.
    pub(super) fn switch_on(&mut self) -> Checked<bool> {
        let is_gone = |name: &str| self.run.as_ref().is_some_and(|run| run.replaces_dead(name));
        let Some((name, machine)) = self.off.take_if(|(name, _)| !is_gone(name)) else { return Ok(false) };
        self.note("person switches on", &name);
        self.site.switch_on(name, machine);
        self.pass(SETTLING).map(|()| true)
    }

    /// Sets up a machine that is not in the cluster, and returns its name. `role` is `cp` or `w`.
    pub(super) fn spare_machine(&mut self, role: &str) -> String {
        let name = self.new_name(role);
        let version = self.site.twin.world().cluster.version;
        self.site.twin.world().add_machine(&name, version);
        self.install_agent(&name);
        name
    }

    /// Takes a machine out of the cluster.
    pub(super) fn remove_node(&mut self, node: &str) {
        self.site.twin.world().remove_by_hand(node);
        self.note("person removes", node);
    }

    /// Switches the machines off for good that have left the cluster or have never joined it.
    pub(super) fn scrap_spare_machines(&mut self) -> Checked {
        let nodes = self.nodes();
        self.off.take_if(|(name, _)| !nodes.contains(name));
        let spares: Vec<String> =
            self.site.nodes.keys().filter(|name| !nodes.contains(name)).cloned().collect();
        for name in spares {
            self.site.switch_off(&name);
            self.site.twin.world().remove_by_hand(&name);
            self.pass(SETTLING)?;
        }
        Ok(())
    }
}
