//! Tests of the catalogue of approved versions. The coordinator reads the catalogue when it makes
//! or applies a plan, and before each stop of an upgrade path.

use std::path::PathBuf;

use liftlock_core::plan::catalogue::Checksum;
use liftlock_core::plan::refusal::Refusal;
use liftlock_identity::files;

use super::path::{InstantCluster, TOO_LONG};
use super::*;

/// A catalogue that approves both target versions of the test upgrade ([`InstantCluster`]).
const BOTH: &str = "[[approved]]\nversion = \"v1.30.4\"\n[[approved]]\nversion = \"v1.31.2\"\n";

const SECOND_IS_BAD: &str =
    "[[approved]]\nversion = \"v1.30.4\"\n[[known-bad]]\nversion = \"v1.31.2\"\nwhy = \"it loses pods\"\n";

impl Coordinator {
    /// Adds a catalogue with this text to the coordinator.
    fn keeping_a_catalogue(self, text: &str) -> Self {
        self.write_catalogue(text);
        let source = CatalogueSource::File(self.catalogue_file());
        self.with(|keeper| keeper.with_catalogue(Some(source)))
    }

    fn catalogue_file(&self) -> PathBuf {
        self.state_dir.path().join("catalogue.toml")
    }

    fn write_catalogue(&self, text: &str) {
        files::write(&self.catalogue_file(), text).unwrap();
    }

    fn refused(&self) -> Refusal {
        let mut refusals = self.keeper.plan(TARGET, &Policy::default()).unwrap_err();
        assert_eq!(refusals.len(), 1, "{refusals:?}");
        refusals.remove(0)
    }
}

// Invariant: PATH-6
#[test]
fn catalogue_file_is_refused_if_it_is_too_large_or_world_writable() {
    let coordinator = Coordinator::new();
    let _agents = coordinator.connect_all();
    let coordinator = coordinator.keeping_a_catalogue(BOTH);
    let file = coordinator.catalogue_file();
    let refused_for = |why: &str| {
        let refusal = coordinator.refused();
        assert!(refusal.rule == "catalogue-unread" && refusal.message.contains(why), "{refusal:?}");
    };
    std::fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o646)).unwrap();
    refused_for("every user on this machine can write to it. Hint: Run `chmod o-w ");
    coordinator.write_catalogue(&"#".repeat(1024 * 1024 + 1));
    refused_for("the file has more than 1048576 bytes");
    files::remove(&file).unwrap();
    std::os::unix::fs::symlink("/dev/zero", &file).unwrap();
    refused_for("the path is not a regular file");
    files::remove(&file).unwrap();
    coordinator.write_catalogue(BOTH);
    coordinator.plan();
}

// Invariant: PATH-6
#[test]
fn every_plan_is_refused_if_the_catalogue_cannot_be_read() {
    let coordinator = Coordinator::new();
    let _agents = coordinator.connect_all();
    let path = coordinator.plan();
    let coordinator = coordinator.keeping_a_catalogue("[[approved]]\nversoin = \"v1.31.2\"\n");
    let file = coordinator.catalogue_file();
    for why in ["line 2, column 1: unknown field `versoin`, expected", "there is no such file"] {
        let refusal = coordinator.refused();
        assert!(refusal.rule == "catalogue-unread" && !refusal.acceptable, "{refusal:?}");
        let applied = coordinator.apply_path(&path).unwrap_err().to_string();
        let asked = coordinator.keeper.gates(None, &Policy::default()).unwrap_err().to_string();
        for message in [refusal.message, applied, asked] {
            assert_has(&message, &[why, file.to_str().unwrap()]);
        }
        let versions = coordinator.keeper.versions(Vec::new());
        assert!(versions.catalogue_flaw.contains(why), "{versions:?}");
        assert_eq!(versions.versions.len(), 2, "installed and offered versions are still listed");
        files::remove(&file).unwrap();
    }
}

// Invariant: PATH-6
#[test]
fn fetched_catalogue_is_used_only_if_its_checksum_matches() {
    let coordinator = Coordinator::new();
    let _agents = coordinator.connect_all();
    let fetched = Fetched {
        url: "https://lists.example/catalogue.toml".parse().unwrap(),
        sha256: Checksum::of(BOTH.as_bytes()),
        copy: coordinator.catalogue_file(),
    };
    let source = CatalogueSource::Fetched(fetched);
    let coordinator = coordinator.with(|keeper| keeper.with_catalogue(Some(source)));
    let refused = || {
        let refusal = coordinator.refused();
        assert_eq!(refusal.rule, "catalogue-unread");
        assert_has(&refusal.message, &["https://lists.example/catalogue.toml", "has not been fetched yet"]);
    };
    refused();
    coordinator.write_catalogue(SECOND_IS_BAD);
    refused();
    coordinator.write_catalogue(BOTH);
    assert_eq!(coordinator.plan().first.to_version.to_string(), "v1.31.2");
}

/// The coordinator refuses every plan for a version that the catalogue marks as bad. This includes
/// plans that already exist.
#[test]
fn plan_cannot_be_applied_after_the_catalogue_marks_its_version_as_bad() {
    let coordinator = Coordinator::new().keeping_a_catalogue(BOTH);
    let _agents = coordinator.connect_all();
    let path = coordinator.plan();
    coordinator.write_catalogue(SECOND_IS_BAD);
    assert_eq!(coordinator.refused().rule, "known-bad");
    assert_fails(coordinator.apply_path(&path), &["cannot be started now", "it loses pods"]);
    let newest = coordinator.keeper.gates(None, &Policy::default()).unwrap();
    assert_eq!(newest.to_version, "v1.30.4", "a bad version must not be suggested");
    coordinator.write_catalogue(BOTH);
    coordinator.apply_path(&path).unwrap();
}

// Invariant: PATH-5
#[test]
fn upgrade_path_halts_if_its_next_version_was_marked_as_bad() {
    let mut upgrade = InstantCluster::new();
    upgrade.coordinator = upgrade.coordinator.keeping_a_catalogue(BOTH);
    upgrade.coordinator.apply();
    upgrade.coordinator.write_catalogue(SECOND_IS_BAD);
    upgrade.goes_on();
    assert_eq!(upgrade.phase(), (1, v1::RolloutPhase::BetweenStops), "the current stop is complete");
    upgrade.time_passes(TOO_LONG);
    assert_eq!(upgrade.phase(), (1, v1::RolloutPhase::Halted));
    assert_has(&upgrade.coordinator.reason(), &["lists v1.31.2 as bad. Cause: it loses pods"]);
    assert_eq!(upgrade.leases.len(), NODES.len());
}

#[test]
fn version_list_shows_where_a_version_is_installed_and_whether_it_is_approved() {
    let coordinator = Coordinator::new().keeping_a_catalogue(SECOND_IS_BAD);
    let agents = coordinator.connect_all();
    let versions = coordinator.keeper.versions(vec!["cp2".parse().unwrap()]);
    assert_eq!((versions.nodes, versions.silent), (4, vec!["cp2".to_owned()]));
    let [present, next] = versions.versions.as_slice() else { panic!("{:?}", versions.versions) };
    assert_eq!((present.version.as_str(), present.kubelets.len(), present.offered_by), ("v1.30.4", 4, 4));
    assert_eq!(present.control_planes, ["cp1", "cp2", "cp3"]);
    assert_eq!(present.standing(), v1::VersionStanding::Approved);
    assert_eq!((next.kubelets.len(), next.offered_by, next.text.as_str()), (0, 4, "it loses pods"));
    assert_eq!(next.standing(), v1::VersionStanding::KnownBad);
    for agent in agents {
        agent.leaves(&coordinator);
    }
    assert_eq!(coordinator.keeper.versions(Vec::new()).silent, NODES);
}
