//! Starts the target's etcd and API server, on the first control plane with a copy of the data.

use liftlock_agent_host::Host;
use liftlock_agent_host::sandbox::{Process, Program};
use liftlock_agent_node::static_pod::StaticPod;
use liftlock_agent_node::yaml;
use liftlock_proto::rehearsal::STORED_OBJECTS;
use liftlock_proto::v1::RehearsalCheck;
use serde_json::Value;

use crate::etcd_copy::{self, ALONE, DATA, HEALTH, SERVERS_MEMORY, with_data};
use crate::stage::{Attempt, Stage, Trouble, not_rehearsed, too_little_memory};
use crate::static_pods::{Component, ETCD, program};
use crate::{external_etcd, stored_objects};

/// The address of the API server in the sandbox.
pub(crate) const API: &str = "https://127.0.0.1:6443";

/// The webhooks cannot be reached, and could keep the server from creating its new roles.
const WEBHOOKS: [&str; 2] = ["MutatingAdmissionWebhook", "ValidatingAdmissionWebhook"];

/// These could refuse the copies of workloads that show which fields an earlier server drops.
const RULES_FOR_NEW_OBJECTS: [&str; 2] = ["ResourceQuota", "ValidatingAdmissionPolicy"];

/// Checks both servers. `etcd` is `None` if it is external. With `on_data`, also reads all objects.
pub(crate) async fn check(
    stage: &Stage<'_>,
    etcd: Option<&Component>,
    api_server: &Component,
    on_data: bool,
) -> Vec<RehearsalCheck> {
    let mut checks = Vec::new();
    let data = match etcd {
        _ if stage.memory < SERVERS_MEMORY => {
            let why = too_little_memory(SERVERS_MEMORY, stage.memory);
            checks.extend(etcd.map(|_| not_rehearsed(ETCD, &why)));
            Err(why)
        }
        None => external_etcd::start(stage, on_data).await.map_err(Trouble::into_reason),
        Some(etcd) => {
            let (check, data) = check_etcd(stage, etcd, on_data).await;
            checks.push(check);
            data
        }
    };
    let objects = match data {
        Ok(data) => {
            let url = etcd.map_or(external_etcd::URL, |_| "https://127.0.0.1:2379");
            let (check, objects) = check_api_server(stage, api_server, url, data).await;
            checks.push(check);
            objects
        }
        Err(why) => {
            checks.push(api_server.check_up_to(stage, "tls-cert-file", &[], "accepts its flags").await);
            not_rehearsed(STORED_OBJECTS, why)
        }
    };
    checks.extend(on_data.then_some(objects));
    checks
}

/// Whether the running etcd has the cluster's data, or why not.
type Data = Result<(), String>;

/// Returns an error beside the check unless the target's etcd runs afterwards.
async fn check_etcd(
    stage: &Stage<'_>,
    etcd: &Component,
    on_data: bool,
) -> (RehearsalCheck, Result<Data, String>) {
    stage.announce(ETCD);
    let data =
        if on_data { copy_data(stage, etcd).await.map_err(Trouble::into_reason) } else { Err(String::new()) };
    let start = async |pod: &StaticPod, folder: &str| {
        let data_dir = format!("data-dir={DATA}/{folder}");
        let program = with_data(program(pod, &[&ALONE[..], &[&data_dir]].concat()));
        stage.is_ready(stage.sandbox.start(&program).await?, HEALTH, "/health").await
    };
    let tried = start(&etcd.future, if data.is_ok() { "copy" } else { "empty" }).await;
    let runs = tried.is_ok();
    let shown = if data.is_ok() { "starts on a copy of the data" } else { "starts with its settings" };
    let check = etcd.verdict(tried.map(|()| shown), &ALONE, start(&etcd.now, "control")).await;
    (check, if runs { Ok(data) } else { Err("etcd has not started".to_owned()) })
}

/// Restores a snapshot of the node's etcd into the folder `copy`.
async fn copy_data(stage: &Stage<'_>, etcd: &Component) -> Attempt {
    // Today's tool writes the format that the target's etcd will find. Some images lack one tool.
    let tools =
        [(&etcd.now, "etcdutl"), (&etcd.future, "etcdutl"), (&etcd.now, "etcdctl")].map(|(pod, tool)| {
            let (argv, image) = (etcd_copy::restore(tool, DATA), Some(pod.image.clone()));
            with_data(Program { argv, image, ..Program::default() })
        });
    etcd_copy::make(stage, &tools).await
}

/// Returns the checks of the server and of the stored objects.
async fn check_api_server(
    stage: &Stage<'_>,
    server: &Component,
    etcd_url: &str,
    data: Data,
) -> (RehearsalCheck, RehearsalCheck) {
    stage.announce(server.name);
    let mut own = own_flags(server);
    own.push(format!("etcd-servers={etcd_url}"));
    let data = if uses_kms(stage.host, &server.future).await {
        own.extend(["encryption-provider-config", "etcd-prefix=/liftlock-empty"].map(str::to_owned));
        Err("they are encrypted with a KMS plug-in, which the sandbox cannot reach".to_owned())
    } else {
        data
    };
    let start =
        async |pod: &StaticPod| -> Attempt<Process> { Ok(stage.sandbox.start(&program(pod, &own)).await?) };
    let ready = async |process: Attempt<Process>| stage.is_ready(process?, API, "/readyz").await;
    let process = start(&server.future).await;
    let tried = ready(process.clone()).await;
    let shown = if data.is_ok() { "starts on a copy of the data" } else { "starts with its settings" };
    // An object that cannot be read keeps a server from becoming ready, but not from answering.
    let objects = match (data, process, &tried) {
        (Err(why), ..) => not_rehearsed(STORED_OBJECTS, why),
        (_, Err(_), _) | (.., Err(Trouble::Exited(_))) => {
            not_rehearsed(STORED_OBJECTS, "the API server has not started")
        }
        (Ok(()), Ok(_), _) => stored_objects::check(stage, server.goes_back()).await,
    };
    let control = async { ready(start(&server.now).await).await };
    (server.verdict(tried.map(|()| shown), &own, control).await, objects)
}

/// What an API server needs to run in the sandbox. Without its cache, it needs far less memory.
fn own_flags(server: &Component) -> Vec<String> {
    let pod = &server.future;
    let mut off = WEBHOOKS.to_vec();
    if server.goes_back() {
        off.extend(RULES_FOR_NEW_OBJECTS);
    }
    let plugins = |flag: &str| -> Vec<&str> {
        let lists = pod.flags().filter(|(name, _)| name == flag).filter_map(|(_, value)| value);
        lists.flat_map(|list| list.split(',')).filter(|plugin| !off.contains(plugin)).collect()
    };
    let disabled = [plugins("disable-admission-plugins"), off.clone()].concat();
    let mut own = vec![
        format!("enable-admission-plugins={}", plugins("enable-admission-plugins").join(",")),
        format!("disable-admission-plugins={}", disabled.join(",")),
    ];
    own.extend(pod.flag("audit-log-path").map(|_| "audit-log-path=/liftlock-audit.log".to_owned()));
    let fixed = [
        "etcd-servers-overrides",
        "bind-address=127.0.0.1",
        "secure-port=6443",
        "watch-cache=false",
        "watch-cache-sizes",
    ];
    [own, fixed.map(str::to_owned).into()].concat()
}

/// Whether a KMS plug-in encrypts the objects of this API server. A file that cannot be read counts as
/// one without KMS, so that the server itself judges it.
pub async fn uses_kms(host: &Host, pod: &StaticPod) -> bool {
    let Some(path) = pod.flag("encryption-provider-config").and_then(|path| pod.on_host(path.into())) else {
        return false;
    };
    let text = host.files.read(&host.layout.at(path.as_str())).await.ok().flatten();
    let configuration: Value = yaml::parse(path.as_str(), &text.unwrap_or_default()).unwrap_or_default();
    let list = |value: &Value, field| value.get(field).and_then(Value::as_array).cloned().unwrap_or_default();
    let mut providers = list(&configuration, "resources").into_iter().flat_map(|one| list(&one, "providers"));
    providers.any(|provider| provider.get("kms").is_some())
}
