//! Implements `liftlock man`. Also contains the texts that `--help` and the manual pages show after
//! the list of options.

use std::fmt::Write as _;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use clap::{Args, Command};
use clap_mangen::Man;

use crate::cli::connect::LOCAL_OPERATOR;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::{command, output};

/// Options of `man`.
#[derive(Debug, Args)]
pub struct ManArgs {
    /// The subcommand, such as `plan` or `token create` [default: show the page about liftlock
    /// itself].
    #[arg(value_name = "COMMAND")]
    verb: Vec<String>,
    /// Write liftlock.1, liftlock-plan.1 and the other man pages to this folder. Creates the folder
    /// if it is missing.
    #[arg(long, value_name = "DIR", conflicts_with = "verb")]
    dir: Option<PathBuf>,
}

/// Environment variables, each with its meaning.
pub const ENVIRONMENT: [(&str, &str); 9] = [
    ("KUBECONFIG", "the kubeconfig files for `check`, `install` and `uninstall`"),
    ("LIFTLOCK_CA", "SHA-256 of the coordinator's CA; --ca overrides it"),
    ("LIFTLOCK_COORDINATOR", "URL of the coordinator; --coordinator overrides it"),
    ("LIFTLOCK_IDENTITY", "folder with your key and certificate; --identity overrides it"),
    ("LIFTLOCK_LOG", "level of the log messages, such as info or liftlock=debug"),
    ("LIFTLOCK_SSH_KEY", "file of the SSH key that logs in and signs; --ssh-key overrides it"),
    ("NO_COLOR", "if not empty, disables colours unless you give --color always"),
    ("SSH_AUTH_SOCK", "socket of the ssh-agent that --sign uses"),
    ("XDG_CONFIG_HOME", "folder that is used instead of ~/.config"),
];

/// The files that the manual pages list. Each path comes with a description of the file's content.
pub const FILES: [(&str, &str); 5] = [
    (
        "~/.config/liftlock",
        "folder in which `liftlock login` stores your identity: the files key.pem, cert.pem and ca.pem, and \
         the coordinator's URL in the file `coordinator`",
    ),
    (LOCAL_OPERATOR, "identity that root uses on the coordinator's machine; `liftlock serve` creates it"),
    ("/etc/liftlock/coordinator.toml", "configuration of `liftlock serve`"),
    (
        "/etc/liftlock/catalogue.toml",
        "version catalogue; applies when coordinator.toml refers to \
         this file",
    ),
    (
        "/etc/liftlock/plans.kubeconfig",
        "credentials for access to UpgradePlan objects; applies when coordinator.toml refers to this file",
    ),
];

/// The text after the options in `liftlock --help`.
pub(crate) fn after_long_help() -> String {
    let mut text = String::from("Exit codes:\n");
    for exit in Exit::ALL {
        let _ = writeln!(text, "  {:<4} {}", exit.code(), exit.meaning());
    }
    for (title, entries) in [("Environment", ENVIRONMENT.as_slice()), ("Files", FILES.as_slice())] {
        let _ = writeln!(text, "\n{title}:");
        let width = entries.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
        for (name, meaning) in entries {
            let _ = writeln!(text, "  {name:<width$}  {meaning}");
        }
    }
    text.truncate(text.trim_end().len());
    text
}

pub(crate) fn run(args: &ManArgs) -> Result<Exit, CliError> {
    let mut program = command().disable_help_subcommand(true);
    program.build();
    if let Some(dir) = &args.dir {
        write_all(&program, dir)?;
    } else {
        let command = find(&program, &args.verb)?;
        output::write(&page(command, &Man::new(command.clone()))?)?;
    }
    Ok(Exit::Done)
}

/// Finds the definition of a subcommand, such as `token create`. `verb` holds the words of the
/// subcommand's name. If `verb` is empty, returns `program`, the top-level command.
fn find<'a>(program: &'a Command, verb: &[String]) -> Result<&'a Command, CliError> {
    verb.iter().try_fold(program, |command, name| command.find_subcommand(name)).ok_or_else(|| {
        CliError::Usage(format!(
            "there is no command `{}`. Hint: `liftlock --help` lists all commands",
            verb.join(" ")
        ))
    })
}

#[expect(
    clippy::disallowed_methods,
    reason = "manual pages are public and can be generated again at any time"
)]
fn write_all(program: &Command, dir: &Path) -> Result<(), CliError> {
    let unwritable = |error: io::Error| {
        CliError::Unwritable(format!("cannot create the manual pages in {}. Cause: {error}", dir.display()))
    };
    fs::create_dir_all(dir).map_err(unwritable)?;
    let commands = commands(program);
    for command in &commands {
        let man = Man::new((*command).clone());
        fs::write(dir.join(man.get_filename()), page(command, &man)?).map_err(unwritable)?;
    }
    output::note(&format!("Wrote {} manual pages to {}", commands.len(), dir.display()));
    Ok(())
}

/// The command and all of its subcommands.
fn commands(command: &Command) -> Vec<&Command> {
    std::iter::once(command).chain(command.get_subcommands().flat_map(commands)).collect()
}

/// Renders one manual page. The sections that clap generates come first. The exit codes, the
/// environment variables and the files follow, with the section titles from man-pages(7).
fn page(command: &Command, man: &Man) -> io::Result<String> {
    let mut roff = Vec::new();
    man.render_title(&mut roff)?;
    man.render_name_section(&mut roff)?;
    man.render_synopsis_section(&mut roff)?;
    man.render_description_section(&mut roff)?;
    man.render_options_section(&mut roff)?;
    if command.has_subcommands() {
        man.render_subcommands_section(&mut roff)?;
    }
    let mut text = String::from_utf8_lossy(&roff).into_owned();
    let codes: Vec<(String, &str)> =
        Exit::ALL.iter().map(|exit| (exit.code().to_string(), exit.meaning())).collect();
    section(&mut text, "EXIT STATUS", codes.iter().map(|(code, meaning)| (code.as_str(), *meaning)));
    section(&mut text, "ENVIRONMENT", ENVIRONMENT.into_iter());
    section(&mut text, "FILES", FILES.into_iter());
    Ok(text)
}

fn section<'a>(text: &mut String, title: &str, entries: impl Iterator<Item = (&'a str, &'a str)>) {
    let _ = writeln!(text, ".SH \"{title}\"");
    for (name, meaning) in entries {
        let _ = writeln!(text, ".TP\n\\fB{}\\fR\n{}", escape(name), escape(meaning));
    }
}

fn escape(text: &str) -> String {
    text.replace('\\', "\\e").replace('-', "\\-").replace('~', "\\(ti").replace('`', "\\(ga")
}

#[cfg(test)]
mod tests {
    use liftlock_identity::files;

    use super::*;

    #[test]
    fn command_line_definition_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn every_manual_page_lists_the_exit_codes() {
        let dir = tempfile::tempdir().unwrap();
        run(&ManArgs { verb: Vec::new(), dir: Some(dir.path().to_owned()) }).unwrap();
        for verb in ["liftlock", "liftlock-plan", "liftlock-token-create"] {
            let page = files::read(&dir.path().join(format!("{verb}.1"))).unwrap().unwrap();
            let refused = format!(".TP\n\\fB3\\fR\n{}", escape(Exit::Refused.meaning()));
            assert!(page.contains(".SH \"EXIT STATUS\"") && page.contains(&refused), "{page}");
            assert!(page.contains(r"\(galiftlock doctor\(ga"), "{page}");
        }
    }

    #[test]
    fn manual_page_is_found_by_the_name_of_its_subcommand() {
        let program = command();
        let found = |text: &str| {
            let words: Vec<String> = text.split_whitespace().map(str::to_owned).collect();
            find(&program, &words).map(|command| command.get_name().to_owned())
        };
        assert_eq!(found("").unwrap(), "liftlock");
        assert_eq!(found("token create").unwrap(), "create");
        assert_eq!(found("plan create").unwrap_err().exit(), Exit::Usage);
    }
}
