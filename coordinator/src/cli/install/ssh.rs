//! Runs the verbs of `deploy/remote` as root on other machines. It uses the system's `ssh`, so the
//! operator's configuration, jump hosts and known host keys all apply.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::num::NonZeroU16;
use std::process::{Output, Stdio};
use std::time::Duration;

use liftlock_view::restoration::quoted;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::sync::{Mutex, OnceCell};
use tokio::time::timeout;

use crate::cli::confirm::{ask_secretly, can_ask};

const SCRIPT: &str = include_str!("../../../../deploy/remote");

/// The line after which the script's answer starts.
const ANSWER: &[u8] = b"liftlock-answers\n";

/// The exit code of `ssh` if it could not log in.
const NO_LOGIN: i32 = 255;

/// What sudo and sudo-rs say about a wrong password.
const WRONG_PASSWORD: [&str; 2] = ["incorrect password", "Authentication failed"];

/// The time limit of one verb. A package manager may wait for its lock, or for a slow mirror.
const LIMIT: Duration = Duration::from_mins(10);

/// A user or a host must not look like an option to `ssh`.
pub(super) fn word(text: &str) -> Result<String, String> {
    let is_plain = |c: char| c.is_alphanumeric() || "._-@:%\\".contains(c);
    if text.is_empty() || text.starts_with('-') || !text.chars().all(is_plain) {
        return Err(format!("\"{}\" is not a user or a host", text.escape_debug()));
    }
    Ok(text.to_owned())
}

/// Checks `[USER@]HOST[:PORT]`, in which an IPv6 address with a port has brackets.
pub(super) fn destination(text: &str) -> Result<String, String> {
    let (user, host, port) = parts(text);
    user.into_iter().chain([host]).try_for_each(|part| word(part).map(drop))?;
    match port.filter(|port| port.parse::<NonZeroU16>().is_err()) {
        Some(port) => Err(format!("\"{}\" is not a port", port.escape_debug())),
        None => Ok(text.to_owned()),
    }
}

/// The user, the host and the port of a [`destination`].
fn parts(text: &str) -> (Option<&str>, &str, Option<&str>) {
    let (user, rest) = text.rsplit_once('@').map_or((None, text), |(user, rest)| (Some(user), rest));
    match rest.rsplit_once(':').filter(|(host, _)| host.ends_with(']') || !host.contains(':')) {
        Some((host, port)) => (user, host.trim_matches(['[', ']']), Some(port)),
        None => (user, rest, None),
    }
}

/// Reaches machines as one user.
pub(super) struct Ssh {
    user: Option<String>,
    /// The hosts for which `ssh` asks questions, such as for an unknown host key or a passphrase.
    asking: RefCell<BTreeSet<String>>,
    /// Held while `ssh` or sudo may use the terminal.
    terminal: Mutex<()>,
    /// The hosts on which sudo wants the password.
    guarded: RefCell<BTreeSet<String>>,
    password: OnceCell<String>,
}

impl Ssh {
    /// Without `user`, `ssh` chooses the user.
    pub(super) fn new(user: Option<String>) -> Self {
        let (asking, guarded) = Default::default();
        Self { user, asking, terminal: Mutex::default(), guarded, password: OnceCell::new() }
    }

    /// Runs the first verb on a host. On a terminal, finds out whether the host needs answers from
    /// the operator. The verb must take no input.
    pub(super) async fn first(&self, host: &str, verb: &[&str]) -> Result<Vec<u8>, String> {
        let mut output = self.attempt(host, verb, &[]).await?;
        let said = |output: &Output, text: &str| String::from_utf8_lossy(&output.stderr).contains(text);
        let has_question =
            said(&output, "Host key verification failed") || said(&output, "Permission denied");
        if output.status.code() == Some(NO_LOGIN) && has_question && can_ask() {
            self.asking.borrow_mut().insert(host.to_owned());
            output = self.attempt(host, verb, &[]).await?;
        }
        if !output.status.success() && said(&output, "sudo") && said(&output, "required") && can_ask() {
            let ask = async || {
                let _alone = self.terminal.lock().await;
                ask_secretly(format!("Password for sudo on {host} and the other machines: ")).await
            };
            self.password.get_or_try_init(ask).await.map_err(|error| error.to_string())?;
            self.guarded.borrow_mut().insert(host.to_owned());
            output = self.attempt(host, verb, &[]).await?;
        }
        self.answer(host, &output)
    }

    /// Runs a verb, and returns its answer. Secrets belong in `input`, because every user of both
    /// machines can see `verb`.
    pub(super) async fn run(&self, host: &str, verb: &[&str], input: &[u8]) -> Result<Vec<u8>, String> {
        self.answer(host, &self.attempt(host, verb, input).await?)
    }

    async fn attempt(&self, host: &str, verb: &[&str], input: &[u8]) -> Result<Output, String> {
        let password = self.password.get().filter(|_| self.guarded.borrow().contains(host));
        let sudo = if password.is_some() { "sudo -S -k -p ''" } else { "sudo -n" };
        let as_root = format!(
            r#"[ "$(id -u)" = 0 ] && exec sh -c "$0" sh "$@"; LC_ALL=C exec {sudo} sh -c "$0" sh "$@""#
        );
        let words = ["sh", "-c", &as_root, SCRIPT].into_iter().chain(verb.iter().copied());
        let command = words.map(quoted).collect::<Vec<_>>().join(" ");
        let asks = self.asking.borrow().contains(host);
        let _alone = if asks { Some(self.terminal.lock().await) } else { None };
        let batch = if asks { "BatchMode=no" } else { "BatchMode=yes" };
        let options = ["-T", "-o", batch, "-o", "ConnectTimeout=15", "-o", "ServerAliveInterval=15"];
        let arguments = [&options[..], &self.login(host), &[&command]].concat();
        let password = password.map_or_default(|password| format!("{password}\n"));
        let ended = timeout(LIMIT, ssh(&arguments, &[password.as_bytes(), input])).await;
        let ended = ended.map_err(|_| format!("{host} has not answered within {} s", LIMIT.as_secs()))?;
        ended.map_err(|error| match error.kind() {
            ErrorKind::NotFound => "this machine has no ssh. Hint: Install OpenSSH's client".to_owned(),
            _ => format!("cannot run ssh. Cause: {error}"),
        })
    }

    fn login<'a>(&'a self, host: &'a str) -> Vec<&'a str> {
        let (user, host, port) = parts(host);
        let options = [user.or(self.user.as_deref()).map(|user| ["-l", user]), port.map(|port| ["-p", port])];
        options.into_iter().flatten().flatten().chain(["--", host]).collect()
    }

    fn answer(&self, host: &str, Output { status, stdout, stderr }: &Output) -> Result<Vec<u8>, String> {
        let start = stdout.windows(ANSWER.len()).position(|line| line == ANSWER);
        let answer = start.and_then(|start| stdout.get(start + ANSWER.len()..));
        let said = String::from_utf8_lossy(stderr);
        let said: Vec<&str> = said.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        let said = liftlock_proto::printable::line(
            &said.get(said.len().saturating_sub(8)..).unwrap_or_default().join(" "),
        )
        .into_owned();
        let said = if said.is_empty() { status.to_string() } else { said.trim_end_matches('.').to_owned() };
        match (status.code(), answer) {
            (Some(0), Some(answer)) => Ok(answer.to_vec()),
            (Some(NO_LOGIN), None) => {
                Err(format!("cannot log in to {host}. Cause: {said}. {}", self.login_hints(host)))
            }
            (_, None) if WRONG_PASSWORD.iter().any(|words| said.contains(words)) => {
                Err(format!("sudo on {host} refuses the password"))
            }
            (_, None) if said.contains("sudo") => Err(format!(
                "cannot become root on {host}. Cause: {said}. Hint: Run this command on a terminal if sudo needs a password"
            )),
            _ => Err(said),
        }
    }

    fn login_hints(&self, host: &str) -> String {
        let mut login = self.login(host);
        let other = if login.contains(&"-l") { "" } else { ". Hint: Or name the user with --ssh USER" };
        login.retain(|word| *word != "--");
        let login = login.into_iter().map(quoted).collect::<Vec<_>>().join(" ");
        format!("Hint: Check that `ssh {login}` works{other}")
    }

    /// What the operator's configuration of `ssh` says about a host.
    pub(super) async fn route(&self, host: &str) -> Route {
        let output = ssh(&[&["-G"][..], &self.login(host)].concat(), &[]).await;
        let text = output.map_or_default(|output| String::from_utf8_lossy(&output.stdout).into_owned());
        let value = |key: &str| text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' '));
        let (_, bare, _) = parts(host);
        let address = value("hostname").unwrap_or(bare).to_owned();
        let is_configured = address != bare || value("proxyjump").or(value("proxycommand")).is_some();
        Route { address, is_configured }
    }
}

/// How `ssh` reaches a host.
pub(super) struct Route {
    /// The name or address to which it connects.
    pub(super) address: String,
    /// Whether the configuration gives the host another address, or a jump host.
    pub(super) is_configured: bool,
}

#[expect(clippy::disallowed_methods, reason = "ssh is the only program that this module runs")]
async fn ssh(arguments: &[&str], input: &[&[u8]]) -> io::Result<Output> {
    let mut command = Command::new("ssh");
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.kill_on_drop(true).spawn()?;
    let stdin = child.stdin.take();
    let write = async {
        let Some(mut stdin) = stdin else { return };
        for part in input {
            // If ssh does not read, it has failed, and its own message says why.
            let _ = stdin.write_all(part).await;
        }
    };
    tokio::join!(write, child.wait_with_output()).1
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn port_is_not_confused_with_an_ipv6_address() {
        for (host, words) in [
            ("a", "-l me -- a"),
            ("you@a:2222", "-l you -p 2222 -- a"),
            ("fd00::22", "-l me -- fd00::22"),
            ("you@[fd00::1]:22", "-l you -p 22 -- fd00::1"),
        ] {
            assert_eq!(Ssh::new(Some("me".to_owned())).login(&destination(host).unwrap()).join(" "), words);
        }
    }

    #[test]
    fn hint_tries_the_login_that_has_failed() {
        let hints = |user: Option<&str>, host| Ssh::new(user.map(str::to_owned)).login_hints(host);
        assert_eq!(hints(Some("me"), "a:2222"), "Hint: Check that `ssh -l me -p 2222 a` works");
        assert_eq!(
            hints(None, "a"),
            "Hint: Check that `ssh a` works. Hint: Or name the user with --ssh USER"
        );
    }

    #[test]
    fn wrong_password_is_recognised_under_both_kinds_of_sudo() {
        for said in ["sudo: 1 incorrect password attempt", "sudo-rs: Authentication failed, try again."] {
            let status = std::process::ExitStatus::from_raw(1 << 8);
            let output = Output { status, stdout: Vec::new(), stderr: said.into() };
            assert_eq!(Ssh::new(None).answer("a", &output).unwrap_err(), "sudo on a refuses the password");
        }
    }
}
