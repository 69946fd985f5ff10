//! Checks that the documentation and the packages agree with the code.

#![expect(clippy::disallowed_methods, reason = "tests use files and processes directly")]

use std::collections::BTreeSet;
use std::fs;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_repository::{crates, top};
use toml::{Table, Value};

/// Adds every file with this extension below a folder to `found`.
fn files_below(folder: &Utf8Path, extension: &str, found: &mut Vec<Utf8PathBuf>) {
    for entry in folder.read_dir_utf8().unwrap() {
        let path = entry.unwrap().into_path();
        if path.is_dir() {
            files_below(&path, extension, found);
        } else if path.extension() == Some(extension) {
            found.push(path);
        }
    }
}

/// The IDs in comments such as `// Invariant: LEASE-1, CRASH-2`.
fn ids_in_tests() -> BTreeSet<String> {
    let mut files = Vec::new();
    for package in ["proto", "kubernetes", "coordinator", "agent", "tests"] {
        files_below(&top().join(package), "rs", &mut files);
    }
    let texts = files.iter().map(|file| fs::read_to_string(file).unwrap());
    let comments = texts.flat_map(|text| {
        let named = text.lines().filter_map(|line| line.trim().strip_prefix("// Invariant: "));
        named.map(str::to_owned).collect::<Vec<_>>()
    });
    comments.flat_map(|ids| ids.split(", ").map(str::to_owned).collect::<Vec<_>>()).collect()
}

#[test]
fn every_invariant_has_a_test() {
    let text = fs::read_to_string(top().join("docs/internals/invariants.md")).unwrap();
    let rows = text.lines().filter_map(|line| line.strip_prefix("| ")?.split_once(" | "));
    let ids: BTreeSet<String> = rows.map(|(id, _)| id.to_owned()).filter(|id| id.contains('-')).collect();
    assert!(ids.len() > 100, "only {} invariants were read", ids.len());
    assert_eq!(ids, ids_in_tests());
}

#[test]
fn reference_page_is_up_to_date() {
    let page = fs::read_to_string(top().join("docs/reference/commands.md")).unwrap();
    let update = "run `cargo run -p liftlock-repository > docs/reference/commands.md`";
    assert!(page == liftlock_repository::reference(), "docs/reference/commands.md is outdated: {update}");
}

/// Table rows and code blocks may be longer, because they cannot be wrapped.
#[test]
fn pages_wrap_at_100_columns() {
    let mut docs = Vec::new();
    files_below(&top().join("docs"), "md", &mut docs);
    let others = ["README.md", "ARCHITECTURE.md", "SECURITY.md", "CHANGELOG.md", "CONTRIBUTING.md"]
        .map(|name| top().join(name));
    for page in docs.into_iter().chain(others) {
        let text = fs::read_to_string(&page).unwrap();
        for line in text.split("```").step_by(2).flat_map(str::lines) {
            assert!(line.chars().count() <= 100 || line.trim_start().starts_with('|'), "{page}: {line}");
        }
    }
}

#[test]
fn deb_and_rpm_packages_have_the_same_files() {
    for folder in ["coordinator", "agent", "tests/playground"] {
        let manifest = fs::read_to_string(top().join(folder).join("Cargo.toml")).unwrap();
        let manifest: Table = manifest.parse().unwrap();
        let metadata = &manifest["package"]["metadata"];
        let text = |value: &Value| value.as_str().unwrap().trim_start_matches("../").to_owned();
        let assets = |kind: &str| metadata[kind]["assets"].as_array().unwrap().iter();
        let (configuration, others): (Vec<&Value>, Vec<&Value>) =
            assets("generate-rpm").partition(|file| file.get("config").is_some());
        let deb: BTreeSet<_> = assets("deb").map(|file| [&file[0], &file[2]].map(text)).collect();
        let rpm = others.iter().map(|file| [&file["source"], &file["mode"]].map(text)).collect();
        assert_eq!(deb, rpm, "{folder}");
        // A deb package creates its configuration in postinst, so that dpkg never asks about it.
        for file in configuration {
            let postinst = fs::read_to_string(top().join("deploy/debian").join(folder).join("postinst"));
            let (mode, source) = (text(&file["mode"]), text(&file["source"]));
            let defaults = source.replace("deploy/config", "$DPKG_ROOT/usr/share/liftlock");
            let copy = format!("install -D -m 0{mode} \"{defaults}\"");
            assert!(postinst.unwrap().contains(&copy), "the postinst of {folder} lacks {copy}");
        }
    }
}

/// This test only reads the unit files. Their effect is tested on a real cluster: the scenario
/// `hooks` checks that a hook cannot read the coordinator's CA.
// Invariant: HOOK-6, ACCESS-12
#[test]
fn each_unprivileged_service_has_its_own_user() {
    let has = |unit: &str, line: &str| {
        let text = fs::read_to_string(top().join("deploy/systemd").join(unit)).unwrap();
        assert!(text.lines().any(|found| found.ends_with(line)), "{unit} lacks {line}");
    };
    has("liftlock.service", "User=liftlock");
    has("liftlock.service", " --hook-socket /run/liftlock-hook.socket");
    has("liftlock-hook@.service", "User=liftlock-hook");
    has("liftlock-agent.service", " --network-socket /run/liftlock-agent-network.socket");
    has("liftlock-agent-network.service", "DynamicUser=yes");
    has("liftlock-agent-network.socket", "SocketMode=0600");
}

#[test]
fn readme_of_the_cluster_tests_lists_every_scenario() {
    let cluster = top().join("tests/cluster");
    let files = cluster.join("scenarios").read_dir_utf8().unwrap().map(|entry| entry.unwrap().into_path());
    let scenarios: BTreeSet<String> = files.map(|file| file.file_stem().unwrap().to_owned()).collect();
    let text = fs::read_to_string(cluster.join("README.md")).unwrap();
    let (_, table) = text.split_once("| result | scenarios").unwrap();
    let rows: Vec<&str> = table.lines().skip(2).take_while(|line| line.starts_with('|')).collect();
    for scenario in scenarios {
        let named = |row: &&&str| row.split([' ', ',']).any(|word| word == scenario);
        assert!(rows.iter().any(|row| named(&row)), "the table does not list {scenario}");
    }
}

#[test]
fn agent_counts_objects_of_every_api_kind_that_a_kubernetes_release_removes() {
    let table = liftlock_core::plan::minors::minors();
    let vanishing: BTreeSet<&str> = table
        .removed(0, u16::MAX, liftlock_core::plan::minors::Removed::Kind)
        .flat_map(|(_, removal)| removal.names.iter().map(String::as_str))
        .collect();
    let counted = liftlock_agent::facts::REMOVED_KINDS.map(|(kind, _)| kind);
    assert_eq!(vanishing, BTreeSet::from(counted));
    for (kind, collections) in liftlock_agent::facts::REMOVED_KINDS {
        let (resource, group) = kind.split_once('.').unwrap();
        for collection in collections {
            assert!(
                collection.starts_with(&format!("/apis/{group}")) && collection.ends_with(resource),
                "{kind}"
            );
        }
    }
}

#[test]
fn architecture_page_has_a_line_for_each_crate() {
    let page = fs::read_to_string(top().join("ARCHITECTURE.md")).unwrap();
    for folder in crates().unwrap() {
        assert!(page.contains(&format!("\n| `{folder}` | ")), "ARCHITECTURE.md does not list {folder}");
    }
}
