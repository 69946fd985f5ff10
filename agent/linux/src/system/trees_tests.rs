//! Tests [`RealTrees`] with files in a temporary folder. The tests do not need root.

#![expect(clippy::disallowed_methods, reason = "tests inspect files without using the code under test")]

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use camino::Utf8PathBuf;
use liftlock_agent_host::trees::{Content, Depth, Kind, Moment, Name, PART, Place, Survey, Tree, Trees};
use liftlock_agent_host::{HostError, HostResult, Layout};
use liftlock_agent_node::protect::compare::{Difference, sealed};
use rustix::fs::{CWD, FileType, Mode, XattrFlags, mknodat};

use super::RealTrees;
use crate::testing::{NodeFolder, permit};

/// A test fixture: a folder named `tree` that contains an empty folder named `d`.
struct Bench {
    _folder: NodeFolder,
    root: Utf8PathBuf,
    trees: RealTrees,
}

impl Bench {
    fn new() -> Self {
        let folder = NodeFolder::new();
        fs::create_dir_all(folder.at("tree/d")).unwrap();
        let layout = folder.layout.clone();
        Self { _folder: folder, root: layout.root.clone(), trees: RealTrees::new(layout) }
    }

    fn at(&self, path: &str) -> Utf8PathBuf {
        self.root.join("tree").join(path)
    }

    fn put(&self, path: &str, content: &str) -> Utf8PathBuf {
        fs::write(self.at(path), content).unwrap();
        self.at(path)
    }

    fn place(&self, path: &str) -> Place {
        Place { root: self.root.join("tree"), path: path.into() }
    }

    async fn look(&self, known: Option<&Tree>) -> Tree {
        self.try_to_look(known, Vec::new()).await.unwrap()
    }

    async fn try_to_look(&self, known: Option<&Tree>, leave_out: Vec<Name>) -> HostResult<Tree> {
        let known = known.map(|known| Arc::new(known.clone()));
        let survey = Survey { leave_out, known, ..whole(self.root.join("tree")) };
        self.trees.survey(survey).await
    }

    async fn put_back(&self, path: &str, was: &Tree, content: Option<&[u8]>) {
        let entry = was.entry(&path.into()).unwrap();
        let content = content.map_or(Content::Present, |bytes| Content::Bytes(bytes.to_vec()));
        self.trees.put_back(&permit(), &self.place(path), entry, content).await.unwrap();
    }

    async fn differences(&self, was: &Tree) -> Vec<(String, Vec<Difference>)> {
        let differences = sealed(was, &self.look(Some(was)).await, |_| false);
        differences.into_iter().map(|(path, found)| (path.to_string(), found.into_iter().collect())).collect()
    }
}

fn whole(path: impl Into<Utf8PathBuf>) -> Survey {
    Survey { depth: Depth::Whole, ..Survey::at(path) }
}

fn kind(tree: &Tree, path: &str) -> Option<Kind> {
    tree.entry(&path.into()).map(|entry| entry.kind.clone())
}

fn set_xattr(path: &Utf8PathBuf, name: &str, value: &[u8]) -> rustix::io::Result<()> {
    rustix::fs::setxattr(path.as_str(), name, value, XattrFlags::empty())
}

/// An ACL in the kernel's format: owner rw, user 1 r, group r, mask r, others none.
fn acl() -> Vec<u8> {
    let mut acl = 2_u32.to_le_bytes().to_vec();
    let nobody = u32::MAX;
    for (tag, bits, id) in
        [(1_u16, 6_u16, nobody), (2, 4, 1), (4, 4, nobody), (16, 4, nobody), (32, 0, nobody)]
    {
        acl.extend(tag.to_le_bytes());
        acl.extend(bits.to_le_bytes());
        acl.extend(id.to_le_bytes());
    }
    acl
}

/// `survey` does not follow symbolic links when it scans a folder.
#[tokio::test]
async fn folder_scan_describes_each_type_of_file() {
    let bench = Bench::new();
    bench.put("d/file", "content");
    symlink("/etc", bench.at("away")).unwrap();
    mknodat(CWD, bench.at("pipe").as_str(), FileType::Fifo, Mode::RUSR, 0).unwrap();
    std::os::unix::net::UnixListener::bind(bench.at("socket")).unwrap();
    let odd = std::ffi::OsStr::new("tree/odd\n").to_owned();
    fs::write(bench.root.as_std_path().join(odd), "").unwrap();
    let tree = bench.look(None).await;
    let hash = blake3::hash(b"content").into();
    assert_eq!(kind(&tree, "d/file"), Some(Kind::File { blake3: Some(hash), sparse: false }));
    assert_eq!(kind(&tree, "away"), Some(Kind::Link("/etc".into())));
    assert_eq!(kind(&tree, "pipe"), Some(Kind::Pipe));
    assert_eq!(kind(&tree, "socket"), None);
    let names: Vec<String> = tree.entries().map(|(path, _)| path.to_string()).collect();
    assert_eq!(names, ["", "away", "d", "odd\\x0a", "pipe", "d/file"]);
    let json = serde_json::to_string(&tree).unwrap();
    assert_eq!(serde_json::from_str::<Tree>(&json).unwrap(), tree);
}

/// `survey` skips excluded paths when it scans a folder. If the folder does not exist, `survey`
/// succeeds and returns no entries.
#[tokio::test]
async fn folder_scan_skips_excluded_paths() {
    let bench = Bench::new();
    bench.put("d/file", "content");
    let tree = bench.try_to_look(None, vec!["d".into()]).await.unwrap();
    assert_eq!(tree.entries().count(), 1);
    let missing = whole(bench.root.join("none/such"));
    assert_eq!(bench.trees.survey(missing).await.unwrap().root, None);
}

// Invariant: PROTECT-3
#[tokio::test]
async fn scan_of_a_folder_does_not_enter_a_mount_point() {
    let trees = RealTrees::new(Layout { root: "/".into(), state_dir: "/var/lib/liftlock".into() });
    let tree = trees.survey(whole("/dev")).await.unwrap();
    assert_eq!(kind(&tree, "shm"), Some(Kind::MountPoint));
    assert!(!tree.folders.contains_key(&Name::from("shm")));
    assert!(matches!(kind(&tree, "null"), Some(Kind::CharacterDevice(_))));
    let root = trees.survey(Survey::at("/dev/shm")).await.unwrap();
    assert_eq!((root.mount.unwrap().kind.as_str(), root.root.unwrap().kind), ("tmpfs", Kind::Folder));
}

#[tokio::test]
async fn protected_path_is_refused_if_a_parent_is_a_symlink() {
    let bench = Bench::new();
    symlink("tree", bench.root.join("link")).unwrap();
    let error = bench.trees.survey(whole(bench.root.join("link/d"))).await.unwrap_err();
    assert!(
        matches!(&error, HostError::Malformed { why, .. } if why.contains("is a symbolic link")),
        "{error}"
    );
    let outside = Place { root: "/etc".into(), path: "hostname".into() };
    let entry = bench.look(None).await.root.unwrap();
    assert!(bench.trees.put_back(&permit(), &outside, &entry, Content::Present).await.is_err());
}

// Invariant: PROTECT-4
#[tokio::test]
async fn second_scan_of_a_folder_rereads_only_files_that_may_have_changed() {
    let bench = Bench::new();
    let path = bench.put("d/file", "content");
    let was = bench.look(None).await;
    // Put a wrong digest into the result of the first scan. The second scan must return the same
    // wrong digest, which proves that it did not reread the unchanged file.
    let mut claimed = was.clone();
    claimed.began = Moment(i64::MAX, 0);
    let other = blake3::hash(b"other").into();
    Arc::make_mut(claimed.folders.get_mut(&Name::from("d")).unwrap())
        .get_mut(&Name::from("file"))
        .unwrap()
        .kind = Kind::File { blake3: Some(other), sparse: false };
    assert_eq!(kind(&bench.look(Some(&claimed)).await, "d/file"), kind(&claimed, "d/file"));
    // The scan rereads a file that was modified less than two seconds before the previous scan
    // started.
    claimed.began = was.began;
    assert_eq!(kind(&bench.look(Some(&claimed)).await, "d/file"), kind(&was, "d/file"));
    // The scan detects a change to a file's content even if the file's size and modification time
    // stay the same.
    let time = fs::metadata(&path).unwrap().modified().unwrap();
    fs::write(&path, "c0ntent").unwrap();
    fs::File::options().write(true).open(&path).unwrap().set_modified(time).unwrap();
    let mut known = was.clone();
    known.began = Moment(i64::MAX, 0);
    let now = bench.look(Some(&known)).await;
    let differences = sealed(&was, &now, |_| false);
    assert_eq!(differences.into_keys().map(|path| path.to_string()).collect::<Vec<_>>(), ["d/file"]);
}

/// A test case: a description, and a function that changes the folder tree.
type Happening = (&'static str, fn(&Bench));

/// An incremental scan (`Survey`) does not reread the files that are unchanged since an earlier
/// scan.
// Invariant: PROTECT-4
#[tokio::test]
async fn incremental_scan_of_a_folder_finds_every_change() {
    let bench = Bench::new();
    let changes: [Happening; 9] = [
        ("nothing", |_| ()),
        ("a file was removed", |bench| fs::remove_file(bench.at("d/other")).unwrap()),
        ("a file was added", |bench| _ = bench.put("d/new", "")),
        ("a file was renamed", |bench| fs::rename(bench.at("d/file"), bench.at("d/renamed")).unwrap()),
        ("a folder was removed", |bench| fs::remove_dir_all(bench.at("d/sub")).unwrap()),
        ("a folder was added", |bench| fs::create_dir_all(bench.at("d/empty")).unwrap()),
        ("a folder was replaced by a file", |bench| {
            fs::remove_dir_all(bench.at("d/sub")).unwrap();
            bench.put("d/sub", "");
        }),
        ("a file was replaced by a folder", |bench| {
            fs::remove_file(bench.at("d/file")).unwrap();
            fs::create_dir_all(bench.at("d/file")).unwrap();
            bench.put("d/file/inside", "");
        }),
        ("a link has another target", |bench| {
            fs::remove_file(bench.at("d/link")).unwrap();
            symlink("other", bench.at("d/link")).unwrap();
        }),
    ];
    for (what, change) in changes {
        fs::remove_dir_all(bench.at("")).unwrap();
        for folder in ["d/sub", "e"] {
            fs::create_dir_all(bench.at(folder)).unwrap();
        }
        for file in ["d/file", "d/other", "d/sub/file", "e/file"] {
            bench.put(file, "content");
        }
        symlink("file", bench.at("d/link")).unwrap();
        let known = Tree { began: Moment(i64::MAX, 0), ..bench.look(None).await };
        change(&bench);
        let (now, first) = (bench.look(Some(&known)).await, bench.look(None).await);
        let seen = |tree: &Tree| -> Vec<(String, Kind)> {
            tree.entries().map(|(path, entry)| (path.to_string(), entry.kind.clone())).collect()
        };
        assert_eq!(seen(&now), seen(&first), "{what}");
        let shared = |folder: &str| {
            let listing = |tree: &Tree| tree.folders.get(&Name::from(folder)).map(Arc::as_ptr);
            listing(&now) == listing(&known)
        };
        assert!(shared("e"), "{what}: the listing of an unchanged folder was copied");
        assert_eq!(shared("d"), what == "nothing", "{what}");
    }
}

/// The restored file has the same extended attributes, ACL, modification time and sparse regions as
/// the original.
#[tokio::test]
async fn file_is_restored_with_all_its_metadata() {
    let bench = Bench::new();
    let mut content = vec![0; 1 << 20];
    content[600_000..600_003].copy_from_slice(b"end");
    let path = bench.at("d/file");
    let file = fs::File::create(&path).unwrap();
    std::os::unix::fs::FileExt::write_at(&file, b"end", 600_000).unwrap();
    file.set_len(1 << 20).unwrap();
    set_xattr(&path, "user.note", b"ours").unwrap();
    set_xattr(&path, "system.posix_acl_access", &acl()).unwrap();
    // These bytes encode the file capability `cap_net_raw+ep`. The test checks the capability only
    // if the current user is allowed to set it.
    let capability = [1, 0, 0, 2, 0, 0x20, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let is_capable = set_xattr(&path, "security.capability", &capability).is_ok();
    file.set_modified(std::time::UNIX_EPOCH + Duration::new(1_000_000_000, 7)).unwrap();
    let was = bench.look(None).await;
    let entry = was.entry(&"d/file".into()).unwrap().clone();
    assert!(matches!(entry.kind, Kind::File { sparse: true, .. }));
    let expected = if is_capable { 3 } else { 2 };
    assert_eq!(entry.xattrs.len(), expected, "{:?}", entry.xattrs);

    fs::remove_file(&path).unwrap();
    fs::write(&path, "something else").unwrap();
    set_xattr(&path, "user.other", b"theirs").unwrap();
    bench.put_back("d/file", &was, Some(&content)).await;
    bench.put_back("d", &was, None).await;
    assert_eq!(bench.differences(&was).await, []);
    assert_eq!(fs::read(&path).unwrap(), content);
    let status = fs::metadata(&path).unwrap();
    assert!(status.blocks() * 512 < status.size(), "{} blocks", status.blocks());
    assert_eq!((status.mtime(), status.mtime_nsec()), (1_000_000_000, 7));
    assert_eq!(fs::read_dir(bench.at("d")).unwrap().count(), 1, "no temporary file is left");

    // Change only the metadata, and check that it is restored without replacing the file.
    rustix::fs::removexattr(path.as_str(), "user.note").unwrap();
    fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o4777)).unwrap();
    let inode = fs::metadata(&path).unwrap().ino();
    assert_eq!(bench.differences(&was).await[0].1, [Difference::Mode, Difference::Attributes]);
    bench.put_back("d/file", &was, None).await;
    assert_eq!(bench.differences(&was).await, []);
    assert_eq!(fs::metadata(&path).unwrap().ino(), inode);
}

#[tokio::test]
async fn links_pipes_and_folders_are_restored() {
    let bench = Bench::new();
    bench.put("a", "one");
    fs::hard_link(bench.at("a"), bench.at("d/b")).unwrap();
    symlink("../a", bench.at("d/link")).unwrap();
    mknodat(CWD, bench.at("d/pipe").as_str(), FileType::Fifo, Mode::RUSR, 0).unwrap();
    let was = bench.look(None).await;
    for path in ["d/b", "d/link", "d/pipe"] {
        fs::remove_file(bench.at(path)).unwrap();
    }
    fs::remove_dir(bench.at("d")).unwrap();
    for path in ["d", "d/link", "d/pipe"] {
        bench.put_back(path, &was, None).await;
    }
    for _ in 0..2 {
        bench.trees.link(&permit(), &bench.place("d/b"), &"a".into()).await.unwrap();
    }
    assert_eq!(bench.differences(&was).await, []);
    assert_eq!(fs::metadata(bench.at("a")).unwrap().ino(), fs::metadata(bench.at("d/b")).unwrap().ino());
    assert_eq!(fs::read_dir(bench.at("d")).unwrap().count(), 3, "no temporary file is left");
}

#[tokio::test]
async fn moving_a_folder_to_the_backup_keeps_its_content() {
    let bench = Bench::new();
    bench.put("d/file", "stray");
    let to = bench.root.join("backup/found/d");
    for _ in 0..2 {
        bench.trees.set_aside(&permit(), &bench.place("d"), &to).await.unwrap();
    }
    assert_eq!(fs::read_to_string(to.join("file")).unwrap(), "stray");
    assert!(!bench.at("d").exists());
    assert_eq!(fs::metadata(bench.root.join("backup")).unwrap().mode() & 0o777, 0o700);
}

// Invariant: PROTECT-3
#[tokio::test]
async fn restoring_a_file_fails_if_its_parent_folder_was_replaced_by_a_symbolic_link() {
    let bench = Bench::new();
    bench.put("d/file", "content");
    let was = bench.look(None).await;
    fs::rename(bench.at("d"), bench.root.join("elsewhere")).unwrap();
    symlink("../elsewhere", bench.at("d")).unwrap();
    let entry = was.entry(&"d/file".into()).unwrap().clone();
    let place = bench.place("d/file");
    let content = Content::Bytes(b"x".to_vec());
    let error = bench.trees.put_back(&permit(), &place, &entry, content).await.unwrap_err();
    assert!(matches!(error, HostError::File { .. }), "{error}");
    assert_eq!(fs::read_to_string(bench.root.join("elsewhere/file")).unwrap(), "content");
}

/// Repeatedly restores a named pipe and a symbolic link. Each restore first creates a temporary
/// file. Meanwhile, another thread tries to replace the temporary file with a link that points
/// outside the restored folder. That thread makes at least `swaps` attempts.
async fn restore_during_swaps(swaps: u64) {
    let bench = Bench::new();
    mknodat(CWD, bench.at("d/pipe").as_str(), FileType::Fifo, Mode::RUSR, 0).unwrap();
    fs::set_permissions(bench.at("d/pipe"), fs::Permissions::from_mode(0o666)).unwrap();
    symlink("pipe", bench.at("d/link")).unwrap();
    let was = bench.look(None).await;
    let secret = bench.root.join("secret");
    let file = fs::File::create(&secret).unwrap();
    file.set_permissions(fs::Permissions::from_mode(0o600)).unwrap();
    file.set_modified(std::time::UNIX_EPOCH).unwrap();

    let shared = Arc::new((AtomicU64::new(0), AtomicBool::new(false)));
    let (bait, part) = (bench.at("d/bait"), bench.at("d").join(PART));
    let racer = std::thread::spawn({
        let shared = Arc::clone(&shared);
        move || {
            while !shared.1.load(Ordering::Relaxed) {
                let swap = shared.0.fetch_add(1, Ordering::Relaxed);
                // Remove the link `bait` in case the previous iteration has left it behind. The
                // rename below does nothing if `bait` and `part` are hard links to the same file,
                // and `bait` then remains.
                let _ = fs::remove_file(&bait);
                let made = if swap.is_multiple_of(2) {
                    symlink(&secret, &bait)
                } else {
                    fs::hard_link(&secret, &bait)
                };
                if made.and_then(|()| fs::rename(&bait, &part)).is_err() {
                    return;
                }
            }
        }
    });
    // Repeat until the race has happened at least once: the other thread must replace the temporary
    // file just after a restore has created it.
    let mut hits = 0;
    while hits == 0 || shared.0.load(Ordering::Relaxed) < swaps {
        for path in ["d/pipe", "d/link"] {
            let entry = was.entry(&path.into()).unwrap();
            let put = bench.trees.put_back(&permit(), &bench.place(path), entry, Content::Present).await;
            hits += u64::from(put.is_err_and(|error| error.to_string().contains("Stale")));
        }
        let now = file.metadata().unwrap();
        assert_eq!((now.mode() & 0o7777, now.mtime()), (0o600, 0), "the file outside was changed");
        assert!(!racer.is_finished(), "the thread could not replace the file");
    }
    shared.1.store(true, Ordering::Relaxed);
    racer.join().unwrap();
}

// Invariant: PROTECT-3
#[tokio::test]
async fn restoring_a_file_is_safe_if_the_temporary_file_is_swapped_for_a_symlink() {
    restore_during_swaps(20_000).await;
}

#[tokio::test]
#[ignore = "takes minutes"]
async fn file_restore_is_safe_against_ten_million_symlink_and_hard_link_attacks() {
    restore_during_swaps(10_000_000).await;
}
