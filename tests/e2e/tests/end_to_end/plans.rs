//! The coordinator watches a folder, and applies the `UpgradePlan` document in it.

use std::fs;
use std::os::unix::fs::symlink;

use liftlock_fleet::{Fleet, Terms};
use liftlock_proto::v1::RolloutPhase;
use liftlock_standin::cluster::Shape;
use liftlock_standin::fault::Point;

use crate::{LIMIT, TO, appliers, ends, pause_at, raised, reached, restart_coordinator, run, until_status};

const DOCUMENT: &str =
    "apiVersion: liftlock.dev/v1\nkind: UpgradePlan\nmetadata: {name: autumn}\nspec:\n  toVersion: v1.31.2\n";

/// Replaces all documents in the watched folder atomically, by switching one symbolic link. The
/// kubelet updates a `ConfigMap` volume in the same way.
fn mount(fleet: &Fleet, revision: &str, documents: &[(&str, &str)]) {
    let folder = fleet.plans().join(format!("..{revision}"));
    fs::create_dir_all(&folder).unwrap();
    for (name, text) in documents {
        fs::write(folder.join(name), text).unwrap();
        let link = fleet.plans().join(name);
        if link.symlink_metadata().is_err() {
            symlink(format!("..data/{name}"), link).unwrap();
        }
    }
    symlink(format!("..{revision}"), fleet.plans().join("..new")).unwrap();
    fs::rename(fleet.plans().join("..new"), fleet.plans().join("..data")).unwrap();
    for link in fleet.plans().read_dir_utf8().unwrap() {
        let link = link.unwrap();
        if !link.path().exists() {
            fs::remove_file(link.path()).unwrap();
        }
    }
}

// Invariant: PLAN-2
#[tokio::test]
async fn document_in_a_watched_folder_is_applied_again_only_if_it_changes() {
    let terms = Terms { follow_plans: true, ..Terms::default() };
    let mut fleet = Fleet::start_on(&Shape::new(1, 2), terms).await.unwrap();
    mount(&fleet, "1", &[("plan.yaml", DOCUMENT)]);
    until_status(&fleet, "plan.yaml is refused. Cause: api-outage: ", true).await;

    let fault = pause_at(&fleet, "cp1", &Point::KubeadmImagePull);
    let accepting = format!("{DOCUMENT}  policy: {{accepted: [api-outage]}}\n");
    mount(&fleet, "2", &[("plan.yaml", &accepting)]);
    reached(&fleet, &fault).await;
    assert_eq!(appliers(&fleet).await, ["plans:plan.yaml"]);
    mount(&fleet, "3", &[("plan.yaml", DOCUMENT)]);
    until_status(&fleet, "plan.yaml will not be applied until the rollout of plan p-", true).await;
    mount(&fleet, "4", &[("plan.yaml", &accepting)]);
    run(&fleet, &["abort"]).await;
    fault.disarm().unwrap();
    ends(&fleet, RolloutPhase::Aborted).await;

    // The rollout for this document was aborted. The coordinator must not apply the document again,
    // even after it restarts or rereads the folder.
    restart_coordinator(&mut fleet).await;
    let nodes = fleet.nodes();
    fleet.operator().await.unwrap().wait_for_facts(&nodes, LIMIT).await.unwrap();
    mount(&fleet, "5", &[("plan.yaml", &accepting), ("other.yaml", &accepting)]);
    until_status(&fleet, "Keep exactly one and remove the others", true).await;
    mount(&fleet, "6", &[("plan.yaml", &accepting)]);
    until_status(&fleet, "Keep exactly one", false).await;
    assert_eq!(appliers(&fleet).await.len(), 1);

    mount(&fleet, "7", &[("plan.yaml", &accepting.replace("autumn", "autumn-once-more"))]);
    until_status(&fleet, "aborted", false).await;
    let rollout = raised(&fleet, TO).await;
    assert_eq!((rollout.started_by.as_str(), appliers(&fleet).await.len()), ("plans:plan.yaml", 2));
}
