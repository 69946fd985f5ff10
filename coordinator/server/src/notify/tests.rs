use std::net::SocketAddr;
use std::path::Path;
use std::sync::mpsc;

use liftlock_identity::files;
use liftlock_proto::v1::{NodePhase, RolloutPhase};
use liftlock_testing::assert_has;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::*;
use crate::testing::http::{answer, http};

const HERE: &str = "lift.example";

fn notifier(folder: &Path, table: &str) -> Notifier {
    let to = settings::checked(vec![toml::from_str(table).unwrap()]).unwrap();
    Notifier::open(to, HERE.to_owned(), &Shelf::Folder(folder.to_owned()))
}

/// A rollout in which w1 has failed with this error.
fn halted(failure: &str) -> RolloutSnapshot {
    let plan = v1::Plan {
        id: "p-0123456789ab".to_owned(),
        from_version: "v1.30.4".to_owned(),
        to_version: "v1.31.2".to_owned(),
        ..v1::Plan::default()
    };
    let node = v1::RolloutNode {
        name: "w1".to_owned(),
        phase: NodePhase::Failed.into(),
        step: "drain".to_owned(),
        ..v1::RolloutNode::default()
    };
    let rollout = v1::Rollout {
        plan: Some(plan),
        phase: RolloutPhase::Halted.into(),
        reason: format!("w1: {failure}"),
        nodes: vec![node],
        started_at_ms: now_ms(),
        stop: 1,
        ..v1::Rollout::default()
    };
    RolloutSnapshot::new(rollout, SystemClock.now())
}

/// Starts a server that records all requests and answers with this status.
async fn server(status: &'static str) -> (String, mpsc::Receiver<String>) {
    let (sender, heard) = mpsc::channel();
    let address = http(move |request| {
        sender.send(request.to_owned()).unwrap();
        answer(status, "", "no such hook: s3cret\n")
    });
    (format!("http://{}/T0/s3cret", address.await), heard)
}

fn body(request: &str) -> serde_json::Value {
    serde_json::from_str(request.split("\r\n\r\n").nth(1).unwrap()).unwrap()
}

#[tokio::test]
async fn webhook_notification_is_not_sent_again_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let secret = folder.path().join("secret");
    files::write(&secret, "\u{feff}s3cret\r\n").unwrap();
    let (url, heard) = server("200 OK").await;
    let table =
        format!("name = 'hook'\ntype = 'webhook'\nurl = '{url}'\nsecret-file = '{}'\n", secret.display());
    let (notifier, halted) = (notifier(folder.path(), &table), halted("a pod is blocked"));
    notifier.posts[0].serve(None, HERE).await;
    notifier.posts[0].serve(Some(&halted), HERE).await;
    let requests: Vec<String> = heard.try_iter().collect();
    let events: Vec<_> = requests.iter().map(|request| body(request)["event"].clone()).collect();
    assert_eq!(events, ["start", "halt"]);
    assert_has(&requests[1].to_lowercase(), &["liftlock-timestamp: ", "liftlock-signature: sha256="]);
    let halt = body(&requests[1]);
    assert_eq!(halt["title"], "Liftlock on lift.example: the rollout to v1.31.2 has halted");
    assert_eq!((&halt["rollout"]["node"], &halt["rollout"]["cause"]), (&"w1".into(), &"node-failed".into()));
    assert_has(halt["text"].as_str().unwrap(), &["run `liftlock retry w1`.\nw1: a pod is blocked"]);

    let restarted = self::notifier(folder.path(), &table);
    restarted.posts[0].serve(Some(&halted), HERE).await;
    assert_eq!(heard.try_iter().count(), 0);
}

#[tokio::test]
async fn notification_is_queued_for_retry_if_the_receiver_returns_an_error() {
    let folder = tempfile::tempdir().unwrap();
    let url_file = folder.path().join("chat.url");
    let (url, heard) = server("503 Service Unavailable").await;
    files::write(&url_file, &format!("{url}\n")).unwrap();
    let table =
        format!("name = 'chat'\ntype = 'slack'\nurl-file = '{}'\nevents = ['halt']\n", url_file.display());
    let notifier = notifier(folder.path(), &table);
    notifier.posts[0].serve(None, HERE).await;
    notifier.posts[0].serve(Some(&halted("<!channel> & *all*")), HERE).await;
    let text = body(&heard.recv().unwrap())["text"].as_str().unwrap().to_owned();
    assert_has(&text, &["has halted\n", "w1: &lt;!channel&gt; &amp; *all*"]);

    let restarted = self::notifier(folder.path(), &table);
    assert_eq!(restarted.waiting().collect::<Vec<_>>(), [("chat", 1)]);
    let outbox = restarted.posts[0].outbox().clone();
    assert_eq!((outbox.due(now_ms()).len(), outbox.due(now_ms() + 60_000).len()), (0, 1));
    let [destination] = restarted.destinations(false).await.try_into().unwrap();
    assert_has(&destination.failure, &["answered 503 Service Unavailable instead of 2xx: no such hook: …"]);
    assert!(!destination.failure.contains("s3cret"), "{}", destination.failure);
}

/// The list of destinations shows whether each destination has accepted a test message. If a
/// destination's URL file does not exist, the list says so.
#[tokio::test]
async fn notifier_reports_whether_a_destination_accepted_the_test_message() {
    let folder = tempfile::tempdir().unwrap();
    let url_file = folder.path().join("chat.url");
    let table = format!("name = 'chat'\ntype = 'slack'\nurl-file = '{}'\n", url_file.display());
    let notifier = notifier(folder.path(), &table);
    let status = async |test| {
        let [destination] = notifier.destinations(test).await.try_into().unwrap();
        (destination.failure, destination.accepted_at_ms.unwrap() > 0)
    };
    let missing = format!("{} does not exist", url_file.display());
    assert_eq!(status(false).await, (missing, false));
    let (busy, _first) = server("503 Service Unavailable").await;
    let (accepts, _second) = server("200 OK").await;
    files::write(&url_file, &busy).unwrap();
    assert_eq!(status(false).await, (String::new(), false));
    let (refused, _) = status(true).await;
    assert_eq!(status(false).await, (refused, false));
    files::write(&url_file, &accepts).unwrap();
    assert_eq!(status(true).await, (String::new(), true));
    assert_eq!(status(false).await, (String::new(), true));
}

#[test]
fn coordinator_still_starts_if_its_file_of_unsent_notifications_is_damaged() {
    let folder = tempfile::tempdir().unwrap();
    files::write(&folder.path().join("hook.json"), "{\"known\":").unwrap();
    let table = "name = 'hook'\ntype = 'webhook'\nurl = 'https://hook.example/'\n";
    assert_eq!(*notifier(folder.path(), table).posts[0].outbox(), Outbox::default());
}

#[test]
fn notification_is_dropped_if_sending_it_still_fails_after_a_day() {
    let folder = tempfile::tempdir().unwrap();
    let table = "name = 'hook'\ntype = 'webhook'\nurl = 'https://hook.example/'\nevents = ['halt']\n";
    let notifier = notifier(folder.path(), table);
    let (to, mut outbox) = (&notifier.posts[0].to, Outbox::default());
    outbox.enqueue_new_events(None, to, HERE, 1);
    outbox.enqueue_new_events(Some(&halted("it broke")), to, HERE, 1);
    let id = outbox.due(1)[0].id.clone();
    assert!(outbox.failed(&id, "no answer", 2) && outbox.len() == 1);
    assert!(!outbox.failed(&id, "no answer", 2 + 24 * 3_600_000) && outbox.len() == 0);
}

/// Starts a mail server that accepts one mail. Returns the server's address and its task. The
/// task's result is everything that the client has sent.
async fn mail_server() -> (SocketAddr, tokio::task::JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let conversation = async move {
        let (stream, _) = listener.accept().await.unwrap();
        let (reader, mut writer) = stream.into_split();
        let (mut lines, mut transcript, mut in_data) = (BufReader::new(reader).lines(), String::new(), false);
        writer.write_all(b"220 mail.example ESMTP\r\n").await.unwrap();
        while let Ok(Some(line)) = lines.next_line().await {
            transcript.push_str(&line);
            transcript.push('\n');
            let answer = match line.as_str() {
                "DATA" => "354 go on\r\n",
                "." => "250 accepted\r\n",
                "QUIT" => "221 bye\r\n",
                "RCPT TO:<gone@example.com>" => "550 no such user\r\n",
                _ if in_data => "",
                _ => "250 fine\r\n",
            };
            in_data = (in_data || line == "DATA") && line != ".";
            if writer.write_all(answer.as_bytes()).await.is_err() {
                break;
            }
        }
        transcript
    };
    (address, tokio::spawn(conversation))
}

#[tokio::test]
async fn refused_recipient_does_not_stop_the_mail_for_the_others() {
    let folder = tempfile::tempdir().unwrap();
    let (address, conversation) = mail_server().await;
    let table = format!(
        "name = 'mail'\ntype = 'email'\nsmtp = 'smtp://{address}'\nfrom = 'liftlock@example.com'\n\
         to = ['gone@example.com', 'b@example.com']\nevents = ['halt']\n"
    );
    let notifier = notifier(folder.path(), &table);
    notifier.posts[0].serve(None, HERE).await;
    notifier.posts[0].serve(Some(&halted("no")), HERE).await;
    assert_has(
        &conversation.await.unwrap(),
        &["EHLO lift.example\n", "RCPT TO:<b@example.com>\nDATA\n", "\n.\n"],
    );
    let described = notifier.destinations(false).await.remove(0);
    assert_eq!(described.waiting, 0);
    assert_has(&described.failure, &["gone@example.com", "no such user"]);
}

#[test]
fn notification_links_to_the_page() {
    let seen = RolloutSnapshot { page: Some("https://lift.example:7444".to_owned()), ..halted("no") };
    assert!(
        seen.notice(Topic::Halt, HERE).text.ends_with("\nhttps://lift.example:7444/upgrades/p-0123456789ab")
    );
}

#[tokio::test]
async fn mail_has_unencoded_headers_and_an_encoded_body() {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;

    let folder = tempfile::tempdir().unwrap();
    let (address, conversation) = mail_server().await;
    let table = format!(
        "name = 'mail'\ntype = 'email'\nsmtp = 'smtp://{address}'\nfrom = 'liftlock@example.com'\n\
         to = ['a@example.com', 'b@example.com']\nevents = ['halt']\n"
    );
    let notifier = notifier(folder.path(), &table);
    notifier.posts[0].serve(None, HERE).await;
    notifier.posts[0].serve(Some(&halted("größer\nBcc: eve@example.com")), HERE).await;
    assert_eq!(notifier.waiting().collect::<Vec<_>>(), [("mail", 0)], "{:?}", notifier.posts[0].outbox());
    let transcript = conversation.await.unwrap();
    assert_has(
        &transcript,
        &[
            "RCPT TO:<a@example.com>\n",
            "RCPT TO:<b@example.com>\n",
            "From: liftlock@example.com\nTo: a@example.com,\n b@example.com\n",
            "Subject: Liftlock on lift.example: the rollout to v1.31.2 has halted\n",
        ],
    );
    assert!(!transcript.contains("eve@"), "{transcript}");
    let text = transcript.split("\n\n").nth(1).unwrap().split("\n.\n").next().unwrap().replace('\n', "");
    let text = String::from_utf8(STANDARD.decode(text).unwrap()).unwrap();
    assert_has(&text, &["w1: größer\r\nBcc: eve@example.com"]);
}
