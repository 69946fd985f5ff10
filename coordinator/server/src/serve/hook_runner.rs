//! Calls hooks. A hook is a command or a URL. Commands can come only from the coordinator's own
//! configuration. URLs can also come from `UpgradePlan` documents, if the configuration allows
//! them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use http::uri::Scheme;
use http::{Method, Request, StatusCode};
use liftlock_core::rollout::hook_urls::HookUrls;
use liftlock_core::rollout::hooks::{Target, origin};
use liftlock_identity::files::{self, FileError};
use liftlock_keeper::{HookOrder, Keeper, KeeperError, RECHECK_INTERVAL};
use liftlock_proto::lists::optional_list;
use liftlock_proto::node_hooks::check_name;
use liftlock_proto::plan::PlannedNode;
use liftlock_proto::strategy::Part;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::{Child, Command};
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use super::hook_socket;
use super::leftovers::{self, LeftoverError};
use crate::blocking::blocking;
use liftlock_https::{HttpsError, address, bearer, client, refusal};

/// The `PATH` of a hook's command.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// How many bytes are kept from the end of a hook command's output. The limit applies to stdout and
/// stderr separately.
const TAIL: usize = 2000;

/// An error message shows at most this many lines from the end of a command's output.
const LINES: usize = 10;

/// The time to wait for more output after a command has ended. The wait needs a limit because a
/// background process of the command can keep the output pipe open.
const OUTPUT_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// The coordinator's hook settings. They say which hooks are allowed in `UpgradePlan` documents,
/// and which process runs hook commands.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Hooks {
    pub(super) targets: HookTargets,
    pub(super) urls: HookUrls,
    /// The socket of a service that runs hook commands as another user. `None` if the coordinator
    /// runs them itself.
    pub(super) socket: Option<PathBuf>,
}

/// One run of a hook's command.
#[derive(Debug, Serialize, Deserialize)]
struct Invocation {
    argv: Vec<String>,
    variables: BTreeMap<String, String>,
    limit: Duration,
    /// The id of the call.
    id: String,
    /// True if the same hook call was made before. Processes from that earlier attempt may still be
    /// running.
    is_repeated: bool,
}

/// The hooks that `UpgradePlan` documents may use, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub(super) struct HookTargets(BTreeMap<String, HookTarget>);

/// A hook: a command or a URL.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
struct HookTarget {
    /// The absolute path of a program, and its arguments. No shell interprets them.
    #[serde(deserialize_with = "optional_list")]
    command: Option<Vec<String>>,
    /// The URL to which the coordinator sends a POST request.
    url: Option<String>,
    /// The file with the bearer token for the URL. It is read for every request.
    bearer_token_file: Option<PathBuf>,
    /// The file with the CAs that the coordinator trusts when it connects to `url`. If this is not
    /// set, the coordinator uses the system's trust store.
    ca_file: Option<PathBuf>,
}

/// Why a hook failed. The error message never shows a token, and it shows only the host part of a
/// URL.
#[derive(Debug, thiserror::Error)]
pub(super) enum HookError {
    #[error(
        "the coordinator's configuration no longer has [hooks.{0}]. Hint: Add this section again, and run \
         `systemctl restart liftlock`"
    )]
    Unknown(String),
    #[error("{0}")]
    Distrusted(String),
    /// The hook service, which runs hook commands as another user, returned an error or did not
    /// answer. The text gives the reason.
    #[error("{0}")]
    Elsewhere(String),
    #[error("the URL of the hook is invalid. Cause: {0}")]
    Address(String),
    #[error("`{}` cannot be started. Cause: {source}", argv.join(" "))]
    Start { argv: Vec<String>, source: io::Error },
    #[error("`{}` has started, but its exit status cannot be read. Cause: {source}", argv.join(" "))]
    Wait { argv: Vec<String>, source: io::Error },
    #[error("`{}` ended with {status}{}", argv.join(" "), output_suffix(.output))]
    Ended { argv: Vec<String>, status: ExitStatus, output: String },
    #[error("`{}` did not end within {} s and was killed{}", argv.join(" "), limit.as_secs(), output_suffix(.output))]
    Slow { argv: Vec<String>, limit: Duration, output: String },
    #[error("the request to {} failed. Cause: {source}", origin(.url))]
    Https { url: String, source: HttpsError },
    #[error("{} answered {status} instead of 2xx: {body}", origin(.url))]
    Status { url: String, status: StatusCode, body: String },
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Left(#[from] LeftoverError),
}

fn output_suffix(output: &str) -> String {
    if output.is_empty() { String::new() } else { format!(". Command's last output: {output}") }
}

impl HookTargets {
    /// Checks the hooks that are defined in `file`. Fails if a hook is invalid. Also fails if
    /// `file` defines any hook and is writable by other users.
    pub(super) fn checked(self, file: &Path) -> Result<Self, String> {
        if !self.0.is_empty()
            && let Some(why) = files::untrusted_reason(file).map_err(|error| error.to_string())?
        {
            return Err(format!("refusing to use the hooks in this configuration. Cause: {why}"));
        }
        for (name, target) in &self.0 {
            check_name(name).map_err(|why| why.to_string())?;
            target.check().map_err(|why| format!("in [hooks.{name}], {why}"))?;
        }
        Ok(self)
    }

    /// The names of the hooks that `UpgradePlan` documents may use.
    pub(super) fn names(&self) -> BTreeSet<String> {
        self.0.keys().cloned().collect()
    }
}

impl Hooks {
    async fn call(&self, order: &HookOrder) -> Result<(), HookError> {
        match &order.call.hook.target {
            Target::Url(url) => {
                // Check the URL again, because the configuration of allowed URLs may have changed
                // since the rollout started.
                self.urls.check(url).map_err(HookError::Distrusted)?;
                send_request(&HookTarget { url: Some(url.clone()), ..HookTarget::default() }, order).await
            }
            Target::Name(name) => match self.targets.0.get(name) {
                Some(HookTarget { command: Some(argv), .. }) => {
                    let invocation = Invocation {
                        argv: argv.clone(),
                        variables: variables(order)
                            .into_iter()
                            .map(|(name, value)| (name.to_owned(), value))
                            .collect(),
                        limit: order.limit(),
                        id: order.id.clone(),
                        is_repeated: order.call.last.is_some(),
                    };
                    match &self.socket {
                        Some(socket) => {
                            hook_socket::call(socket, &invocation).await.map_err(HookError::Elsewhere)
                        }
                        None => run(&invocation).await,
                    }
                }
                Some(target) => send_request(target, order).await,
                None => Err(HookError::Unknown(name.clone())),
            },
        }
    }
}

impl HookTarget {
    fn check(&self) -> Result<(), String> {
        match (&self.command, &self.url) {
            (Some(argv), None) => {
                if self.bearer_token_file.is_some() || self.ca_file.is_some() {
                    return Err(
                        "the settings `bearer-token-file` and `ca-file` work only with `url`, not with \
                         `command`. Hint: Remove these settings"
                            .to_owned(),
                    );
                }
                let program = argv.first().map_or_default(String::as_str);
                if !Path::new(program).is_absolute() {
                    return Err(format!(
                        "`command` must start with the absolute path of a program, not {program:?}. \
                         Note: The command is not run in a shell"
                    ));
                }
                Ok(())
            }
            (None, Some(url)) => {
                let uri = address(url).map_err(|why| format!("`url` is invalid. Cause: {why}"))?;
                if self.bearer_token_file.is_some() && uri.scheme() != Some(&Scheme::HTTPS) {
                    return Err(
                        "the token from `bearer-token-file` would be sent unencrypted. Hint: Start the URL \
                         with https://, or remove `bearer-token-file`"
                            .to_owned(),
                    );
                }
                Ok(())
            }
            _ => Err("the hook must have exactly one of `command` and `url`".to_owned()),
        }
    }
}

/// Returns what the plan does to the hook's node. For example, the plan may
/// remove the node from the cluster. `None` if the hook does not run for a node of the plan.
fn part(order: &HookOrder) -> Option<Part> {
    let node = order.call.moment.node()?;
    order.plan.nodes.iter().find(|planned| planned.name == *node).map(PlannedNode::part)
}

/// The environment variables for the command of a hook.
fn variables(order: &HookOrder) -> Vec<(&'static str, String)> {
    let HookOrder { call, plan, outcome, .. } = order;
    let mut variables = vec![
        ("PATH", PATH.to_owned()),
        (leftovers::CALL, order.id.clone()),
        ("LIFTLOCK_HOOK", call.hook.target.to_string()),
        ("LIFTLOCK_MOMENT", call.moment.name().to_owned()),
        ("LIFTLOCK_PLAN", plan.id.to_string()),
        ("LIFTLOCK_FROM_VERSION", plan.from_version.to_string()),
        ("LIFTLOCK_TO_VERSION", plan.to_version.to_string()),
    ];
    variables.extend(call.moment.node().map(|node| ("LIFTLOCK_NODE", node.to_string())));
    variables.extend(part(order).map(|part| ("LIFTLOCK_PART", part.name().to_owned())));
    variables.extend(call.moment.pool().map(|pool| ("LIFTLOCK_POOL", pool.to_owned())));
    variables.extend(outcome.map(|outcome| ("LIFTLOCK_OUTCOME", outcome.to_owned())));
    variables
}

#[expect(
    clippy::disallowed_methods,
    reason = "this function runs hooks, and their commands come only from the coordinator's own \
        configuration"
)]
async fn run(invocation: &Invocation) -> Result<(), HookError> {
    let Invocation { argv, variables, limit, id, is_repeated } = invocation;
    let owned = || argv.clone();
    let (program, arguments) =
        argv.split_first().map_or(("", &[][..]), |(first, rest)| (first.as_str(), rest));
    if let Some(why) = files::untrusted_reason(Path::new(program))? {
        return Err(HookError::Distrusted(why));
    }
    if *is_repeated {
        let id = id.clone();
        blocking(move || leftovers::end(&id)).await?;
    }
    let child = Command::new(program)
        .args(arguments)
        .env_clear()
        .envs(variables)
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true)
        .spawn();
    let mut child = child.map_err(|source| HookError::Start { argv: owned(), source })?;
    let (out, err) = (child.stdout.take(), child.stderr.take());
    let (mut out_tail, mut err_tail) = (VecDeque::new(), VecDeque::new());
    let ended = {
        let reading = pin!(async { tokio::join!(tail(out, &mut out_tail), tail(err, &mut err_tail)) });
        match select(pin!(end(&mut child, *limit)), reading).await {
            Either::Left((ended, reading)) => {
                let _ = timeout(OUTPUT_GRACE_PERIOD, reading).await;
                ended
            }
            Either::Right((_, end)) => end.await,
        }
    };
    let text = |bytes: VecDeque<u8>| String::from_utf8_lossy(&Vec::from(bytes)).into_owned();
    let output = last_lines(&[text(out_tail), text(err_tail)].join("\n"));
    match ended {
        Ok(Ok(status)) if status.success() => Ok(()),
        Ok(Ok(status)) => Err(HookError::Ended { argv: owned(), status, output }),
        Ok(Err(source)) => Err(HookError::Wait { argv: owned(), source }),
        Err(_) => Err(HookError::Slow { argv: owned(), limit: *limit, output }),
    }
}

/// Waits until the command has ended. Kills it after the time limit.
async fn end(child: &mut Child, limit: Duration) -> Result<io::Result<ExitStatus>, Elapsed> {
    let group = child.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw);
    let ended = timeout(limit, child.wait()).await;
    if ended.is_err() {
        // Kill the command's whole process group, because the command can have children.
        let _ = group.map(|group| killpg(group, Signal::SIGKILL));
        let _ = child.wait().await;
    }
    ended
}

/// Reads an output stream of a command and keeps only its last bytes.
async fn tail(stream: Option<impl AsyncRead + Unpin>, kept: &mut VecDeque<u8>) {
    let Some(mut stream) = stream else { return };
    let mut buffer = vec![0; 4096];
    while let Ok(read) = stream.read(&mut buffer).await {
        if read == 0 {
            break;
        }
        kept.extend(buffer.iter().take(read));
        kept.drain(..kept.len().saturating_sub(TAIL));
    }
}

/// The last [`LINES`] non-blank lines of a text.
fn last_lines(text: &str) -> String {
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    lines.get(lines.len().saturating_sub(LINES)..).unwrap_or_default().join("\n")
}

async fn send_request(target: &HookTarget, order: &HookOrder) -> Result<(), HookError> {
    let url = target.url.clone().unwrap_or_default();
    let failed = |source| HookError::Https { url: url.clone(), source };
    let HookOrder { call, plan, outcome, .. } = order;
    let body = json!({
        "hook": call.hook.target.to_string(),
        "moment": call.moment.name(),
        "plan": plan.id,
        "node": call.moment.node(),
        "part": part(order),
        "pool": call.moment.pool(),
        "fromVersion": plan.from_version,
        "toVersion": plan.to_version,
        "outcome": outcome,
    });
    let mut request = Request::new(body.to_string());
    *request.method_mut() = Method::POST;
    *request.uri_mut() = address(&url).map_err(HookError::Address)?;
    request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    if let Some(file) = &target.bearer_token_file {
        request.headers_mut().insert(AUTHORIZATION, bearer(file).map_err(failed)?);
    }
    let client = client(request.uri(), target.ca_file.as_deref()).map_err(failed)?;
    match refusal(&client, request, order.limit()).await.map_err(failed)? {
        None => Ok(()),
        Some((status, body)) => Err(HookError::Status { url, status, body }),
    }
}

/// Calls the hooks that are due, one after the other.
pub(super) async fn call(keeper: Arc<Keeper>, hooks: Hooks) {
    let mut changes = keeper.changes();
    loop {
        if let Some(order) = keeper.wanted_hook() {
            match call_one(&keeper, &hooks, order).await {
                Ok(()) => continue,
                Err(error) => {
                    tracing::error!(%error, "cannot record the start or the end of a hook call in the database");
                }
            }
        }
        // Wait until the keeper reports a change, but no longer than `RECHECK_INTERVAL`. This limit
        // is needed for failed hooks: the keeper does not signal that a retry is due.
        let _ = timeout(RECHECK_INTERVAL, changes.changed()).await;
    }
}

async fn call_one(keeper: &Arc<Keeper>, hooks: &Hooks, order: HookOrder) -> Result<(), KeeperError> {
    let begins = {
        let (keeper, order) = (Arc::clone(keeper), order.clone());
        blocking(move || keeper.hook_begins(&order)).await
    };
    if !begins? {
        return Ok(());
    }
    tracing::info!("calling {}", order.call);
    let failure = hooks.call(&order).await.err().map(|error| error.to_string());
    if let Some(failure) = &failure {
        tracing::warn!("{} failed. Cause: {failure}", order.call);
    }
    let keeper = Arc::clone(keeper);
    blocking(move || keeper.hook_ended(&order, failure.as_deref())).await
}

/// `liftlock run-hook`: runs the hook command that the coordinator sends. If the coordinator closes
/// the connection, the command is killed, but its child processes keep running. These child
/// processes are killed when the coordinator calls the hook again.
pub async fn run_hook() -> io::Result<()> {
    hook_socket::serve(hook_socket::of_standard_input()?, run).await
}

#[cfg(test)]
mod tests;
