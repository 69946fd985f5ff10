//! Tests the catalogue, which lists the versions that an operator has approved.

use std::fs;

use liftlock_fleet::{Fleet, Terms, proofs};
use liftlock_proto::v1::{ApplyRequest, MakePlanRequest, RolloutPhase};
use liftlock_proto::version::KubernetesVersion;
use liftlock_standin::cluster::Shape;

use crate::{FROM, Printed, TO, ends, fails, policy_for_one_worker, run, run_json, two_stops};

/// The 1.30 release that the catalogue approves. It is the intermediate stop of the upgrade.
/// Without a catalogue, the intermediate stop would be [`FROM`].
const STOP: KubernetesVersion = KubernetesVersion::new(1, 30, 3);

/// Another release of the target's minor version. The catalogue does not list this release.
const OTHER: KubernetesVersion = KubernetesVersion::new(1, 31, 1);

const CATALOGUE: &str = r#"[[approved]]
version = "v1.30.3"
notes = "tested in November"

[[known-bad]]
version = "v1.30.4"
why = "it loses pods"

[[approved]]
version = "v1.31.2"
"#;

// Invariant: PATH-5
/// The test edits the catalogue several times. Each edit must take effect at once.
#[tokio::test]
async fn only_versions_approved_in_the_catalogue_are_installed() {
    let shape = Shape { offered: vec![STOP, FROM, OTHER, TO], ..two_stops(1, 1) };
    let fleet = Fleet::start_on(&shape, Terms { catalogue: true, ..Terms::default() }).await.unwrap();
    let accept_flags = ["--accept", "api-outage", "--accept", "drain-only-node"];
    let refused = async |version: &str, expected: &[&str]| {
        for verb in [&["plan", version][..], &["apply", version, "--yes"]] {
            fails(&fleet, 3, &[verb, &accept_flags[..]].concat()).await.must_contain(expected);
        }
    };
    let write = |text: &str| fs::write(fleet.catalogue(), text).unwrap();

    let named = fleet.catalogue();
    refused("v1.31.2", &["catalogue-unread", named.as_str(), "there is no such file"]).await;
    write("[[approved]]\nversion = \"v1.31\"\n");
    refused("v1.31.2", &["catalogue-unread", named.as_str(), "line 2, column 11", "v1.MINOR.PATCH"]).await;
    write(&CATALOGUE.replace("notes", "note"));
    refused("v1.31.2", &["line 3, column 1", "`note`", "`notes`"]).await;
    run(&fleet, &["versions"]).await.must_contain(&["line 3, column 1"]);

    write(CATALOGUE);
    refused(
        "v1.31.1",
        &[
            "off-catalogue",
            "v1.31.1 is not approved in the version catalogue",
            "approved version. The nearest is v1.31.2",
        ],
    )
    .await;
    refused("v1.30.4", &["known-bad", "it loses pods", "v1.30.3 and v1.31.2"]).await;
    let mut operator = fleet.operator().await.unwrap();
    let policy = Some(policy_for_one_worker());
    let request = MakePlanRequest { to_version: TO.to_string(), policy, ..Default::default() };
    let planned = operator.client.make_plan(request).await.unwrap().into_inner();
    assert_eq!(planned.plan.as_ref().unwrap().to_version, STOP.to_string(), "{planned:?}");
    let apply = ApplyRequest { plan: planned.plan, onward: planned.onward, ..ApplyRequest::default() };
    write(&CATALOGUE.replace("v1.30.3", "v1.30.2"));
    let status = operator.client.apply(apply.clone()).await.unwrap_err();
    status.message().must_contain(&[
        "must go through v1.30",
        "the releases that all nodes can install (v1.30.",
        "are not approved in the version catalogue",
    ]);
    write(CATALOGUE);
    let started = operator.client.apply(apply).await.unwrap().into_inner();
    assert_eq!((started.stop, started.onward.len()), (1, 1));
    assert_ne!(started.phase(), RolloutPhase::Halted);
    ends(&fleet, RolloutPhase::Raised).await;
    proofs::everything_runs(&fleet, TO).unwrap();

    let versions = run_json(&fleet, &["versions"]).await;
    let rows = versions["versions"].as_array().unwrap();
    let listed: Vec<_> = rows.iter().map(|row| (row["version"].as_str(), row["standing"].as_str())).collect();
    let expected = [
        ("v1.29.9", "off-catalogue"),
        ("v1.30.3", "approved"),
        ("v1.30.4", "known-bad"),
        ("v1.31.1", "off-catalogue"),
        ("v1.31.2", "approved"),
    ];
    assert_eq!(listed, expected.map(|(version, standing)| (Some(version), Some(standing))));
    assert_eq!(rows[4]["kubelets"], serde_json::json!(["cp1", "w1"]));
    assert_eq!(rows[4]["offered_by"], 2);
}
