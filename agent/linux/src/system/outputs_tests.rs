//! Tests for storing the output of commands and reading it back.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::outputs::{self, Origin, Record};
use liftlock_proto::name::FencingToken;
use liftlock_proto::v1::{OutputText, ReadOutput};

use super::outputs::{OutputRecorder, Outputs, Started};
use crate::testing::NodeFolder;

/// A test node with the log file of one systemd unit.
struct Node {
    place: NodeFolder,
    log: Utf8PathBuf,
    outputs: Outputs,
}

impl Node {
    fn new() -> Self {
        let place = NodeFolder::new();
        let outputs = Outputs::new(outputs::folder(&place.layout));
        Self { log: place.at("unit.log"), outputs, place }
    }

    fn prints(&self, text: &str) {
        let mut log = OpenOptions::new().create(true).append(true).open(&self.log).unwrap();
        log.write_all(text.as_bytes()).unwrap();
    }

    fn begin(&self, step: &'static str, token: u64, joined: bool) -> OutputRecorder {
        let origin = Origin { plan: "p-0123456789ab".parse().unwrap(), step, token: FencingToken(token) };
        let argv = vec!["run".to_owned(), step.to_owned()];
        let started = Started { unit: format!("unit-{step}"), argv, at_ms: 1000 + token, joined };
        self.outputs.begin(&origin, &started, &self.log).unwrap()
    }

    async fn records(&self) -> Vec<Record> {
        outputs::list(&*self.place.files, &self.place.layout, "").await.unwrap()
    }

    async fn page(&self, record: &Record, offset: u64, last: u64) -> OutputText {
        let wanted = ReadOutput { command: record.name(), offset, last };
        outputs::page(&*self.place.files, &self.place.layout, &wanted).await.unwrap().unwrap()
    }

    /// The whole output of a command, read page by page.
    async fn text(&self, record: &Record) -> String {
        let (mut text, mut offset) = (String::new(), 0);
        loop {
            let page = self.page(record, offset, 0).await;
            if page.text.is_empty() {
                return text;
            }
            text.push_str(&page.text);
            offset = page.next;
        }
    }
}

#[tokio::test]
async fn stored_output_has_no_secrets_and_only_root_can_read_it() {
    let node = Node::new();
    node.prints("\x1b[0;37mCGROUPS_BLKIO\x1b[0m: missing\n\n--token abcdef.0123456789abcdef\nno end");
    node.begin("install-kubeadm", 7, false).finish("exit status 1", false).unwrap();
    node.begin("install-kubeadm", 8, false).finish("exit status 0", true).unwrap();
    let records = node.records().await;
    let attempts: Vec<_> = records.iter().map(|record| (record.name(), record.attempt)).collect();
    let name = |number| format!("p-0123456789ab.install-kubeadm.{number}");
    assert_eq!(attempts, [(name(1), 1), (name(2), 2)]);
    assert!(records[0].end.as_ref().is_some_and(|end| !end.well && end.how == "exit status 1"));
    assert_eq!(node.text(&records[0]).await, "CGROUPS_BLKIO: missing\n\n--token ***\nno end\n");
    let folder = outputs::folder(&node.place.layout);
    let mode = |path: &Utf8Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(
        (mode(&folder), mode(&records[0].text(&folder)), mode(&records[0].path(&folder))),
        (0o700, 0o600, 0o600)
    );
}

#[tokio::test]
async fn end_of_a_command_is_recorded_although_no_file_can_be_created() {
    let node = Node::new();
    node.prints("no space left\n");
    let recorder = node.begin("install-kubeadm", 7, false);
    let path = node.records().await[0].path(&outputs::folder(&node.place.layout));
    // A folder in its place prevents the temporary file, as a full disk does.
    fs::create_dir(path.with_file_name(format!(".{}.liftlock-part", path.file_name().unwrap()))).unwrap();
    assert!(super::files::replace(&path, b"", 0o600).is_err());
    recorder.finish("exit status 100", false).unwrap();
    assert_eq!(node.records().await[0].end.as_ref().unwrap().how, "exit status 100");
}

#[tokio::test]
async fn stored_output_has_no_gaps_or_duplicates_after_an_agent_restart() {
    let node = Node::new();
    node.prints("one\ntw");
    let mut before = node.begin("install-kubeadm", 7, false);
    before.read().unwrap();
    // The agent is killed here.
    drop(before);
    node.prints("o\nthree\n");
    node.begin("install-kubeadm", 7, true).finish("exit status 0", true).unwrap();
    let records = node.records().await;
    assert_eq!(records.len(), 1);
    assert_eq!(node.text(&records[0]).await, "one\ntwo\nthree\n");
}

#[tokio::test]
async fn stored_output_of_a_command_survives_a_restart_of_the_machine() {
    let node = Node::new();
    node.prints("one\n");
    drop(node.begin("install-kubeadm", 7, false));
    for record in node.outputs.unfinished_records().unwrap() {
        node.outputs.lost(record, &node.log).unwrap();
    }
    let records = node.records().await;
    assert!(records[0].end.as_ref().is_some_and(|end| end.how.contains("unknown")), "{records:?}");
    assert_eq!(node.text(&records[0]).await, "one\n");
}

#[tokio::test]
async fn last_lines_of_a_stored_output_can_be_read() {
    let node = Node::new();
    node.prints("one\ntwo\nthree\n");
    node.begin("install-kubeadm", 7, false).finish("exit status 0", true).unwrap();
    let record = &node.records().await[0];
    for (last, text) in [(8, "three\n"), (3, ""), (100, "one\ntwo\nthree\n")] {
        assert_eq!(node.page(record, 0, last).await, OutputText { text: text.to_owned(), next: 14 });
    }
    assert_eq!(node.page(record, 14, 8).await, OutputText { text: String::new(), next: 14 });
}

#[tokio::test]
async fn beginning_and_end_of_a_long_output_are_kept() {
    let node = Node::new();
    let lines: String = (0..300_000).flat_map(|number| [format!("{number:06}"), "\n".to_owned()]).collect();
    node.prints(&lines);
    node.begin("install-kubeadm", 7, false).finish("exit status 0", true).unwrap();
    let text = node.text(&node.records().await[0]).await;
    assert!(text.starts_with("000000\n000001\n") && text.ends_with("299998\n299999\n"));
    assert!(text.len() < 1024 * 1024 + 100, "{} bytes", text.len());
    let left_out = lines.len() - text.lines().filter(|line| line.len() == 6).count() * 7;
    assert!(text.contains(&format!("\n({left_out} bytes of output are left out here)\n")));
}

/// The command outputs of the newest lease are never removed, because that lease may still be
/// active.
#[tokio::test]
async fn oldest_command_outputs_are_removed_to_free_space() {
    let node = Node::new();
    node.prints("text\n");
    let folder = outputs::folder(&node.place.layout);
    let leases =
        [("drain", 5), ("install-kubeadm", 6), ("install-kubelet", 7), ("redeploy", 7), ("verify-node", 7)];
    for (step, token) in leases {
        node.begin(step, token, false).finish("exit status 0", true).unwrap();
        let newest = node.records().await.pop().unwrap();
        let text = OpenOptions::new().write(true).open(newest.text(&folder)).unwrap();
        text.set_len(30 * 1024 * 1024).unwrap();
    }
    let steps = async || node.records().await.into_iter().map(|record| record.step).collect::<Vec<_>>();
    drop(node.begin("verify-protected-paths", 7, false));
    let of_newest = ["install-kubelet", "redeploy", "verify-node", "verify-protected-paths"];
    assert_eq!(steps().await, of_newest, "they take 90 MiB, but their lease may be active");
    drop(node.begin("drain", 8, false));
    assert_eq!(steps().await, ["redeploy", "verify-node", "verify-protected-paths", "drain"]);
}
