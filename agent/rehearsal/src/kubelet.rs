//! Starts the target's kubelet with its future flags and configuration. It gets a kubeconfig that
//! does not exist, so it ends before it looks at pods, cgroups or the container runtime.

use camino::Utf8PathBuf;
use liftlock_agent_node::edits::KUBELET_CONFIGURATION;
use liftlock_agent_node::kubelet::{Settings, flags_in_environment_file};
use liftlock_agent_node::{flags, yaml};
use liftlock_proto::rehearsal::KUBELET;
use liftlock_proto::v1::RehearsalCheck;
use serde_json::Value;

use crate::changes;
use crate::complaint::Suspects;
use crate::kubeadm::{Rendered, unpacked};
use crate::stage::{
    Attempt, NO_FILE, Stage, Trouble, in_sandbox, judge, on_node, passed, unless_hindered, with_flags,
};

/// The file in which kubeadm keeps flags of the kubelet.
const KUBEADM_FLAGS: &str = "kubeadm-flags.env";

pub(crate) async fn check(stage: &Stage<'_>, rendered: &Rendered) -> RehearsalCheck {
    stage.announce(KUBELET);
    unless_hindered(KUBELET, try_check(stage, rendered).await)
}

async fn try_check(stage: &Stage<'_>, rendered: &Rendered) -> Attempt<RehearsalCheck> {
    let (now, settings) = (Settings::now(stage.host).await?, Settings::after_upgrade(stage.host).await?);
    if now.command.is_empty() {
        return Err(Trouble::Hindered("systemd has no unit kubelet.service".to_owned()));
    }
    let kubelet = unpacked(stage, KUBELET, rendered.version).await?;
    // The real kubelet may exit if another process opens its lock file.
    let mut own =
        ["bootstrap-kubeconfig", "lock-file", "exit-on-lock-contention"].map(str::to_owned).to_vec();
    own.extend([format!("kubeconfig={NO_FILE}"), format!("cert-dir={}", copy_of_keys(stage, &now).await?)]);
    let [today, bare] =
        [&now.command, &vec![kubelet.clone()]].map(|command| on_node(with_flags(command, &own)));

    let (mut suspects, mut changes) = (Suspects::default(), Vec::new());
    suspects.add_own_flags(&own);
    settings.layers.iter().for_each(|layer| suspects.add_fields(&layer.fields, "", layer.source.as_str()));
    settings.flags().for_each(|(flag, file)| suspects.add_flag(&flag, file.as_str()));
    if let Some(present) = now.layers.first().filter(|layer| layer.source == KUBELET_CONFIGURATION)
        && !rendered.goes_back
    {
        let (text, copy) = (rendered.future.read(stage, "config.yaml").await?, in_sandbox("kubelet.yaml"));
        let text =
            text.ok_or_else(|| Trouble::Hindered("kubeadm has rendered no configuration".to_owned()))?;
        let future: Value = yaml::parse(KUBELET_CONFIGURATION, text.as_bytes())?;
        changes = changes::between(&present.fields, &future, None);
        stage.sandbox.append(&copy, text.as_bytes()).await?;
        suspects.rename(copy.as_str(), KUBELET_CONFIGURATION);
        own.push(format!("config={copy}"));
    }
    let mut command = with_flags(&without_obsolete_flags(stage, rendered, &now).await?, &own);
    command.splice(..1, [kubelet]);

    let check = match stage.misses_the_file(&on_node(command)).await {
        Ok(()) => passed(KUBELET, "accepts its settings"),
        // Today's kubelet may not have read its files since a bad edit, and would fail too.
        Err(trouble) => {
            let control = async {
                if stage.misses_the_file(&today).await.is_ok() {
                    Ok(())
                } else {
                    stage.misses_the_file(&bare).await
                }
            };
            judge(KUBELET, trouble, &suspects, control).await
        }
    };
    Ok(RehearsalCheck { changes, ..check })
}

/// Returns a folder that the kubelet may write to, with the node's serving certificate if it has one.
/// Otherwise the kubelet first generates RSA keys, which takes most of its time.
async fn copy_of_keys(stage: &Stage<'_>, now: &Settings) -> Attempt<Utf8PathBuf> {
    let (host, copy) = (stage.host, in_sandbox("kubelet-pki"));
    let folder = host.layout.at(now.flag("cert-dir").unwrap_or("/var/lib/kubelet/pki"));
    let read = async |name| Some((name, host.files.read(&folder.join(name)).await.ok()??));
    // The kubelet refuses one of these files without the other.
    if let Some(pair) = read("kubelet.crt").await.zip(read("kubelet.key").await) {
        for (name, bytes) in <[_; 2]>::from(pair) {
            stage.sandbox.append(&copy.join(name), &bytes).await?;
        }
    }
    Ok(copy)
}

/// The upgrade removes those flags from kubeadm's file that today's kubeadm still writes, but the
/// target's does not.
async fn without_obsolete_flags(
    stage: &Stage<'_>,
    rendered: &Rendered,
    now: &Settings,
) -> Attempt<Vec<String>> {
    let Some(baseline) = &rendered.baseline else {
        return Err(Trouble::Hindered(
            "the installed kubeadm cannot render its files for comparison".to_owned(),
        ));
    };
    let mut written = Vec::new();
    for files in [baseline, &rendered.future] {
        written.push(flags_in_environment_file(&files.read(stage, KUBEADM_FLAGS).await?.unwrap_or_default()));
    }
    let is_obsolete = |name: &String| written.iter().map(|flags| flags.contains(name)).eq([true, false]);
    let obsolete =
        now.flags().filter(|(flag, file)| file.ends_with(KUBEADM_FLAGS) && is_obsolete(&flag.name));
    let obsolete: Vec<_> = obsolete.map(|(flag, _)| flag).collect();
    Ok(flags::without(&now.command, |flag| obsolete.contains(flag)))
}
