//! Finds the package files on the operator's machine, and installs them on other machines.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use liftlock_identity::files;
use sha2::{Digest as _, Sha256};

use super::machines::Machine;
use super::ssh::Ssh;
use super::state::State;
use crate::cli::error::CliError;

/// Where the packages are, if the operator names no folder. `deploy/package` writes to `target`.
const FOLDERS: [&str; 3] = [".", "target/debian", "target/rpm"];

/// No package of Liftlock comes near this size, in bytes.
const LARGEST: u64 = 512 << 20;

/// A package's bytes, and their SHA-256.
type Content = Rc<(Vec<u8>, String)>;

/// The files that may be packages.
pub(super) struct Packages {
    files: Vec<PathBuf>,
    /// The folders that were searched, for messages.
    place: String,
    /// Each file that was sent. Thousands of nodes share its content.
    read: RefCell<BTreeMap<PathBuf, Content>>,
}

impl Packages {
    pub(super) fn find(folder: Option<&Path>) -> Result<Self, CliError> {
        let (files, place) = match folder {
            Some(folder) => (files::entries(folder)?, folder.display().to_string()),
            None => (
                FOLDERS
                    .iter()
                    .flat_map(|folder| files::entries(Path::new(folder)).unwrap_or_default())
                    .collect(),
                "the current folder".to_owned(),
            ),
        };
        Ok(Self { files, place, read: RefCell::default() })
    }

    /// The file of `package` for a machine. If there are several versions, it takes this program's.
    pub(super) fn file(&self, package: &str, state: &State) -> Result<&Path, String> {
        let State { format, architecture, .. } = state;
        let (start, end) = match (format.as_str(), architecture.as_str()) {
            ("deb", "x86_64") => (format!("{package}_"), "_amd64.deb".to_owned()),
            ("deb", "aarch64") => (format!("{package}_"), "_arm64.deb".to_owned()),
            ("rpm", "x86_64" | "aarch64") => (format!("{package}-"), format!(".{architecture}.rpm")),
            ("deb" | "rpm", _) => {
                return Err(format!("Liftlock has no packages for the architecture {architecture}"));
            }
            _ => {
                return Err("the machine uses neither dpkg nor rpm. Hint: Install Liftlock from its archive"
                    .to_owned());
            }
        };
        let version = |file: &PathBuf| {
            let version = file.file_name()?.to_str()?.strip_prefix(&start)?.strip_suffix(&end)?;
            version.starts_with(|c: char| c.is_ascii_digit()).then(|| version.to_owned())
        };
        let found: BTreeMap<String, &PathBuf> =
            self.files.iter().filter_map(|file| Some((version(file)?, file))).collect();
        let own =
            found.iter().find(|(version, _)| version.starts_with(&format!("{}-", liftlock_proto::VERSION)));
        match own.or(found.first_key_value().filter(|_| found.len() == 1)) {
            Some((_, file)) => Ok(file),
            None => Err(format!(
                "{} has {} file {start}VERSION{end}. Hint: Name the folder of the packages with --packages DIR",
                self.place,
                if found.is_empty() { "no" } else { "more than one" }
            )),
        }
    }

    /// Installs `package`, and returns the agent's configuration as it is afterwards.
    pub(super) async fn install(
        &self,
        ssh: &Ssh,
        machine: &Machine,
        package: &str,
    ) -> Result<Vec<u8>, String> {
        let file = self.file(package, &machine.state)?;
        let content = self.content(file)?;
        let answer = ssh.run(&machine.host, &["package", package, &content.1], &content.0).await;
        let answer = answer.map_err(|why| format!("cannot install {}. Cause: {why}", file.display()))?;
        Ok(State::parse(&answer).configuration)
    }

    fn content(&self, file: &Path) -> Result<Content, String> {
        if let Some(known) = self.read.borrow().get(file) {
            return Ok(Rc::clone(known));
        }
        let bytes = files::first_bytes(file, LARGEST).map_err(|error| error.to_string())?.unwrap_or_default();
        let digest = sha256(&bytes);
        Ok(Rc::clone(self.read.borrow_mut().entry(file.to_owned()).or_insert(Rc::new((bytes, digest)))))
    }
}

pub(super) fn sha256(bytes: &[u8]) -> String {
    format!("{:x}", Sha256::digest(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_machine_gets_the_file_of_its_format_and_architecture() {
        let files = [
            "liftlock-agent_7.0-1_amd64.deb",
            "liftlock-agent_7.0-1_arm64.deb",
            "liftlock-agent_8.0-1_arm64.deb",
            "liftlock-agent-7.0-1.x86_64.rpm",
            "liftlock-7.0-1.x86_64.rpm",
        ];
        let packages = Packages {
            files: files.map(PathBuf::from).into(),
            place: "here".to_owned(),
            read: RefCell::default(),
        };
        let file = |package, format: &str, architecture: &str| {
            let state = State {
                format: format.to_owned(),
                architecture: architecture.to_owned(),
                ..State::default()
            };
            packages.file(package, &state).map_or_else(|why| why, |file| file.display().to_string())
        };
        assert_eq!(file("liftlock-agent", "deb", "x86_64"), files[0]);
        assert_eq!(file("liftlock", "rpm", "x86_64"), files[4]);
        assert!(file("liftlock-agent", "deb", "aarch64").starts_with("here has more than one file"));
        assert!(file("liftlock", "deb", "x86_64").starts_with("here has no file liftlock_VERSION_amd64.deb"));
    }
}
