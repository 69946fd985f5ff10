//! The list of protected paths. It has three sources: the default list,
//! `/etc/jelastic/redeploy.conf`, and `/etc/liftlock/protect.d/*.conf`. The last source overrides
//! the other two.
//!
//! ```text
//! # Each line has an optional protection class and an absolute path. The default class is sealed.
//! /srv/shop/settings
//! live /srv/shop/spool
//! except /root/.terraform.d
//! ```
//!
//! The default list leaves out files that change when a user logs in. Otherwise Liftlock would
//! report a change whenever an operator logs in during an upgrade.

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::clean;
use liftlock_agent_host::trees::Name;
use liftlock_agent_host::{Bounds, Files, Host, HostError, HostResult, Layout, Limits};

use super::class::{Class, DEFAULTS, KUBERNETES};
use crate::control_plane_folders;

/// The folder where operators add and change rules.
pub const FOLDER: &str = "/etc/liftlock/protect.d";
/// On the Jelastic platform, this file lists the paths to keep, one on each line.
pub const REDEPLOY: &str = "/etc/jelastic/redeploy.conf";

/// The folders that the package manager may always write to, even if they contain paths that must
/// not change (class `sealed`).
///
/// Kubernetes packages install their configuration files in `/etc/default` and `/etc/sysconfig`.
/// dpkg replaces a configuration file by renaming a new file over it, so dpkg needs write access to
/// the whole folder. `/etc/cni` is listed only because old packages of the network plugins install
/// files there.
const PACKAGE_FOLDERS: [&str; 3] = ["/etc/cni", "/etc/default", "/etc/sysconfig"];

/// A protected path and its class.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// The absolute path on the node. On a simulated node, the path is not prefixed with the node's
    /// root folder.
    pub path: Utf8PathBuf,
    /// The protection class of the path.
    pub class: Class,
    /// The origin of the rule: `/etc/liftlock/protect.d/shop.conf:3` or `the default list`.
    pub source: String,
}

/// All rules, sorted by path.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rules(Vec<Rule>);

/// The program whose write access is restricted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Program {
    /// The program kubeadm. It must not write to paths with the protection class `sealed`.
    Kubeadm,
    /// The package manager. It may write to some paths even if they have the protection class
    /// `sealed`.
    PackageManager,
}

impl Rules {
    /// Reads the current rules for the protected paths of this node.
    pub async fn load(host: &Host) -> HostResult<Self> {
        Self::load_from(host.files.as_ref(), &host.layout).await
    }

    /// Reads the current rules for this node's protected paths. Use this function if you do not
    /// have a [`Host`].
    pub async fn load_from(node: &dyn Files, layout: &Layout) -> HostResult<Self> {
        let mut files = Vec::new();
        let folder = layout.at(FOLDER);
        for name in node.list(&folder).await? {
            let is_hidden = name.starts_with('.');
            if !is_hidden && Utf8Path::new(&name).extension() == Some("conf") {
                let content = node.read(&folder.join(&name)).await?.unwrap_or_default();
                files.push((format!("{FOLDER}/{name}"), content));
            }
        }
        let redeploy = node.read(&layout.at(REDEPLOY)).await?;
        let state_dir = layout.on_node(&layout.state_dir);
        let folders = control_plane_folders::etcd(node, layout).await?;
        let mut etcd = Vec::new();
        for folder in std::iter::once(folders.data).chain(folders.wal) {
            let behind_links = layout.on_node(&node.resolve(&layout.at(folder.as_str())).await?);
            etcd.extend([folder, behind_links]);
        }
        Self::read(&state_dir, &etcd, redeploy.as_deref(), &files).map_err(|error| HostError::Malformed {
            what: "the list of protected paths is invalid".to_owned(),
            why: format!("{error}. Hint: Correct or remove this line"),
        })
    }

    /// Combines three sources of protected paths: the default list, Liftlock's own folders, and the
    /// node's rules. If a line of the node's rules is invalid, the error names that line.
    ///
    /// The argument `etcd` lists etcd's data folders. `redeploy` is the content of the file
    /// [`REDEPLOY`]. `files` has the path and content of each file in [`FOLDER`].
    pub fn read(
        state_dir: &Utf8Path,
        etcd: &[Utf8PathBuf],
        redeploy: Option<&[u8]>,
        files: &[(String, Vec<u8>)],
    ) -> Result<Self, String> {
        let by_default = |(path, class): (&str, Class)| Rule {
            path: path.into(),
            class,
            source: "the default list".to_owned(),
        };
        let mut rules: Vec<Rule> = DEFAULTS.into_iter().map(by_default).collect();
        let ours = Rule { source: "Liftlock".to_owned(), ..by_default((state_dir.as_str(), Class::Except)) };
        let tmp = Utf8Path::new(KUBERNETES).join("tmp");
        rules.push(ours);
        for path in etcd.iter().filter_map(|path| clean(path.as_str()).ok()) {
            if !rules.iter().any(|there| there.path == path) {
                rules.push(Rule { path, class: Class::Live, source: "etcd's manifest".to_owned() });
            }
        }
        for rule in redeploy.map_or(Ok(Vec::new()), |content| parse(REDEPLOY, content))? {
            // redeploy.conf does not give a protection class for its paths. If a path is already in
            // the default list, keep the class that it has there.
            if !rules.iter().any(|there| there.path == rule.path) {
                rules.push(rule);
            }
        }
        let mut configured: Vec<Rule> = Vec::new();
        for (file, content) in files {
            for rule in parse(file, content)? {
                let refuse = |why: String| Err(format!("{why}. Note: The invalid line is {}", rule.source));
                if rule.class != Class::Except
                    && [state_dir, &tmp].into_iter().any(|ours| rule.path.starts_with(ours))
                {
                    return refuse(format!(
                        "{} cannot be protected, because Liftlock writes there itself",
                        rule.path
                    ));
                }
                match configured.iter().find(|there| there.path == rule.path) {
                    Some(there) if there.class != rule.class => {
                        return refuse(format!(
                            "{} already has a different protection class (`{}`, set at {})",
                            rule.path, there.class, there.source
                        ));
                    }
                    Some(_) => {}
                    None => configured.push(rule),
                }
            }
        }
        rules.retain(|rule| !configured.iter().any(|over| over.path == rule.path));
        rules.append(&mut configured);
        rules.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(Self(rules))
    }

    /// All rules, sorted by path.
    pub fn iter(&self) -> impl Iterator<Item = &Rule> {
        self.0.iter()
    }

    /// Returns the protection class that is set for `path` itself. Ignores the rules for its parent
    /// folders.
    pub fn class_of(&self, path: &Utf8Path) -> Option<Class> {
        self.0.iter().find(|rule| rule.path == path).map(|rule| rule.class)
    }

    /// The paths below `path` that have their own rules, relative to `path`.
    pub fn below(&self, path: &Utf8Path) -> Vec<Name> {
        below(path, self.0.iter().map(|rule| rule.path.as_path()))
    }

    /// Returns the restrictions that prevent `program` from writing to protected paths of the class
    /// `sealed`.
    pub fn bounds(&self, program: Program, layout: &Layout, limits: Limits) -> Bounds {
        let is_shut = |rule: &&Rule| {
            rule.class == Class::Sealed
                && !(program == Program::PackageManager && is_in_package_folder(&rule.path))
        };
        let shut: Vec<&Rule> = self.0.iter().filter(is_shut).collect();
        let open = self.0.iter().filter(|rule| {
            rule.class != Class::Sealed && shut.iter().any(|above| rule.path.starts_with(&above.path))
        });
        let at = |rule: &Rule| layout.at(rule.path.as_str());
        Bounds {
            limits,
            read_write: open.map(at).collect(),
            read_only: shut.iter().map(|rule| at(rule)).collect(),
        }
    }
}

/// Selects the paths that are inside a folder (the argument `above`). Returns each path relative to
/// that folder.
pub(super) fn below<'a>(above: &Utf8Path, paths: impl Iterator<Item = &'a Utf8Path>) -> Vec<Name> {
    let below = paths.filter_map(|path| path.strip_prefix(above).ok());
    below.filter(|rest| !rest.as_str().is_empty()).map(|rest| rest.as_str().into()).collect()
}

/// Whether this path is in one of the few folders that the package manager may always write to.
/// This applies even if the path is protected against changes (class `sealed`).
pub fn is_in_package_folder(path: &Utf8Path) -> bool {
    PACKAGE_FOLDERS.iter().any(|folder| path.starts_with(folder))
}

/// Parses the rules in one file.
fn parse(file: &str, content: &[u8]) -> Result<Vec<Rule>, String> {
    let mut rules = Vec::new();
    for (number, line) in content.split(|&byte| byte == b'\n').enumerate() {
        let source = format!("{file}:{}", number + 1);
        let refuse = |why: String| format!("{why}. Note: The invalid line is {source}");
        let line = std::str::from_utf8(line).map_err(|_| refuse("the line is not UTF-8".to_owned()))?.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (class, path) = match line.split_once(char::is_whitespace) {
            Some((class_name, path)) if !line.starts_with('/') => {
                (class(class_name).map_err(refuse)?, path.trim_start())
            }
            _ => (Class::Sealed, line),
        };
        let path = clean(path).map_err(|why| refuse(why.to_string()))?;
        rules.push(Rule { path, class, source });
    }
    Ok(rules)
}

fn class(class_name: &str) -> Result<Class, String> {
    match class_name {
        "sealed" => Ok(Class::Sealed),
        "live" => Ok(Class::Live),
        "except" => Ok(Class::Except),
        "managed" => Err(format!(
            "the protection class `managed` is reserved for Liftlock's own rule for {KUBERNETES}"
        )),
        other => Err(format!(
            "{other:?} is not a protection class. A line must start with `sealed`, `live`, `except` or an \
             absolute path"
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;

    fn read(redeploy: Option<&str>, files: &[(&str, &str)]) -> Result<Rules, String> {
        let files: Vec<(String, Vec<u8>)> =
            files.iter().map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec())).collect();
        Rules::read("/var/lib/liftlock".into(), &["/srv/etcd".into()], redeploy.map(str::as_bytes), &files)
    }

    fn class_of(rules: &Rules, path: &str) -> Option<Class> {
        rules.class_of(path.into())
    }

    #[test]
    fn default_list_of_protected_paths_contains_each_path_once() {
        let rules = read(None, &[]).unwrap();
        for (path, class) in DEFAULTS {
            assert_eq!(class_of(&rules, path), Some(class), "{path}");
        }
        assert_eq!(rules.iter().count(), DEFAULTS.len() + 2, "plus the agent's state and etcd's data");
    }

    #[test]
    fn operators_can_add_protected_paths_and_change_how_a_path_is_protected() {
        let text = "# ours\n\n/srv/shop/settings/\n  live   /srv/my spool \nlive /data\nexcept /root/x\n";
        let rules = read(None, &[("a.conf", text)]).unwrap();
        assert_eq!(class_of(&rules, "/srv/shop/settings"), Some(Class::Sealed));
        assert_eq!(class_of(&rules, "/srv/my spool"), Some(Class::Live));
        assert_eq!(class_of(&rules, "/data"), Some(Class::Live));
        assert!(rules.below("/root".into()).contains(&"x".into()));
        let source = rules.iter().find(|rule| rule.path == "/srv/my spool").unwrap().source.clone();
        assert_eq!(source, "a.conf:4");
    }

    #[test]
    fn kubeadm_can_write_to_the_etcd_data_folder_even_if_the_parent_folder_is_read_only() {
        let rules = read(None, &[("a.conf", "/srv\n")]).unwrap();
        assert_eq!(class_of(&rules, "/srv/etcd"), Some(Class::Live));
        assert_eq!(rules.below("/srv".into()), ["etcd".into()]);
        let layout = Layout { root: "/".into(), state_dir: "/var/lib/liftlock".into() };
        let kubeadm = rules.bounds(Program::Kubeadm, &layout, limits());
        assert!(kubeadm.read_write.contains(&"/srv/etcd".into()), "{kubeadm:?}");
    }

    /// If `redeploy.conf` lists a path that is already protected by default, the path keeps its
    /// default protection class.
    #[test]
    fn paths_listed_in_jelastic_redeploy_conf_are_protected() {
        let rules = read(Some("/etc/kubernetes\n/var/lib/etcd\n/srv/x\n"), &[]).unwrap();
        assert_eq!(class_of(&rules, "/etc/kubernetes"), Some(Class::Managed));
        assert_eq!(class_of(&rules, "/var/lib/etcd"), Some(Class::Live));
        assert_eq!(class_of(&rules, "/srv/x"), Some(Class::Sealed));
        let rules = read(Some("/srv/x\n"), &[("a.conf", "live /srv/x")]).unwrap();
        assert_eq!(class_of(&rules, "/srv/x"), Some(Class::Live));
    }

    #[test]
    fn error_for_an_invalid_protection_rule_names_its_file_and_line() {
        for (line, why) in [
            ("srv/x", "is not an absolute path"),
            ("/", "must not be the root folder /"),
            ("/srv/../etc", "`..`"),
            ("/srv/./x", "`.`"),
            ("/srv//x", "a double slash"),
            ("/srv/\tx", "control characters"),
            ("live srv/x", "is not an absolute path"),
            ("frozen /srv/x", "\"frozen\" is not a protection class"),
            ("managed /srv/x", "is reserved for Liftlock's own rule for /etc/kubernetes"),
            ("/var/lib/liftlock/journal", "Liftlock writes there itself"),
            ("live /etc/kubernetes/tmp", "Liftlock writes there itself"),
        ] {
            let error =
                read(None, &[("/etc/liftlock/protect.d/a.conf", &format!("# x\n{line}\n"))]).unwrap_err();
            assert!(error.ends_with("The invalid line is /etc/liftlock/protect.d/a.conf:2"), "{error}");
            assert!(error.contains(why), "{line}: {error}");
        }
        let error = read(None, &[("a.conf", "/srv/x"), ("b.conf", "live /srv/x")]).unwrap_err();
        assert_eq!(
            error,
            "/srv/x already has a different protection class (`sealed`, set at a.conf:1). Note: The invalid \
             line is b.conf:1"
        );
    }

    fn limits() -> Limits {
        Limits { time: Duration::from_secs(1), silence: Duration::from_secs(1) }
    }

    /// Protected paths of the class `sealed` are read-only for kubeadm, because kubeadm must not
    /// change them. The package manager is allowed to write to some of them, such as
    /// `/etc/default/kubelet`.
    // Invariant: PROTECT-5
    #[test]
    fn kubeadm_cannot_write_to_read_only_protected_paths() {
        let rules = read(None, &[("a.conf", "/srv\nlive /srv/spool\n")]).unwrap();
        let layout = Layout { root: "/node".into(), state_dir: "/node/var/lib/liftlock".into() };
        let kubeadm = rules.bounds(Program::Kubeadm, &layout, limits());
        assert!(kubeadm.read_only.contains(&"/node/etc/default/kubelet".into()));
        assert!(kubeadm.read_only.contains(&"/node/srv".into()));
        assert!(kubeadm.read_write.contains(&"/node/srv/spool".into()));
        assert!(kubeadm.read_write.contains(&"/node/root/.cache".into()));
        for its_own in ["/node/etc/kubernetes", "/node/var/lib/kubelet", "/node/var/lib/etcd"] {
            assert!(!kubeadm.read_only.contains(&its_own.into()), "{its_own}");
        }
        let packages = rules.bounds(Program::PackageManager, &layout, limits());
        assert!(packages.read_only.contains(&"/node/root".into()));
        for may_write in ["/node/etc/default/kubelet", "/node/etc/sysconfig/kubelet", "/node/etc/cni"] {
            assert!(!packages.read_only.contains(&may_write.into()), "{may_write}");
        }
    }

    proptest! {
        #[test]
        fn protection_rules_contain_only_normalized_absolute_paths(text in "[ /.#a-z\\n\\t]{0,60}") {
            if let Ok(rules) = read(Some(&text), &[("a.conf", &text)]) {
                for rule in rules.iter() {
                    prop_assert_eq!(clean(rule.path.as_str()), Ok(rule.path.clone()));
                }
            }
        }
    }
}
