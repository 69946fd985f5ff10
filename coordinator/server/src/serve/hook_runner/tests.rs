use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::ExitStatusExt as _;

use liftlock_core::rollout::hooks::{Call, Hook, Moment, Run};
use liftlock_proto::plan::Role;
use liftlock_proto::step::Step;
use liftlock_testing::{assert_fails, planned};

use super::*;
use crate::testing::http::{answer, closed_port, http, https};

fn order(target: Target, moment: Moment, timeout_seconds: u32) -> HookOrder {
    let call = Call { moment, hook: Hook { target, timeout_seconds }, last: None };
    HookOrder {
        rollout: 1,
        id: "test".to_owned(),
        call,
        plan: Arc::new(liftlock_testing::plan(Vec::new()).into()),
        outcome: None,
    }
}

fn before_w1(target: Target) -> HookOrder {
    order(target, Moment::BeforeNode("w1".parse().unwrap()), 30)
}

/// Returns a configuration with a single hook, which runs `/bin/sh` with this script as its
/// argument.
///
/// The script is not written to an executable file, because executing that file could fail. Linux
/// refuses to execute a file that is open for writing. If another test started a child process
/// during the write, that child would inherit the open file.
fn program(folder: &Path, script: &str) -> Hooks {
    let path = folder.join("hook");
    files::write(&path, script).unwrap();
    command(["/bin/sh", path.to_str().unwrap(), "an argument; true"])
}

fn command<const N: usize>(argv: [&str; N]) -> Hooks {
    let command = Some(argv.map(ToOwned::to_owned).to_vec());
    only(HookTarget { command, ..HookTarget::default() })
}

/// Returns a configuration with this single hook.
fn only(target: HookTarget) -> Hooks {
    Hooks { targets: HookTargets([("hook".to_owned(), target)].into()), ..Hooks::default() }
}

/// Calls the hook of `order`, using a configuration that allows the hook's URL.
async fn call_allowed(order: &HookOrder) -> Result<(), HookError> {
    let Target::Url(url) = &order.call.hook.target else { panic!("the hook has no URL") };
    Hooks { urls: HookUrls::of([url]).unwrap(), ..Hooks::default() }.call(order).await
}

fn by_name() -> Target {
    Target::Name("hook".to_owned())
}

// Invariant: HOOK-4
/// The command gets only the variables that Liftlock sets for it.
#[tokio::test]
async fn hook_command_does_not_inherit_the_coordinators_environment() {
    let folder = tempfile::tempdir().unwrap();
    let seen = folder.path().join("seen");
    let hooks = program(folder.path(), &format!("env > {0}; echo \"$#:$1\" >> {0}", seen.display()));
    hooks.call(&before_w1(by_name())).await.unwrap();
    let seen = files::read(&seen).unwrap().unwrap();
    let mut names: Vec<&str> = seen.lines().filter_map(|line| Some(line.split_once('=')?.0)).collect();
    names.sort_unstable();
    let own = ["PWD", "OLDPWD", "SHLVL", "_"];
    names.retain(|name| !own.contains(name));
    assert_eq!(
        names,
        [
            "LIFTLOCK_CALL",
            "LIFTLOCK_FROM_VERSION",
            "LIFTLOCK_HOOK",
            "LIFTLOCK_MOMENT",
            "LIFTLOCK_NODE",
            "LIFTLOCK_PLAN",
            "LIFTLOCK_TO_VERSION",
            "PATH"
        ]
    );
    for line in [
        "LIFTLOCK_MOMENT=before-node",
        "LIFTLOCK_NODE=w1",
        "LIFTLOCK_TO_VERSION=v1.31.2",
        "1:an argument; true",
    ] {
        assert!(seen.lines().any(|seen| seen == line), "{line}: {seen}");
    }
}

#[tokio::test]
async fn hook_error_shows_the_exit_status_and_the_last_lines_of_output() {
    let folder = tempfile::tempdir().unwrap();
    let hooks = program(
        folder.path(),
        "for i in 1 2 3 4 5 6 7 8 9 10 11; do echo line $i; done; echo no >&2; exit 7",
    );
    let status = "hook an argument; true` ended with exit status: 7";
    let failed = hooks.call(&before_w1(by_name())).await;
    assert_fails(failed, &[status, "Command's last output: line 3\n", "line 11\nno"]);
    let unknown = Hooks::default().call(&before_w1(by_name())).await;
    assert_fails(unknown, &["no longer has [hooks.hook]"]);
}

#[tokio::test]
async fn timeout_kills_a_hook_and_its_child_processes() {
    let folder = tempfile::tempdir().unwrap();
    let hooks = program(folder.path(), "echo begun; sleep 600 & sleep 600; echo never");
    let failed = hooks.call(&order(by_name(), Moment::BeforePlan, 1)).await;
    assert_fails(failed, &["did not end within 1 s and was killed. Command's last output: begun"]);
}

/// The hook's background process keeps the output stream open. The output must still be reported.
#[tokio::test]
async fn hook_result_is_reported_even_if_the_hook_leaves_a_process_running() {
    let folder = tempfile::tempdir().unwrap();
    let hooks = program(folder.path(), "echo why; sleep 600 & echo $! > $0.left; exit 7");
    let failed = hooks.call(&before_w1(by_name())).await;
    let left = files::read(&folder.path().join("hook.left")).unwrap().unwrap();
    nix::sys::signal::kill(Pid::from_raw(left.trim().parse().unwrap()), Signal::SIGKILL).unwrap();
    assert_fails(failed, &["Command's last output: why"]);
}

// Invariant: HOOK-3
#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the test starts the command of an earlier coordinator")]
async fn leftover_processes_of_a_hook_are_killed_before_the_hook_is_called_again() {
    let folder = tempfile::tempdir().unwrap();
    let id = folder.path().display().to_string();
    let left = |id: &str| {
        let mut command = std::process::Command::new("/bin/sh");
        command.args(["-c", "sleep 600 & echo begun; wait"]).env(leftovers::CALL, id);
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        io::Read::read_exact(child.stdout.as_mut().unwrap(), &mut [0; 5]).unwrap();
        child
    };
    let (mut earlier, mut other) = (left(&id), left(&format!("{id}-another")));
    let hooks = program(folder.path(), "true");
    let again = |last| {
        let mut order = before_w1(by_name());
        (order.id, order.call.last) = (id.clone(), last);
        order
    };
    hooks.call(&again(None)).await.unwrap();
    assert!(earlier.try_wait().unwrap().is_none(), "a first call must not kill anything");
    let last = Run { target: by_name(), number: 1, at_ms: 0, failure: None, failures: 0 };
    hooks.call(&again(Some(last))).await.unwrap();
    assert_eq!(earlier.wait().unwrap().signal(), Some(9));
    let mut rest = String::new();
    io::Read::read_to_string(earlier.stdout.as_mut().unwrap(), &mut rest).unwrap();
    assert!(other.try_wait().unwrap().is_none(), "the process of another call must keep running");
    leftovers::end(&format!("{id}-another")).unwrap();
    assert_eq!(other.wait().unwrap().signal(), Some(9));
}

// Invariant: HOOK-4
#[tokio::test]
async fn hooks_that_other_users_can_change_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("hook");
    files::write(&path, "#!/bin/sh\n").unwrap();
    let hooks = command([path.to_str().unwrap()]);
    let config = folder.path().join("coordinator.toml");
    files::write(&config, "").unwrap();
    assert!(hooks.targets.clone().checked(&config).is_ok());
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o722)).unwrap();
    let failed = hooks.call(&before_w1(by_name())).await;
    assert_fails(failed, &["users other than root can change", "chmod go-w"]);
    std::fs::set_permissions(&config, std::fs::Permissions::from_mode(0o620)).unwrap();
    assert_fails(hooks.targets.checked(&config), &["users other than root can change"]);
    assert!(HookTargets::default().checked(&config).is_ok(), "a file without hooks runs nothing");
}

#[test]
fn invalid_hooks_in_the_coordinators_configuration_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let config = folder.path().join("coordinator.toml");
    files::write(&config, "").unwrap();
    let why = |text: &str| toml::from_str::<HookTargets>(text).unwrap().checked(&config).unwrap_err();
    for (text, part) in [
        (
            "[x]\ncommand = ['x']",
            "in [hooks.x], `command` must start with the absolute path of a program, not \"x\"",
        ),
        ("[x]\ncommand = []", "must start with the absolute path"),
        ("[x]\n", "exactly one of `command` and `url`"),
        ("[x]\ncommand = ['/x']\nurl = 'https://a/'", "exactly one of `command` and `url`"),
        ("[x]\ncommand = ['/x']\nca-file = '/y'", "work only with `url`"),
        ("[x]\nurl = 'ftp://a/s3cret'", "Use an https://"),
        ("[x]\nurl = 'https://me:s3cret@a/'", "without a user name"),
        (
            "[x]\nurl = 'http://a/s3cret'\nbearer-token-file = '/y'",
            "the token from `bearer-token-file` would be sent unencrypted",
        ),
        ("[X]\ncommand = ['/x']", "is not a hook name"),
    ] {
        let why = why(text);
        assert!(why.contains(part) && !why.contains("s3cret"), "{part}: {why}");
    }
    assert!(toml::from_str::<HookTargets>("[x]\nshell = true").is_err());
}

/// Calls an HTTP hook on a test server. The server responds with `answer`. The hook's URL contains
/// a secret.
async fn call_url(answer: String) -> Result<(), HookError> {
    let address = http(move |_| answer.clone()).await;
    let order = before_w1(Target::Url(format!("http://{address}/T0/s3cret")));
    call_allowed(&order).await
}

#[tokio::test]
async fn http_hook_receives_the_details_of_the_call_as_json() {
    let (sender, asked) = std::sync::mpsc::channel();
    let address = http(move |request| {
        sender.send(request.to_owned()).unwrap();
        "HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n".to_owned()
    })
    .await;
    let order = before_w1(Target::Url(format!("http://{address}/T0/s3cret")));
    call_allowed(&order).await.unwrap();
    let asked = asked.recv().unwrap();
    assert!(asked.starts_with("POST /T0/s3cret HTTP/1.1\r\n"), "{asked}");
    let body: serde_json::Value = serde_json::from_str(asked.split("\r\n\r\n").nth(1).unwrap()).unwrap();
    assert_eq!((&body["moment"], &body["node"]), (&"before-node".into(), &"w1".into()));
    assert_eq!((&body["toVersion"], &body["outcome"]), (&"v1.31.2".into(), &serde_json::Value::Null));
    assert!(!body.to_string().contains("s3cret"), "{body}");
}

#[tokio::test]
async fn hook_with_a_2xx_status_succeeds_even_if_the_response_body_is_too_long() {
    for body in ["x".repeat(100_000), "half".to_owned()] {
        call_url(format!("HTTP/1.1 200 OK\r\ncontent-length: 200000\r\n\r\n{body}")).await.unwrap();
    }
}

/// In this test, the HTTP server's error response quotes the secret part of the URL.
#[tokio::test]
async fn hook_error_never_shows_the_secret_part_of_the_url() {
    for body in ["Cannot POST /T0/s3cret", "no such hook: s3cret", "/T0/s3cret?"] {
        let error = call_url(answer("404 Not Found", "", body)).await.unwrap_err().to_string();
        assert!(
            error.contains("404 Not Found") && error.contains('…') && !error.contains("s3cret"),
            "{error}"
        );
    }
}

#[test]
fn environment_variable_tells_a_hook_that_the_node_is_leaving_the_cluster() {
    let mut order = before_w1(by_name());
    let of = |order: &HookOrder| {
        variables(order).into_iter().find(|(name, _)| *name == "LIFTLOCK_PART").map(|(_, part)| part)
    };
    assert_eq!(of(&order), None);
    let leaves = vec![Step::KubeadmReset { role: Role::Worker }];
    order.plan = Arc::new(liftlock_testing::plan(vec![planned("w1", Role::Worker, leaves)]).into());
    assert_eq!(of(&order).as_deref(), Some("leave"));
    order.call.moment = Moment::BeforePlan;
    assert_eq!(of(&order), None);
}

/// The error shows the status and the first line of the answer.
#[tokio::test]
async fn http_hook_fails_unless_the_status_is_2xx() {
    for status in ["302 Found", "409 Conflict", "500 Internal Server Error"] {
        let answer = answer(status, "location: /else\r\n", "not now\nmore");
        let error = call_url(answer).await.unwrap_err().to_string();
        assert!(error.contains(&format!("answered {status} instead of 2xx: not now")), "{error}");
        assert!(!error.contains("s3cret") && !error.contains("more"), "{error}");
    }
    let order = before_w1(Target::Url(format!("http://{}/s3cret", closed_port().await)));
    let error = call_allowed(&order).await.unwrap_err().to_string();
    assert!(
        error.contains("the request to") && error.contains("refused") && !error.contains("s3cret"),
        "{error}"
    );
}

#[tokio::test]
async fn https_hook_fails_if_the_server_certificate_is_not_trusted() {
    let folder = tempfile::tempdir().unwrap();
    let (url, certificate) = https(|_| answer("200 OK", "", "")).await;
    let ca_file = folder.path().join("ca.pem");
    files::write(&ca_file, &certificate).unwrap();
    let hooks = |ca_file| {
        let target = HookTarget { url: Some(url.clone()), ca_file, ..HookTarget::default() };
        only(target)
    };
    hooks(Some(ca_file)).call(&before_w1(by_name())).await.unwrap();
    assert_fails(hooks(None).call(&before_w1(by_name())).await, &["the request to"]);
}

// Invariant: HOOK-5
#[tokio::test]
async fn hook_is_not_called_if_the_configuration_no_longer_allows_its_url() {
    let order = before_w1(Target::Url(format!("http://{}/s3cret", closed_port().await)));
    let error = Hooks::default().call(&order).await.unwrap_err().to_string();
    assert!(error.contains("hook-urls") && !error.contains("s3cret"), "{error}");
}

// Invariant: HOOK-6
#[tokio::test]
async fn hook_commands_run_in_a_separate_service_if_a_hook_socket_is_configured() {
    let folder = tempfile::tempdir().unwrap();
    let (socket, ran) = (folder.path().join("socket"), folder.path().join("ran"));
    let script = format!("touch {}; echo \"no, $LIFTLOCK_NODE\"; exit 3", ran.display());
    let hooks = Hooks { socket: Some(socket.clone()), ..program(folder.path(), &script) };
    let order = before_w1(by_name());
    assert_fails(hooks.call(&order).await, &["systemctl status liftlock-hook.socket"]);
    assert!(!ran.exists());
    let listener = tokio::net::UnixListener::bind(&socket).unwrap();
    let behind = async { hook_socket::serve(listener.accept().await.unwrap().0, run).await.unwrap() };
    assert_fails(tokio::join!(hooks.call(&order), behind).0, &["exit status: 3", "no, w1"]);
}
