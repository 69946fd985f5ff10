//! Compares a backup with its index, and finds damaged, missing and unknown files.

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{Host, HostResult};

use super::digest::{FileDigest, SnapshotVerifier};
use super::index::{self, Index};
use super::inventory::Stored;
use super::snapshot::{self, SnapshotFacts};
use super::{ADDONS, CLOSED, EARLIER, Folder, LATE_PATCHES, MODIFIED_FILES_PREFIX, SNAPSHOT, WRITTEN_PREFIX};

/// The result of reading a whole backup.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The number of files that were read.
    pub files: u32,
    /// The total size of the files that were read, in bytes.
    pub bytes: u64,
    /// One sentence for each problem; empty if the backup is intact.
    pub findings: Vec<String>,
}

impl Verdict {
    /// Verifies a backup: reads every file and compares it with the backup's index.
    pub async fn of(host: &Host, stored: &Stored) -> HostResult<Self> {
        let mut verdict = Self::default();
        match &stored.index {
            Err(flaw) => verdict.findings.push(flaw.clone()),
            Ok(index) => {
                verdict.entries(host, &stored.folder, index).await?;
                verdict.snapshot(host, &stored.folder, index).await?;
                verdict.foreign(host, &stored.folder, index).await?;
            }
        }
        Ok(verdict)
    }

    async fn entries(&mut self, host: &Host, folder: &Folder, index: &Index) -> HostResult<()> {
        for entry in &index.entries {
            let found = FileDigest::of_file(host, &folder.path().join(&entry.path)).await?;
            self.compare(&entry.path, found, &entry.digest);
        }
        Ok(())
    }

    async fn snapshot(&mut self, host: &Host, folder: &Folder, index: &Index) -> HostResult<()> {
        let Some(known) = &index.snapshot else {
            return Ok(());
        };
        let mut proof = SnapshotVerifier::default();
        let there = host.files.stream(&snapshot::path(folder), &mut proof).await?;
        match proof.finish() {
            Ok(found) => self.compare(Utf8Path::new(SNAPSHOT), Some(found), known),
            Err(_) if !there => self.compare(Utf8Path::new(SNAPSHOT), None, known),
            Err(why) => self.findings.push(format!("{SNAPSHOT} is damaged. Cause: {why}")),
        }
        match SnapshotFacts::read(host, folder).await {
            Ok(Some(facts)) if facts.digest() == *known => {}
            Ok(Some(_)) => self.findings.push(format!("{} does not match {SNAPSHOT}", snapshot::FACTS)),
            Ok(None) => self.findings.push(format!("{} is missing", snapshot::FACTS)),
            Err(error) => self.findings.push(error.to_string()),
        }
        Ok(())
    }

    /// Finds files that do not belong in the backup folder. A file belongs there if the backup's
    /// index lists it, or if it is one of Liftlock's own files, such as `addons.json`.
    async fn foreign(&mut self, host: &Host, folder: &Folder, index: &Index) -> HostResult<()> {
        let ours = [index::NAME, CLOSED, ADDONS, SNAPSHOT, snapshot::FACTS].map(Utf8PathBuf::from);
        let later = [EARLIER, LATE_PATCHES, MODIFIED_FILES_PREFIX, WRITTEN_PREFIX];
        let files = host.files.files_below(folder.path()).await?;
        let named = |file: &Utf8PathBuf| {
            ours.contains(file)
                || later.iter().any(|prefix| file.as_str().starts_with(prefix))
                || index.entries.binary_search_by(|entry| entry.path.cmp(file)).is_ok()
        };
        let foreign = files.into_iter().filter(|file| !named(file));
        self.findings.extend(foreign.map(|file| {
            format!("{file} does not belong to the backup: the backup's index does not list this file")
        }));
        Ok(())
    }

    fn compare(&mut self, path: &Utf8Path, found: Option<FileDigest>, known: &FileDigest) {
        let Some(found) = found else {
            return self.findings.push(format!("{path} is missing"));
        };
        self.files += 1;
        self.bytes += found.size;
        if found != *known {
            self.findings.push(format!("{path} is damaged. Cause: {}", found.describe_mismatch(known)));
        }
    }
}

#[cfg(test)]
mod tests {
    use liftlock_model::Disk;
    use liftlock_model::backups::{NODE, node_with_backups};

    use super::*;
    use crate::backup::inventory::Inventory;

    /// Creates a node with one backup, and changes the backup's files with `meddle`. Returns the
    /// problems that a verification of the backup then finds.
    fn findings(meddle: impl FnOnce(&mut Disk, &Utf8Path)) -> Vec<String> {
        let twin = node_with_backups(&[(1, true)]);
        let (host, node) = (twin.host(NODE), NODE.parse().unwrap());
        let take = || twin.drive(Inventory::take(&host, &node)).done().unwrap().unwrap();
        let folder = take().backups[0].folder.path().to_owned();
        twin.world().change(NODE, |machine| meddle(&mut machine.disk, &folder)).unwrap();
        let verdict = twin.drive(Verdict::of(&host, &take().backups[0]));
        verdict.done().unwrap().unwrap().findings
    }

    const COPY: &str = "files/etc/kubernetes/admin.conf";

    #[test]
    fn verification_finds_no_problem_in_an_intact_backup() {
        assert_eq!(findings(|_, _| ()), [""; 0]);
    }

    #[test]
    fn backup_stays_valid_when_liftlock_adds_its_own_files() {
        for name in [ADDONS, CLOSED, "found-1766476800000/etc/hosts"] {
            let later = findings(|disk, folder| disk.put(folder.join(name), "{}", 0o600));
            assert_eq!(later, [""; 0], "{name}");
        }
    }

    #[test]
    fn verification_reports_damaged_missing_and_unknown_files() {
        let damaged = findings(|disk, folder| disk.put(folder.join(COPY), "secreT", 0o600));
        assert!(damaged.len() == 1 && damaged[0].starts_with(&format!("{COPY} is damaged")), "{damaged:?}");
        for name in [COPY, SNAPSHOT, snapshot::FACTS] {
            let missing = findings(|disk, folder| assert!(disk.remove(&folder.join(name))));
            assert_eq!(missing, [format!("{name} is missing")]);
        }
        let foreign = findings(|disk, folder| disk.put(folder.join("files/etc/passwd"), "root", 0o600));
        assert_eq!(
            foreign,
            ["files/etc/passwd does not belong to the backup: the backup's index does not list this file"]
        );
    }

    #[test]
    fn verification_finds_a_damaged_snapshot_or_index() {
        let flip = |name: &'static str| {
            findings(move |disk, folder| {
                let path = folder.join(name);
                let mut bytes = disk.read(&path).unwrap().to_vec();
                let middle = bytes.len() / 2;
                bytes[middle] ^= 1;
                disk.put(path, bytes, 0o600);
            })
        };
        let snapshot = flip(SNAPSHOT);
        assert!(snapshot.len() == 1 && snapshot[0].contains("is damaged"), "{snapshot:?}");
        let index = flip(index::NAME);
        assert!(index.len() == 1 && index[0].contains("index"), "{index:?}");
    }
}
