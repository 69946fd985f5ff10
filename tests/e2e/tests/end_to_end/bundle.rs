//! `liftlock bundle` contains what a bug report needs, but no secrets.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_fleet::{Fleet, Terms, process};
use liftlock_proto::v1::RolloutPhase;
use liftlock_standin::cluster::Shape;
use liftlock_standin::webhook::Webhook;

use crate::doctor::on_coordinators_machine;
use crate::hooks::{write_on_nodes, write_program};
use crate::{Printed, apply_document, below, document, ends, run_with, tree, until_reason};

/// A secret that looks like an ordinary word.
const SECRET: &str = "opensesame";

/// A hook script that prints a secret and fails.
const FAILING: &str = "#!/bin/sh\necho opensesame\necho and again opensesame\nexit 1\n";

/// Adds a text to a file.
fn append(file: &Utf8Path, text: &str) {
    let present = fs::read_to_string(file).unwrap();
    fs::write(file, present + text).unwrap();
}

/// Returns the lines of every private key that belongs to the coordinator, the operator or an
/// agent.
fn private_keys(fleet: &Fleet) -> Vec<String> {
    let agents = fleet.nodes().into_iter().map(|node| tree(fleet, &node).agent_state().join("identity"));
    let files = agents.chain([fleet.coordinator_state()]).flat_map(below);
    let keys = files.filter(|file| file.as_str().ends_with("key.pem"));
    let text: String = keys.map(|key| fs::read_to_string(key).unwrap()).collect();
    text.lines().filter(|line| !line.starts_with("-----")).map(str::to_owned).collect()
}

/// Unpacks the bundle and returns the path and the text of each file.
async fn unpack(bundle: &Utf8Path) -> Vec<(Utf8PathBuf, String)> {
    let folder = bundle.with_extension("unpacked");
    fs::create_dir(&folder).unwrap();
    let arguments = ["-xzf", bundle.as_str(), "-C", folder.as_str(), "--strip-components=1"];
    process::run(Utf8Path::new("/bin/tar"), &arguments, &[]).await.unwrap().success().unwrap();
    let files = below(folder.clone()).into_iter().filter(|path| path.is_file());
    let read = |path: Utf8PathBuf| {
        let text = fs::read_to_string(&path).unwrap();
        (path.strip_prefix(&folder).unwrap().to_owned(), text)
    };
    files.map(read).collect()
}

// Invariant: BUNDLE-1
#[tokio::test]
async fn bundle_has_no_secrets_from_configurations_logs_or_manifests() {
    let mut fleet =
        Fleet::start_on(&Shape::new(1, 2), Terms { hooks: true, ..Terms::default() }).await.unwrap();
    let webhook = Webhook::start().unwrap();
    let url = webhook.url.replace("/hooks/T0", "/opensesame?pin=opensesame");
    let program = fleet.folder().join("note");
    write_program(&program, FAILING);
    write_on_nodes(&fleet, FAILING);
    let allowed = webhook.url.replace("/hooks/T0", "/opensesame");
    let configuration = format!(
        "# opensesame\nhook-urls = [\"{allowed}\"]\n[hooks.note]\ncommand = [\"{program}\", \"--pin\", \"opensesame\"]\n[hooks.chat]\nurl = \"{url}\"\n"
    );
    fleet.reconfigure_coordinator(&configuration).await.unwrap();
    append(
        &tree(&fleet, "w1").at("/etc/liftlock/agent.toml"),
        "# opensesame\n[hooks.other]\ncommand = [\"/usr/local/sbin/other\", \"opensesame\"]\n",
    );
    let scheduler = tree(&fleet, "cp1").manifest("kube-scheduler");
    let manifest = fs::read_to_string(&scheduler).unwrap();
    let command = "    - kube-scheduler\n";
    assert!(manifest.contains(command));
    fs::write(&scheduler, manifest.replace(command, &format!("{command}    - --pin=opensesame\n"))).unwrap();
    let token = fleet.token(&["--viewer", "vera"]).await.unwrap();

    // Two hooks fail, one after the other. The coordinator's hook `beforePlan` fails first. The
    // test then removes that hook, and the hook `beforeNode` fails on cp1.
    let hooks = format!(
        "  hooks:\n    beforeNode: [{{name: note, on: node}}]\n    afterNode: [{{url: \"{url}\"}}]\n"
    );
    apply_document(&fleet, &document(&format!("{hooks}    beforePlan: [{{name: note}}]\n"))).await;
    until_reason(&fleet, "the hook `note` (which runs at the start of the rollout) has failed").await;
    run_with(&fleet, &["edit", "-f", "-"], &document(&hooks)).await;
    let halted = ends(&fleet, RolloutPhase::Halted).await;
    assert!(halted.reason.contains(SECRET) || halted.nodes[0].failure.contains(SECRET), "{halted:?}");
    assert!(fleet.log_of("coordinator").contains(SECRET) && fleet.log_of("cp1").contains(SECRET));

    let bundle = fleet.folder().join("bundle.tar.gz");
    let output = on_coordinators_machine(&fleet, &["bundle", "--output", bundle.as_str()]).await;
    let list = output.success().unwrap().stdout;
    assert_eq!(fs::metadata(&bundle).unwrap().permissions().mode() & 0o777, 0o600);
    let files = unpack(&bundle).await;
    for name in [
        "doctor.json",
        "versions.json",
        "status.json",
        "plan.json",
        "history.json",
        "gates.json",
        "nodes.json",
        "coordinator/configuration.json",
        "coordinator/log.txt",
        "nodes/cp1/facts.txt",
        "nodes/cp1/configuration.json",
        "nodes/cp1/log.txt",
        "nodes/cp1/commands.txt",
    ] {
        let found = files.iter().find(|(path, _)| path == name);
        assert!(found.is_some_and(|(_, text)| text.len() > 2), "{name} is missing or empty: {list}");
        list.must_contain(&[name]);
    }
    let text_of = |name: &str| &files.iter().find(|(path, _)| path == name).unwrap().1;
    text_of("nodes/cp1/log.txt").must_contain(&["the agent has started", "last output: ***"]);
    text_of("nodes/cp1/commands.txt").must_contain(&["apt-get", "run-hooks-before"]);
    text_of("nodes/w1/configuration.json").must_contain(&["/usr/local/sbin/other"]);

    let keys = private_keys(&fleet);
    assert!(keys.len() > 10, "{} lines", keys.len());
    let secrets = keys.iter().map(String::as_str).chain([SECRET, token.split('.').nth(2).unwrap()]);
    for secret in secrets {
        for (path, text) in &files {
            let shown = text.lines().find(|line| line.contains(secret));
            assert_eq!(shown, None, "{path} has a secret");
        }
    }
}
