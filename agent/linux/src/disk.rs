//! Stores the agent's own files on the local file system.

#![expect(
    clippy::disallowed_methods,
    reason = "host::Files needs a permit, but the agent writes its own files without a lease"
)]

use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::disk::{Appender, Disk};

use crate::system::files::found;

/// The file system of this machine.
#[derive(Debug, Clone, Copy, Default)]
pub struct LocalDisk;

impl Disk for LocalDisk {
    fn read(&self, path: &Utf8Path) -> io::Result<Option<Vec<u8>>> {
        found(std::fs::read(path))
    }

    fn list(&self, folder: &Utf8Path) -> io::Result<Vec<String>> {
        let Some(entries) = found(std::fs::read_dir(folder))? else {
            return Ok(Vec::new());
        };
        let mut names = Vec::new();
        for entry in entries {
            // The agent creates only files with UTF-8 names, so other files are ignored.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    }

    fn create_folder(&self, folder: &Utf8Path) -> io::Result<()> {
        let missing: Vec<&Utf8Path> = folder.ancestors().take_while(|path| !path.exists()).collect();
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        std::fs::set_permissions(folder, Permissions::from_mode(0o700))?;
        missing.into_iter().try_for_each(sync_folder_of)
    }

    fn replace(&self, path: &Utf8Path, content: &[u8]) -> io::Result<()> {
        let new = Utf8PathBuf::from(format!("{path}.new"));
        // Remove any temporary file that a crash left behind, because it may have the wrong owner
        // or mode.
        self.remove(&new)?;
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
        let written = file.write_all(content).and_then(|()| file.sync_all());
        if let Err(error) = written {
            // Remove the incomplete file, because the disk may be full. If the removal fails too,
            // report only the error of the write.
            let _ = std::fs::remove_file(&new);
            return Err(error);
        }
        self.rename(&new, path)
    }

    fn append_to(&self, path: &Utf8Path, length: u64) -> io::Result<Box<dyn Appender>> {
        let file = OpenOptions::new().append(true).open(path)?;
        if file.metadata()?.len() != length {
            file.set_len(length)?;
            file.sync_all()?;
        }
        Ok(Box::new(LocalFile(file)))
    }

    fn rename(&self, from: &Utf8Path, to: &Utf8Path) -> io::Result<()> {
        std::fs::rename(from, to)?;
        sync_folder_of(to)
    }

    fn remove(&self, path: &Utf8Path) -> io::Result<()> {
        if found(std::fs::remove_file(path))?.is_some() {
            sync_folder_of(path)?;
        }
        Ok(())
    }
}

struct LocalFile(File);

impl Appender for LocalFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes)?;
        // `sync_data` (fdatasync) is enough here: it syncs the file's new length together with the
        // appended bytes.
        self.0.sync_data()
    }
}

fn sync_folder_of(path: &Utf8Path) -> io::Result<()> {
    match path.parent() {
        Some(folder) if !folder.as_str().is_empty() => File::open(folder)?.sync_all(),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::NodeFolder;

    fn mode(path: &Utf8Path) -> u32 {
        path.metadata().unwrap().permissions().mode() & 0o7777
    }

    #[test]
    fn files_are_accessible_only_to_the_agent() {
        let folder = NodeFolder::new();
        let (state, key) = (folder.at("state/identity"), folder.at("state/identity/key.pem"));
        LocalDisk.create_folder(&state).unwrap();
        LocalDisk.replace(&key, b"secret").unwrap();
        assert_eq!((mode(&state), mode(&key)), (0o700, 0o600));
    }

    #[test]
    fn replacing_a_file_leaves_no_temporary_file_behind() {
        let folder = NodeFolder::new();
        let path = folder.at("journal");
        LocalDisk.replace(&path, b"1").unwrap();
        LocalDisk.replace(&path, b"abcdef").unwrap();
        assert_eq!(LocalDisk.read(&path).unwrap().as_deref(), Some(&b"abcdef"[..]));
        assert_eq!(LocalDisk.list(&folder.at("")).unwrap(), ["journal"]);
        // `append_to` truncates the file to 3 bytes before anything is appended.
        LocalDisk.append_to(&path, 3).unwrap().append(b"xy").unwrap();
        assert_eq!(LocalDisk.read(&path).unwrap().as_deref(), Some(&b"abcxy"[..]));
    }

    #[test]
    fn reading_or_removing_a_missing_file_is_not_an_error() {
        let missing = NodeFolder::new().at("no");
        assert_eq!(LocalDisk.read(&missing).unwrap(), None);
        assert!(LocalDisk.list(&missing).unwrap().is_empty());
        LocalDisk.remove(&missing).unwrap();
    }
}
