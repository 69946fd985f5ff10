//! Generates docs/reference/commands.md from the code. The page lists subcommands, options, gates,
//! exit codes and settings.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use clap::{Arg, Command};
use liftlock::cli::exit::Exit;
use liftlock::cli::man::{ENVIRONMENT, FILES};
use liftlock_core::plan::gates::{self, Acceptable, When};

/// Options that nearly every subcommand has. The reference describes them once, instead of under
/// each subcommand.
const SHARED: [&str; 5] = ["output", "coordinator", "identity", "color", "log_format"];

const INTRODUCTION: &str = "\
# Commands, gates and settings

This page is generated from the code. The [guides](../guides/upgrade.md) explain the usual tasks.

- [`liftlock`](#liftlock), [exit codes](#exit-codes), [environment](#environment), [files](#files)
- [Gates](#gates)
- [`liftlock-agent`](#liftlock-agent)
- [coordinator.toml](#coordinatortoml), [agent.toml](#agenttoml)
";

const GATES: &str = "
## Gates

A gate is a condition that must be true before an upgrade. The gates are checked in this order. If
no agent can check a condition, the condition counts as unknown, never as true. The file
`coordinator/core/src/plan/minors.toml` lists what each minor version of Kubernetes removes and
requires, with the sources.

- **for**: the kinds of plan that the gate applies to, and whether `liftlock check` answers it. A
  renewal is maintenance with only `--renew-certificates`.
- **accept**: whether `--accept NAME` overrides the gate: `yes`, `no`, or `unknown` (only if the
  condition is unknown).
- **again**: whether the gate is checked again during the upgrade: before each of the `nodes`, or
  only before each of the `workers`.

| gate | condition | for | accept | again |
|---|---|---|---|---|
";

const REQUEST_GATES: &str = "
The following gates are checked when a plan is made. Most of them depend on the plan's settings, or
apply only if nodes are replaced. `liftlock gates` does not show them.

| gate | condition | for | accept |
|---|---|---|---|
";

/// A row of an option is repeated if it has at most this many bytes. A link would be no shorter.
const SHORT_ROW: usize = 80;

/// The rows of the options that the page has described, each with the subcommand that has the row.
type Described = BTreeMap<String, String>;

/// Returns the whole text of docs/reference/commands.md.
pub fn reference() -> String {
    let mut page = INTRODUCTION.to_owned();
    program(&mut page, liftlock::cli::command());
    table(
        &mut page,
        "Exit codes",
        "code",
        Exit::ALL.iter().map(|exit| (exit.code().to_string(), exit.meaning())),
    );
    table(
        &mut page,
        "Environment",
        "variable",
        ENVIRONMENT.iter().map(|(name, meaning)| (format!("`{name}`"), *meaning)),
    );
    table(&mut page, "Files", "file", FILES.iter().map(|(name, meaning)| (format!("`{name}`"), *meaning)));
    page.push_str(GATES);
    for gate in gates::all().chain(gates::request::OF_ROLLOUTS) {
        let accept = accept(gate.acceptable);
        let again = match gate.when {
            When::Before => "",
            When::Between => "nodes",
            When::BeforeWorkers => "workers",
        };
        let _ =
            writeln!(page, "| `{}` | {} | {} | {accept} | {again} |", gate.name, gate.about, occasions(gate));
    }
    page.push_str(REQUEST_GATES);
    for gate in gates::request::ALL {
        let _ = writeln!(
            page,
            "| `{}` | {} | {} | {} |",
            gate.name,
            gate.about,
            occasions(gate),
            accept(gate.acceptable)
        );
    }
    program(&mut page, liftlock_agent::command_line::command());
    for (name, file) in [
        ("coordinator.toml", include_str!("../../../deploy/config/coordinator.toml")),
        ("agent.toml", include_str!("../../../deploy/config/agent.toml")),
    ] {
        let _ = write!(page, "\n## {name}\n\n```toml\n{file}```\n");
    }
    page
}

fn occasions(gate: &gates::Gate) -> String {
    gate.occasions.iter().map(|occasion| occasion.name()).collect::<Vec<_>>().join(", ")
}

fn accept(acceptable: Acceptable) -> &'static str {
    match acceptable {
        Acceptable::Never => "no",
        Acceptable::IfUnknown => "unknown",
        Acceptable::Always => "yes",
    }
}

/// Adds a program to the page: a heading, the program's shared options, and its subcommands.
fn program(page: &mut String, command: Command) {
    let mut command =
        command.disable_help_subcommand(true).disable_help_flag(true).disable_version_flag(true);
    command.build();
    let _ = write!(page, "\n## {}\n\n{}\n", command.get_name(), about(&command));
    let shared: Vec<&Arg> = all_arguments(&command).filter(|argument| is_shared(argument)).collect();
    let first = |name: &&str| shared.iter().find(|argument| argument.get_id().as_str() == *name).copied();
    options(page, SHARED.iter().filter_map(first));
    verbs(page, &command, &mut Described::new());
}

fn all_arguments(command: &Command) -> Box<dyn Iterator<Item = &Arg> + '_> {
    Box::new(command.get_arguments().chain(command.get_subcommands().flat_map(all_arguments)))
}

fn is_shared(argument: &Arg) -> bool {
    SHARED.contains(&argument.get_id().as_str())
}

fn verbs(page: &mut String, command: &Command, described: &mut Described) {
    for verb in command.get_subcommands().filter(|verb| !verb.is_hide_set()) {
        if verb.has_subcommands() {
            verbs(page, verb, described);
            continue;
        }
        let usage = verb.clone().render_usage().to_string();
        let usage = usage.trim_start_matches("Usage: ");
        let name = verb.get_bin_name().unwrap_or_default();
        let _ = write!(page, "\n### {name}\n\n{}\n\n```\n{usage}\n```\n", about(verb));
        let extended = extended(verb, command);
        if extended.is_some() {
            page.push_str("\nThe options of [`liftlock plan`](#liftlock-plan), and:\n");
        }
        let of_plan = |argument: &Arg| extended.is_some_and(|plan| has(plan, argument));
        let arguments = verb.get_arguments().filter(|argument| !is_shared(argument) && !of_plan(argument));
        options_once(page, name, arguments, described);
    }
}

/// Adds the options of the subcommand `verb`. If an earlier subcommand has an option with exactly
/// the same description, only names the option and links to that subcommand.
fn options_once<'a>(
    page: &mut String,
    verb: &str,
    arguments: impl Iterator<Item = &'a Arg>,
    described: &mut Described,
) {
    let (mut own, mut elsewhere) = (Vec::new(), BTreeMap::<String, Vec<String>>::new());
    for argument in arguments.filter(|argument| !argument.is_hide_set()) {
        let row = option(argument);
        let is_long = row.len() > SHORT_ROW;
        let first = described.entry(row).or_insert_with(|| verb.to_owned());
        match argument.get_long().filter(|_| is_long && first != verb) {
            Some(long) => elsewhere.entry(first.clone()).or_default().push(format!("`--{long}`")),
            None => own.push(argument),
        }
    }
    options(page, own.into_iter());
    for (first, names) in elsewhere {
        let line = format!("As for [`{first}`](#{}): {}.", first.replace(' ', "-"), names.join(", "));
        let _ = write!(page, "\n{}\n", wrapped(&line));
    }
}

/// Checks whether the subcommand `verb` accepts every option of `liftlock plan`. If so, returns the
/// definition of `liftlock plan`. Returns `None` otherwise, and also if `verb` is `plan` itself.
fn extended<'a>(verb: &Command, command: &'a Command) -> Option<&'a Command> {
    let plan = command.find_subcommand("plan").filter(|plan| plan.get_name() != verb.get_name())?;
    plan.get_arguments().all(|argument| has(verb, argument)).then_some(plan)
}

fn has(command: &Command, argument: &Arg) -> bool {
    command.get_arguments().any(|own| own.get_id() == argument.get_id())
}

/// The description of a command, wrapped at 100 columns like the other pages.
fn about(command: &Command) -> String {
    let text = command.get_long_about().or(command.get_about()).map_or_default(ToString::to_string);
    wrapped(&if text.ends_with('.') { text } else { text + "." })
}

fn wrapped(text: &str) -> String {
    let options = textwrap::Options::new(100).break_words(false);
    textwrap::fill(text, options.word_splitter(textwrap::WordSplitter::NoHyphenation))
}

fn options<'a>(page: &mut String, arguments: impl Iterator<Item = &'a Arg>) {
    let rows: Vec<String> = arguments.filter(|argument| !argument.is_hide_set()).map(option).collect();
    if !rows.is_empty() {
        let _ = write!(page, "\n| option | meaning |\n|---|---|\n{}", rows.concat());
    }
}

fn option(argument: &Arg) -> String {
    let takes_value = argument.get_action().takes_values();
    let names = argument.get_value_names().filter(|_| takes_value).unwrap_or_default();
    let value = names.iter().fold(String::new(), |text, name| text + " " + name);
    let name = match (argument.get_short(), argument.get_long()) {
        (Some(short), Some(long)) => format!("-{short}, --{long}{value}"),
        (None, Some(long)) => format!("--{long}{value}"),
        _ => value.trim_start().to_owned(),
    };
    let help = argument.get_long_help().or(argument.get_help()).map_or_default(ToString::to_string);
    let mut meaning = help.split_whitespace().collect::<Vec<_>>().join(" ");
    let values: Vec<String> =
        argument.get_possible_values().iter().map(|value| format!("`{}`", value.get_name())).collect();
    if takes_value && !values.is_empty() {
        let _ = write!(meaning, " [values: {}]", values.join(", "));
    }
    let defaults: Vec<String> =
        argument.get_default_values().iter().map(|value| value.to_string_lossy().into_owned()).collect();
    if takes_value && !argument.is_hide_default_value_set() && !defaults.is_empty() {
        let _ = write!(meaning, " [default: {}]", defaults.join(", "));
    }
    format!("| `{}` | {} |\n", name.replace('|', "\\|"), meaning.replace('|', "\\|"))
}

fn table<'a>(page: &mut String, title: &str, first: &str, rows: impl Iterator<Item = (String, &'a str)>) {
    let _ = write!(page, "\n## {title}\n\n| {first} | meaning |\n|---|---|\n");
    for (name, meaning) in rows {
        let _ = writeln!(page, "| {name} | {meaning} |");
    }
}
