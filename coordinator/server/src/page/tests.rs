//! Tests the web page with a simulated browser. The tests use no network.

use axum::body::{Body, to_bytes};
use axum::response::Response;
use http::{Request, StatusCode};
use jiff::Timestamp;
use liftlock_identity::clock::SystemClock;
use liftlock_identity::subject::{Role, Subject};
use liftlock_proto::plan::{PlannedNode, Role as NodeRole};
use liftlock_proto::workers::Place;
use liftlock_testing::{assert_has, plan, planned};
use liftlock_trust::enrollment::CertificateRequest;
use liftlock_view::history::HistoryView;
use liftlock_view::html::node;
use liftlock_view::logs::LogsView;
use tempfile::TempDir;
use tower::ServiceExt as _;

use super::*;
use crate::testing::keeper;
use liftlock_view::html::upgrade::{Medium, Upgrade};

const OWN: &str = "http://127.0.0.1:7444";

/// A simulated browser, and the site to which it sends its requests.
struct Browser {
    site: Arc<Site>,
    cookie: String,
    _folder: TempDir,
}

impl Browser {
    fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let bound = "127.0.0.1:7444".parse().unwrap();
        let address = Address { bound, encrypted: false, url: None, certificate_sha256: String::new() };
        let site = Site::new(keeper(folder.path(), SystemClock), Box::new(SystemClock));
        site.opened_at(address);
        Self { site: Arc::new(site), cookie: String::new(), _folder: folder }
    }

    async fn signed_in(kind: Role) -> Self {
        let mut browser = Self::start();
        let subject = Subject { kind, name: "alice".to_owned() };
        let peer = crate::testing::peer(subject);
        let code = browser.site.open(peer, "").unwrap().unwrap().code;
        let answer = browser.post("/sign-in", OWN, &format!("code={code}")).await;
        assert_eq!((answer.status(), header(&answer, "location")), (StatusCode::SEE_OTHER, "/"));
        let cookie = header(&answer, "set-cookie");
        assert_has(cookie, &["; HttpOnly", "; SameSite=Strict", "; Max-Age=43200"]);
        browser.cookie = cookie.split(';').next().unwrap().to_owned();
        browser
    }

    async fn send(&self, request: http::request::Builder, body: &str) -> Response {
        let request = request.header("host", "127.0.0.1:7444").header("cookie", &self.cookie);
        let request = request.header("content-type", "application/x-www-form-urlencoded");
        let request = request.body(Body::from(body.to_owned())).unwrap();
        router(Arc::clone(&self.site)).oneshot(request).await.unwrap()
    }

    async fn get(&self, path: &str) -> Response {
        self.send(Request::get(path), "").await
    }

    async fn post(&self, path: &str, origin: &str, form: &str) -> Response {
        self.send(Request::post(path).header("origin", origin), form).await
    }

    /// Returns the session's CSRF token, which the page includes in its forms.
    fn form_token(&self) -> String {
        let secret = self.cookie.split_once('=').unwrap().1;
        self.site.access.visitor(secret, self.site.clock.steady_ms()).unwrap().form_token
    }
}

fn header<'a>(answer: &'a Response, name: &str) -> &'a str {
    answer.headers()[name].to_str().unwrap()
}

async fn text(answer: Response) -> String {
    String::from_utf8(to_bytes(answer.into_body(), usize::MAX).await.unwrap().to_vec()).unwrap()
}

// Invariant: ACCESS-5
/// The web page refuses visitors who are not signed in. It also refuses forms submitted from other
/// sites.
#[tokio::test]
async fn page_refuses_unauthorised_requests() {
    let stranger = Browser::start();
    for path in ["/", "/history", "/forecast", "/nodes/w1", "/orders/abort"] {
        let answer = stranger.get(path).await;
        assert_eq!((answer.status(), header(&answer, "location")), (StatusCode::SEE_OTHER, "/sign-in"));
    }
    let refused = stranger.post("/sign-in", OWN, "code=AAAAA-AAAAA").await;
    assert_eq!(refused.status(), StatusCode::FORBIDDEN);
    assert_has(&text(refused).await, &["This code is unknown", "value=\"AAAAA-AAAAA\"", "id=\"sign-in\""]);

    let alice = Browser::signed_in(Role::Operator).await;
    let page = alice.get("/").await;
    assert_eq!((page.status(), header(&page, "cache-control")), (StatusCode::OK, "no-store"));
    assert_has(header(&page, "content-security-policy"), &["default-src 'none'"]);
    assert_has(&text(page).await, &["there is no rollout yet", "Sign out alice"]);
    let form = format!("token={}&plan=", alice.form_token());
    // With the right origin and form token, the request passes the access checks. It gets 404 only
    // because there is no rollout to pause.
    for (origin, form, status) in [
        (OWN, form.as_str(), StatusCode::NOT_FOUND),
        ("https://evil.example", form.as_str(), StatusCode::FORBIDDEN),
        ("null", form.as_str(), StatusCode::FORBIDDEN),
        (OWN, "token=&plan=", StatusCode::FORBIDDEN),
    ] {
        assert_eq!(alice.post("/orders/pause", origin, form).await.status(), status, "{origin} {form}");
    }
    let large = format!("{form}{}", "x".repeat(10_000));
    assert_eq!(alice.post("/orders/pause", OWN, &large).await.status(), StatusCode::PAYLOAD_TOO_LARGE);
}

#[tokio::test]
async fn error_page_for_an_invalid_request_links_back_to_the_upgrade_page() {
    let alice = Browser::signed_in(Role::Operator).await;
    for (path, status, why) in [
        ("/nodes/No_Pe", StatusCode::NOT_FOUND, "is not a valid node name"),
        ("/upgrades/latest", StatusCode::NOT_FOUND, "is not a plan's id"),
        ("/history?before=noon", StatusCode::BAD_REQUEST, "The request is not valid"),
        ("/nothing", StatusCode::NOT_FOUND, "There is no such page"),
    ] {
        let answer = alice.get(path).await;
        assert_eq!(answer.status(), status, "{path}");
        assert_has(&text(answer).await, &["<!DOCTYPE html>", why, "Back to the upgrade"]);
    }
}

#[tokio::test]
async fn viewer_can_open_the_page_but_cannot_change_the_rollout() {
    let viewer = Browser::signed_in(Role::Viewer).await;
    assert_eq!(viewer.get("/").await.status(), StatusCode::OK);
    assert_eq!(viewer.get("/orders/abort").await.status(), StatusCode::FORBIDDEN);
    let form = format!("token={}&plan=", viewer.form_token());
    let refused = viewer.post("/orders/abort", OWN, &form).await;
    assert_eq!(refused.status(), StatusCode::FORBIDDEN);
    assert_has(&text(refused).await, &["viewer alice and have read-only access"]);
}

// Invariant: ACCESS-5
#[tokio::test]
async fn web_session_ends_when_the_operator_signs_out_or_their_certificate_is_revoked() {
    let alice = Browser::signed_in(Role::Operator).await;
    let keeper = &alice.site.keeper;
    let subject = Subject { kind: Role::Operator, name: "alice".to_owned() };
    let (token, _) =
        keeper.create_token(subject, &liftlock_identity::scope::Scope::Unset, 60, "local").unwrap();
    let request = CertificateRequest::new("alice").unwrap();
    let enrolment = liftlock_proto::v1::EnrollRequest {
        token_id: token.id.clone(),
        token_secret: token.secret.clone(),
        subject: "alice".to_owned(),
        csr_der: request.csr_der,
        ..Default::default()
    };
    keeper.enroll(&enrolment).unwrap();
    assert_eq!(alice.get("/").await.status(), StatusCode::OK);
    keeper.revoke_token(&token.id, false, "local").unwrap();
    assert_eq!(alice.get("/").await.status(), StatusCode::SEE_OTHER);

    let other = Browser::signed_in(Role::Operator).await;
    let form = format!("token={}", other.form_token());
    assert_eq!(other.post("/sign-out", OWN, &form).await.status(), StatusCode::SEE_OTHER);
    assert_eq!(other.get("/").await.status(), StatusCode::SEE_OTHER);
}

#[tokio::test]
async fn unchanged_page_is_not_sent_again() {
    let alice = Browser::signed_in(Role::Operator).await;
    let seen = alice.get("/").await.headers()["etag"].clone();
    let again = alice.send(Request::get("/").header("if-none-match", &seen), "").await;
    // The `ETag` changes every minute, so it may have changed between these requests.
    let is_new = alice.get("/").await.headers()["etag"] != seen;
    assert!(again.status() == StatusCode::NOT_MODIFIED || is_new, "{}", again.status());
}

/// If no URL is configured, the link uses the coordinator's address.
#[test]
fn link_to_the_web_page_uses_the_configured_url_if_one_is_set() {
    let url = |bound: &str, encrypted, url: Option<&str>| {
        let (bound, url) = (bound.parse().unwrap(), url.map(str::to_owned));
        Address { bound, encrypted, url, certificate_sha256: String::new() }.url("lift.example")
    };
    assert_eq!(url("0.0.0.0:7444", true, None), "https://lift.example:7444");
    assert_eq!(url("127.0.0.1:7444", false, None), "http://127.0.0.1:7444");
    assert_eq!(url("[::1]:7444", false, None), "http://[::1]:7444");
    assert_eq!(url("0.0.0.0:7444", true, Some("https://up.example")), "https://up.example");
}

#[test]
fn web_page_url_uses_the_host_name_instead_of_a_loopback_address() {
    let folder = tempfile::tempdir().unwrap();
    let keeper = Arc::into_inner(keeper(folder.path(), SystemClock)).unwrap();
    let keeper = Arc::new(keeper.with_url("https://lift.example:7443".to_owned()));
    let site = Site::new(keeper, Box::new(SystemClock));
    let subject = Subject { kind: Role::Operator, name: "alice".to_owned() };
    let peer = || crate::testing::peer(subject.clone());
    assert!(site.open(peer(), "127.0.0.1").unwrap().is_none(), "the port is not open yet");
    let bound = "0.0.0.0:7444".parse().unwrap();
    site.opened_at(Address { bound, encrypted: true, url: None, certificate_sha256: String::new() });
    let opened = |host| site.open(peer(), host).unwrap().unwrap();
    for (host, url) in [
        ("127.0.0.1", "https://lift.example:7444"),
        ("[::1]", "https://lift.example:7444"),
        ("10.0.0.5", "https://10.0.0.5:7444"),
    ] {
        assert_eq!(opened(host).url, url);
    }
    assert_eq!(opened("localhost").host, "lift.example");
}

/// A name that would start a script if it were not escaped.
const NASTY: &str = "\"><script>alert('w1')</script>";

/// Returns an upgrade for testing HTML escaping. Every text field that another machine supplies is
/// set to [`NASTY`], a script injection.
fn nasty() -> Upgrade {
    let node = v1::RolloutNode {
        name: NASTY.to_owned(),
        phase: v1::NodePhase::Failed.into(),
        step: NASTY.to_owned(),
        step_number: 1,
        steps_total: 2,
        failure: NASTY.to_owned(),
        last_output: NASTY.to_owned(),
        ..v1::RolloutNode::default()
    };
    let rollout = v1::Rollout {
        phase: v1::RolloutPhase::Halted.into(),
        reason: NASTY.to_owned(),
        started_by: NASTY.to_owned(),
        document: NASTY.to_owned(),
        left_behind: vec![NASTY.to_owned()],
        nodes: vec![node],
        ..v1::Rollout::default()
    };
    let event = |kind: &str| v1::HistoryEvent {
        at_ms: 1_767_268_800_000,
        kind: kind.to_owned(),
        node: NASTY.to_owned(),
        fencing_token: 7,
        operator: NASTY.to_owned(),
        text: NASTY.to_owned(),
        ..v1::HistoryEvent::default()
    };
    let events = ["lease-granted", "step-started", "step-remarked"].map(event).into();
    let command = v1::CommandEntry {
        name: NASTY.to_owned(),
        command: NASTY.to_owned(),
        result: NASTY.to_owned(),
        ..v1::CommandEntry::default()
    };
    let commands = v1::Commands { commands: vec![command], fencing_token: 0 };
    let mut output = LogsView::new(&"w1".parse().unwrap(), commands, true);
    output.commands[0].output = Some(NASTY.to_owned());
    Upgrade {
        rollout: rollout.into(),
        events: HistoryView::from(v1::HistoryResponse { events }).0,
        outputs: [(NASTY.to_owned(), Ok(output))].into(),
        now: Timestamp::from_second(1_767_268_900).unwrap(),
    }
}

#[test]
fn web_page_escapes_html_in_text_from_nodes() {
    let plan = plan(vec![planned("w1", NodeRole::Worker, Vec::new())]).into();
    for shown in [
        nasty().markup(Medium::Page { may_order: true }).into_string(),
        nasty().markup(Medium::Report).into_string(),
        report::document(&nasty(), &plan),
        node::markup(Some(&nasty()), NASTY, &Err(NASTY.to_owned())).into_string(),
    ] {
        assert_has(&shown, &["&quot;&gt;&lt;script&gt;alert('w1')&lt;/script&gt;"]);
        assert!(!shown.contains("<script"), "{shown}");
    }
}

/// Creates an upgrade in the given phase. If the phase is `Halted`, the upgrade has one node, w1,
/// whose drain has failed.
fn upgrade(phase: v1::RolloutPhase) -> Upgrade {
    let failed = v1::RolloutNode {
        name: "w1".to_owned(),
        phase: v1::NodePhase::Failed.into(),
        step: "drain".to_owned(),
        fencing_token: 7,
        failure: "a pod is blocked".to_owned(),
        ..v1::RolloutNode::default()
    };
    let nodes = if phase == v1::RolloutPhase::Halted { vec![failed] } else { Vec::new() };
    let rollout = v1::Rollout { phase: phase.into(), nodes, progressed_at_ms: 1, ..v1::Rollout::default() };
    let event = |sequence, kind: &str, text: &str| v1::HistoryEvent {
        sequence,
        at_ms: 1_767_268_800_000,
        kind: kind.to_owned(),
        node: "w1".to_owned(),
        fencing_token: 7,
        text: text.to_owned(),
        ..v1::HistoryEvent::default()
    };
    let events = vec![
        event(1, "plan-applied", "v1.30.4 to v1.31.2 on 1 node"),
        event(2, "lease-granted", "lease 7 was granted to w1"),
        event(3, "step-failed", "w1 failed at drain: a pod is blocked"),
        event(4, "lease-failed", "w1 failed: a pod is blocked"),
    ];
    Upgrade {
        rollout: rollout.into(),
        events: HistoryView::from(v1::HistoryResponse { events }).0,
        outputs: [].into(),
        now: Timestamp::from_second(1_767_268_900).unwrap(),
    }
}

/// Renders the web page that an operator sees while the upgrade is in `phase`.
fn page(phase: v1::RolloutPhase) -> String {
    upgrade(phase).markup(Medium::Page { may_order: true }).into_string()
}

#[test]
fn page_of_a_failed_node_shows_the_failure_only_once() {
    let shown = node::markup(Some(&upgrade(v1::RolloutPhase::Halted)), "w1", &Err(String::new()));
    assert_eq!(shown.into_string().matches("a pod is blocked").count(), 1);
}

#[test]
fn page_shows_for_how_long_an_upgrade_has_been_stuck() {
    assert_has(&page(v1::RolloutPhase::Halted), &["STUCK for "]);
}

#[test]
fn page_shows_the_retry_command_only_once() {
    let page = page(v1::RolloutPhase::Halted);
    assert_eq!(page.matches("liftlock retry w1").count(), 1, "{page}");
}

#[test]
fn web_page_lists_the_start_of_the_upgrade_as_an_event() {
    assert_has(&page(v1::RolloutPhase::Halted), &["started an upgrade: v1.30.4 to v1.31.2"]);
}

/// A report shows the time at which it was made. If the upgrade is stuck, the report says so, but
/// does not say for how long.
#[test]
fn html_report_marks_an_upgrade_as_stuck_without_saying_for_how_long() {
    let plan = plan(vec![planned("w1", NodeRole::Worker, Vec::new())]).into();
    let report = report::document(&upgrade(v1::RolloutPhase::Halted), &plan);
    assert_has(&report, &["Made <time datetime=\"2026-01-01T12:01:40Z\"", "STUCK"]);
    assert!(!report.contains("STUCK for"), "{report}");
}

#[test]
fn rollout_report_omits_events_from_earlier_rollouts() {
    let event =
        |at_ms, text: &str| v1::HistoryEvent { at_ms, text: text.to_owned(), ..v1::HistoryEvent::default() };
    let events = vec![
        event(1000, "an earlier event"),
        event(2000, "a present event"),
        event(1500, "an event after the clock was set back"),
    ];
    let rollout = v1::Rollout { started_at_ms: 2000, ..v1::Rollout::default() };
    let now = Timestamp::from_second(3).unwrap();
    let upgrade = Upgrade::new(rollout.into(), v1::HistoryResponse { events }.into(), now);
    let plan = plan(vec![planned("w1", NodeRole::Worker, Vec::new())]).into();
    let report = report::document(&upgrade, &plan);
    assert_has(&report, &["a present event", "an event after the clock was set back"]);
    assert!(!report.contains("an earlier event"), "{report}");
}

#[test]
fn page_shows_whether_an_upgrade_is_running_paused_or_complete() {
    let shown = |phase| {
        let upgrade = upgrade(phase);
        (upgrade.state(Medium::Report), upgrade.runs())
    };
    assert_eq!(shown(v1::RolloutPhase::Raised), ("Upgraded".to_owned(), false));
    assert_eq!(shown(v1::RolloutPhase::Running), ("Running".to_owned(), true));
    assert_eq!(shown(v1::RolloutPhase::Paused), ("On hold".to_owned(), false));
}

// Invariant: BACK-4
#[test]
fn web_page_hides_the_pause_and_abort_buttons_during_a_rollback() {
    assert_has(&page(v1::RolloutPhase::Running), &["/orders/pause", "/orders/abort"]);
    let shown = page(v1::RolloutPhase::RollingBack);
    assert!(!shown.contains("/orders/"), "{shown}");
}

#[test]
fn html_report_is_one_file_without_links_to_other_files() {
    let plan = plan(vec![planned("w1", NodeRole::Worker, Vec::new())]).into();
    let report = report::document(&nasty(), &plan);
    assert_has(&report, &["<!DOCTYPE html>", "default-src 'none'", "STUCK", "What was changed", "Events"]);
    for link in [" href=", " src=", "url("] {
        assert!(!report.contains(link), "{link}");
    }
}

/// An upgrade of `size` workers. The first ten are in the pool `db` and are upgraded. Of the pool
/// `web`, the last has failed, and the one before it has no agent.
fn upgrade_of(size: usize) -> Upgrade {
    let worker = |number| PlannedNode {
        place: Some(Place { pool: if number <= 10 { "db" } else { "web" }.to_owned(), zone: None }),
        ..planned(&format!("w{number}"), NodeRole::Worker, Vec::new())
    };
    let node = |number| {
        let (phase, failure) = match number {
            ..=10 => (v1::NodePhase::Raised, ""),
            _ if number == size => (v1::NodePhase::Failed, "a pod is blocked"),
            _ => (v1::NodePhase::Prepared, ""),
        };
        v1::RolloutNode {
            name: format!("w{number}"),
            phase: phase.into(),
            failure: failure.to_owned(),
            connected: number != size - 1,
            ..v1::RolloutNode::default()
        }
    };
    let rollout = v1::Rollout {
        phase: v1::RolloutPhase::Halted.into(),
        plan: Some(plan((1..=size).map(worker).collect()).into()),
        nodes: (1..=size).map(node).collect(),
        ..v1::Rollout::default()
    };
    Upgrade::new(rollout.into(), HistoryView(Vec::new()), Timestamp::UNIX_EPOCH)
}

/// The words in each row of the tables.
fn rows(html: &str) -> Vec<String> {
    let words = |(row, _): (&str, &str)| {
        row.split(['<', '>']).step_by(2).flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
    };
    html.split("<tr>").filter_map(|rest| rest.split_once("</tr>")).map(words).collect()
}

const POOLS_OF_5000: [&str; 4] = [
    "Pool Nodes States",
    "web 4990 1 failed, 1 prepared but not connected, 4988 prepared",
    "db 10 10 upgraded",
    "Node State Step Time",
];

#[test]
fn page_of_5000_nodes_sums_up_the_pools_and_lists_the_most_urgent_nodes() {
    let page = upgrade_of(5000).markup(Medium::Page { may_order: false }).into_string();
    let rows = rows(&page);
    assert_eq!(rows[..4], POOLS_OF_5000);
    let names: Vec<&str> = rows[4..].iter().filter_map(|row| row.split(' ').next()).collect();
    assert_eq!((&names[..3], names.len()), (&["w5000", "w4999", "w11"][..], 50));
    assert_has(&page, &["Not shown here: 4950 other nodes", "Failure of w5000"]);
    assert!(page.len() < 20_000, "{} bytes", page.len());
}

#[test]
fn report_of_5000_nodes_sums_up_the_pools_and_lists_every_node() {
    let rows = rows(&upgrade_of(5000).markup(Medium::Report).into_string());
    assert_eq!(rows[..4], POOLS_OF_5000);
    assert_eq!(rows[4..].len(), 5000);
}

#[test]
fn page_sums_up_the_pools_from_51_nodes_on() {
    let rows = |size| rows(&upgrade_of(size).markup(Medium::Page { may_order: false }).into_string());
    assert_eq!([&rows(50)[0], &rows(51)[0]], ["Node State Step Time", "Pool Nodes States"]);
}
