//! Reads the coordinator's configuration file and extracts the settings that `liftlock init` needs.

use std::path::{Path, PathBuf};

use super::ServeError;
use super::settings::{ServeOptions, Settings};

/// The settings that `liftlock init` reads from the coordinator's configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Installed {
    /// The URL at which agents reach the coordinator.
    pub url: String,
    /// The folder with the operator certificate that root uses on the coordinator's machine. The
    /// coordinator creates this folder at startup.
    pub operator: PathBuf,
}

impl Installed {
    /// Reads a configuration file as `liftlock serve` does.
    ///
    /// # Errors
    /// If the coordinator could not start with this file.
    pub fn read(config: &Path) -> Result<Self, ServeError> {
        let options = ServeOptions { config: Some(config.to_owned()), ..ServeOptions::default() };
        let settings = Settings::of(options)?;
        Ok(Self { url: settings.url(settings.listen), operator: settings.state_dir.join("operator") })
    }
}

#[cfg(test)]
mod tests {
    use liftlock_identity::files;

    use super::*;

    #[test]
    fn coordinator_url_and_operator_folder_are_derived_from_the_configuration() {
        let folder = tempfile::tempdir().unwrap();
        let config = folder.path().join("coordinator.toml");
        let text = "listen = \"0.0.0.0:8443\"\nnames = [\"lift.example\"]\nstate-dir = \"/srv/liftlock\"\n";
        files::write(&config, text).unwrap();
        let installed = Installed::read(&config).unwrap();
        assert_eq!(installed.url, "https://lift.example:8443");
        assert_eq!(installed.operator, Path::new("/srv/liftlock/operator"));
    }
}
