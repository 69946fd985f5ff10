//! Checks that `tests/features` does its job, and that no test code gets into the programs for
//! users.

#![expect(clippy::disallowed_methods, reason = "tests run cargo directly")]

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use liftlock_repository::{crates, top};

/// The crates that cargo builds for `selection`, each with its features.
fn built_for(selection: &[&str]) -> Result<BTreeSet<String>> {
    let tree = ["tree", "--frozen", "--color=never", "--prefix=none", "--format={p} {f}"];
    let output = Command::new(env!("CARGO")).args(tree).args(selection).current_dir(top()).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout)?;
    let lines = text.lines().filter(|line| !line.is_empty());
    Ok(lines.map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}

#[test]
fn tests_of_one_crate_use_the_libraries_of_the_whole_workspace() -> Result<()> {
    let (all, smallest) = (built_for(&["--workspace"])?, built_for(&["--package=liftlock-proto"])?);
    let missing: Vec<_> = all.difference(&smallest).filter(|line| !line.starts_with("liftlock")).collect();
    assert!(missing.is_empty(), "tests/features/Cargo.toml lacks a library or a feature: {missing:#?}");
    for folder in crates()? {
        let manifest = fs::read_to_string(top().join(&folder).join("Cargo.toml"))?;
        assert!(manifest.contains("liftlock-features"), "{folder} needs liftlock-features for its tests");
    }
    Ok(())
}

#[test]
fn coordinator_and_agent_contain_no_test_code() -> Result<()> {
    let built = built_for(&["--package=liftlock", "--package=liftlock-agent", "--edges=normal"])?;
    let tests = top().canonicalize_utf8()?.join("tests");
    let found: Vec<_> =
        built.iter().filter(|line| line.contains(tests.as_str()) || line.contains("test-util")).collect();
    assert!(found.is_empty(), "{found:#?}");
    Ok(())
}

#[test]
fn client_needs_neither_the_coordinator_nor_a_node() -> Result<()> {
    let built = built_for(&["--package=liftlock", "--no-default-features", "--edges=normal"])?;
    let has = |name: &&str| built.iter().any(|line| line.split(' ').next() == Some(name));
    let others =
        ["liftlock-agent-linux", "liftlock-agent-node", "liftlock-keeper", "liftlock-server", "sled"];
    assert!(has(&"liftlock-kube") && !others.iter().any(has), "{built:#?}");
    Ok(())
}
