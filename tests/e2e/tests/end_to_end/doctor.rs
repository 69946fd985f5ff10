//! `liftlock doctor` on healthy and on broken installations.

use std::fs;

use liftlock_fleet::binaries::Binaries;
use liftlock_fleet::process::{self, Output};
use liftlock_fleet::{Fleet, Terms};
use liftlock_standin::cluster::Shape;
use serde_json::Value;

use crate::hooks::write_program;
use crate::{LIMIT, Printed, tree};

/// A fake `systemctl`. It reports every service except the coordinator's as not found.
const SYSTEMCTL: &str = "#!/bin/sh\n[ \"$2\" = liftlock.service ] || { echo LoadState=not-found; exit; }\n\
                         echo LoadState=loaded; echo ActiveState=active; echo UnitFileState=enabled\n";

/// Runs `liftlock` as if it were on the coordinator's machine. A fake systemd provides the
/// coordinator's service and log.
pub(super) async fn on_coordinators_machine(fleet: &Fleet, arguments: &[&str]) -> Output {
    let (programs, home) = (fleet.folder().join("programs"), fleet.folder().join("home"));
    write_program(&programs.join("systemctl"), SYSTEMCTL);
    let journalctl = format!("#!/bin/sh\nexec /bin/cat {}/log/coordinator\n", fleet.folder());
    write_program(&programs.join("journalctl"), &journalctl);
    let identity = fleet.operator_identity();
    let environment = [
        ("LIFTLOCK_IDENTITY", identity.as_str()),
        ("HOME", home.as_str()),
        ("NO_COLOR", "1"),
        ("PATH", programs.as_str()),
    ];
    process::run(&Binaries::find().unwrap().liftlock, arguments, &environment).await.unwrap()
}

#[tokio::test]
async fn doctor_finds_no_problem_in_a_healthy_installation() {
    let fleet =
        Fleet::start_on(&Shape::new(1, 2), Terms { signatures: 1, ..Terms::default() }).await.unwrap();
    let output = on_coordinators_machine(&fleet, &["doctor", "-o", "json"]).await;
    let found: Value = serde_json::from_str(&output.stdout).unwrap();
    let checks = found["checks"].as_array().unwrap();
    let problems: Vec<&Value> = checks.iter().filter(|check| check["state"] != "ok").collect();
    assert!(problems.is_empty() && output.code == 0, "{problems:#?}");
    for (place, name) in [
        ("here", "liftlock.service"),
        ("here", "identity"),
        ("coordinator", "disk"),
        ("coordinator", "certificate"),
        ("node", "clock"),
        ("node", "container-runtime"),
        ("node", "own-api-server"),
    ] {
        let is_made = checks.iter().any(|check| check["place"] == place && check["check"] == name);
        assert!(is_made, "the check {name} of {place} is missing: {checks:#?}");
    }
}

#[tokio::test]
async fn doctor_reports_each_problem_and_how_to_fix_it() {
    let mut fleet = Fleet::without_agents(&Shape::new(1, 2)).await.unwrap();
    let nodes = ["cp1", "w1"].map(str::to_owned);
    for node in &nodes {
        fleet.start_agent(node).await.unwrap();
    }
    fleet.operator().await.unwrap().wait_for_facts(&nodes, LIMIT).await.unwrap();
    fs::remove_file(tree(&fleet, "w1").programs().join("kubeadm")).unwrap();

    let output = on_coordinators_machine(&fleet, &["doctor"]).await;
    assert_eq!(output.code, 3, "{output:?}");
    output.stdout.must_contain(&[
        "\nfailed   w1: ",
        ". Hint: Install kubeadm on w1.\n",
        "\nfailed   w2: the node has no agent. Hint: ",
        "`liftlock token create --node w2`",
        " Solve this first (w1): ",
    ]);
    let only_w1 = on_coordinators_machine(&fleet, &["doctor", "w1"]).await;
    assert!(only_w1.code == 3 && !only_w1.stdout.contains("w2"), "{only_w1:?}");
    let nobody = on_coordinators_machine(&fleet, &["doctor", "nobody"]).await;
    assert_eq!(nobody.code, 1, "{nobody:?}");
    nobody.stderr.must_contain(&["there is no node nobody"]);

    fleet.kill_coordinator().unwrap();
    let output = on_coordinators_machine(&fleet, &["doctor", "--all"]).await;
    assert_eq!(output.code, 5, "{output:?}");
    let first = format!(" Solve this first (this machine): no program listens at {}. Hint: ", fleet.url());
    output.stdout.must_contain(&[
        "ok       this machine: your client certificate in ",
        &first,
        "enable --now liftlock`",
    ]);
}
