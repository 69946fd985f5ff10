//! The archive that `liftlock bundle` writes. This module masks the secrets in every file that is
//! added, so callers cannot forget to mask them.

use std::fmt::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::Timestamp;
use liftlock_proto::secrets::{cleaned, masked, masked_lines};
use liftlock_view::backups::size;
use liftlock_view::paint::Paint;
use liftlock_view::table::{Cell, Table};
use serde::Serialize;
use tar::{Builder, Header};

use crate::cli::error::CliError;

/// The maximum total size of the archive's files before compression, in bytes. The first file that
/// does not fit is left out, and so are all later files.
const MAX_ARCHIVE_BYTES: usize = 256 * 1024 * 1024;

/// The files that were collected so far.
pub(super) struct Archive {
    tar: Builder<GzEncoder<Vec<u8>>>,
    /// The archive's top folder. It contains all files.
    folder: String,
    /// The modification time of all files, in seconds since the Unix epoch.
    at_s: u64,
    bytes: usize,
    contents: Table,
    /// The name of each file that is missing from the archive, with the reason.
    left_out: Vec<(String, String)>,
}

impl Archive {
    /// An empty archive.
    pub(super) fn new(folder: &str) -> Self {
        Self {
            tar: Builder::new(GzEncoder::new(Vec::new(), Compression::default())),
            folder: folder.to_owned(),
            at_s: u64::try_from(Timestamp::now().as_second()).unwrap_or_default(),
            bytes: 0,
            contents: Table::new(&["FILE", "SIZE", "CONTENT"]),
            left_out: Vec::new(),
        }
    }

    /// Adds `value` to the archive as a JSON file, with its secrets masked. `about` describes the
    /// file's content.
    pub(super) fn json(&mut self, name: &str, about: &str, value: &impl Serialize) -> Result<(), CliError> {
        let value = cleaned("", serde_json::to_value(value)?);
        self.add(name, about, &format!("{value:#}\n"))
    }

    /// Adds a text file, such as a log, and masks its secrets. The callback `starts` must return
    /// true if a line is the first line of a log message.
    pub(super) fn text(
        &mut self,
        name: &str,
        about: &str,
        text: &str,
        starts: impl Fn(&str) -> bool,
    ) -> Result<(), CliError> {
        self.add(name, about, &masked_lines(text, starts))
    }

    /// Notes that a file is missing, and why.
    pub(super) fn leave_out(&mut self, name: &str, why: &str) {
        self.left_out.push((name.to_owned(), masked(why)));
    }

    fn add(&mut self, name: &str, about: &str, content: &str) -> Result<(), CliError> {
        self.bytes += content.len();
        if self.bytes > MAX_ARCHIVE_BYTES {
            self.leave_out(name, "the bundle would become too large");
            return Ok(());
        }
        let bytes = u64::try_from(content.len()).unwrap_or(u64::MAX);
        self.contents.row(vec![
            Cell::plain(name).full(),
            Cell::plain(size(bytes)),
            Cell::plain(about).full(),
        ]);
        self.write(name, content)
    }

    fn write(&mut self, name: &str, content: &str) -> Result<(), CliError> {
        let mut header = Header::new_gnu();
        header.set_size(u64::try_from(content.len()).unwrap_or(u64::MAX));
        header.set_mode(0o600);
        header.set_mtime(self.at_s);
        let path = format!("{}/{name}", self.folder);
        let written = self.tar.append_data(&mut header, path, content.as_bytes());
        written.map_err(|error| CliError::Unwritable(error.to_string()))
    }

    /// Writes `contents.txt`, which lists all files, into the archive. Returns the finished archive
    /// and the text of that list.
    pub(super) fn finish(mut self, paint: Paint) -> Result<(Vec<u8>, String), CliError> {
        self.write("contents.txt", &self.list(Paint::OFF))?;
        let list = self.list(paint);
        let written = self.tar.into_inner().and_then(GzEncoder::finish);
        Ok((written.map_err(|error| CliError::Unwritable(error.to_string()))?, list))
    }

    fn list(&self, paint: Paint) -> String {
        let mut text = self.contents.render(paint);
        for (name, why) in &self.left_out {
            let _ = writeln!(text, "Left out {name}. Cause: {why}");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::read::GzDecoder;
    use serde_json::json;

    use super::*;

    #[test]
    fn bundle_masks_secrets_and_lists_its_files() {
        let mut archive = Archive::new("bundle");
        archive.json("a.json", "settings", &json!({"password": "hunter2", "names": ["w1"]})).unwrap();
        archive.text("nodes/w1/log.txt", "a log", "started\nPIN=hunter2\n", |_| true).unwrap();
        archive.leave_out("b.json", "no answer from https://me:hunter2@10.0.0.5");
        let (bytes, list) = archive.finish(Paint::OFF).unwrap();
        assert_eq!(
            list,
            "FILE              SIZE  CONTENT\na.json            51 B  settings\nnodes/w1/log.txt  16 B  a log\n\
             Left out b.json. Cause: no answer from https://***\n"
        );
        let mut found = Vec::new();
        for entry in tar::Archive::new(GzDecoder::new(bytes.as_slice())).entries().unwrap() {
            let mut entry = entry.unwrap();
            let mut text = String::new();
            entry.read_to_string(&mut text).unwrap();
            assert!(!text.contains("hunter2"), "{text}");
            found.push((entry.path().unwrap().display().to_string(), text));
        }
        let names: Vec<&str> = found.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["bundle/a.json", "bundle/nodes/w1/log.txt", "bundle/contents.txt"]);
        assert_eq!((found[1].1.as_str(), &found[2].1), ("started\nPIN=***\n", &list));
    }

    #[test]
    fn file_is_left_out_if_the_bundle_would_become_too_large() {
        let mut archive = Archive::new("bundle");
        archive.bytes = MAX_ARCHIVE_BYTES;
        archive.text("log.txt", "a log", "one line\n", |_| true).unwrap();
        let (_, list) = archive.finish(Paint::OFF).unwrap();
        assert!(list.contains("Left out log.txt. Cause: the bundle would become too large"), "{list}");
    }
}
