//! What kubeadm, the package manager and the runtime have written, and what a power cut leaves of it.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::mem::take;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};

use super::disk::File;
use super::machine::Machine;

/// What becomes of one unsynced file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// The file has reached the disk.
    None,
    /// The file has its earlier content.
    Old,
    /// The file has no content.
    Empty,
    /// The file lacks its last quarter.
    Short,
    /// The file is gone.
    Missing,
}

impl Loss {
    /// Every outcome.
    pub const ALL: [Self; 5] = [Self::None, Self::Old, Self::Empty, Self::Short, Self::Missing];
}

#[derive(Debug, Clone)]
struct Write {
    old: Option<File>,
    new: Option<File>,
}

/// The writes that nobody has synced. They stay so for good, which is the worst that a kernel may do.
#[derive(Debug, Clone, Default)]
pub struct PageCache {
    files: BTreeMap<Utf8PathBuf, Write>,
    pub(super) packages: BTreeSet<String>,
    pub(super) images: BTreeSet<String>,
    /// What the next cut does to the things whose names end like this. It draws lots for the others.
    pub losses: Vec<(&'static str, Loss)>,
    /// The files that cuts have damaged, as they were left.
    torn: BTreeMap<Utf8PathBuf, Option<File>>,
}

impl PageCache {
    /// Syncs the files at and below `path`.
    pub(super) fn sync(&mut self, path: &Utf8Path) {
        self.files.retain(|file, _| !file.starts_with(path));
    }

    pub(super) fn sync_all(&mut self) {
        self.files.clear();
        self.packages.clear();
        self.images.clear();
    }

    fn loss(&self, name: &str, now: Duration) -> Loss {
        let lot = BuildHasherDefault::<DefaultHasher>::default().hash_one((name, now, self.files.len()));
        let drawn = Loss::ALL.into_iter().cycle().nth(lot.to_le_bytes()[0].into());
        self.losses
            .iter()
            .find(|(end, _)| name.ends_with(end))
            .map(|(_, loss)| *loss)
            .or(drawn)
            .unwrap_or(Loss::None)
    }
}

impl Machine {
    /// Makes a `change` of the file at `path` without syncing it.
    pub(super) fn unsynced(&mut self, path: &Utf8Path, change: impl FnOnce(&mut Self)) {
        let old = self.disk.file(path).cloned();
        change(self);
        // etcd syncs its own files, and those of a hook are its author's matter.
        if ["/etc/kubernetes", "/var/lib/kubelet"].iter().any(|folder| path.starts_with(folder)) {
            let earlier = self.page_cache.files.remove(path).filter(|earlier| earlier.new == old);
            let write =
                Write { old: earlier.map_or(old, |earlier| earlier.old), new: self.disk.file(path).cloned() };
            self.page_cache.files.insert(path.to_owned(), write);
        }
    }

    /// Whether a power cut has damaged this file, and nobody has written it since.
    pub fn is_torn(&self, path: &Utf8Path) -> bool {
        self.page_cache.torn.get(path).is_some_and(|left| left.as_ref() == self.disk.file(path))
    }

    /// Gives each unsynced file, package and image its own [`Loss`].
    pub(super) fn lose_unsynced(&mut self, now: Duration) {
        let cache = &mut self.page_cache;
        for (path, Write { old, new }) in cache.files.clone() {
            // Whoever has written the file since has synced it.
            if self.disk.file(&path) != new.as_ref() {
                continue;
            }
            let part = |quarters: usize| {
                let File { content, mode } = new.as_ref()?;
                Some(File { content: content.get(..content.len() * quarters / 4)?.into(), mode: *mode })
            };
            let left = match cache.loss(path.as_str(), now) {
                Loss::None => continue,
                Loss::Old => old,
                Loss::Empty => part(0),
                Loss::Short => part(3),
                Loss::Missing => None,
            };
            self.disk.remove(&path);
            if let Some(File { content, mode }) = &left {
                self.disk.put(&path, content, *mode);
            }
            cache.torn.insert(path, left);
        }
        for name in take(&mut cache.packages) {
            self.torn_packages.extend((cache.loss(&name, now) != Loss::None).then_some(name));
        }
        for image in take(&mut cache.images) {
            match cache.loss(&image, now) {
                Loss::None => {}
                Loss::Old | Loss::Missing => drop(self.images.remove(&image)),
                Loss::Empty | Loss::Short => drop(self.torn_images.insert(image)),
            }
        }
        cache.sync_all();
    }
}
