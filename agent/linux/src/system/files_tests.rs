//! Tests the operations on files and folders. The tests work in a temporary folder, and any user
//! can run them.

#![expect(clippy::disallowed_methods, reason = "tests inspect files without using the code under test")]

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::time::{Duration, SystemTime};

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{ChunkSink, CopiedFile, Files, HostError, HostResult};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use sha2::{Digest, Sha256};

use crate::testing::{NodeFolder, permit};

async fn copy(place: &NodeFolder, from: &str, to: &str) -> HostResult<Vec<CopiedFile>> {
    place.files.copy_tree(&permit(), &place.at(from), &place.at(to)).await
}

fn mode(path: &Utf8Path) -> u32 {
    path.symlink_metadata().unwrap().permissions().mode() & 0o7777
}

fn sha256(content: impl AsRef<[u8]>) -> String {
    hex::encode(Sha256::digest(content))
}

/// Collects the chunks of a stream.
#[derive(Default)]
struct Sink(Vec<u8>);

#[async_trait::async_trait]
impl ChunkSink for Sink {
    async fn chunk(&mut self, bytes: &[u8]) -> HostResult<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

#[tokio::test]
async fn written_file_has_the_requested_content_and_mode() {
    let place = NodeFolder::new();
    let path = place.put("etc/file", "old", 0o644);
    // Simulate the temporary file that a crash during an earlier write would leave behind.
    place.put("etc/.file.liftlock-part", "half", 0o600);
    place.files.write(&permit(), &path, b"new", 0o640).await.unwrap();
    assert_eq!(place.files.read(&path).await.unwrap().as_deref(), Some(&b"new"[..]));
    assert_eq!(mode(&path), 0o640);
    assert_eq!(place.files.list(path.parent().unwrap()).await.unwrap(), ["file"]);
}

#[tokio::test]
async fn reading_a_missing_file_or_folder_is_not_an_error() {
    let place = NodeFolder::new();
    let path = place.at("no/such");
    assert_eq!(place.files.read(&path).await.unwrap(), None);
    assert_eq!(place.files.list(&path).await.unwrap(), Vec::<String>::new());
    symlink("nowhere", place.at("dangling")).unwrap();
    for missing in [&path, &place.at("dangling")] {
        assert!(!place.files.exists(missing).await.unwrap(), "{missing}");
    }
    assert_eq!(place.files.size_of_tree(&path).await.unwrap(), 0);
    assert!(!place.files.stream(&path, &mut Sink::default()).await.unwrap());
    place.files.remove_file(&permit(), &path).await.unwrap();
    assert_eq!(copy(&place, "no/such", "copy").await.unwrap(), []);
}

// Invariant: PROTECT-2
#[tokio::test]
async fn every_file_operation_refuses_paths_outside_the_configured_root() {
    let place = NodeFolder::new();
    for path in
        [place.at("a/../../etc/passwd"), Utf8PathBuf::from("/etc/passwd"), Utf8PathBuf::from("etc/passwd")]
    {
        let refused = |result: HostResult<()>| {
            let error = result.unwrap_err();
            assert!(matches!(error, HostError::Malformed { .. }), "{error}");
        };
        let (files, permit, fine) = (&place.files, &permit(), place.at("fine"));
        refused(files.read(&path).await.map(drop));
        refused(files.stream(&path, &mut Sink::default()).await.map(drop));
        refused(files.list(&path).await.map(drop));
        refused(files.exists(&path).await.map(drop));
        refused(files.space(&path).await.map(drop));
        refused(files.size_of_tree(&path).await.map(drop));
        refused(files.write(permit, &path, b"", 0o600).await);
        refused(files.create_dir(permit, &path, 0o700).await);
        refused(files.copy_tree(permit, &path, &fine).await.map(drop));
        refused(files.copy_tree(permit, &fine, &path).await.map(drop));
        refused(files.restore_file(permit, &path, &fine).await);
        refused(files.restore_file(permit, &fine, &path).await);
        refused(files.remove_file(permit, &path).await);
        refused(files.create(permit, &path).await.map(drop));
    }
}

/// The copy has the same modes, modification times, symbolic links and hard links.
#[tokio::test]
async fn copy_of_a_folder_preserves_content_and_metadata() {
    let place = NodeFolder::new();
    let key = place.put("pki/etcd/ca.key", "secret", 0o600);
    place.put("pki/ca.crt", "public", 0o644);
    fs::hard_link(place.at("pki/ca.crt"), place.at("pki/same.crt")).unwrap();
    symlink("etcd/ca.key", place.at("pki/link")).unwrap();
    fs::set_permissions(place.at("pki/etcd"), fs::Permissions::from_mode(0o710)).unwrap();
    let long_ago = SystemTime::UNIX_EPOCH + Duration::new(1_000_000_000, 123_456_789);
    fs::File::options().write(true).open(&key).unwrap().set_modified(long_ago).unwrap();

    let to = place.at("backup/files/pki");
    let mut copied = copy(&place, "pki", "backup/files/pki").await.unwrap();

    copied.sort_by(|a, b| a.path.cmp(&b.path));
    let paths: Vec<&str> = copied.iter().map(|file| file.path.as_str()).collect();
    assert_eq!(paths, ["ca.crt", "etcd/ca.key", "same.crt"]);
    for file in &copied {
        let content = fs::read(to.join(&file.path)).unwrap();
        assert_eq!(file.size, content.len() as u64);
        assert_eq!(file.sha256, sha256(&content));
    }
    assert_eq!((mode(&to.join("etcd")), mode(&to.join("etcd/ca.key"))), (0o710, 0o600));
    assert_eq!(to.join("etcd/ca.key").metadata().unwrap().modified().unwrap(), long_ago);
    assert_eq!(fs::read_link(to.join("link")).unwrap().to_str(), Some("etcd/ca.key"));
    let inode = |name: &str| to.join(name).metadata().unwrap().ino();
    assert_eq!(inode("ca.crt"), inode("same.crt"), "two names of one file");
    assert_eq!(mode(&place.at("backup")), 0o700);
}

// Invariant: PROTECT-2
#[tokio::test]
async fn copying_a_folder_does_not_follow_links_or_copy_sockets() {
    let place = NodeFolder::new();
    let outside = place.put("outside/secret", "secret", 0o600);
    fs::create_dir(place.at("tree")).unwrap();
    symlink(place.at("outside"), place.at("tree/folder")).unwrap();
    symlink(&outside, place.at("tree/file")).unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(place.at("tree/socket")).unwrap();
    let copied = copy(&place, "tree", "copy").await.unwrap();
    assert_eq!(copied, []);
    assert!(place.at("copy/folder").is_symlink() && place.at("copy/file").is_symlink());
    assert!(!place.at("copy/socket").exists());
    assert_eq!(place.files.size_of_tree(&place.at("tree")).await.unwrap(), 0);
}

#[tokio::test]
async fn interrupted_folder_copy_is_completed_by_the_next_attempt() {
    let place = NodeFolder::new();
    place.put("tree/a", "whole", 0o600);
    symlink("a", place.at("tree/b")).unwrap();
    place.put("copy/a", "wh", 0o400);
    place.put("copy/b", "no link", 0o600);
    let copied = copy(&place, "tree", "copy").await.unwrap();
    assert_eq!(copied.len(), 1);
    assert_eq!(fs::read_to_string(place.at("copy/a")).unwrap(), "whole");
    assert!(place.at("copy/b").is_symlink());
}

#[tokio::test]
async fn single_file_is_copied_to_exactly_the_target_path() {
    let place = NodeFolder::new();
    place.put("admin.conf", "config", 0o600);
    let copied = copy(&place, "admin.conf", "backup/admin.conf").await.unwrap();
    let [CopiedFile { path, .. }] = copied.as_slice() else { panic!("{copied:?}") };
    assert_eq!(path, "");
    assert_eq!(fs::read_to_string(place.at("backup/admin.conf")).unwrap(), "config");
}

#[tokio::test]
async fn copying_a_folder_into_itself_is_refused() {
    let place = NodeFolder::new();
    place.put("tree/a", "x", 0o600);
    let error = copy(&place, "tree", "tree/copy").await.unwrap_err();
    assert!(error.to_string().contains("the destination is inside the source folder"), "{error}");
}

/// A symbolic link is restored as a symbolic link.
#[tokio::test]
async fn restored_file_has_the_same_mode_and_type_as_its_backup() {
    let place = NodeFolder::new();
    let backup = place.put("backup/ca.key", "secret", 0o600);
    let target = place.put("pki/ca.key", "changed, and longer", 0o644);
    place.files.restore_file(&permit(), &backup, &target).await.unwrap();
    assert_eq!((fs::read_to_string(&target).unwrap().as_str(), mode(&target)), ("secret", 0o600));

    symlink("client-1.pem", place.at("backup/current.pem")).unwrap();
    let target = place.put("pki/current.pem", "a file now", 0o600);
    place.files.restore_file(&permit(), &place.at("backup/current.pem"), &target).await.unwrap();
    assert_eq!(fs::read_link(&target).unwrap().to_str(), Some("client-1.pem"));
    assert_eq!(place.files.list(&place.at("pki")).await.unwrap(), ["ca.key", "current.pem"]);
}

// Invariant: BACKUP-2
#[tokio::test]
async fn file_written_in_chunks_appears_at_its_path_only_when_it_is_complete() {
    let place = NodeFolder::new();
    let path = place.at("snapshot.db");
    let mut file = place.files.create(&permit(), &path).await.unwrap();
    file.write(b"first ").await.unwrap();
    file.write(b"second").await.unwrap();
    assert!(!path.exists());
    file.finish().await.unwrap();
    let mut sink = Sink::default();
    assert!(place.files.stream(&path, &mut sink).await.unwrap());
    assert_eq!((sink.0.as_slice(), mode(&path)), (&b"first second"[..], 0o600));
    // If a new file is dropped before `finish` is called, nothing remains on the disk.
    place.files.create(&permit(), &place.at("other.db")).await.unwrap().write(b"half").await.unwrap();
    assert_eq!(place.files.list(path.parent().unwrap()).await.unwrap(), ["snapshot.db"]);
}

/// For a missing path, the disk space is measured at the nearest existing folder above it.
#[tokio::test]
async fn disk_space_can_be_measured_for_a_missing_path() {
    let place = NodeFolder::new();
    let here = place.files.space(&place.at("")).await.unwrap();
    let below = place.files.space(&place.at("not/yet/there")).await.unwrap();
    assert_eq!((here.device, here.total), (below.device, below.total));
    assert!(here.free <= here.total && here.total > 0);
}

#[tokio::test]
async fn creating_a_folder_also_creates_its_parents_with_the_same_mode() {
    let place = NodeFolder::new();
    let path = place.at("a/b/c");
    place.files.create_dir(&permit(), &path, 0o700).await.unwrap();
    place.files.create_dir(&permit(), &path, 0o700).await.unwrap();
    assert_eq!((mode(&place.at("a")), mode(&path)), (0o700, 0o700));
}

// Invariant: PKG-3
#[tokio::test]
async fn only_regular_files_are_copied_into_the_state_folder() {
    let place = NodeFolder::new();
    let from = place.put("srv/offline/kubeadm", "a program", 0o755);
    let to = place.at("state/packages/v1.31.2/kubeadm");
    let taken = place.files.take(&from, &to).await.unwrap().unwrap();
    assert_eq!((taken.size, taken.sha256), (9, sha256("a program")));
    assert_eq!((fs::read_to_string(&to).unwrap().as_str(), mode(&to)), ("a program", 0o600));
    assert_eq!(mode(to.parent().unwrap()), 0o700);
    // Later changes of the file do not affect the copy.
    fs::write(&from, "another").unwrap();
    assert_eq!(fs::read_to_string(&to).unwrap(), "a program");
    assert_ne!(from.metadata().unwrap().ino(), to.metadata().unwrap().ino());

    let link = place.at("srv/offline/link");
    symlink("/etc/passwd", &link).unwrap();
    let pipe = place.at("srv/offline/pipe");
    mknodat(CWD, pipe.as_str(), FileType::Fifo, Mode::RUSR, 0).unwrap();
    for other in [link, pipe, place.at("srv/offline")] {
        place.files.take(&other, &to).await.unwrap_err();
    }
    assert_eq!(fs::read_to_string(&to).unwrap(), "a program");
    assert_eq!(place.files.take(&place.at("srv/offline/none"), &to).await.unwrap(), None);
    for elsewhere in [place.at("usr/bin/kubeadm"), place.at("state"), place.at("state/../usr/bin/kubeadm")] {
        place.files.take(&from, &elsewhere).await.unwrap_err();
        place.files.discard(&elsewhere).await.unwrap_err();
    }
    place.files.discard(&to).await.unwrap();
    place.files.discard(&to).await.unwrap();
    assert!(!to.exists() && from.exists());
}

#[tokio::test]
async fn resolving_a_symlink_fails_if_it_leads_outside_the_root_folder() {
    let place = NodeFolder::new();
    place.put("srv/etcd/member/db", "data", 0o600);
    fs::create_dir_all(place.at("var/lib")).unwrap();
    symlink("../../srv/etcd", place.at("var/lib/etcd")).unwrap();
    let resolved = async |path: &str| place.files.resolve(&place.at(path)).await;
    assert_eq!(resolved("var/lib/etcd/member").await.unwrap(), place.at("srv/etcd/member"));
    assert_eq!(resolved("srv/etcd").await.unwrap(), place.at("srv/etcd"));
    assert_eq!(resolved("var/lib/none").await.unwrap(), place.at("var/lib/none"));
    symlink("/", place.at("out")).unwrap();
    assert!(resolved("out").await.is_err());
}
