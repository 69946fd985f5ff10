//! The full-screen view of `apply` and `status --watch` on a terminal.

use liftlock_standin::fault::Point;

use crate::{LIMIT, Printed, TO, pause_at, raised, reached, small_fleet};

#[tokio::test]
async fn full_screen_view_shows_the_progress_and_lets_the_operator_pause_the_rollout() {
    let fleet = small_fleet().await;
    let fault = pause_at(&fleet, "cp1", &Point::KubeadmStarted);
    let apply = ["apply", "v1.31.2", "--accept", "api-outage", "--yes"];
    let mut terminal = fleet.start_cli_on_terminal(&apply).unwrap();
    reached(&fleet, &fault).await;
    for text in ["> cp1", "kubeadm-upgrade-apply", "cp1 completed back-up-node"] {
        terminal.until_it_shows(text, LIMIT).await.unwrap();
    }

    terminal.press("l").unwrap();
    terminal.until_it_shows("Any other key: back", LIMIT).await.unwrap();
    terminal.press("l").unwrap();
    terminal.until_it_shows("> cp1", LIMIT).await.unwrap();
    terminal.press("p").unwrap();
    // The message is wrapped before the node's name.
    for text in ["Pause requested: the pause takes effect when Liftlock has finished its work", "cp1 (since"]
    {
        terminal.until_it_shows(text, LIMIT).await.unwrap();
    }
    fault.disarm().unwrap();
    terminal.until_it_shows("On hold: the rollout is paused", LIMIT).await.unwrap();
    terminal.press("r").unwrap();
    terminal.until_it_shows("Continues with 2 nodes", LIMIT).await.unwrap();
    terminal.press("y").unwrap();

    let (code, text) = terminal.ended(LIMIT).await.unwrap();
    assert_eq!(code, Some(0), "{text}\n{}", fleet.end_of_logs());
    text.must_contain(&["upgraded, 3 of 3 nodes upgraded"]);
    assert!(!text.contains("q: close"), "the view is still there: {text}");
    raised(&fleet, TO).await;
}
