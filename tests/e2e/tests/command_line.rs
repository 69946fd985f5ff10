//! Compares the command line's output with golden files. Use `cargo insta review` to view and
//! accept changes.

use std::time::Duration;

use camino::Utf8Path;
use liftlock_fleet::Fleet;
use liftlock_fleet::binaries::Binaries;
use liftlock_fleet::process::{self, Output};
use liftlock_standin::cluster::Shape;

const LIMIT: Duration = Duration::from_mins(3);

/// Patterns for texts that differ from run to run, and their replacements.
const REDACTIONS: [(&str, &str); 16] = [
    (r"bytes(.?): \d+", "bytes${1}: NUMBER"),
    (r"\b\d+(\.\d [KMG]i| )B\b", "SIZE"),
    (r"\b\d{8}T\d{6}Z\b", "TIME"),
    (r"(kubeadm-(backup|upgraded)-[a-z]+)-?\d[\d-]*", "${1}-TIME"),
    (r"p-[0-9a-f]{12}", "p-PLAN"),
    (r"liftlock1\.[0-9a-f]{8}\.[0-9a-f]{64}\.[0-9a-f]{64}", "liftlock1.ID.SECRET.HASH"),
    (r"\b[0-9a-f]{64}\b", "HASH"),
    (r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?Z", "TIME"),
    (r"\b[0-9a-f]{8}\b", "ID"),
    (r"127\.0\.0\.1:\d+", "ADDRESS"),
    (r"\b\d+\.\d+ ?s\b", "DURATION"),
    (r"\b\d+ ?ms\b", "DURATION"),
    (r"(lease|child|wait|snapshot|overhead)_s(.?): [\d.]+", "${1}_s${2}: NUMBER"),
    (r"(/tmp|/dev/shm)/liftlock-[A-Za-z0-9]+", "FOLDER"),
    // Hide the value of `last_output`, because it depends on timing. It is the last line that a
    // command printed before the lease ended.
    (r"(last_output.?: ).+", "${1}LINE"),
    // Reduce the padding between table columns to two spaces, because the width of a column depends
    // on its contents.
    (r"(\S)  +", "${1}  "),
];

/// Compares `text` with the golden file `name`.
#[track_caller]
fn golden(name: &str, text: &str) {
    let mut settings = insta::Settings::clone_current();
    for (pattern, redacted) in REDACTIONS {
        settings.add_filter(pattern, redacted);
    }
    settings.add_filter(concat!(r"\b", env!("CARGO_PKG_VERSION"), r"\b"), "VERSION");
    settings.set_prepend_module_to_snapshot(false);
    settings.set_omit_expression(true);
    settings.bind(|| insta::assert_snapshot!(name, text));
}

/// The text of a golden file: a command with its output and exit code.
fn transcript(arguments: &[&str], output: &Output) -> String {
    let stderr = if output.stderr.is_empty() {
        String::new()
    } else {
        format!("--- standard error\n{}", output.stderr)
    };
    format!("$ liftlock {}\n{}{stderr}--- exit code {}\n", arguments.join(" "), output.stdout, output.code)
}

/// Compares the `--help` output of each subcommand in `verbs` with a golden file. An empty string
/// in `verbs` stands for the top-level `--help`.
async fn help(name: &str, program: &Utf8Path, verbs: &[&str]) {
    let mut text = String::new();
    for verb in verbs {
        let arguments: Vec<&str> = verb.split_whitespace().chain(["--help"]).collect();
        let output =
            process::run(program, &arguments, &[("COLUMNS", "110"), ("NO_COLOR", "1")]).await.unwrap();
        let called = format!("$ {} ", program.file_name().unwrap());
        text += &transcript(&arguments, &output).replace("$ liftlock ", &called);
        text += "\n";
    }
    golden(name, &text);
}

#[tokio::test]
async fn every_subcommand_prints_the_expected_help() {
    let binaries = Binaries::find().unwrap();
    let verbs = [
        "",
        "serve",
        "init",
        "plan",
        "gates",
        "apply",
        "approve",
        "diff",
        "status",
        "get",
        "nodes",
        "versions",
        "pause",
        "resume",
        "abort",
        "retry",
        "rollback",
        "replace",
        "backups",
        "backups list",
        "backups verify",
        "backups prune",
        "etcd",
        "etcd restore",
        "ca rotate",
        "ca finish",
        "history",
        "notify",
        "token",
        "token create",
        "token list",
        "token revoke",
        "login",
        "playground",
        "schema",
        "completions",
        "man",
    ];
    help("help", &binaries.liftlock, &verbs).await;
    help("agent-help", &binaries.agent, &["", "run", "enroll", "join", "keys"]).await;
}

#[tokio::test]
async fn man_subcommand_prints_the_manual_without_writing_a_file() {
    let liftlock = &Binaries::find().unwrap().liftlock;
    for (arguments, about) in
        [(&["man"][..], "Upgrade a kubeadm cluster"), (&["man", "plan"], "Show what an upgrade would do")]
    {
        let page = process::run(liftlock, arguments, &[]).await.unwrap().success().unwrap();
        assert!(page.stdout.contains(about) && page.stdout.contains("EXIT STATUS"), "{}", page.stdout);
    }
    assert!(!Utf8Path::new("liftlock.1").exists(), "`liftlock man` wrote to the current folder");
}

#[tokio::test]
async fn help_fails_if_its_output_cannot_be_written() {
    let binaries = Binaries::find().unwrap();
    for program in [&binaries.liftlock, &binaries.agent] {
        let arguments = ["-c", r#""$0" --help > /dev/full"#, program.as_str()];
        let output = process::run(Utf8Path::new("/bin/sh"), &arguments, &[]).await.unwrap();
        assert_eq!(output.code, 1, "{program}");
        assert!(output.stderr.contains("No space left on device"), "{}", output.stderr);
    }
}

/// Runs a command and compares its output with a golden file.
async fn once(fleet: &Fleet, name: &str, arguments: &[&str]) {
    golden(name, &transcript(arguments, &fleet.cli(arguments).await.unwrap()));
}

/// Runs a command once in each of the three output formats. Compares the combined output with one
/// golden file.
async fn in_every_format(fleet: &Fleet, name: &str, arguments: &[&str]) {
    let mut text = String::new();
    for format in ["table", "json", "yaml"] {
        let arguments = [arguments, &["-o", format]].concat();
        text += &transcript(&arguments, &fleet.cli(&arguments).await.unwrap());
        text += "\n";
    }
    golden(name, &text);
}

#[tokio::test]
async fn commands_print_the_expected_texts_before_and_after_an_upgrade() {
    let fleet = Fleet::start(&Shape::new(1, 2)).await.unwrap();
    in_every_format(&fleet, "nodes-before", &["nodes"]).await;
    in_every_format(&fleet, "versions", &["versions"]).await;
    in_every_format(&fleet, "plan", &["plan", "v1.31.2", "--accept", "api-outage"]).await;
    let document = fleet.folder().join("plan.yaml");
    write_document(&document);
    in_every_format(&fleet, "diff", &["diff", "-f", document.as_str()]).await;
    in_every_format(&fleet, "gates", &["gates", "--accept", "api-outage"]).await;
    once(&fleet, "plan-refused", &["plan", "v1.33.0"]).await;
    once(&fleet, "status-of-nothing", &["status"]).await;
    once(&fleet, "protect-verify-of-nothing", &["protect", "verify", "w1"]).await;

    fleet
        .cli(&["apply", "v1.31.2", "--yes", "--detach", "--accept", "api-outage"])
        .await
        .unwrap()
        .success()
        .unwrap();
    let mut operator = fleet.operator().await.unwrap();
    if let Err(error) = operator.watch_to_the_end(LIMIT).await {
        panic!("{error:#}\n{}", fleet.end_of_logs());
    }
    in_every_format(&fleet, "status-raised", &["status"]).await;
    in_every_format(&fleet, "nodes-after", &["nodes"]).await;
    in_every_format(&fleet, "diff-of-nothing", &["diff", "-f", document.as_str()]).await;
    in_every_format(&fleet, "backups-list", &["backups", "list", "cp1"]).await;
    in_every_format(&fleet, "protect-show", &["protect", "show", "w1"]).await;
    in_every_format(&fleet, "protect-verify", &["protect", "verify", "w1"]).await;
    in_every_format(&fleet, "backups-verify", &["backups", "verify", "cp1"]).await;
    let prune = ["backups", "prune", "cp1", "--keep", "1", "--kubeadm-leftovers", "--dry-run"];
    in_every_format(&fleet, "backups-prune", &prune).await;
    let history = fleet.cli(&["history"]).await.unwrap().success().unwrap();
    golden("history", &ordered(&history.stdout));
    once(&fleet, "plan-of-nothing-to-do", &["plan", "v1.31.2", "--accept", "api-outage"]).await;
}

#[expect(clippy::disallowed_methods, reason = "tests use files and processes directly")]
fn write_document(path: &Utf8Path) {
    let text = "apiVersion: liftlock.dev/v1\nkind: UpgradePlan\nspec:\n  toVersion: v1.31.2\n  policy:\n    accepted: [api-outage]\n";
    std::fs::write(path, text).unwrap();
}

/// Makes the printed history independent of timing. Sorts the events of nodes that work in
/// parallel, and removes the sequence numbers. Also replaces the event `step-adopted` with
/// `step-succeeded`, because timing decides which of the two occurs. `step-adopted` means that the
/// agent found the step already complete.
fn ordered(history: &str) -> String {
    let mut lines: Vec<String> = history
        .lines()
        .filter(|line| !line.contains("  step-started "))
        .map(|line| {
            line.split_once(char::is_whitespace).map_or(line, |(_, rest)| rest.trim_start()).to_owned()
        })
        .map(|line| match line.split_once("  step-adopted ") {
            Some((start, end)) if end.contains(" completed ") => format!("{start}  step-succeeded {end}"),
            Some((start, end)) => {
                let end = end.strip_suffix(", because it was already done").unwrap();
                let (node, step) = end.split_once(" skipped the step ").unwrap();
                format!("{start}  step-succeeded {node} completed {step}")
            }
            None => line,
        })
        .collect();
    let side_by_side = |line: &String| {
        ["token-created", "token-used", "node-enrolled", "node-prepared", "not rehearsed"]
            .iter()
            .any(|kind| line.contains(kind))
    };
    for run in lines.chunk_by_mut(|one, next| side_by_side(one) && side_by_side(next)) {
        run.sort_by_key(|line| line.split_once("  ").map(|(_, rest)| rest.to_owned()));
    }
    lines.join("\n") + "\n"
}

#[tokio::test]
async fn token_secret_is_shown_only_when_the_token_is_created() {
    let fleet = Fleet::without_agents(&Shape::new(1, 0)).await.unwrap();
    let mut text = String::new();
    for arguments in [
        &["token", "create", "--node", "w1", "--ttl", "2h"][..],
        &["token", "list"],
        &["token", "create", "--viewer", "vera", "-o", "json"],
        &["token", "create"],
        &["token", "create", "--node", "w1", "--ttl", "30d"],
        &["token", "create", "--node", "No_Name"],
        &["token", "revoke", "00000000"],
        &["retry", "w1"],
        &["pause"],
        &["get"],
        &["stop"],
    ] {
        text += &transcript(arguments, &fleet.cli(arguments).await.unwrap());
        text += "\n";
    }
    golden("tokens-and-refusals", &text);
}
