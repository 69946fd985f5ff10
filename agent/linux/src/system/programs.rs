//! Finds programs and sets their environment. Also runs commands that finish quickly.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{HostError, HostResult, Layout};
use liftlock_proto::argv::Argv;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

use super::clean_output;
use super::units::signal_name;

/// The folders that are searched for programs, unless the configuration names other folders.
pub const PATH: [&str; 6] = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];

/// If a command fails, the error includes this many lines from the end of its output.
pub(super) const LAST_LINES: usize = 10;

#[derive(Debug, Clone)]
pub(crate) struct Programs {
    path: Vec<Utf8PathBuf>,
    environment: Vec<(&'static str, String)>,
}

impl Programs {
    pub(crate) fn new(layout: &Layout, path: Vec<Utf8PathBuf>) -> Self {
        let folders: Vec<&str> = path.iter().map(|folder| folder.as_str()).collect();
        let mut environment = vec![
            ("PATH", folders.join(":")),
            ("LC_ALL", "C".to_owned()),
            ("HOME", "/root".to_owned()),
            ("DEBIAN_FRONTEND", "noninteractive".to_owned()),
            // Disable needrestart. Ubuntu's apt calls it after an installation, and it would
            // restart services.
            ("NEEDRESTART_SUSPEND", "1".to_owned()),
        ];
        if layout.root != Utf8Path::new("/") {
            environment.push(("LIFTLOCK_ROOT", layout.root.to_string()));
        }
        Self { path, environment }
    }

    /// The whole environment of a child process. The child does not inherit the agent's
    /// `KUBECONFIG`, proxy settings or locale.
    pub(super) fn environment(&self) -> &[(&'static str, String)] {
        &self.environment
    }

    /// Finds the program named by the command's first word.
    pub(super) fn find(&self, argv: &Argv) -> HostResult<Utf8PathBuf> {
        let name = argv.first().map_or_default(String::as_str);
        let found = if name.starts_with('/') {
            Some(Utf8PathBuf::from(name))
        } else if name.is_empty() || name.contains('/') {
            None
        } else {
            self.path.iter().map(|folder| folder.join(name)).find(|path| executable(path))
        };
        found.ok_or_else(|| {
            let folders: Vec<&str> = self.path.iter().map(|folder| folder.as_str()).collect();
            let why =
                format!("there is no program {name:?} in {}. Hint: Install this program", folders.join(", "));
            not_started(argv, &why)
        })
    }

    /// A command with its arguments and its environment.
    #[expect(clippy::disallowed_methods, reason = "this is host::Commands")]
    pub(crate) fn command(&self, argv: &Argv) -> HostResult<tokio::process::Command> {
        let mut command = tokio::process::Command::new(self.find(argv)?);
        command
            .args(argv.iter().skip(1))
            .env_clear()
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .current_dir("/");
        Ok(command)
    }

    /// Runs a short command and returns its standard output.
    pub(crate) async fn output(&self, argv: &Argv, limit: Duration) -> HostResult<String> {
        let mut child = self
            .command(argv)?
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| not_started(argv, &error.to_string()))?;
        let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
        let (out, err) = (child.stdout.take(), child.stderr.take());
        let end = async {
            let reading = (read(out, &mut stdout), read(err, &mut stderr));
            let (out, err, status) = tokio::join!(reading.0, reading.1, child.wait());
            out.and(err).and(status)
        };
        let end = tokio::time::timeout(limit, end).await;
        let stdout = clean_output::text(&stdout);
        let last = || last_lines(&format!("{stdout}\n{}", clean_output::text(&stderr)));
        match end {
            Ok(Ok(status)) if status.success() => Ok(stdout),
            Ok(Ok(status)) => Err(ended_badly(argv, status, last())),
            Ok(Err(error)) => Err(not_started(argv, &error.to_string())),
            Err(_) => Err(too_slow(argv.clone(), limit, last())),
        }
    }

    /// Like [`Self::output`], for a command that reads `input` and prints a secret. Errors name
    /// only the program, and quote nothing that it has printed.
    pub(crate) async fn secret_output(
        &self,
        argv: &Argv,
        environment: Vec<(String, String)>,
        input: &str,
        limit: Duration,
    ) -> HostResult<Vec<u8>> {
        let program: Argv = argv.iter().take(1).cloned().collect();
        let mut command = self.command(argv)?;
        command.envs(environment).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let end = async {
            let mut child = command.kill_on_drop(true).spawn()?;
            if let Some(mut stdin) = child.stdin.take() {
                // A program need not read its input.
                drop(stdin.write_all(input.as_bytes()).await);
            }
            child.wait_with_output().await
        };
        match tokio::time::timeout(limit, end).await {
            Ok(Ok(output)) if output.status.success() => Ok(output.stdout),
            Ok(Ok(output)) => Err(ended_badly(&program, output.status, String::new())),
            Ok(Err(error)) => Err(not_started(&program, &error.to_string())),
            Err(_) => Err(too_slow(program, limit, String::new())),
        }
    }
}

fn too_slow(argv: Argv, limit: Duration, output: String) -> HostError {
    HostError::CommandLimit { argv, what: "ran longer than its limit", limit, output }
}

async fn read(pipe: Option<impl AsyncRead + Unpin>, output: &mut Vec<u8>) -> std::io::Result<()> {
    match pipe {
        Some(mut pipe) => pipe.read_to_end(output).await.map(drop),
        None => Ok(()),
    }
}

fn executable(path: &Utf8Path) -> bool {
    path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

pub(crate) fn not_started(argv: &Argv, why: &str) -> HostError {
    HostError::Command {
        argv: argv.clone(),
        status: format!("it could not be started. Cause: {why}"),
        output: String::new(),
    }
}

fn ended_badly(argv: &Argv, status: ExitStatus, output: String) -> HostError {
    let argv = argv.clone();
    let status = match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(signal)) => {
            return HostError::CommandKilled { argv, signal: signal_name(signal), output };
        }
        (None, None) => status.to_string(),
    };
    HostError::Command { argv, status, output }
}

/// The last few non-blank lines of `text`.
fn last_lines(text: &str) -> String {
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    lines.get(lines.len().saturating_sub(LAST_LINES)..).unwrap_or_default().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(30);

    fn programs(root: &str) -> Programs {
        let layout = Layout { root: root.into(), state_dir: "/nowhere".into() };
        Programs::new(&layout, PATH.map(Utf8PathBuf::from).to_vec())
    }

    fn argv(args: &[&str]) -> Argv {
        args.iter().map(|&arg| arg.to_owned()).collect()
    }

    #[tokio::test]
    async fn child_process_gets_only_a_fixed_set_of_environment_variables() {
        let seen = programs("/stand-in").output(&argv(&["env"]), LIMIT).await.unwrap();
        let mut names: Vec<&str> = seen.lines().filter_map(|line| Some(line.split_once('=')?.0)).collect();
        names.sort_unstable();
        assert_eq!(
            names,
            ["DEBIAN_FRONTEND", "HOME", "LC_ALL", "LIFTLOCK_ROOT", "NEEDRESTART_SUSPEND", "PATH"]
        );
        assert!(!programs("/").output(&argv(&["env"]), LIMIT).await.unwrap().contains("LIFTLOCK_ROOT"));
    }

    #[tokio::test]
    async fn error_shows_the_command_its_exit_status_and_output() {
        let failure = programs("/").output(&argv(&["ls", "/no/such/folder"]), LIMIT).await.unwrap_err();
        let text = failure.to_string();
        assert!(text.starts_with("`ls /no/such/folder` failed: exit status 2"), "{text}");
        assert!(text.contains("No such file or directory"), "{text}");
    }

    #[tokio::test]
    async fn missing_program_is_reported() {
        let failure = programs("/").output(&argv(&["no-such-program"]), LIMIT).await.unwrap_err();
        assert!(
            failure.to_string().contains("there is no program \"no-such-program\" in /usr/local/sbin"),
            "{failure}"
        );
        for name in ["", "../bin/ls", "bin/ls"] {
            assert!(programs("/").find(&argv(&[name])).is_err(), "{name:?} was found");
        }
    }

    #[tokio::test]
    async fn command_is_stopped_at_its_time_limit() {
        let limit = Duration::from_millis(50);
        let failure = programs("/").output(&argv(&["sleep", "60"]), limit).await.unwrap_err();
        assert!(matches!(failure, HostError::CommandLimit { limit: l, .. } if l == limit), "{failure}");
    }

    #[test]
    fn excerpt_of_command_output_omits_blank_lines() {
        let numbers: Vec<String> = (0..20).map(|n| n.to_string()).collect();
        assert_eq!(last_lines(&numbers.join("\n\n")), numbers[10..].join("\n"));
        assert_eq!(last_lines(""), "");
    }
}
