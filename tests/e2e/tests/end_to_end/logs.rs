//! Tests `liftlock logs`, which shows the output of each step's commands. This output stays on the
//! node even if the agent exits.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use liftlock_standin::fault::Point;
use serde_json::Value;

use crate::{Printed, TO, fails, raised, run_json, small_fleet, tree, until_connected, upgrade_until};

const STEP: &str = "kubeadm-upgrade-apply";

#[tokio::test]
async fn killing_an_agent_loses_no_command_output() {
    let mut fleet = small_fleet().await;
    let point = Point::KubeadmBetweenRenames("kube-apiserver".to_owned());
    let fault = upgrade_until(&fleet, "cp1", &point).await;
    fleet.kill_agent("cp1").unwrap();
    until_connected(&fleet, "cp1", false).await;
    fails(&fleet, 3, &["logs", "cp1"]).await.must_contain(&["is not connected"]);
    fleet.start_agent("cp1").await.unwrap();
    until_connected(&fleet, "cp1", true).await;
    assert!(run_json(&fleet, &["logs", "cp1"]).await["fencing_token"].as_u64() > Some(0));

    let follow = async |node| fleet.cli(&["logs", node, "--follow"]).await;
    let (followed, waited, _) = tokio::join!(follow("cp1"), follow("w1"), async {
        fault.disarm().unwrap();
        raised(&fleet, TO).await
    });
    let waited = waited.unwrap().success().unwrap().stdout;
    waited.must_contain(&["kubeadm-upgrade-node  exit status 0"]);
    let followed = followed.unwrap().success().unwrap().stdout;
    followed.must_contain(&[&format!("{STEP}  exit status 0")]);
    assert!(!followed.contains("  running\n"), "{followed}");

    let of_step = run_json(&fleet, &["logs", "cp1", "--step", STEP]).await;
    let commands = of_step["commands"].as_array().unwrap();
    assert_eq!(commands.len(), 1, "{of_step}");
    let output = commands[0]["output"].as_str().unwrap();
    for line in ["[preflight] Running pre-flight checks.", "[upgrade/successful] SUCCESS!"] {
        assert_eq!(output.matches(line).count(), 1, "{output}");
    }
    assert_eq!((&commands[0]["attempt"], &commands[0]["result"]), (&1.into(), &"exit status 0".into()));
    let all = run_json(&fleet, &["logs", "cp1"]).await;
    let shown = all["commands"].as_array().unwrap().iter().filter(|command| command["output"].is_string());
    assert_eq!((shown.count(), &all["fencing_token"]), (1, &Value::Null), "{all}");

    let folder = tree(&fleet, "cp1").agent_state().join("output");
    let mode = |path: &camino::Utf8Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&folder), 0o700);
    for file in folder.read_dir_utf8().unwrap() {
        assert_eq!(mode(file.unwrap().path()), 0o600);
    }
    let other_step = ["logs", "cp1", "--step", "kubeadm-join"];
    fails(&fleet, 3, &other_step).await.must_contain(&["no output for the step kubeadm-join"]);
    fails(&fleet, 1, &["logs", "nobody"]).await.must_contain(&["there is no agent on a node named nobody"]);
}
