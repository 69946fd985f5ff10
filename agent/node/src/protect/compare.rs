//! Compares the earlier state of a protected path with its current state. The path's protection
//! class determines which differences count as changes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;

use liftlock_agent_host::trees::{Entry, Kind, Name, Tree};

/// The way in which a file or folder differs from its earlier state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Difference {
    /// The file or folder no longer exists.
    Gone,
    /// The file or folder did not exist before.
    New,
    /// The type changed, for example from a file to a folder.
    Type,
    /// The file's content has changed.
    Content,
    /// The link's target has changed.
    Target,
    /// The owner or group of the file or folder has changed.
    Owner,
    /// The permission bits of the file or folder have changed.
    Mode,
    /// The extended attributes of the file or folder have changed. POSIX ACLs and capabilities
    /// count as extended attributes.
    Attributes,
    /// The file's modification time has changed. The modification times of folders are not
    /// compared.
    Time,
    /// The file's hard links have changed. Only links below the same protected path count.
    Links,
    /// The mount that contains the path has changed, for example because a different file system
    /// was mounted there.
    Mount,
    /// The folder was replaced by a new folder at the same path: its inode has changed.
    Replaced,
    /// The file is a log, and it no longer begins with its earlier content.
    Rewritten,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Gone => "gone",
            Self::New => "new",
            Self::Type => "of another type",
            Self::Content => "content",
            Self::Target => "target",
            Self::Owner => "owner",
            Self::Mode => "mode",
            Self::Attributes => "extended attributes",
            Self::Time => "time",
            Self::Links => "hard links",
            Self::Mount => "another mount",
            Self::Replaced => "another folder",
            Self::Rewritten => "earlier content of the log changed",
        })
    }
}

/// Maps each changed file or folder to its differences. The keys are paths relative to the
/// protected path.
pub type Differences = BTreeMap<Name, BTreeSet<Difference>>;

/// Compares two states of a protected path that must not change, and returns all differences.
/// Ignores every path for which `skip` returns true. For a new folder, reports only the folder
/// itself and not its content.
pub fn sealed(before: &Tree, now: &Tree, skip: impl Fn(&Name) -> bool) -> Differences {
    let mut differences = Differences::new();
    let (links_before, links_now) = (first_names(before), first_names(now));
    for (path, was) in before.entries() {
        if skip(&path) {
            continue;
        }
        let found: BTreeSet<Difference> = match now.entry(&path) {
            None => [Difference::Gone].into(),
            Some(is) => {
                let mut found = of_entries(was, is);
                if links_before.get(&path) != links_now.get(&path) && matches!(is.kind, Kind::File { .. }) {
                    found.insert(Difference::Links);
                }
                found
            }
        };
        if !found.is_empty() {
            differences.insert(path, found);
        }
    }
    for (path, _) in now.entries() {
        let was_folder = |folder: &Name| before.entry(folder).is_some_and(|was| was.kind == Kind::Folder);
        let above_is_new = path.split().is_some_and(|(folder, _)| !was_folder(&folder));
        if !skip(&path) && before.entry(&path).is_none() && !above_is_new {
            differences.insert(path, [Difference::New].into());
        }
    }
    differences
}

/// Compares a protected path that is marked `live` with its earlier state. The content of such a
/// path may change, so only these differences count:
/// - The path is gone or was replaced.
/// - Its mount, file type or link target has changed.
///
/// Returns `None` if there is no such difference, or if the path did not exist before.
pub fn live(before: &Tree, now: &Tree) -> Option<Difference> {
    let was = before.root.as_ref()?;
    let Some(is) = now.root.as_ref() else {
        return Some(Difference::Gone);
    };
    let mounts = before.mount.as_ref().zip(now.mount.as_ref());
    let is_same_mount = mounts.map_or(before.mount == now.mount, |(before, now)| before.is_same(now));
    match (&was.kind, &is.kind) {
        _ if !is_same_mount => Some(Difference::Mount),
        (Kind::Folder, Kind::Folder) => (was.stamp.inode != is.stamp.inode).then_some(Difference::Replaced),
        (Kind::Link(before), Kind::Link(now)) => (before != now).then_some(Difference::Target),
        (was, is) => (std::mem::discriminant(was) != std::mem::discriminant(is)).then_some(Difference::Type),
    }
}

fn of_entries(was: &Entry, is: &Entry) -> BTreeSet<Difference> {
    let mut found = BTreeSet::new();
    match (&was.kind, &is.kind) {
        (Kind::File { blake3: before, .. }, Kind::File { blake3: now, .. }) => {
            if before != now || was.stamp.size != is.stamp.size {
                found.insert(Difference::Content);
            }
            if was.stamp.modified != is.stamp.modified {
                found.insert(Difference::Time);
            }
        }
        (Kind::Link(before), Kind::Link(now)) if before != now => {
            found.insert(Difference::Target);
        }
        // The files below a mount point inside the protected path are not compared.
        (Kind::MountPoint, Kind::MountPoint) => return found,
        (before, now) if before != now => return [Difference::Type].into(),
        _ => {}
    }
    if (was.uid, was.gid) != (is.uid, is.gid) {
        found.insert(Difference::Owner);
    }
    // A link has no mode of its own.
    if was.mode != is.mode && !matches!(is.kind, Kind::Link(_)) {
        found.insert(Difference::Mode);
    }
    if was.xattrs != is.xattrs {
        found.insert(Difference::Attributes);
    }
    found
}

/// Groups the paths in `tree` that are hard links to the same file. Maps each path to the
/// alphabetically first path of its group.
pub fn first_names(tree: &Tree) -> BTreeMap<Name, Name> {
    let mut groups: HashMap<(u64, u64), Vec<Name>> = HashMap::new();
    for (path, entry) in tree.entries() {
        if entry.links > 1 && matches!(entry.kind, Kind::File { .. }) {
            groups.entry((entry.stamp.device, entry.stamp.inode)).or_default().push(path);
        }
    }
    let mut first_names = BTreeMap::new();
    for mut names in groups.into_values().filter(|names| names.len() > 1) {
        names.sort();
        if let Some(first) = names.first().cloned() {
            first_names.extend(names.into_iter().map(|name| (name, first.clone())));
        }
    }
    first_names
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use liftlock_agent_host::trees::{Moment, Mount, Stamp};
    use proptest::prelude::*;

    use super::*;

    fn file(content: &str, inode: u64, links: u64) -> Entry {
        let hash = blake3::hash(content.as_bytes()).into();
        Entry {
            kind: Kind::File { blake3: Some(hash), sparse: false },
            mode: 0o644,
            uid: 0,
            gid: 0,
            links,
            stamp: Stamp { device: 1, inode, size: content.len() as u64, ..Stamp::default() },
            xattrs: BTreeMap::new(),
        }
    }

    fn folder(inode: u64) -> Entry {
        Entry { kind: Kind::Folder, ..file("", inode, 2) }
    }

    fn tree(entries: &[(&str, Entry)]) -> Tree {
        let mut tree = Tree { root: Some(folder(1)), ..Tree::default() };
        for (path, entry) in entries {
            let (above, name) = Name::from(*path).split().unwrap();
            Arc::make_mut(tree.folders.entry(above).or_default()).insert(name, entry.clone());
        }
        tree
    }

    fn few() -> Tree {
        tree(&[
            ("a", file("one", 10, 2)),
            ("b", file("one", 10, 2)),
            ("d", folder(11)),
            ("d/x", file("two", 12, 1)),
            ("l", Entry { kind: Kind::Link("d/x".into()), ..file("", 13, 1) }),
        ])
    }

    fn found(before: &Tree, now: &Tree) -> Vec<(String, Vec<Difference>)> {
        let differences = sealed(before, now, |_| false);
        differences.into_iter().map(|(path, found)| (path.to_string(), found.into_iter().collect())).collect()
    }

    fn change(tree: &Tree, path: &str, change: impl FnOnce(&mut Entry)) -> Tree {
        let mut tree = tree.clone();
        let (above, name) = Name::from(path).split().unwrap();
        change(Arc::make_mut(tree.folders.get_mut(&above).unwrap()).get_mut(&name).unwrap());
        tree
    }

    fn without(tree: &Tree, path: &str) -> Tree {
        let mut tree = tree.clone();
        let (above, name) = Name::from(path).split().unwrap();
        Arc::make_mut(tree.folders.get_mut(&above).unwrap()).remove(&name);
        tree.folders.remove(&Name::from(path));
        tree
    }

    #[test]
    fn restored_folder_counts_as_unchanged_although_inodes_and_ctimes_differ() {
        let mut now = few();
        for entry in now.folders.values_mut().flat_map(|listing| Arc::make_mut(listing).values_mut()) {
            entry.stamp.inode += 100;
            entry.stamp.device += 1;
            entry.stamp.changed = Moment(9, 9);
        }
        assert_eq!(found(&few(), &now), []);
    }

    #[test]
    fn each_type_of_change_to_a_protected_path_is_reported() {
        let was = few();
        let one = |now: &Tree| found(&was, now);
        let is = |path: &str, differences: &[Difference]| vec![(path.to_owned(), differences.to_vec())];
        assert_eq!(one(&change(&was, "d/x", |x| *x = file("twO", 12, 1))), is("d/x", &[Difference::Content]));
        assert_eq!(one(&change(&was, "d/x", |x| x.mode = 0o600)), is("d/x", &[Difference::Mode]));
        assert_eq!(one(&change(&was, "d", |d| d.mode = 0o777)), is("d", &[Difference::Mode]));
        assert_eq!(one(&change(&was, "d/x", |x| x.gid = 7)), is("d/x", &[Difference::Owner]));
        let acl = |x: &mut Entry| _ = x.xattrs.insert("system.posix_acl_access".into(), "x".into());
        assert_eq!(one(&change(&was, "d/x", acl)), is("d/x", &[Difference::Attributes]));
        assert_eq!(
            one(&change(&was, "d/x", |x| x.stamp.modified = Moment(1, 0))),
            is("d/x", &[Difference::Time])
        );
        assert_eq!(
            one(&change(&was, "l", |l| l.kind = Kind::Link("/etc/shadow".into()))),
            is("l", &[Difference::Target])
        );
        assert_eq!(one(&change(&was, "d/x", |x| x.kind = Kind::Folder)), is("d/x", &[Difference::Type]));
        assert_eq!(one(&without(&was, "l")), is("l", &[Difference::Gone]));
        let broken = change(&was, "b", |b| (b.stamp.inode, b.links) = (20, 1));
        let links = [Difference::Links].to_vec();
        assert_eq!(one(&broken), [("a".to_owned(), links.clone()), ("b".to_owned(), links)]);
    }

    /// For a removed folder, the comparison also lists the files inside it. For a new folder, it
    /// lists only the folder itself.
    #[test]
    fn comparison_lists_the_files_inside_a_removed_folder() {
        let was = few();
        let gone = found(&was, &without(&was, "d"));
        assert_eq!(gone.iter().map(|(path, _)| path.as_str()).collect::<Vec<_>>(), ["d", "d/x"]);
        let new = found(&without(&was, "d"), &was);
        assert_eq!(new, [("d".to_owned(), vec![Difference::New])]);
    }

    #[test]
    fn changes_inside_an_excluded_folder_are_not_reported() {
        let was = few();
        let now = change(&was, "d/x", |x| *x = file("new", 12, 1));
        let skip = |path: &Name| path.is_within(&"d".into());
        assert!(sealed(&was, &now, skip).is_empty());
        assert!(sealed(&was, &without(&was, "d"), skip).is_empty());
        assert!(sealed(&without(&was, "d"), &was, skip).is_empty());
    }

    /// If a protected path has the class `live`, its content may change. But the path must not be
    /// removed, replaced, or moved to another mount.
    #[test]
    fn agent_detects_that_the_etcd_data_folder_was_removed_or_replaced() {
        let mount = |source: &str| Mount {
            point: "/var/lib/etcd".to_owned(),
            kind: "ext4".to_owned(),
            source: source.to_owned(),
            root: "/".to_owned(),
            created: None,
        };
        let was = Tree { mount: Some(mount("/dev/sdb")), root: Some(folder(2)), ..Tree::default() };
        let grown = Tree { root: Some(Entry { links: 40, mode: 0o711, ..folder(2) }), ..was.clone() };
        assert_eq!(live(&was, &grown), None);
        assert_eq!(live(&Tree::default(), &was), None, "a new path is allowed");
        assert_eq!(live(&was, &Tree::default()), Some(Difference::Gone));
        let replaced = Tree { root: Some(folder(3)), ..was.clone() };
        assert_eq!(live(&was, &replaced), Some(Difference::Replaced));
        let covered = Tree { mount: Some(mount("tmpfs")), ..was.clone() };
        assert_eq!(live(&was, &covered), Some(Difference::Mount));
        let on = |source: &str, second: i64| Tree {
            mount: Some(Mount { created: Some(Moment(second, 0)), ..mount(source) }),
            ..was.clone()
        };
        assert_eq!(live(&on("/dev/sdb", 1), &on("/dev/sdc", 1)), None, "a boot has renamed the disk");
        assert_eq!(live(&on("/dev/sdb", 1), &on("/dev/sdc", 2)), Some(Difference::Mount));
        assert_eq!(live(&was, &on("/dev/sdb", 1)), None, "an older record has no time");
        let linked = Entry { kind: Kind::Link("/data/etcd".into()), ..folder(2) };
        assert_eq!(live(&was, &Tree { root: Some(linked), ..was.clone() }), Some(Difference::Type));
    }

    fn any_tree() -> impl Strategy<Value = Tree> {
        let entry = (0..3u8, 0..3u32, 0..2u64).prop_map(|(content, mode, inode)| Entry {
            mode,
            ..file(["", "x", "yy"][usize::from(content)], inode + 10, 2)
        });
        prop::collection::btree_map("[ab]", entry, 0..4).prop_map(|entries| {
            let entries: Vec<(&str, Entry)> =
                entries.iter().map(|(name, entry)| (name.as_str(), entry.clone())).collect();
            tree(&entries)
        })
    }

    proptest! {
        #[test]
        fn comparison_of_a_tree_with_itself_finds_no_differences(tree in any_tree()) {
            prop_assert!(sealed(&tree, &tree, |_| false).is_empty());
        }

        #[test]
        fn swapping_the_two_compared_trees_gives_the_same_changed_paths(one in any_tree(), other in any_tree()) {
            let there = sealed(&one, &other, |_| false);
            let back = sealed(&other, &one, |_| false);
            let keys = |differences: &Differences| differences.keys().cloned().collect::<Vec<_>>();
            prop_assert_eq!(keys(&there), keys(&back));
            for (path, found) in &there {
                let gone = found.contains(&Difference::Gone);
                prop_assert_eq!(gone, back[path].contains(&Difference::New));
            }
        }

        #[test]
        fn comparison_never_reports_a_path_that_the_caller_excludes(one in any_tree(), other in any_tree()) {
            prop_assert!(sealed(&one, &other, |path| path == &"a".into()).keys().all(|path| path != &"a".into()));
        }
    }
}
