//! The coordinator's web page, and the reports of upgrades.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use http::StatusCode;
use liftlock_e2e::browser::chromium::{Chromium, ENTER};
use liftlock_e2e::browser::visitor::{Visitor, hidden_fields};
use liftlock_fleet::Fleet;
use liftlock_proto::v1::{NodePhase, RolloutPhase};
use liftlock_standin::fault::{Action, Fault, Point};
use liftlock_standin::pki::write_secret;

use crate::{
    Printed, TO, ends, fails, fails_at_the_drain_of, raised, run, small_fleet, tree, until_node,
    upgrade_until,
};

/// Starts a small fleet whose coordinator serves the web page.
async fn fleet_with_page() -> Fleet {
    let mut fleet = small_fleet().await;
    fleet.reconfigure_coordinator("page-listen = \"127.0.0.1:0\"\n").await.unwrap();
    fleet
}

#[tokio::test]
async fn web_page_repeats_a_nodes_failure_before_its_retry() {
    let fleet = fleet_with_page().await;
    let operator = Visitor::sign_in(&run(&fleet, &["page"]).await).await.unwrap();
    let message = "the registry is on fire";
    let failure = Action::Fail(message.to_owned());
    let _fault = Fault::arm(&tree(&fleet, "cp1"), &Point::KubeadmStarted, &failure).unwrap();
    fails(&fleet, 4, &["apply", "v1.31.2", "--yes", "--accept", "api-outage"]).await;
    let question = operator.get("/orders/retry?node=cp1").await.unwrap().into_body();
    question.must_contain(&["Retry cp1?", "cp1 failed:", message, "Continues with"]);
}

/// A user with the role `viewer` cannot pause the upgrade.
#[tokio::test]
async fn web_page_lets_only_operators_pause_an_upgrade() {
    let fleet = fleet_with_page().await;
    let operator = Visitor::sign_in(&run(&fleet, &["page"]).await).await.unwrap();
    let page = async |visitor: &Visitor, path: &str| {
        let answer = visitor.get(path).await.unwrap();
        assert_eq!(answer.status(), StatusCode::OK, "{path}: {}", answer.body());
        answer.into_body()
    };
    page(&operator, "/").await.must_contain(&["there is no rollout yet"]);

    let fault = upgrade_until(&fleet, "cp1", &Point::KubeadmStarted).await;
    page(&operator, "/").await.must_contain(&["0 of 3 nodes upgraded", "kubeadm-upgrade-apply", "leased"]);
    page(&operator, "/forecast").await.must_contain(&["remaining nodes", "The duration is unknown"]);
    let question = page(&operator, "/orders/pause").await;
    question.must_contain(&[
        "Pause the rollout?",
        "the pause takes effect when Liftlock has finished its work on cp1",
    ]);
    let form = hidden_fields(&question);
    let foreign = operator.post("/orders/pause", "https://other.example", form.clone()).await.unwrap();
    assert_eq!(foreign.status(), StatusCode::FORBIDDEN);

    let token = fleet.token(&["--viewer", "vera"]).await.unwrap();
    let (file, home) = (fleet.folder().join("vera"), fleet.folder().join("home").join("vera"));
    write_secret(&file, &token).unwrap();
    let login = ["login", "--token-file", file.as_str(), "--coordinator", &fleet.url()];
    fleet.cli_as(&home, &login).await.unwrap().success().unwrap();
    let link = fleet.cli_as(&home, &["page"]).await.unwrap().success().unwrap().stdout;
    let viewer = Visitor::sign_in(&link).await.unwrap();
    let seen = page(&viewer, "/").await;
    seen.must_contain(&["cp1", "Sign out vera"]);
    assert!(!seen.contains("/orders/"), "{seen}");
    let refused = viewer.post("/orders/pause", viewer.origin(), form.clone()).await.unwrap();
    assert_eq!(refused.status(), StatusCode::FORBIDDEN);
    refused.body().must_contain(&["signed in as viewer vera and have read-only access"]);

    let paused = operator.post("/orders/pause", operator.origin(), form).await.unwrap();
    assert_eq!(paused.status(), StatusCode::SEE_OTHER, "{}", paused.body());
    fault.disarm().unwrap();
    let rollout = until_node(&fleet, "cp1", NodePhase::Raised).await;
    assert_eq!(rollout.phase(), RolloutPhase::Paused);
    page(&operator, "/").await.must_contain(&["On hold", "1 of 3 nodes upgraded", "/orders/resume"]);
    page(&operator, "/nodes/cp1?step=kubeadm-upgrade-apply")
        .await
        .must_contain(&["SUCCESS!", "completed drain"]);
    page(&operator, "/history").await.must_contain(&["the rollout is paused", "(by local)"]);
    run(&fleet, &["resume"]).await;
    raised(&fleet, TO).await;
}

#[tokio::test]
async fn html_report_includes_the_steps_and_the_error_of_a_failed_node() {
    let fleet = small_fleet().await;
    fails(&fleet, 3, &["page"]).await.must_contain(&["page-listen", "systemctl restart liftlock"]);
    fails_at_the_drain_of(&fleet, "w1").await;
    let file = fleet.folder().join("report.html");
    let written = fleet.cli(&["report", "--output", file.as_str()]).await.unwrap().success().unwrap();
    written.stderr.must_contain(&["read the file before you send it to others"]);
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let report = fs::read_to_string(&file).unwrap();
    report.must_contain(&[
        "<!DOCTYPE html>",
        "STUCK",
        "Failure of w1",
        "failed at drain",
        "kubeadm-upgrade-apply",
        "What was changed",
        "$ kubeadm upgrade node",
    ]);
    run(&fleet, &["abort"]).await;
    ends(&fleet, RolloutPhase::Aborted).await;
    run(&fleet, &["report", "--output", "-"]).await.must_contain(&["aborted"]);
}

#[tokio::test]
async fn web_page_works_on_a_phone_and_with_the_keyboard() {
    let Some(chromium) = Chromium::start().await.unwrap() else {
        return liftlock_testing::skip_without("chromium and chromedriver");
    };
    let fleet = fleet_with_page().await;
    let fault = upgrade_until(&fleet, "cp1", &Point::KubeadmStarted).await;
    chromium.open(run(&fleet, &["page"]).await.trim()).await.unwrap();
    chromium.until("document.activeElement.id === 'sign-in'").await.unwrap();
    chromium.press(ENTER).await.unwrap();
    chromium.until("document.getElementById('node-cp1') !== null").await.unwrap();
    let widths = "[document.documentElement.scrollWidth, innerWidth]";
    assert_eq!(
        chromium.value(widths).await.unwrap(),
        serde_json::json!([360, 360]),
        "the page fits the screen"
    );
    chromium.choose("time-cp1").await.unwrap();
    chromium.until("document.getElementById('steps-cp1').open").await.unwrap();

    // The page must update without a reload, and expanded sections must stay expanded. To detect a
    // reload, set a variable that a reload would erase.
    chromium.value("window.sameDocument = true").await.unwrap();
    run(&fleet, &["pause"]).await;
    chromium.until("document.getElementById('state').textContent === 'Pause requested'").await.unwrap();
    chromium.until("sameDocument && document.getElementById('steps-cp1').open").await.unwrap();

    chromium.choose("resume").await.unwrap();
    chromium.choose("confirm").await.unwrap();
    chromium.until("document.getElementById('state')?.textContent === 'Running'").await.unwrap();
    fault.disarm().unwrap();
    raised(&fleet, TO).await;
    chromium.until("document.body.textContent.includes('3 of 3 nodes upgraded')").await.unwrap();
}
