//! Checks the add-ons that kubeadm will write: `CoreDNS` and kube-proxy.

use liftlock_agent_host::objects::{Applied, ObjectName};
use liftlock_agent_host::sandbox::{Mount, Program};
use liftlock_agent_node::kubeadm_addons::{ADDONS, Addon, Installed, KUBE_PROXY};
use liftlock_agent_node::static_pod::StaticPod;
use liftlock_agent_node::yaml;
use liftlock_proto::argv;
use liftlock_proto::v1::{RehearsalCheck, RehearsalVerdict, SettingChange};
use serde_json::{Value, json};

use crate::changes;
use crate::complaint::Suspects;
use crate::kubeadm::{Files, Rendered};
use crate::stage::{
    Attempt, Stage, Trouble, in_sandbox, judge, on_node, passed, unless_hindered, with_flags,
};

const ADD_ONS: &str = "add-ons";

/// kubeadm replaces the objects of these kinds. It merges the others, or only creates them.
const REPLACED: [&str; 3] = ["Deployment", "DaemonSet", "Service"];

/// The key of kube-proxy's configuration in its `ConfigMap`.
const PROXY_FILE: &str = "config.conf";

/// Leaves out the add-ons that kubeadm will not write.
pub(crate) async fn check(stage: &Stage<'_>, rendered: &Rendered) -> Vec<RehearsalCheck> {
    stage.announce("the add-ons");
    let mut checks = Vec::new();
    let check = unless_hindered(ADD_ONS, try_check(stage, rendered, &mut checks).await);
    [checks, vec![check]].concat()
}

/// Adds the check of kube-proxy's program to `others`.
async fn try_check(
    stage: &Stage<'_>,
    rendered: &Rendered,
    others: &mut Vec<RehearsalCheck>,
) -> Attempt<RehearsalCheck> {
    let (mut accepted, mut changes, mut rejected) = (Vec::new(), Vec::new(), Vec::new());
    for addon in ADDONS.iter().filter(|addon| !rendered.cluster.disables(addon.name)) {
        let Installed::ByKubeadm(now) = addon.installed(stage.host).await? else { continue };
        let objects = objects_of(stage, &rendered.future, addon).await?;
        if addon.name == KUBE_PROXY.name && !objects.is_empty() {
            others.push(unless_hindered(addon.name, check_kube_proxy(stage, &objects).await));
        }
        for (name, answer) in dry_run(stage, &objects).await? {
            match answer {
                Applied::Is(future) if name == addon.workload().1 => {
                    let baseline = baseline(stage, rendered, addon).await.unwrap_or_default();
                    changes.extend(changes_of_pods(addon.name, &now, &future, baseline.as_ref()));
                }
                Applied::Is(_) | Applied::Refused { code: 404, .. } => {}
                Applied::Refused { why, .. } => {
                    rejected.push(format!("the API server rejects the {name}: {why}"));
                }
            }
            accepted.push(name.to_string());
        }
    }
    let check = match (rejected.into_iter().next(), accepted.join(", ")) {
        (Some(why), _) => RehearsalCheck::new(ADD_ONS, RehearsalVerdict::Refused, why),
        (None, none) if none.is_empty() => passed(ADD_ONS, "kubeadm writes none"),
        (None, names) => passed(ADD_ONS, format!("a dry run accepts {names}")),
    };
    Ok(RehearsalCheck { changes, ..check })
}

/// The workload as today's kubeadm would write it, with the API server's defaults.
async fn baseline(stage: &Stage<'_>, rendered: &Rendered, addon: &Addon) -> Attempt<Option<Value>> {
    let Some(files) = rendered.current_baseline() else { return Ok(None) };
    let answers = dry_run(stage, &objects_of(stage, files, addon).await?).await?;
    Ok(answers.into_iter().find_map(|(name, answer)| match answer {
        Applied::Is(workload) if name == addon.workload().1 => Some(workload),
        _ => None,
    }))
}

/// Compares only the pods' specification: kubeadm keeps the number of replicas, and other programs
/// write labels and annotations.
fn changes_of_pods(name: &str, now: &Value, future: &Value, baseline: Option<&Value>) -> Vec<SettingChange> {
    let pod = |workload: &Value| json!({"metadata": {"name": name}, "spec": workload.pointer("/spec/template/spec")});
    let named =
        |change: SettingChange| SettingChange { setting: format!("{name}/{}", change.setting), ..change };
    changes::between(&pod(now), &pod(future), baseline.map(pod).as_ref()).into_iter().map(named).collect()
}

async fn objects_of(stage: &Stage<'_>, files: &Files, addon: &Addon) -> Attempt<Vec<Value>> {
    let print = argv::kubeadm_print_addon(&files.kubeadm, addon.name, files.configuration.as_str());
    Ok(addon.printed_objects(&stage.succeeds(&on_node(print)).await?)?)
}

/// Asks the real API server, because the cluster's admission rules and webhooks decide.
async fn dry_run(stage: &Stage<'_>, objects: &[Value]) -> Attempt<Vec<(ObjectName, Applied)>> {
    let (api, mut answers) = (&stage.host.objects, Vec::new());
    for object in objects {
        let text = |pointer| object.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned();
        let name = ObjectName {
            api_version: text("/apiVersion"),
            kind: text("/kind"),
            namespace: text("/metadata/namespace"),
            name: text("/metadata/name"),
        };
        if !REPLACED.contains(&name.kind.as_str()) {
            continue;
        }
        let resource = api.resource(&name.api_version, &name.kind).await?;
        let resource = resource
            .ok_or_else(|| Trouble::Hindered(format!("today's API server cannot take the {name}")))?;
        let mut object = object.clone();
        // kubeadm's template has a version that no object ever has, and kubeadm clears it.
        object
            .get_mut("metadata")
            .and_then(Value::as_object_mut)
            .map(|metadata| metadata.remove("resourceVersion"));
        let answer = api.try_replace(&resource, &name, &object).await?;
        answers.push((name, answer));
    }
    Ok(answers)
}

/// With `--write-config-to`, kube-proxy validates its configuration and ends.
async fn check_kube_proxy(stage: &Stage<'_>, objects: &[Value]) -> Attempt<RehearsalCheck> {
    let name = KUBE_PROXY.name;
    let found = |pointer: &str| {
        let found = objects.iter().find_map(|object| object.pointer(pointer));
        found.ok_or_else(|| Trouble::Hindered(format!("kubeadm has printed no {pointer} for {name}")))
    };
    let pod = StaticPod::parse(name, found("/spec/template")?.to_string().as_bytes())?;
    let (text, copy) =
        (found(&format!("/data/{PROXY_FILE}"))?.as_str().unwrap_or_default(), in_sandbox(PROXY_FILE));
    stage.sandbox.append(&copy, text.as_bytes()).await?;
    let with = |own: &[&str]| Program {
        argv: with_flags(&pod.command, own),
        image: Some(pod.image.clone()),
        mounts: Vec::from_iter(pod.flag("config").map(|to| Mount { from: copy.clone(), to: to.into() })),
        ..Program::default()
    };
    let own = ["write-config-to=/dev/null", "config"];
    let Err(trouble) = stage.succeeds(&with(&own[..1])).await else {
        return Ok(passed(name, "accepts its settings"));
    };
    let (mut suspects, source) = (Suspects::default(), "the ConfigMap kube-proxy");
    suspects.add_own_flags(&own);
    suspects.add_fields(&yaml::parse(source, text.as_bytes())?, "", source);
    Ok(judge(name, trouble, &suspects, async { stage.succeeds(&with(&own)).await.map(drop) }).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    // Invariant: REHEARSE-4
    #[test]
    fn edit_of_the_pods_is_lost_but_a_change_by_kubeadm_is_not() {
        let workload = |replicas: u8, image: &str, class: &str| {
            let spec =
                json!({"priorityClassName": class, "containers": [{"name": "coredns", "image": image}]});
            json!({"spec": {"replicas": replicas, "template": {"spec": spec}}})
        };
        let (now, baseline) = (workload(9, "dns:1", "own"), workload(2, "dns:1", "critical"));
        let found = changes_of_pods("coredns", &now, &workload(2, "dns:2", "critical"), Some(&baseline));
        let found = found.iter().map(|change| (change.setting.as_str(), change.lost)).collect::<Vec<_>>();
        assert_eq!(found, [("coredns/spec.priorityClassName", true), ("coredns/image", false)]);
    }
}
