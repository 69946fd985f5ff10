//! Tests protected paths with real files. The tests record the state of these paths, make every
//! kind of change to them, and then verify them.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _, symlink};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_engine::context::{Captured, Context, Reporter, TimeSpent};
use liftlock_agent_engine::step::{Observed, PreState, StepFailure};
use liftlock_agent_host::lease::Lease;
use liftlock_agent_node::resources::Resources;
use liftlock_agent_steps as steps;
use liftlock_proto::name::FencingToken;
use liftlock_proto::plan::Role;
use liftlock_proto::step::Step;
use liftlock_standin::node::NodeTree;

use super::{OutputLines, Place};

impl Reporter for OutputLines {
    fn line(&self, _: &str, line: &str) {
        self.0.lock().unwrap().push(line.to_owned());
    }

    fn spent(&self, _: TimeSpent, _: std::ops::Range<Duration>) {}
}

/// A test worker whose agent has already recorded the state of the protected paths.
struct Sealed {
    place: Place,
    output: OutputLines,
}

impl Sealed {
    /// Calls `prepare` to create files on a worker, and then records the state of the worker's
    /// protected paths.
    async fn new(prepare: impl FnOnce(&NodeTree)) -> Self {
        let place = Place::new(1, 1).await;
        prepare(&place.tree("w1"));
        let sealed = Self { place, output: OutputLines::default() };
        for step in [Step::BackUpNode { role: Role::Worker }, Step::SealProtectedPaths {}] {
            sealed.run(&step).await.unwrap();
            assert_eq!(sealed.check(&step).await.unwrap(), Observed::Done, "{}", step.name());
        }
        sealed
    }

    fn at(&self, path: &str) -> Utf8PathBuf {
        self.place.tree("w1").at(path)
    }

    fn context(&self, step: &Step) -> Context {
        Context {
            host: self.place.host("w1"),
            node: "w1".parse().unwrap(),
            plan: "p-0123456789ab".parse().unwrap(),
            step: step.name(),
            lease: Arc::new(Lease::new(FencingToken(7), Duration::MAX)),
            captured: Arc::new(Captured::new()),
            reporter: Arc::new(self.output.clone()),
        }
    }

    async fn run(&self, step: &Step) -> Result<(), StepFailure> {
        let (cx, runner) = (self.context(step), steps::runner(step, &Resources::default()).unwrap());
        let pre: PreState = runner.capture(&cx).await?;
        runner.run(&cx, &pre).await
    }

    async fn check(&self, step: &Step) -> Result<Observed, StepFailure> {
        steps::runner(step, &Resources::default()).unwrap().check(&self.context(step)).await
    }

    async fn verify(&self) -> Result<(), String> {
        self.run(&Step::VerifyProtectedPaths {}).await.map_err(|failure| failure.to_string())
    }

    async fn is_as_sealed(&self) -> bool {
        self.check(&Step::VerifyProtectedPaths {}).await.unwrap() == Observed::Done
    }

    /// Describes the state of two protected folders of the node, independently of the agent's code.
    /// The description leaves out properties that no program can set, such as inode numbers.
    fn picture(&self) -> BTreeMap<Utf8PathBuf, String> {
        let mut picture = BTreeMap::new();
        for path in ["/etc/default/cni", "/etc/default/shop"] {
            describe(&self.at(path), &mut picture);
        }
        picture
    }
}

fn describe(path: &Utf8Path, picture: &mut BTreeMap<Utf8PathBuf, String>) {
    let Ok(status) = fs::symlink_metadata(path) else { return };
    let (kind, times) = (status.file_type(), (status.mtime(), status.mtime_nsec()));
    let mut names = vec![0; 1000];
    let length = rustix::fs::llistxattr(path.as_str(), &mut names).unwrap();
    let names = names[..length].split(|&byte| byte == 0).filter(|name| !name.is_empty());
    let xattrs: Vec<(String, Vec<u8>)> = names
        .map(|name| {
            let mut value = vec![0; 1000];
            let length = rustix::fs::lgetxattr(path.as_str(), name, &mut value).unwrap();
            (String::from_utf8_lossy(name).into_owned(), value[..length].to_vec())
        })
        .collect();
    let content = match kind {
        _ if kind.is_symlink() => path.read_link_utf8().unwrap().into_string(),
        _ if kind.is_file() => format!("{:?}", fs::read(path).unwrap()),
        _ => format!("{kind:?} {}", kind.is_fifo()),
    };
    let (mode, owner, links) = (status.mode(), (status.uid(), status.gid()), status.nlink());
    let holes = kind.is_file() && status.blocks() * 512 < status.size();
    let what = format!("{mode:o} {owner:?} {links} {times:?} {holes} {xattrs:?} {content}");
    picture.insert(path.to_owned(), what);
    if kind.is_dir() {
        for entry in path.read_dir_utf8().unwrap() {
            describe(entry.unwrap().path(), picture);
        }
    }
}

fn put(path: &Utf8Path, content: &[u8], mode: u32) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
}

fn set_xattr(path: &Utf8Path, name: &str, value: &[u8]) {
    rustix::fs::setxattr(path.as_str(), name, value, rustix::fs::XattrFlags::empty()).unwrap();
}

/// Creates files in protected folders. The files include a hard link, a symbolic link, a named pipe
/// and a sparse file. They also have different modes, an extended attribute and an old modification
/// time.
fn everything(node: &NodeTree) {
    put(&node.at("/etc/liftlock/protect.d/cni.conf"), b"/etc/default/cni\n", 0o644);
    let cni = node.at("/etc/default/cni/net.d");
    put(&cni.join("10-flannel.conflist"), b"{}", 0o640);
    put(&cni.join("a"), b"two names", 0o644);
    fs::hard_link(cni.join("a"), cni.join("b")).unwrap();
    symlink("10-flannel.conflist", cni.join("link")).unwrap();
    let pipe = rustix::fs::FileType::Fifo;
    rustix::fs::mknodat(rustix::fs::CWD, cni.join("pipe").as_str(), pipe, rustix::fs::Mode::RUSR, 0).unwrap();
    set_xattr(&cni.join("10-flannel.conflist"), "user.note", b"ours");
    let sparse = node.at("/etc/default/cni/root/sparse");
    put(&sparse, b"", 0o600);
    let file = fs::File::options().write(true).open(&sparse).unwrap();
    std::os::unix::fs::FileExt::write_at(&file, b"end", 3 << 20).unwrap();
    file.set_modified(UNIX_EPOCH + Duration::from_secs(1_000_000_000)).unwrap();
    put(&node.at("/etc/default/cni/root/.ssh/authorized_keys"), b"ssh-ed25519 AAAA", 0o600);
    seal_shop(node);
    put(&node.at("/etc/default/shop/order"), b"1", 0o600);
}

/// Adds `/etc/default/shop` to the protected paths. This path does not become read-only, so the
/// package manager can still write to it.
fn seal_shop(node: &NodeTree) {
    put(&node.at("/etc/liftlock/protect.d/shop.conf"), b"/etc/default/shop\n", 0o644);
}

// Invariant: PROTECT-1
#[tokio::test]
async fn every_kind_of_change_to_a_protected_file_is_reported_and_stays() {
    type Change = fn(&Sealed);
    let changes: [(&str, Change); 12] = [
        ("content", |node| {
            fs::write(node.at("/etc/default/cni/net.d/10-flannel.conflist"), "{...}").unwrap();
        }),
        ("an editor's rename", |node| {
            let file = node.at("/etc/default/cni/net.d/10-flannel.conflist");
            put(&file.with_extension("new"), b"{}", 0o640);
            fs::rename(file.with_extension("new"), file).unwrap();
        }),
        ("both hard links", |node| fs::write(node.at("/etc/default/cni/net.d/b"), "other").unwrap()),
        ("one hard link replaced", |node| {
            fs::remove_file(node.at("/etc/default/cni/net.d/a")).unwrap();
            put(&node.at("/etc/default/cni/net.d/a"), b"other", 0o644);
        }),
        ("one hard link removed", |node| fs::remove_file(node.at("/etc/default/cni/net.d/b")).unwrap()),
        ("a symbolic link", |node| {
            fs::remove_file(node.at("/etc/default/cni/net.d/link")).unwrap();
            symlink("/etc/shadow", node.at("/etc/default/cni/net.d/link")).unwrap();
        }),
        ("a file instead of a folder", |node| {
            fs::remove_dir_all(node.at("/etc/default/cni/root/.ssh")).unwrap();
            fs::write(node.at("/etc/default/cni/root/.ssh"), "").unwrap();
        }),
        ("a folder instead of a file", |node| {
            fs::remove_file(node.at("/etc/default/cni/root/sparse")).unwrap();
            put(&node.at("/etc/default/cni/root/sparse/x"), b"", 0o600);
        }),
        ("a new file", |node| put(&node.at("/etc/default/cni/net.d/new/00.conf"), b"{}", 0o600)),
        ("an attribute", |node| {
            set_xattr(&node.at("/etc/default/cni/root/.ssh/authorized_keys"), "user.x", b"y");
        }),
        ("a mode", |node| {
            fs::set_permissions(node.at("/etc/default/cni/root/.ssh"), fs::Permissions::from_mode(0o777))
                .unwrap();
        }),
        ("everything removed", |node| {
            for path in ["/etc/default/cni", "/etc/default/shop"] {
                fs::remove_dir_all(node.at(path)).unwrap();
            }
        }),
    ];
    for (what, change) in changes {
        let node = Sealed::new(everything).await;
        assert!(node.is_as_sealed().await);
        change(&node);
        let picture = node.picture();
        assert!(!node.is_as_sealed().await, "{what}");
        node.verify().await.unwrap_or_else(|why| panic!("{what}: {why}"));
        assert!(node.output.0.lock().unwrap().concat().contains("as they are: /etc/default/cni"), "{what}");
        assert!(node.picture() == picture, "{what}");
    }
}

#[tokio::test]
#[ignore = "only root can change the owner of a file; .ci/run runs this test"]
async fn new_owner_of_a_protected_file_is_reported() {
    let node = Sealed::new(everything).await;
    std::os::unix::fs::chown(node.at("/etc/default/shop/order"), Some(1), Some(1)).unwrap();
    node.verify().await.unwrap();
    assert!(node.output.0.lock().unwrap().concat().contains("/etc/default/shop/order (owner changed)"));
}

/// The folder has the protection class `live`: its contents may change, but the folder itself must
/// not be replaced.
#[tokio::test]
async fn verification_fails_if_a_protected_folder_was_replaced() {
    let node = Sealed::new(|tree| put(&tree.at("/var/lib/cni/cache/x"), b"1", 0o600)).await;
    fs::remove_dir_all(node.at("/var/lib/cni/cache")).unwrap();
    fs::set_permissions(node.at("/var/lib/cni"), fs::Permissions::from_mode(0o711)).unwrap();
    assert!(node.is_as_sealed().await);
    // Keep the old folder, so that the new folder cannot reuse the old folder's inode number.
    fs::rename(node.at("/var/lib/cni"), node.at("/var/lib/cni-old")).unwrap();
    fs::create_dir(node.at("/var/lib/cni")).unwrap();
    let why = node.verify().await.unwrap_err();
    assert!(why.contains("/var/lib/cni (replaced by another folder). Cause: "), "{why}");
}

#[tokio::test]
async fn second_backup_gets_its_own_snapshot_of_the_protected_files() {
    let node = Sealed::new(everything).await;
    let folder = node.at("/etc/kubernetes/tmp");
    let [first] =
        &folder.read_dir_utf8().unwrap().map(|entry| entry.unwrap().into_path()).collect::<Vec<_>>()[..]
    else {
        panic!("expected one backup")
    };
    let manifest = |path: &Utf8Path| -> serde_json::Value {
        serde_json::from_slice(&fs::read(path.join("protected.json")).unwrap()).unwrap()
    };
    let before = manifest(first);
    fs::write(first.join("closed"), "").unwrap();
    for step in [Step::BackUpNode { role: Role::Worker }, Step::SealProtectedPaths {}] {
        node.run(&step).await.unwrap();
    }
    let all = folder.read_dir_utf8().unwrap().map(|entry| entry.unwrap().into_path());
    let second = all.filter(|path| path != first).find(|path| path.join("protected.json").exists()).unwrap();
    assert_eq!(manifest(&second)["contents"], before["contents"]);
    for name in ["protected.json", "protected.pack"] {
        assert_eq!(fs::metadata(second.join(name)).unwrap().mode() & 0o777, 0o600, "{name}");
    }
}
