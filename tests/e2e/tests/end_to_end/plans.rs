//! The coordinator watches a folder, and applies the `UpgradePlan` document in it.

use std::fs;
use std::os::unix::fs::symlink;

use liftlock_fleet::{Fleet, Terms};
use liftlock_proto::v1::RolloutPhase;
use liftlock_proto::version::KubernetesVersion;
use liftlock_standin::cluster::Shape;
use liftlock_standin::fault::Point;
use liftlock_standin::webhook::Webhook;

use crate::{
    FROM, LIMIT, Printed, TO, appliers, ends, pause_at, raised, reached, restart_coordinator, run, status,
    until_status,
};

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

#[tokio::test]
async fn followed_minor_gets_each_approved_patch_once_signed_and_reboots_a_node_that_asks() {
    let [first, second] = [5, 6].map(|patch| KubernetesVersion { patch, ..FROM });
    let terms = Terms { follow_plans: true, catalogue: true, signatures: 1, ..Terms::default() };
    let mut fleet = Fleet::start_on(&Shape { offered: vec![first, second, TO], ..Shape::new(1, 2) }, terms)
        .await
        .unwrap();
    let (webhook, key, catalogue) =
        (Webhook::start().unwrap(), fleet.key_of("alice").unwrap(), fleet.catalogue());
    fleet
        .reconfigure_coordinator(&format!(
            "[[notify]]\nname = \"hook\"\ntype = \"webhook\"\nurl = \"{}\"\n",
            webhook.url
        ))
        .await
        .unwrap();

    let approve = |patch| {
        fs::write(
            &catalogue,
            [FROM, patch, TO].map(|one| format!("[[approved]]\nversion = \"{one}\"\n")).concat(),
        )
        .unwrap();
    };
    approve(first);
    let document = DOCUMENT.replace("v1.31.2", "v1.30.4")
        + "  policy: {accepted: [api-outage]}\n  follow: {patchesAfterDays: 0, reboots: true}\n";
    mount(&fleet, "1", &[("plan.yaml", &document)]);
    let notices = tokio::time::timeout(LIMIT, webhook.notifications(2)).await.unwrap().unwrap();
    notices[1].to_string().must_contain(&["v1.30.5 waits for your decision", "liftlock approve"]);
    run(&fleet, &["approve", "--yes", "--sign", &key]).await;
    raised(&fleet, first).await;

    run(&fleet, &["undo", "--yes", "--accept", "api-outage", "--sign", &key]).await;
    // A patch release comes before a reboot, so the reboot shows that the undone one is not due.
    fs::write(fleet.cluster.machine("w2").unwrap().tree.at("/run/reboot-required"), "").unwrap();
    restart_coordinator(&mut fleet).await;
    until_status(&fleet, "maintenance (a reboot if needed)", true).await;
    status(&fleet).await.must_contain(&["0 of 1 nodes", "w2"]);
    run(&fleet, &["abort"]).await;

    until_status(&fleet, "a node needs a reboot, and the UpgradePlan starts it after", true).await;
    mount(&fleet, "2", &[("plan.yaml", &document.replace("v1.30.4", "v1.30.5"))]);
    until_status(&fleet, "v1.30.5 was undone", true).await;
    approve(second);
    until_status(&fleet, "v1.30.4 → v1.30.6", true).await;
    assert_eq!(appliers(&fleet).await.len(), 4);
}
