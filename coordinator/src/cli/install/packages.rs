//! Chooses the package file for each machine, verifies it, and installs it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use sha2::{Digest as _, Sha256};

use super::machines::Machine;
use super::source::{Listed, Place, Source};
use super::ssh::Ssh;
use super::state::State;
use crate::cli::output;

/// No package of Liftlock comes near this size, in bytes.
const LARGEST: usize = 512 << 20;

/// A package's bytes, and their SHA-256.
type Content = Rc<(Vec<u8>, String)>;

/// The files that may be packages.
#[derive(Default)]
pub(super) struct Packages {
    files: Vec<Listed>,
    /// The places that were searched, for messages.
    place: String,
    /// Each file that was verified. Thousands of nodes share its content.
    read: RefCell<BTreeMap<Place, Content>>,
}

impl Packages {
    pub(super) async fn of(source: Source) -> Result<Self, String> {
        Ok(Self { files: source.list().await?, place: source.name, read: RefCell::default() })
    }

    /// The file of `package` for a machine. If there are several versions, it takes this program's.
    pub(super) fn file(&self, package: &str, state: &State) -> Result<&Listed, String> {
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
        let version = |file: &Listed| {
            let version = file.name.strip_prefix(&start)?.strip_suffix(&end)?;
            version.starts_with(|c: char| c.is_ascii_digit()).then(|| version.to_owned())
        };
        let found: BTreeMap<String, &Listed> =
            self.files.iter().filter_map(|file| Some((version(file)?, file))).collect();
        let own =
            found.iter().find(|(version, _)| version.starts_with(&format!("{}-", liftlock_proto::VERSION)));
        match own.or(found.first_key_value().filter(|_| found.len() == 1)) {
            Some((_, file)) => Ok(file),
            None => Err(format!(
                "{} has {} file {start}VERSION{end}. Hint: Name the folder or the address of the packages with --packages",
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
        let content = self.verified(file).await?;
        let answer = ssh.run(&machine.host, &["package", package, &content.1], &content.0).await;
        let answer = answer.map_err(|why| format!("cannot install {}. Cause: {why}", file.place))?;
        Ok(State::parse(&answer).configuration)
    }

    /// Fails if `file` is damaged. If it has no listed checksum, a machine that needs it tries to unpack it.
    pub(super) async fn check(&self, ssh: &Ssh, machine: &Machine, file: &Listed) -> Result<(), String> {
        let (content, place) = (self.verified(file).await?, &file.place);
        if file.sha256.is_some() {
            return Ok(());
        }
        let damage = ssh.run(&machine.host, &["damage", &content.1], &content.0).await;
        let damage =
            damage.map_err(|why| format!("cannot check {place} on {}. Cause: {why}", machine.host))?;
        if !damage.is_empty() {
            let why = String::from_utf8_lossy(&damage);
            return Err(format!("{place} is damaged. Cause: {}. Hint: Get the package again", why.trim()));
        }
        output::note(&format!("{place} is not verified, because no SHA256SUMS in its folder lists it."));
        Ok(())
    }

    /// Reads a file once, and fails unless it has its listed checksum.
    async fn verified(&self, Listed { place, sha256: listed, .. }: &Listed) -> Result<Content, String> {
        if let Some(known) = self.read.borrow().get(place) {
            return Ok(Rc::clone(known));
        }
        let bytes = place.read(LARGEST).await?;
        let digest = sha256(&bytes);
        if listed.as_ref().is_some_and(|listed| *listed != digest) {
            return Err(format!(
                "{place} is damaged or was changed. Cause: its checksum is not the one in SHA256SUMS. Hint: Get the \
                 packages again from their makers"
            ));
        }
        Ok(Rc::clone(self.read.borrow_mut().entry(place.clone()).or_insert(Rc::new((bytes, digest)))))
    }
}

pub(super) fn sha256(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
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
            files: files
                .map(|name| Listed { name: name.to_owned(), place: Place::Local(name.into()), sha256: None })
                .into(),
            place: "here".to_owned(),
            read: RefCell::default(),
        };
        let file = |package, format: &str, architecture: &str| {
            let state = State {
                format: format.to_owned(),
                architecture: architecture.to_owned(),
                ..State::default()
            };
            packages.file(package, &state).map_or_else(|why| why, |file| file.name.clone())
        };
        assert_eq!(file("liftlock-agent", "deb", "x86_64"), files[0]);
        assert_eq!(file("liftlock", "rpm", "x86_64"), files[4]);
        assert!(file("liftlock-agent", "deb", "aarch64").starts_with("here has more than one file"));
        assert!(file("liftlock", "deb", "x86_64").starts_with("here has no file liftlock_VERSION_amd64.deb"));
    }

    #[tokio::test]
    async fn file_with_another_checksum_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let listed = |content| Listed {
            name: String::new(),
            place: Place::Local(file.path().into()),
            sha256: Some(sha256(content)),
        };
        let packages = Packages::default();
        assert!(packages.verified(&listed(b"more")).await.unwrap_err().contains("is damaged or was changed"));
        packages.verified(&listed(b"")).await.unwrap();
    }
}
