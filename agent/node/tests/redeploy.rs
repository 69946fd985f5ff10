//! Tests that export and import real files in a temporary folder. They do not need to run as root.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
#![expect(clippy::disallowed_methods, reason = "tests inspect files without using the code under test")]

use std::fs;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt, symlink};
use std::sync::Arc;
use std::time::Duration;

use camino::Utf8PathBuf;
use liftlock_agent_engine::context::{Context, Reporter, TimeSpent};
use liftlock_agent_engine::fence;
use liftlock_agent_host::lease::Lease;
use liftlock_agent_host::trees::{Depth, Survey, Tree};
use liftlock_agent_host::{Host, Layout};
use liftlock_agent_linux::system::{RealFiles, RealTrees};
use liftlock_agent_node::protect::compare::sealed;
use liftlock_agent_node::redeploy::export::export;
use liftlock_agent_node::redeploy::import::{ImportError, Imported, import};
use liftlock_agent_node::redeploy::replacement::Replacement;
use liftlock_model::{Shape, Twin, redeploy};
use liftlock_proto::name::{FencingToken, NodeName};
use liftlock_proto::version::KubernetesVersion;
use liftlock_trust::encryption::{AGE_HEADER, SecretKey, encrypt};
use rustix::fs::{CWD, FileType, Mode, XattrFlags};
use secrecy::ExposeSecret as _;
use tempfile::TempDir;

struct Silent;

impl Reporter for Silent {
    fn line(&self, _: &str, _: &str) {}
    fn spent(&self, _: TimeSpent, _: Range<Duration>) {}
}

struct Bench {
    _folder: TempDir,
    root: Utf8PathBuf,
    host: Host,
    replacement: Replacement,
    node: NodeName,
}

impl Bench {
    fn new() -> Self {
        let folder = TempDir::new().unwrap();
        let root = Utf8PathBuf::from_path_buf(folder.path().canonicalize().unwrap()).unwrap();
        let version = KubernetesVersion::new(1, 30, 4);
        let twin = Twin::new(Shape { control_planes: 1, workers: 1, version, offered: version });
        let layout = Layout { state_dir: root.join("var/lib/liftlock"), root: root.clone() };
        let host = Host {
            files: Arc::new(RealFiles::new(layout.clone())),
            trees: Arc::new(RealTrees::new(layout.clone())),
            layout,
            ..twin.host("w1")
        };
        let replacement = redeploy::replacement();
        let bench = Self { _folder: folder, root, host, replacement, node: "w1".parse().unwrap() };
        for folder in
            ["mnt/persistent/liftlock", "var/lib/liftlock/journal", "data/d", "root", "etc", "usr/local/sbin"]
        {
            fs::create_dir_all(bench.root.join(folder)).unwrap();
        }
        bench.put(redeploy::COMMAND.trim_start_matches('/'), "#!");
        bench.put("var/lib/liftlock/fence", &fence::encode(FencingToken(7)));
        bench.put("var/lib/liftlock/journal/p-0123456789ab-7.journal", "begun");
        bench
    }

    fn at(&self, path: &str) -> Utf8PathBuf {
        self.root.join(path)
    }

    fn put(&self, path: &str, content: &str) {
        fs::write(self.at(path), content).unwrap();
    }

    async fn export(&self) -> Utf8PathBuf {
        let cx = Context {
            host: self.host.clone(),
            node: self.node.clone(),
            plan: "p-0123456789ab".parse().unwrap(),
            step: "redeploy",
            lease: Arc::new(Lease::new(FencingToken(7), Duration::MAX)),
            captured: Arc::default(),
            reporter: Arc::new(Silent),
        };
        export(&cx, &self.replacement).await.unwrap().folder
    }

    async fn import(&self) -> Imported {
        self.try_import().await.unwrap()
    }

    async fn try_import(&self) -> Result<Imported, ImportError> {
        import(
            &self.host,
            &self.node,
            &self.replacement.store(&self.host.layout),
            self.replacement.key_file.as_deref(),
        )
        .await
    }

    /// Adds a path to the setting `keeps`. This setting lists the paths that survive when the
    /// operating system is replaced.
    fn keep(&mut self, path: &str) {
        self.replacement.keeps.push(path.into());
    }

    fn mode(&self, path: &str, mode: u32) {
        fs::set_permissions(self.at(path), std::os::unix::fs::PermissionsExt::from_mode(mode)).unwrap();
    }

    /// Simulates the replacement of the system. Removes everything except the folder for the saved
    /// files, and creates the folders of a new system.
    fn replace(&self) {
        for folder in ["var", "data", "root", "etc"] {
            fs::remove_dir_all(self.at(folder)).unwrap();
        }
        fs::create_dir_all(self.at("etc")).unwrap();
        fs::create_dir_all(self.at("root")).unwrap();
    }

    async fn look(&self, path: &str) -> Tree {
        let survey = Survey { path: self.at(path), depth: Depth::Whole, leave_out: Vec::new(), known: None };
        self.host.trees.survey(survey).await.unwrap()
    }
}

/// Restored files keep their extended attributes, modes and modification times. Links and sparse
/// files are preserved too.
// Invariant: HOST-1
#[tokio::test]
async fn restored_files_keep_their_metadata() {
    let bench = Bench::new();
    bench.put("data/one", "content");
    fs::hard_link(bench.at("data/one"), bench.at("data/d/two")).unwrap();
    bench.put("data/copy", "content");
    symlink("../one", bench.at("data/d/link")).unwrap();
    rustix::fs::mknodat(CWD, bench.at("data/d/pipe").as_str(), FileType::Fifo, Mode::RUSR, 0).unwrap();
    let name: &std::ffi::OsStr = std::os::unix::ffi::OsStrExt::from_bytes(b"\xff no text");
    fs::write(bench.at("data").as_std_path().join(name), "odd").unwrap();
    let mut sparse = vec![0; 8 << 20];
    sparse.splice(4 << 20..(4 << 20) + 3, *b"end");
    let file = fs::File::create(bench.at("data/sparse")).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, b"end", 4 << 20).unwrap();
    file.set_len(8 << 20).unwrap();
    bench.mode("data/copy", 0o4750);
    bench.mode("data/d", 0o2770);
    rustix::fs::setxattr(bench.at("data/copy").as_str(), "user.note", b"ours", XattrFlags::empty()).unwrap();
    bench.put("root/.profile", "export EDITOR=vi\n");
    let (data, root) = (bench.look("data").await, bench.look("root").await);
    let links_before = fs::metadata(bench.at("data/one")).unwrap().nlink();

    bench.export().await;
    bench.replace();
    bench.put("root/.profile", "from the image");
    assert!(matches!(bench.import().await, Imported::Back { token: FencingToken(7), .. }));

    for (path, before) in [("data", &data), ("root", &root)] {
        let now = bench.look(path).await;
        assert_eq!(sealed(before, &now, |_| false), [].into(), "{path}");
        for (name, entry) in before.entries() {
            assert_eq!(now.entry(&name).unwrap().stamp.modified, entry.stamp.modified, "{path}/{name}: time");
        }
    }
    assert_eq!(fs::metadata(bench.at("data/one")).unwrap().nlink(), links_before);
    let sparse_now = fs::metadata(bench.at("data/sparse")).unwrap();
    assert!(fs::read(bench.at("data/sparse")).unwrap() == sparse && sparse_now.blocks() * 512 < 1 << 20);
    assert_eq!(fs::read(bench.at("var/lib/liftlock/journal/p-0123456789ab-7.journal")).unwrap(), b"begun");
    assert!(matches!(bench.import().await, Imported::Nothing(_)), "it is imported only once");
}

#[tokio::test]
async fn exported_files_are_deduplicated_and_readable_only_by_the_owner() {
    let bench = Bench::new();
    bench.put("data/one", &"x".repeat(100_000));
    bench.put("data/two", &"x".repeat(100_000));
    fs::create_dir_all(bench.at("secret")).unwrap();
    bench.put("secret/file", "not protected");
    symlink("/secret", bench.at("data/away")).unwrap();
    let folder = bench.export().await;
    let mode = |path: &Utf8PathBuf| fs::metadata(path).unwrap().mode() & 0o777;
    let (pack, index) = (folder.join("content.pack"), folder.join("index.json"));
    assert_eq!((mode(&folder), mode(&pack), mode(&index)), (0o700, 0o600, 0o600));
    let content = fs::read_to_string(&pack).unwrap();
    assert!(content.len() < 150_000 && !content.contains("not protected"), "{}", content.len());
}

// Invariant: HOST-1
#[tokio::test]
async fn existing_file_of_the_wrong_type_is_moved_aside_during_a_restore() {
    let bench = Bench::new();
    bench.put("data/file", "ours");
    fs::create_dir_all(bench.at("data/folder")).unwrap();
    bench.put("data/folder/file", "ours too");
    symlink("file", bench.at("data/link")).unwrap();
    bench.export().await;
    bench.replace();
    fs::create_dir_all(bench.at("elsewhere")).unwrap();
    fs::create_dir_all(bench.at("data/file/full")).unwrap();
    fs::create_dir_all(bench.at("data/link/full")).unwrap();
    symlink("../elsewhere", bench.at("data/folder")).unwrap();
    assert!(matches!(bench.import().await, Imported::Back { .. }));
    assert_eq!(fs::read_to_string(bench.at("data/file")).unwrap(), "ours");
    assert_eq!(fs::read_to_string(bench.at("data/folder/file")).unwrap(), "ours too");
    assert_eq!(fs::read_link(bench.at("data/link")).unwrap().to_str(), Some("file"));
    assert!(fs::read_dir(bench.at("elsewhere")).unwrap().next().is_none(), "no link is followed");
    for aside in ["data/.file.liftlock-found/full", "data/.link.liftlock-found/full"] {
        assert!(bench.at(aside).exists(), "{aside}");
    }
}

/// A folder counts as persistent if the setting `keeps` lists it.
// Invariant: HOST-4
#[tokio::test]
async fn restoring_files_on_a_new_os_fails_if_a_persistent_folder_lost_its_data() {
    let mut bench = Bench::new();
    for (kept, inside) in [("var/lib/etcd", "var/lib/etcd/db"), ("data/large", "data/large/file")] {
        fs::create_dir_all(bench.at(kept)).unwrap();
        bench.put(inside, "content");
        bench.keep(&format!("/{kept}"));
    }
    bench.export().await;
    bench.replace();
    for (kept, inside) in [("data/large", "data/large/file"), ("var/lib/etcd", "var/lib/etcd/db")] {
        fs::create_dir_all(bench.at(kept).join("lost+found")).unwrap();
        let Err(ImportError::NotKept(missing)) = bench.try_import().await else { panic!("{kept}") };
        assert_eq!(missing, format!("/{kept}"));
        assert!(!bench.at("var/lib/liftlock/fence").exists(), "nothing was changed");
        bench.put(inside, "content");
    }
    assert!(matches!(bench.import().await, Imported::Back { .. }));
    assert_eq!(fs::read_to_string(bench.at("data/large/file")).unwrap(), "content");
}

#[tokio::test]
async fn os_replacement_is_refused_if_the_agent_state_is_in_a_persistent_folder() {
    let mut bench = Bench::new();
    assert_eq!(bench.replacement.refusal(&bench.host).await.unwrap(), None);
    bench.keep("/var");
    let why = bench.replacement.refusal(&bench.host).await.unwrap().unwrap_or_default();
    assert!(why.contains("/var/lib/liftlock") && why.contains("`keeps`"), "{why}");
}

// Invariant: HOST-4
#[tokio::test]
async fn redeploy_refuses_to_keep_its_files_in_a_world_writable_folder() {
    let bench = Bench::new();
    bench.export().await;
    bench.replace();
    for path in ["mnt/persistent/liftlock", "mnt/persistent"] {
        bench.mode(path, 0o777);
        let error = bench.try_import().await.unwrap_err().to_string();
        assert!(error.contains(bench.at(path).as_str()) && error.contains("chmod"), "{error}");
        let why = bench.replacement.refusal(&bench.host).await.unwrap().unwrap_or_default();
        assert!(why.contains(bench.at(path).as_str()) && why.contains("chmod"), "{why}");
        assert!(!bench.at("data").exists(), "nothing was changed");
        bench.mode(path, 0o755);
    }
    fs::rename(bench.at("mnt/persistent/liftlock"), bench.at("mnt/persistent/real")).unwrap();
    symlink("real", bench.at("mnt/persistent/liftlock")).unwrap();
    let error = bench.try_import().await.unwrap_err().to_string();
    assert!(error.contains("symbolic link"), "{error}");
}

// Invariant: HOST-4
#[tokio::test]
async fn kubelet_cannot_start_before_all_saved_files_are_restored() {
    let bench = Bench::new();
    for folder in ["etc/kubernetes", "var/lib/weave"] {
        fs::create_dir_all(bench.at(folder)).unwrap();
    }
    bench.put("etc/kubernetes/kubelet.conf", "kubeconfig");
    bench.put("var/lib/weave/last", "weave");
    let pack = bench.export().await.join("content.pack");
    bench.replace();
    let whole = fs::read(&pack).unwrap();
    fs::write(&pack, String::from_utf8(whole.clone()).unwrap().replace("weave", "wEave")).unwrap();
    let error = bench.try_import().await.unwrap_err().to_string();
    let damaged = format!("var/lib/weave/last in {} is damaged or missing", pack.parent().unwrap());
    assert!(error.contains(&damaged), "{error}");
    assert!(bench.at("etc/kubernetes").exists(), "a part was imported");
    assert!(!bench.at("etc/kubernetes/kubelet.conf").exists());
    fs::write(&pack, whole).unwrap();
    assert!(matches!(bench.import().await, Imported::Back { .. }));
    assert_eq!(fs::read_to_string(bench.at("etc/kubernetes/kubelet.conf")).unwrap(), "kubeconfig");
}

#[tokio::test]
async fn import_ignores_unknown_files_and_incomplete_exports() {
    let bench = Bench::new();
    bench.put("data/one", "content");
    bench.export().await;
    bench.put("mnt/persistent/liftlock/vmlinuz-6", "an image");
    fs::create_dir(bench.at("mnt/persistent/liftlock/w1-9")).unwrap();
    bench.replace();
    assert!(matches!(bench.import().await, Imported::Back { token: FencingToken(7), .. }));
    assert_eq!(fs::read_to_string(bench.at("data/one")).unwrap(), "content");
}

#[tokio::test]
async fn new_system_refuses_the_import_if_all_saved_files_belong_to_other_nodes() {
    let bench = Bench::new();
    bench.export().await;
    let store = bench.replacement.store(&bench.host.layout);
    let other = "w2".parse().unwrap();
    // If the fencing token file exists, the system does not count as newly installed. This is true
    // even if the file contains 0, because an operator writes 0 to repair a damaged file.
    for token in [7, 0] {
        bench.put("var/lib/liftlock/fence", &fence::encode(FencingToken(token)));
        let imported = import(&bench.host, &other, &store, None).await.unwrap();
        assert!(
            matches!(&imported, Imported::Nothing(why) if why.contains("no saved files of w2")),
            "{imported:?}"
        );
    }
    bench.replace();
    // On a new system, the same import fails, because the folder `store` contains only the saved
    // files of other nodes. Such a folder may be a sign that the wrong volume is mounted.
    let refused = import(&bench.host, &other, &store, None).await;
    assert!(matches!(refused, Err(ImportError::OtherNodes { .. })), "{refused:?}");
}

impl Bench {
    /// Creates and returns a new encryption key for the node's saved files. The key is stored in a
    /// folder that is kept when the operating system is replaced.
    fn new_key(&mut self) -> SecretKey {
        let key = SecretKey::generate();
        self.put("usr/local/export.key", key.text().expose_secret());
        self.replacement.key_file = Some("/usr/local/export.key".into());
        key
    }
}

// Invariant: HOST-8
#[tokio::test]
async fn encrypted_export_can_be_read_only_with_the_right_key() {
    let mut bench = Bench::new();
    bench.new_key();
    // The export stores all file contents in one encrypted archive. Make the first file large, so
    // that the second file starts in a later encryption block.
    let large = "a large secret ".repeat(5000);
    bench.put("root/large", &large);
    bench.put("root/small", "a small secret");
    let folder = bench.export().await;
    for file in folder.read_dir_utf8().unwrap() {
        let content = fs::read(file.unwrap().path()).unwrap();
        let text = String::from_utf8_lossy(&content);
        assert!(content.starts_with(AGE_HEADER) && !text.contains("secret") && !text.contains("small"));
    }
    bench.replace();
    let right = fs::read(bench.at("usr/local/export.key")).unwrap();
    bench.replacement.key_file = None;
    assert!(bench.try_import().await.unwrap_err().to_string().contains("set `key-file`"));
    bench.new_key();
    assert!(bench.try_import().await.unwrap_err().to_string().contains("encrypted for another key"));
    fs::write(bench.at("usr/local/export.key"), right).unwrap();
    assert!(matches!(bench.import().await, Imported::Back { .. }));
    assert_eq!(fs::read_to_string(bench.at("root/large")).unwrap(), large);
    assert_eq!(fs::read_to_string(bench.at("root/small")).unwrap(), "a small secret");
}

/// In this test, an attacker forges the saved files. The attacker knows the public key, and can
/// compute every checksum.
// Invariant: HOST-8
#[tokio::test]
async fn node_with_an_encryption_key_refuses_to_import_forged_files() {
    let mut bench = Bench::new();
    bench.put("root/authorized_keys", "the forger's key");
    let folder = bench.export().await;
    bench.replace();
    let public = [bench.new_key().recipient()];
    assert!(bench.try_import().await.unwrap_err().to_string().contains("refuses unencrypted files"));
    for (name, hash) in [("index.json", &[0; 32][..]), ("content.pack", &[])] {
        let plain = [hash, &fs::read(folder.join(name)).unwrap()].concat();
        fs::write(folder.join(format!("{name}.age")), encrypt(&public, &plain).unwrap()).unwrap();
    }
    let error = bench.try_import().await.unwrap_err().to_string();
    assert!(error.contains("not created with the key that the setting `key-file` names"), "{error}");
    assert!(!bench.at("root/authorized_keys").exists());
}
