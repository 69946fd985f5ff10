//! A folder on the node that holds packages and images for offline upgrades.
//!
//! The folder's `SHA256SUMS` lists the allowed files, in the format of `sha256sum`. The agent
//! refuses unlisted files, and files that non-root users can write to.
//!
//! Before the lease starts, the agent copies `SHA256SUMS` and the files to its state folder. It
//! computes each checksum while copying, and then uses only the copy. So nobody can change a file
//! after it was checked. During the lease, the agent reads the original folder only if a copy is
//! missing.

use std::collections::BTreeMap;
use std::sync::Arc;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::trees::{Kind, Survey};
use liftlock_agent_host::{Files, HostError, HostResult, Layout, Trees};
use liftlock_agent_node::file_trust::untrusted_reason;
use liftlock_agent_node::packages::checksum::sha256_of;
use liftlock_proto::argv::KUBERNETES_PACKAGES;
use liftlock_proto::checksums::parse;
use liftlock_proto::packages::PackageFormat;
use liftlock_proto::version::KubernetesVersion;

use super::build_order::compare;
use super::output::{in_all, kubernetes_version};

pub(super) const LIST: &str = "SHA256SUMS";

/// The subfolder of the state folder in which the agent keeps its copies of packages and images.
pub(super) const COPIES_FOLDER: &str = "packages";

#[derive(Clone)]
pub(super) struct Directory {
    layout: Layout,
    files: Arc<dyn Files>,
    trees: Arc<dyn Trees>,
    /// The local path of the folder that contains the package files.
    path: Utf8PathBuf,
    format: PackageFormat,
}

/// A file in the package folder that provides kubeadm, kubelet or kubectl, either as a package or
/// as a plain executable.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Offer {
    /// The program's name, such as `kubeadm`.
    pub(super) name: String,
    /// The version as the package manager writes it, such as `1.31.2-1.1`. For a program file that
    /// is not a package, it is the plain version, such as `1.31.2`.
    pub(super) version: String,
    /// The file's path relative to the package folder.
    file: String,
}

/// The version of a package or program that the agent looks for in the package folder.
#[derive(Debug, Clone, Copy)]
enum Wanted<'a> {
    /// Any package build of this Kubernetes release.
    Release(KubernetesVersion),
    /// An exact package version: `1.30.4-1.1`.
    Exact(&'a str),
}

impl Wanted<'_> {
    fn fits(self, offer: &Offer) -> bool {
        match self {
            Self::Release(version) => kubernetes_version(&offer.version) == Some(version),
            Self::Exact(version) => offer.version == version,
        }
    }

    fn spelled(self) -> String {
        match self {
            Self::Release(version) => version.bare(),
            Self::Exact(version) => version.to_owned(),
        }
    }
}

impl Directory {
    pub(super) fn new(
        layout: Layout,
        files: Arc<dyn Files>,
        trees: Arc<dyn Trees>,
        folder: &Utf8Path,
        format: PackageFormat,
    ) -> Self {
        let path = layout.at(folder.as_str());
        Self { layout, files, trees, path, format }
    }

    /// The path of the package folder as a real node would see it, without a simulated node's root
    /// prefix.
    pub(super) fn folder(&self) -> String {
        self.layout.on_node(&self.path).to_string()
    }

    fn copies_folder(&self) -> Utf8PathBuf {
        self.layout.state_dir.join(COPIES_FOLDER)
    }

    /// Refuses a file that users other than root can write to.
    async fn check_permissions(&self, file: &str) -> HostResult<()> {
        let path = self.path.join(file);
        match untrusted_reason(self.trees.as_ref(), &self.layout, &path).await? {
            None => Ok(()),
            Some(why) => Err(HostError::Malformed { what: format!("cannot use the file {path}"), why }),
        }
    }

    /// The target of the symbolic link at `path` on the node; `None` if `path` is not a link.
    pub(super) async fn link_at(&self, path: &Utf8Path) -> HostResult<Option<String>> {
        let found = self.trees.survey(Survey::at(path)).await?.root;
        Ok(match found.map(|entry| entry.kind) {
            Some(Kind::Link(target)) => Some(target.to_string()),
            _ => None,
        })
    }

    /// Reads a `SHA256SUMS` file, and returns the SHA-256 of each file that it lists.
    async fn read(&self, list: &Utf8Path) -> HostResult<BTreeMap<String, String>> {
        let malformed = |why: String| HostError::Malformed {
            what: format!("cannot use the list of checksums {list}"),
            why,
        };
        let Some(text) = self.files.read(list).await? else { return Err(no_list(list)) };
        parse(&String::from_utf8_lossy(&text)).map_err(malformed)
    }

    async fn listed(&self) -> HostResult<BTreeMap<String, String>> {
        self.check_permissions(LIST).await?;
        self.read(&self.path.join(LIST)).await
    }

    /// The available Kubernetes versions, oldest first. A version is available if `SHA256SUMS`
    /// lists its kubeadm, kubelet and kubectl.
    pub(super) async fn offered(&self) -> HostResult<Vec<KubernetesVersion>> {
        let listed = self.listed().await?;
        let offers: Vec<Offer> = listed.keys().filter_map(|file| offer(self.format, file)).collect();
        let versions =
            offers.iter().filter_map(|offer| Some((&*offer.name, kubernetes_version(&offer.version)?)));
        Ok(in_all(versions, &KUBERNETES_PACKAGES))
    }

    /// Copies the packages for an upgrade to `version` from the package folder to the agent's state
    /// folder. If `back` is true, also copies the packages that a rollback needs. Returns the paths
    /// of the copies.
    pub(super) async fn prepare(
        &self,
        installed: &BTreeMap<String, String>,
        version: KubernetesVersion,
        back: bool,
    ) -> HostResult<Vec<Utf8PathBuf>> {
        let (list, copy) = (self.path.join(LIST), self.copies_folder().join(LIST));
        self.check_permissions(LIST).await?;
        if self.files.take(&list, &copy).await?.is_none() {
            return Err(no_list(&list));
        }
        let listed = self.read(&copy).await?;
        let mut taken = Vec::new();
        for (name, before) in
            installed.iter().filter(|(name, _)| KUBERNETES_PACKAGES.contains(&name.as_str()))
        {
            taken.push(self.take_offer(&listed, name, Wanted::Release(version)).await?);
            if back {
                taken.push(self.take_offer(&listed, name, Wanted::Exact(before)).await?);
            }
        }
        Ok(taken)
    }

    /// Returns the path of a verified copy of the package or program `name`, for the Kubernetes
    /// release `version`.
    pub(super) async fn package(&self, name: &str, version: KubernetesVersion) -> HostResult<Utf8PathBuf> {
        self.verified_copy(name, Wanted::Release(version)).await
    }

    /// Returns the path of a verified copy of each package or program in `names`. `version` is
    /// their Kubernetes version.
    pub(super) async fn at_version(
        &self,
        names: &[&str],
        version: KubernetesVersion,
    ) -> HostResult<Vec<Utf8PathBuf>> {
        let mut found = Vec::new();
        for name in names {
            found.push(self.verified_copy(name, Wanted::Release(version)).await?);
        }
        Ok(found)
    }

    /// Returns the paths of the agent's verified copies of `packages`. Each package is given by its
    /// name and exact version, such as (`kubeadm`, `1.30.4-1.1`).
    pub(super) async fn exact(&self, packages: &[(String, String)]) -> HostResult<Vec<Utf8PathBuf>> {
        let mut found = Vec::new();
        for (name, version) in packages {
            found.push(self.verified_copy(name, Wanted::Exact(version)).await?);
        }
        Ok(found)
    }

    /// Returns the path of the agent's verified copy of a program or package. If the copy is
    /// missing or has a wrong checksum, copies the file from the package folder again.
    async fn verified_copy(&self, name: &str, wanted: Wanted<'_>) -> HostResult<Utf8PathBuf> {
        let taken = self.copies_folder();
        if self.files.exists(&taken.join(LIST)).await? {
            let listed = self.read(&taken.join(LIST)).await?;
            if let Some((offer, sum)) = self.offer_of(&listed, name, wanted)
                && let copy = taken.join(&offer.file)
                && sha256_of(self.files.as_ref(), &copy).await?.as_ref() == Some(sum)
            {
                return Ok(copy);
            }
        }
        self.take_offer(&self.listed().await?, name, wanted).await
    }

    /// Finds the newest build of the wanted package version among the files in `listed`. Prefers
    /// builds for the local CPU architecture, because one package folder may serve nodes with
    /// different architectures.
    fn offer_of<'a>(
        &self,
        listed: &'a BTreeMap<String, String>,
        name: &str,
        wanted: Wanted<'_>,
    ) -> Option<(Offer, &'a String)> {
        let fitting = listed.iter().filter_map(|(file, sum)| {
            let offer = offer(self.format, file)?;
            (offer.name == name && wanted.fits(&offer)).then_some((offer, sum))
        });
        fitting.max_by(|(one, _), (other, _)| {
            let ours = |offer: &Offer| is_for_this_machine(&offer.file);
            ours(one).cmp(&ours(other)).then_with(|| compare(self.format, &one.version, &other.version))
        })
    }

    async fn take_offer(
        &self,
        listed: &BTreeMap<String, String>,
        name: &str,
        wanted: Wanted<'_>,
    ) -> HostResult<Utf8PathBuf> {
        let Some((offer, sum)) = self.offer_of(listed, name, wanted) else {
            let version = wanted.spelled();
            return Err(HostError::Malformed {
                what: format!("cannot find {name} {version}"),
                why: format!(
                    "{} does not list this {}. Hint: Copy the file {} into the folder that contains {LIST}, \
                     and add its checksum to {LIST}",
                    self.path.join(LIST),
                    if self.format == PackageFormat::Program { "program" } else { "package" },
                    spelled(self.format, name, &version),
                ),
            });
        };
        self.take(&offer.file, sum).await
    }

    /// The image archives for a version: `.tar` files with the version in their names.
    pub(super) async fn image_archives(&self, version: KubernetesVersion) -> HostResult<Vec<Utf8PathBuf>> {
        let listed = self.listed().await?;
        let files = listed.keys().filter(|file| is_archive_of(file, version));
        Ok(files.map(|file| self.path.join(file)).collect())
    }

    /// Copies a file from the package folder to the agent's state folder, and verifies the copy.
    pub(super) async fn take_file(&self, path: &Utf8Path) -> HostResult<Utf8PathBuf> {
        let listed = self.listed().await?;
        let file = path.strip_prefix(&self.path).unwrap_or(path).as_str();
        let sum = listed.get(file).ok_or_else(|| HostError::Malformed {
            what: format!("cannot use the file {path}"),
            why: format!(
                "the file is no longer listed in {LIST}. Hint: Add its checksum to {LIST}, then run \
                 `liftlock retry` for this node"
            ),
        })?;
        self.take(file, sum).await
    }

    /// Copies a file from the package folder to the agent's state folder, and checks that the
    /// copy's SHA-256 equals `expected`. Always overwrites an existing copy, because somebody may
    /// have changed it.
    async fn take(&self, file: &str, expected: &str) -> HostResult<Utf8PathBuf> {
        let (path, copy) = (self.path.join(file), self.copies_folder().join(file));
        let refused = |why: String| HostError::Malformed { what: format!("cannot use the file {path}"), why };
        if self.path.starts_with(self.copies_folder()) {
            return Err(refused(format!(
                "the folder {} is reserved for the agent's own copies. Hint: Put packages and images into \
                 another folder, and set `directory` under [packages] in /etc/liftlock/agent.toml to that \
                 folder",
                self.copies_folder()
            )));
        }
        self.check_permissions(file).await?;
        match self.files.take(&path, &copy).await? {
            None => Err(refused(format!(
                "the file is missing, but {LIST} lists it with SHA-256 {expected}. Hint: Copy the file into \
                 the folder"
            ))),
            Some(found) if found.sha256 != expected => {
                self.files.discard(&copy).await?;
                Err(refused(format!(
                    "the file has the SHA-256 {}, but {LIST} lists {expected}. Hint: Replace the file with \
                     an intact copy",
                    found.sha256
                )))
            }
            Some(_) => Ok(copy),
        }
    }
}

fn no_list(list: &Utf8Path) -> HostError {
    HostError::Malformed {
        what: format!("cannot read the list of checksums {list}"),
        why: "the file is missing. Hint: Put the packages and images into that folder. Then create the file \
              with `sha256sum`"
            .to_owned(),
    }
}

/// Parses the name and the version of a program or package from a file name.
pub(super) fn offer(format: PackageFormat, file: &str) -> Option<Offer> {
    let base = file.rsplit('/').next()?;
    let (name, version) = match format {
        PackageFormat::Deb => {
            let mut fields = base.strip_suffix(".deb")?.split('_');
            // apt writes the colon of an epoch as %3a.
            (fields.next()?, fields.next()?.replace("%3a", ":"))
        }
        PackageFormat::Rpm => {
            let (rest, _architecture) = base.strip_suffix(".rpm")?.rsplit_once('.')?;
            let (rest, release) = rest.rsplit_once('-')?;
            let (name, version) = rest.rsplit_once('-')?;
            (name, format!("{version}-{release}"))
        }
        PackageFormat::Program => {
            let (name, version) = match base.split_once("-v") {
                Some((name, version)) => (name, version),
                None => {
                    (base, file.strip_suffix(base)?.strip_suffix('/')?.rsplit('/').next()?.strip_prefix('v')?)
                }
            };
            version.parse::<KubernetesVersion>().ok()?;
            (name, version.to_owned())
        }
    };
    KUBERNETES_PACKAGES.contains(&name).then(|| Offer {
        name: name.to_owned(),
        version,
        file: file.to_owned(),
    })
}

/// Whether the file name says that the package is for this machine's architecture or for all
/// architectures.
fn is_for_this_machine(file: &str) -> bool {
    let (deb, rpm) = architecture();
    let base = file.strip_suffix(".deb").map(|base| (base, '_', [deb, "all"]));
    let base = base.or_else(|| file.strip_suffix(".rpm").map(|base| (base, '.', [rpm, "noarch"])));
    base.and_then(|(base, before, own)| Some(own.contains(&base.rsplit_once(before)?.1))).unwrap_or(false)
}

/// The two names of this machine's architecture: dpkg's name and rpm's name.
fn architecture() -> (&'static str, &'static str) {
    match std::env::consts::ARCH {
        "x86_64" => ("amd64", "x86_64"),
        "aarch64" => ("arm64", "aarch64"),
        "powerpc64" => ("ppc64el", "ppc64le"),
        "arm" => ("armhf", "armv7hl"),
        other => (other, other),
    }
}

/// The expected file name of a package or program. Error messages show this name.
fn spelled(format: PackageFormat, name: &str, version: &str) -> String {
    match format {
        PackageFormat::Deb if version.contains('-') => format!("{name}_{version}_ARCHITECTURE.deb"),
        PackageFormat::Deb => format!("{name}_{version}-BUILD_ARCHITECTURE.deb"),
        PackageFormat::Rpm if version.contains('-') => format!("{name}-{version}.ARCHITECTURE.rpm"),
        PackageFormat::Rpm => format!("{name}-{version}-BUILD.ARCHITECTURE.rpm"),
        PackageFormat::Program => format!("{name}-v{version} or v{version}/{name}"),
    }
}

fn is_archive_of(file: &str, version: KubernetesVersion) -> bool {
    let version = version.to_string();
    let ends = |(_, rest): (usize, &str)| {
        let rest = rest.strip_prefix(version.as_str()).unwrap_or(rest);
        !rest.starts_with(|letter: char| letter.is_ascii_digit())
    };
    let places = || file.match_indices(version.as_str()).filter_map(|(at, _)| Some((at, file.get(at..)?)));
    Utf8Path::new(file).extension() == Some("tar") && places().any(ends)
}

#[cfg(test)]
mod tests {
    use liftlock_model::{Fault, Twin};

    use super::*;
    use crate::packages::testing::{FOLDER, FROM, TO, content, put, put_at, remove_list, run, sha256, twin};

    const TAKEN_HERE: &str = "/var/lib/liftlock/packages";
    const KUBEADM: &str = "kubeadm_1.31.2-1.1_amd64.deb";

    fn directory(twin: &Twin, folder: &str, format: PackageFormat) -> Directory {
        let host = twin.host("cp1");
        Directory::new(host.layout, host.files, host.trees, folder.into(), format)
    }

    /// Creates a node whose package folder contains `.deb` files.
    fn with_packages() -> (Twin, Directory) {
        let twin = twin();
        let mut list = String::new();
        for name in KUBERNETES_PACKAGES {
            for version in ["1.30.4", "1.31.2"] {
                let file = format!("{name}_{version}-1.1_amd64.deb");
                list += &put(&twin, &file, &format!("{name} {version}"));
            }
        }
        list += &put(&twin, "images-v1.31.2.tar", "images");
        list += &put(&twin, "images-v1.31.20.tar", "later images");
        put(&twin, "kubeadm_1.32.0-1.1_amd64.deb", "not listed");
        put(&twin, LIST, &list);
        let directory = directory(&twin, FOLDER, PackageFormat::Deb);
        (twin, directory)
    }

    /// The installed packages of a node.
    fn installed() -> [(String, String); 2] {
        ["kubeadm", "kubelet"].map(|name| (name.to_owned(), "1.30.4-1.1".to_owned()))
    }

    fn why<T: std::fmt::Debug>(twin: &Twin, call: impl Future<Output = HostResult<T>>) -> String {
        run(twin, call).unwrap_err().to_string()
    }

    // Invariant: PKG-2
    #[test]
    fn only_files_listed_in_sha256sums_are_offered_and_used() {
        let (twin, directory) = with_packages();
        assert_eq!(run(&twin, directory.offered()).unwrap(), [FROM, TO]);
        let found = run(&twin, directory.at_version(&["kubelet", "kubectl"], TO)).unwrap();
        let expected = ["kubelet", "kubectl"].map(|name| format!("{TAKEN_HERE}/{name}_1.31.2-1.1_amd64.deb"));
        assert_eq!(found, expected);
        let archives = run(&twin, directory.image_archives(TO)).unwrap();
        assert_eq!(archives, [format!("{FOLDER}/images-v1.31.2.tar")]);
        let why = why(&twin, directory.package("kubeadm", KubernetesVersion::new(1, 32, 0)));
        assert!(
            why.contains("kubeadm 1.32.0") && why.contains("kubeadm_1.32.0-BUILD_ARCHITECTURE.deb"),
            "{why}"
        );
    }

    /// An upgrade uses the newest build of a package. A rollback instead uses the exact build that
    /// was installed before the upgrade.
    // Invariant: PKG-4
    #[test]
    fn upgrade_uses_the_newest_build_of_a_package() {
        for (format, name, build) in [
            (PackageFormat::Deb, "kubeadm_VERSION_amd64.deb", "1"),
            (PackageFormat::Rpm, "kubeadm-VERSION.x86_64.rpm", "150500.1"),
        ] {
            let twin = twin();
            let builds = [1, 9, 10].map(|number| format!("1.30.4-{build}.{number}"));
            let file = |build: &str| name.replace("VERSION", build);
            let list: String = builds.iter().map(|build| put(&twin, &file(build), build)).collect();
            put(&twin, LIST, &list);
            let directory = directory(&twin, FOLDER, format);
            let found = run(&twin, directory.package("kubeadm", FROM)).unwrap();
            assert_eq!(found, format!("{TAKEN_HERE}/{}", file(&builds[2])));
            let exact = [("kubeadm".to_owned(), builds[1].clone())];
            let found = run(&twin, directory.exact(&exact)).unwrap();
            assert_eq!(found, [format!("{TAKEN_HERE}/{}", file(&builds[1]))]);
        }
    }

    // Invariant: PKG-2
    #[test]
    fn error_for_a_missing_or_changed_package_file_shows_the_expected_checksum() {
        let (twin, directory) = with_packages();
        let (file, expected) = (format!("{FOLDER}/{KUBEADM}"), sha256("kubeadm 1.31.2"));
        put(&twin, KUBEADM, "another");
        let wrong = why(&twin, directory.package("kubeadm", TO));
        for part in [&file, &sha256("another"), &expected] {
            assert!(wrong.contains(part), "{wrong}");
        }
        twin.world().change("cp1", |machine| machine.disk.remove(Utf8Path::new(&file))).unwrap();
        let exact = [("kubeadm".to_owned(), "1.31.2-1.1".to_owned())];
        let missing = why(&twin, directory.exact(&exact));
        assert!(missing.contains("the file is missing") && missing.contains(&expected), "{missing}");
        remove_list(&twin);
        assert!(why(&twin, directory.offered()).contains("SHA256SUMS. Cause: the file is missing"));
    }

    // Invariant: PKG-3
    #[test]
    fn package_files_are_refused_if_non_root_users_can_write_to_them() {
        let (list, file) = (format!("{FOLDER}/{LIST}"), format!("{FOLDER}/{KUBEADM}"));
        for (path, mode) in [(FOLDER, 0o777), (&list, 0o646), (&file, 0o602), ("/srv", 0o757)] {
            let (twin, directory) = with_packages();
            twin.world().change("cp1", |machine| machine.disk.set_mode(Utf8Path::new(path), mode)).unwrap();
            let refused = why(&twin, directory.package("kubeadm", TO));
            assert!(refused.contains(&format!("{path} is writable by users other than root")), "{refused}");
            assert!(refused.contains(&format!("`chmod go-w {path}`")), "{refused}");
        }
    }

    // Invariant: PKG-3
    #[test]
    fn verified_copy_of_a_package_is_unaffected_by_changes_in_the_package_folder() {
        let (twin, directory) = with_packages();
        let prepared = run(&twin, directory.prepare(&installed().into(), TO, true)).unwrap();
        assert_eq!(prepared.len(), 4, "{prepared:?}");
        put(&twin, KUBEADM, "another");
        remove_list(&twin);
        let forward = run(&twin, directory.package("kubeadm", TO)).unwrap();
        assert_eq!(content(&twin, &forward), "kubeadm 1.31.2");
        let back = run(&twin, directory.exact(&installed())).unwrap();
        let back: Vec<String> = back.iter().map(|path| content(&twin, path)).collect();
        assert_eq!(back, ["kubeadm 1.30.4", "kubelet 1.30.4"]);
        // Damage the agent's copy of the package. The agent then rejects this copy and tries to
        // make a new one, which fails because `SHA256SUMS` is missing.
        put_at(&twin, forward.as_str(), "broken");
        assert!(why(&twin, directory.package("kubeadm", TO)).contains("SHA256SUMS"));
    }

    // Invariant: PKG-6
    #[test]
    fn copying_packages_can_be_retried_after_the_disk_was_full() {
        // The agent copies five files: `SHA256SUMS` and four packages. In each round, copying fails
        // for a different file.
        for nth in 1..=5 {
            let (twin, directory) = with_packages();
            twin.inject("cp1", nth, Fault::Fails);
            let refused = why(&twin, directory.prepare(&installed().into(), TO, true));
            assert!(refused.contains(TAKEN_HERE) && refused.contains("no storage space"), "{refused}");
            run(&twin, directory.prepare(&installed().into(), TO, true)).unwrap();
        }
    }

    #[test]
    fn node_uses_packages_for_its_own_architecture() {
        let (deb, rpm) = architecture();
        for (format, name, own) in [
            (PackageFormat::Deb, "kubeadm_1.31.2-1.1_ARCHITECTURE.deb", deb),
            (PackageFormat::Rpm, "kubeadm-1.31.2-150500.1.1.ARCHITECTURE.rpm", rpm),
        ] {
            let twin = twin();
            let file = |architecture: &str| name.replace("ARCHITECTURE", architecture);
            let all = ["aaa", "amd64", "arm64", "aarch64", "x86_64", "zzz", own];
            put(&twin, LIST, &all.map(|one| put(&twin, &file(one), one)).concat());
            let found = run(&twin, directory(&twin, FOLDER, format).package("kubeadm", TO)).unwrap();
            assert!(found.as_str().ends_with(&file(own)), "{found:?}");
        }
    }

    // Invariant: PKG-3
    #[test]
    fn package_folder_must_not_be_the_state_folder_of_the_agent() {
        let twin = twin();
        put_at(&twin, &format!("{TAKEN_HERE}/{LIST}"), &format!("{}  {KUBEADM}", "0".repeat(64)));
        let own = directory(&twin, TAKEN_HERE, PackageFormat::Deb);
        assert!(why(&twin, own.package("kubeadm", TO)).contains("is reserved for the agent's own copies"));
    }

    #[test]
    fn package_file_name_is_parsed_into_program_and_version() {
        use PackageFormat::{Deb, Program, Rpm};
        for (format, file, expected) in [
            (Deb, "kubeadm_1.31.2-1.1_amd64.deb", Some(("kubeadm", "1.31.2-1.1"))),
            (Deb, "a/kubelet_0%3a1.31.2-1.1_arm64.deb", Some(("kubelet", "0:1.31.2-1.1"))),
            (Rpm, "kubectl-1.31.2-150500.1.1.x86_64.rpm", Some(("kubectl", "1.31.2-150500.1.1"))),
            (Program, "kubeadm-v1.31.2", Some(("kubeadm", "1.31.2"))),
            (Program, "bin/v1.31.2/kubelet", Some(("kubelet", "1.31.2"))),
            (Deb, "cri-tools_1.31.1-1.1_amd64.deb", None),
            (Deb, "kubeadm-1.31.2-1.x86_64.rpm", None),
            (Rpm, "kubeadm.rpm", None),
            (Program, "kubeadm", None),
            (Program, "kubeadm-v1", None),
            (Program, "v1.31.2/etcd", None),
        ] {
            let found = offer(format, file);
            assert_eq!(found.as_ref().map(|found| (&*found.name, &*found.version)), expected, "{file}");
        }
    }

    // Invariant: PKG-2
    #[test]
    fn error_shows_which_line_of_a_checksum_file_is_invalid() {
        let (one, other) = ("0".repeat(64), "1".repeat(64));
        let good = parse(&format!("{one}  a.deb\n\n{other} *./b/c.deb\n{one}  a.deb\n")).unwrap();
        let expected = [("a.deb".into(), one.clone()), ("b/c.deb".into(), other.clone())];
        assert_eq!(good, BTreeMap::from(expected));
        for (text, why) in [
            (format!("{one}  ../a.deb"), "in this folder"),
            (format!("{one}  /etc/a.deb"), "in this folder"),
            (format!("{one}  "), "in this folder"),
            (format!("{one}  a\n{other}  a"), "listed twice"),
            ("abc  a.deb".to_owned(), "64 hexadecimal"),
            ("a.deb".to_owned(), "sha256sum"),
        ] {
            let refused = parse(&text).unwrap_err();
            let line = format!("line {}", text.lines().count());
            assert!(refused.contains(why) && refused.contains(&line), "{text:?}: {refused}");
        }
    }
}
