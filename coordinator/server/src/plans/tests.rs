use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;

use liftlock_identity::clock::SystemClock;
use liftlock_keeper::Followed;
use liftlock_testing::assert_fails;

use super::Follower;
use super::folder::{Found, documents};
use super::select_document::only_one;
use crate::testing::keeper;

const PLAN: &str = "apiVersion: liftlock.dev/v1\nkind: UpgradePlan\nspec:\n  toVersion: v1.20.2\n";

fn found(name: &str, text: &str) -> Found {
    Found { name: name.to_owned(), content: text.into() }
}

#[expect(clippy::disallowed_methods, reason = "the test writes the files that the coordinator reads")]
fn write(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

#[test]
fn upgrade_plan_files_are_found_in_a_git_checkout_or_a_mounted_config_map() {
    let checkout = tempfile::tempdir().unwrap();
    write(&checkout.path().join(".git/config.yaml"), "not a plan");
    write(&checkout.path().join("README.md"), "not a plan");
    write(&checkout.path().join("old/plan.yaml"), "another folder's");
    write(&checkout.path().join(".plan.yaml.swp"), "an editor's");
    write(&checkout.path().join("plan.yaml"), PLAN);
    fs::create_dir(checkout.path().join("folder.yaml")).unwrap();
    assert_eq!(documents(checkout.path()).unwrap(), [found("plan.yaml", PLAN)]);

    // Imitate a ConfigMap that the kubelet has mounted. Each file is a symbolic link into `..data`,
    // which is itself a symbolic link. An update replaces only `..data`.
    let mounted = tempfile::tempdir().unwrap();
    write(&mounted.path().join("..2026_01_01/plan.yaml"), PLAN);
    write(&mounted.path().join("..2026_01_02/plan.yaml"), "newer");
    symlink("..2026_01_01", mounted.path().join("..data")).unwrap();
    symlink("..data/plan.yaml", mounted.path().join("plan.yaml")).unwrap();
    assert_eq!(documents(mounted.path()).unwrap(), [found("plan.yaml", PLAN)]);
    fs::remove_file(mounted.path().join("..data")).unwrap();
    symlink("..2026_01_02", mounted.path().join("..data")).unwrap();
    assert_eq!(documents(mounted.path()).unwrap(), [found("plan.yaml", "newer")]);
}

// Invariant: PLAN-2
/// A file is unsafe if it is too large, links to a file outside the folder, or has an unprintable
/// name.
#[test]
fn unsafe_files_in_the_plans_folder_are_refused() {
    let outside = tempfile::tempdir().unwrap();
    write(&outside.path().join("key.pem"), "a secret");
    let folder = tempfile::tempdir().unwrap();
    symlink(outside.path().join("key.pem"), folder.path().join("plan.yaml")).unwrap();
    let error = documents(folder.path()).unwrap_err().to_string();
    assert!(error.contains("links to a file outside of") && !error.contains("secret"), "{error}");
    fs::remove_file(folder.path().join("plan.yaml")).unwrap();
    write(&folder.path().join("plan.yaml"), &" ".repeat(1024 * 1024 + 1));
    assert_fails(documents(folder.path()), &["plan.yaml is larger than the limit"]);
    for (name, shown) in [(&b"a\x1b[2J.yaml"[..], "a\\u{1b}[2J.yaml"), (b"pl\xe4n.yaml", "pl\u{fffd}n.yaml")]
    {
        let odd = tempfile::tempdir().unwrap();
        write(&odd.path().join(std::ffi::OsStr::from_bytes(name)), PLAN);
        let error = documents(odd.path()).unwrap_err().to_string();
        assert!(error.starts_with(&format!("the file name \"{shown}\" in ")), "{error}");
    }
    assert_fails(documents(&folder.path().join("nowhere")), &["nowhere cannot be found"]);
}

#[test]
fn plans_folder_must_contain_exactly_one_upgradeplan_document() {
    let only_one = |found: &[Found]| only_one(Path::new("/srv/plans"), found);
    assert_fails(only_one(&[]), &["/srv/plans contains no UpgradePlan file"]);
    let two = [found("a.yaml", PLAN), found("b.yaml", PLAN)];
    assert_fails(only_one(&two), &["a.yaml, b.yaml", "exactly one"]);
    let unread = only_one(&[found("a.yaml", "spec: 1\n")]).unwrap_err();
    assert!(
        unread.starts_with("a.yaml is not a valid UpgradePlan. Cause: line 1, column 7: spec"),
        "{unread}"
    );
}

// Invariant: PLAN-2
#[test]
fn hash_of_a_document_depends_only_on_its_content() {
    let hash = |name: &str, text: &str| only_one(Path::new("/srv/plans"), &[found(name, text)]).unwrap().hash;
    let first = hash("a.yaml", PLAN);
    assert_eq!(hash("b.yaml", &format!("# a comment\n{PLAN}  policy: {{onFailure: halt}}\n")), first);
    assert_eq!(hash("a.yaml", &format!("{PLAN}status: {{plan: null}}\n")), first);
    assert_ne!(hash("a.yaml", &PLAN.replace("v1.20.2", "v1.20.3")), first);
    assert_ne!(hash("a.yaml", &format!("{PLAN}metadata: {{name: once-more}}\n")), first);
    assert_ne!(hash("a.yaml", &format!("{PLAN}  policy: {{redeploy: true}}\n")), first);
}

// Invariant: PLAN-2
#[tokio::test]
async fn half_written_document_is_not_used() {
    let folder = tempfile::tempdir().unwrap();
    let keeper = keeper(folder.path(), SystemClock);
    let (plans, file) = (folder.path().join("plans"), folder.path().join("plans/plan.yaml"));
    let mut follower = Follower::new(Arc::clone(&keeper), plans);
    // Simulate a document that Git has only partly written. The partial document is valid, but
    // differs from the complete one.
    write(&file, PLAN);
    assert_eq!(follower.poll_once().await, Ok(()));
    write(&file, &format!("{PLAN}  policy: {{onFailure: roll-back-node}}\n"));
    assert_eq!(follower.poll_once().await, Ok(()));
    let refused = follower.poll_once().await.unwrap_err();
    assert!(refused.starts_with("plan.yaml is refused. Cause: no-control-plane: "), "{refused}");
    // Nothing has changed since the coordinator refused the document. So the coordinator returns
    // the same error again, without asking the agents for new facts.
    assert_eq!(follower.poll_once().await, Err(refused));
    assert_eq!(keeper.acted_on(&Followed::File { name: "plan.yaml".to_owned() }), None);
}

/// The store has the hash of each document that has started a rollout. With another hash, a new
/// version of Liftlock would start that rollout again.
// Invariant: PLAN-2
#[test]
fn new_options_do_not_change_what_is_hashed() {
    let document = only_one(Path::new("/srv/plans"), &[found("a.yaml", PLAN)]).unwrap().document;
    let released = concat!(
        r#""policy":{"drainTimeoutSeconds":600,"deleteUnmanagedPods":false,"deleteEmptyDirData":false,"#,
        r#""ignorePreflightErrors":[],"accepted":[],"onFailure":"halt","redeploy":false,"workersSkipStops":false}"#
    );
    let hashed = serde_json::to_string(&document).unwrap();
    assert!(hashed.contains(released), "{hashed}");
}
