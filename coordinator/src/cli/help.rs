//! Arranges the help: the subcommands by task, and the options that matter first.

use std::fmt::Write as _;

use clap::{Arg, Command};

/// Each task with its subcommands. A test shows that none is missing.
const TASKS: [(&str, &[&str]); 8] = [
    ("Start here", &["check", "install", "apply"]),
    ("Prepare an upgrade", &["plan", "gates", "versions", "diff", "approve"]),
    ("Watch it", &["status", "nodes", "get", "history", "logs", "page", "report"]),
    ("Steer it", &["pause", "resume", "retry", "edit", "abort", "rollback", "undo"]),
    ("Look after the nodes", &["maintain", "replace", "backups", "protect", "etcd"]),
    ("Give access", &["login", "token", "ca"]),
    (
        "Run Liftlock",
        &["doctor", "bundle", "notify", "upgrade-agents", "backup", "restore", "init", "serve", "uninstall"],
    ),
    ("Learn more", &["playground", "schema", "completions", "man"]),
];

/// Makes the program's help list its subcommands by task. clap has only one heading for them.
pub(super) fn by_task(program: Command) -> Command {
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n\n");
    for (task, names) in TASKS {
        let verbs = names.iter().filter_map(|&name| {
            Some(Command::new(name).about(
                program.find_subcommand(name).filter(|verb| !verb.is_hide_set())?.get_about()?.clone(),
            ))
        });
        let list = Command::new("").subcommands(verbs).subcommand_help_heading(task).max_term_width(110);
        let mut list = list.disable_help_flag(true).disable_help_subcommand(true).help_template("{all-args}");
        let _ = writeln!(template, "{}", list.render_help().ansi());
    }
    let style = program.get_styles().get_header();
    let _ = write!(template, "{style}Options:{style:#}\n{{options}}{{after-help}}");
    program.help_template(template)
}

/// Leaves the policy's options out of `-h`, apart from those that a first check often needs.
pub(super) fn policy_only_in_long_help(option: Arg) -> Arg {
    let is_policy =
        option.get_help_heading().is_some_and(|heading| heading != "Cluster" && heading != "Connection");
    let is_common = matches!(option.get_long(), Some("accept" | "delete-empty-dir-data" | "new-pod-first"));
    option.hide_short_help(is_policy && !is_common)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::command;

    #[test]
    fn every_subcommand_has_one_task() {
        let program = command();
        let shown = program.get_subcommands().filter(|verb| !verb.is_hide_set());
        let mut shown: Vec<_> = shown.map(Command::get_name).collect();
        let mut listed: Vec<_> = TASKS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        shown.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, shown);
    }

    #[test]
    fn short_help_of_check_fits_on_a_screen() {
        let mut check = command().find_subcommand("check").unwrap().clone().term_width(110);
        let short = check.render_help().to_string();
        assert!(short.lines().count() <= 30 && short.contains("--kubeconfig"), "{short}");
        assert!(check.render_long_help().to_string().contains("--max-unavailable"));
    }
}
