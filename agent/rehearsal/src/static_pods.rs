//! Tries the static pods of a control plane, each in its image and with its mounts.

use liftlock_agent_host::sandbox::{Mount, Program};
use liftlock_agent_host::{Host, HostError, HostResult};
use liftlock_agent_node::backup::Folder;
use liftlock_agent_node::etcd::downgrade;
use liftlock_agent_node::kubeadm_config::{self, ClusterConfiguration};
use liftlock_agent_node::static_pod::{self, StaticPod};
use liftlock_agent_node::{flags, yaml};
use liftlock_proto::etcd_release::EtcdRelease;
use liftlock_proto::image::tag;
use liftlock_proto::rehearsal::API_SERVER;
use liftlock_proto::v1::{RehearsalCheck, SettingChange};
use liftlock_proto::version::KubernetesVersion;
use serde_json::Value;

use crate::complaint::Suspects;
use crate::kubeadm::Rendered;
use crate::stage::{Attempt, NO_FILE, Stage, Trouble, judge, passed, with_flags};
use crate::{changes, servers};

pub(crate) const ETCD: &str = "etcd";

/// With a port, a component first generates RSA keys for it, which takes most of its time.
const NO_PORT: &str = "secure-port=0";

/// A static pod, as it runs now and as it will run.
pub(crate) struct Component {
    pub(crate) name: &'static str,
    pub(crate) now: StaticPod,
    pub(crate) future: StaticPod,
    changes: Vec<SettingChange>,
    /// The flags that kubeadm-config sets, with their dashes.
    configured: Vec<String>,
}

/// Checks all four components. `on_data` says whether the servers get a copy of etcd's data.
pub(crate) async fn check(
    stage: &Stage<'_>,
    rendered: &Rendered,
    on_data: bool,
) -> HostResult<Vec<RehearsalCheck>> {
    let required = async |name| Component::read(stage, rendered, name).await?.ok_or_else(|| missing(name));
    let (controllers, scheduler) =
        (required("kube-controller-manager").await?, required("kube-scheduler").await?);
    let (etcd, api_server) = (Component::read(stage, rendered, ETCD).await?, required(API_SERVER).await?);

    let mut checks =
        vec![controllers.check_up_to(stage, "kubeconfig", &[NO_PORT], "accepts its settings").await];
    // The scheduler builds its profiles and their plug-ins before it writes its configuration.
    let own = ["write-config-to=/dev/null", NO_PORT];
    stage.announce(scheduler.name);
    let tried = stage.succeeds(&program(&scheduler.future, &own)).await.map(|_| "accepts its settings");
    let control = async { stage.succeeds(&program(&scheduler.now, &own)).await.map(drop) };
    checks.push(scheduler.verdict(tried, &own, control).await);
    checks.extend(servers::check(stage, etcd.as_ref(), &api_server, on_data).await);
    Ok(checks)
}

/// The container of a static pod, with some flags replaced as by [`with_flags`].
pub(crate) fn program(pod: &StaticPod, own: &[impl AsRef<str>]) -> Program {
    let mut environment = Vec::new();
    for (name, value) in pod.variables() {
        environment.push((name.to_owned(), expanded(value, &environment)));
    }
    Program {
        argv: with_flags(
            &pod.command.iter().map(|word| expanded(word, &environment)).collect::<Vec<_>>(),
            own,
        ),
        environment,
        image: Some(pod.image.clone()),
        mounts: pod.host_mounts().map(|(to, from)| Mount { from, to: to.to_owned() }).collect(),
    }
}

/// Replaces `$(NAME)` and `$$` as the kubelet does. A reference to an unknown variable stays.
fn expanded(text: &str, variables: &[(String, String)]) -> String {
    let (mut done, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once('$') {
        let known =
            after.strip_prefix('(').and_then(|inner| inner.split_once(')')).and_then(|(name, tail)| {
                variables.iter().rfind(|(other, _)| other == name).map(|(_, value)| (value.as_str(), tail))
            });
        let (value, tail) = known.unwrap_or(("$", after.strip_prefix('$').unwrap_or(after)));
        done.extend([before, value]);
        rest = tail;
    }
    done + rest
}

fn missing(name: &str) -> HostError {
    HostError::Malformed {
        what: format!("cannot use {}", static_pod::path(name)),
        why: "it is missing".to_owned(),
    }
}

impl Component {
    /// `None` if the node has no such manifest.
    async fn read(stage: &Stage<'_>, rendered: &Rendered, name: &'static str) -> HostResult<Option<Self>> {
        let (host, path, file) = (stage.host, static_pod::path(name), format!("{name}.yaml"));
        let Some(present) = host.files.read(&host.layout.at(&path)).await? else { return Ok(None) };
        let now = StaticPod::parse(name, &present)?;
        let future = rendered.future.read(stage, &file).await?.ok_or_else(|| missing(name))?;
        let mut component = Self::unchanged(name, now, &rendered.cluster);
        let pod = StaticPod::parse(name, future.as_bytes())?;
        let release = |pod: &StaticPod| tag(&pod.image)?.parse::<EtcdRelease>().ok();
        // kubeadm leaves an etcd alone that is newer than its own.
        if name == ETCD && release(&component.now).zip(release(&pod)).is_some_and(|(now, own)| now > own) {
            return Ok(Some(component));
        }
        let baseline = match rendered.current_baseline() {
            Some(files) => files.read(stage, &file).await?,
            None => None,
        };
        let parse = |text: &[u8]| yaml::parse::<Value>(&path, text);
        let baseline = baseline.map(|text| parse(text.as_bytes())).transpose()?;
        component.changes =
            changes::between(&parse(&present)?, &parse(future.as_bytes())?, baseline.as_ref());
        Ok(Some(Self { future: pod, ..component }))
    }

    /// etcd and the API server in a plan that only replaces etcd's image.
    pub(crate) async fn with_etcd_release(
        host: &Host,
        release: EtcdRelease,
    ) -> HostResult<(Option<Self>, Self)> {
        let mut etcd = Self::present(host, ETCD).await?.ok_or_else(|| missing(ETCD))?;
        etcd.future.image = host.kube.etcd_pin().await?.image(release);
        if etcd.loses_a_minor() {
            let present =
                host.files.read(&host.layout.at(&static_pod::path(ETCD))).await?.unwrap_or_default();
            etcd.future = StaticPod::parse(ETCD, downgrade::manifest(&present, release)?.as_bytes())?;
        }
        Ok((Some(etcd), Self::present(host, API_SERVER).await?.ok_or_else(|| missing(API_SERVER))?))
    }

    /// Today's etcd, and the API server that a rollback restores from `backup`.
    pub(crate) async fn from_backup(host: &Host, backup: &Folder) -> HostResult<(Option<Self>, Self)> {
        let server = Self::present(host, API_SERVER).await?.ok_or_else(|| missing(API_SERVER))?;
        let manifest = host.files.read(&backup.copy_of(&static_pod::path(API_SERVER))).await?;
        let future = StaticPod::parse(API_SERVER, &manifest.unwrap_or_default())?;
        Ok((Self::present(host, ETCD).await?, Self { future, ..server }))
    }

    async fn present(host: &Host, name: &'static str) -> HostResult<Option<Self>> {
        let cluster = ClusterConfiguration::read(host).await?;
        let now = StaticPod::read(host.files.as_ref(), &host.layout, name).await?;
        Ok(now.map(|now| Self::unchanged(name, now, &cluster)))
    }

    /// Whether this component of Kubernetes gets an earlier version.
    pub(crate) fn goes_back(&self) -> bool {
        let version = |pod: &StaticPod| tag(&pod.image)?.parse::<KubernetesVersion>().ok();
        version(&self.future).zip(version(&self.now)).is_some_and(|(future, now)| future < now)
    }

    /// Whether this etcd gets an earlier minor version, which cannot read a snapshot of today's.
    pub(crate) fn loses_a_minor(&self) -> bool {
        let minor = |pod: &StaticPod| Some(tag(&pod.image)?.parse::<EtcdRelease>().ok()?.minor);
        minor(&self.future).zip(minor(&self.now)).is_some_and(|(future, now)| future < now)
    }

    fn unchanged(name: &'static str, now: StaticPod, cluster: &ClusterConfiguration) -> Self {
        let configured = cluster.arguments(name).into_iter().map(|(flag, _)| flag).collect();
        Self { name, future: now.clone(), now, changes: Vec::new(), configured }
    }

    /// Lets the component go as far as the file that `flag` names, with the `other` flags replaced
    /// too. `shown` says what that proves.
    pub(crate) async fn check_up_to(
        &self,
        stage: &Stage<'_>,
        flag: &str,
        other: &[&str],
        shown: &str,
    ) -> RehearsalCheck {
        stage.announce(self.name);
        let last = format!("{flag}={NO_FILE}");
        let own = [other, &[&last]].concat();
        let (future, now) = (program(&self.future, &own), program(&self.now, &own));
        self.verdict(stage.misses_the_file(&future).await.map(|()| shown), &own, stage.misses_the_file(&now))
            .await
    }

    /// The check for an attempt with the flags `own`. A successful attempt says what it has shown.
    pub(crate) async fn verdict(
        &self,
        tried: Result<&str, Trouble>,
        own: &[impl AsRef<str>],
        control: impl Future<Output = Attempt>,
    ) -> RehearsalCheck {
        let check = match tried {
            Ok(shown) => passed(self.name, shown),
            Err(trouble) => judge(self.name, trouble, &self.suspects(own), control).await,
        };
        RehearsalCheck { changes: self.changes.clone(), ..check }
    }

    fn suspects(&self, own: &[impl AsRef<str>]) -> Suspects {
        let (mut suspects, path) = (Suspects::default(), static_pod::path(self.name));
        suspects.add_own_flags(own);
        for flag in flags::parse(&self.future.command) {
            let is_configured = self.configured.contains(&format!("--{}", flag.name));
            suspects.add_flag(&flag, if is_configured { kubeadm_config::NAME } else { &path });
        }
        suspects
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_gets_the_values_of_its_variables() {
        let manifest = "spec: {containers: [{name: etcd, image: etcd, command: [etcd, '--a=$(B)/$$(A)/$(C)/$'], \
                        env: [{name: A, value: '1'}, {name: B, value: '$(A)$(A)'}]}]}";
        let pod = StaticPod::parse(ETCD, manifest.as_bytes()).unwrap();
        assert_eq!(program(&pod, &["other"]).argv, ["etcd", "--a=11/$(A)/$(C)/$"]);
    }
}
