//! Finds the user's identity (key and certificate), and connects to the coordinator.

use std::path::{Path, PathBuf};

use liftlock_identity::clock::{Clock, SystemClock};
use liftlock_identity::files;
use liftlock_identity::subject::Peer;
use liftlock_proto::address::CoordinatorUrl;
use liftlock_proto::causes::{causes, find_cause};
use liftlock_proto::message::without_hints;
use liftlock_proto::v1::operator_service_client::OperatorServiceClient;
use liftlock_proto::v1::{GetRequest, Rollout};
use liftlock_trust::enrollment::{DialError, Identity};
use liftlock_view::time::{format_timestamp, from_unix_ms};
use tonic::Code;
use tonic::transport::Channel;

use crate::cli::error::CliError;

mod ssh_key;

/// The client of the coordinator's operator service.
pub type Client = OperatorServiceClient<Channel>;

/// The folder in which `liftlock serve` stores an operator identity. The root user of the
/// coordinator's machine uses this identity.
pub const LOCAL_OPERATOR: &str = "/var/lib/liftlock-coordinator/operator";

/// Where the command looks for the user's identity (key and certificates), and which coordinator it
/// connects to.
#[derive(Debug, Clone, Default)]
pub struct ConnectOptions {
    /// `--identity` or `LIFTLOCK_IDENTITY`.
    pub identity: Option<PathBuf>,
    /// The coordinator's URL, from `--coordinator` or `LIFTLOCK_COORDINATOR`.
    pub coordinator: Option<CoordinatorUrl>,
    /// `~/.config/liftlock`; `None` if the user has no home folder.
    pub own_folder: Option<PathBuf>,
    /// `--ssh-key` or `LIFTLOCK_SSH_KEY`.
    pub ssh_key: Option<PathBuf>,
    /// `--ca` or `LIFTLOCK_CA`.
    pub ca_sha256: Option<String>,
}

/// An identity, and the coordinator to connect to.
#[derive(Debug)]
pub struct LoadedIdentity {
    folder: PathBuf,
    identity: Identity,
    coordinator: CoordinatorUrl,
}

impl ConnectOptions {
    /// Lists the folders in which to look for the user's identity (key and certificate). If the
    /// user has named a folder, returns only that folder. Otherwise returns `~/.config/liftlock`
    /// and [`LOCAL_OPERATOR`].
    fn candidates(&self) -> Vec<PathBuf> {
        match &self.identity {
            Some(named) => vec![named.clone()],
            None => self.own_folder.iter().cloned().chain([PathBuf::from(LOCAL_OPERATOR)]).collect(),
        }
    }

    /// Loads the identity from the first folder that has one.
    pub fn find(&self) -> Result<LoadedIdentity, CliError> {
        let mut looked = Vec::new();
        for folder in self.candidates() {
            match files::read(&folder.join(CERTIFICATE)) {
                Ok(Some(certificate_pem)) => return self.load(folder, certificate_pem),
                Ok(None) => looked.push(format!("{} (missing)", folder.display())),
                Err(error) if error.source.kind() == std::io::ErrorKind::PermissionDenied => {
                    looked.push(format!("{} (not readable by this user)", folder.display()));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Err(CliError::NoIdentity(looked))
    }

    fn load(&self, folder: PathBuf, certificate_pem: String) -> Result<LoadedIdentity, CliError> {
        let part = |missing: &'static str| {
            files::read(&folder.join(missing))?
                .ok_or_else(|| CliError::BrokenIdentity { folder: folder.clone(), missing })
        };
        let identity = Identity { key_pem: part(KEY)?, certificate_pem, ca_pem: part(CA)? };
        let coordinator = match &self.coordinator {
            Some(named) => named.clone(),
            None => part(COORDINATOR)?.trim().parse::<CoordinatorUrl>().map_err(|error| {
                CliError::Failed(format!(
                    "the coordinator's address in the file {} is invalid. Cause: {error}",
                    folder.join(COORDINATOR).display()
                ))
            })?,
        };
        Ok(LoadedIdentity { folder, identity, coordinator })
    }

    /// The folder in which a login stores the identity.
    pub(super) fn folder(&self) -> Result<&Path, CliError> {
        self.identity.as_deref().or(self.own_folder.as_deref()).ok_or_else(|| {
            CliError::Usage(
                "cannot store the identity, because this user has no home folder. Hint: Give --identity DIR"
                    .to_owned(),
            )
        })
    }

    /// The coordinator that a command connects to.
    pub(super) fn coordinator(&self) -> Result<CoordinatorUrl, CliError> {
        self.coordinator.clone().map_or_else(|| Ok(self.find()?.coordinator), Ok)
    }

    /// Connects to the coordinator. Logs in first if that is due, and the user has an SSH key.
    pub async fn connect(&self) -> Result<Client, CliError> {
        Ok(self.connect_to_leader().await?.1)
    }

    /// Like [`Self::connect`], but also returns which of the coordinators' addresses has answered.
    pub(super) async fn connect_to_leader(&self) -> Result<(CoordinatorUrl, Client), CliError> {
        let found = Box::pin(self.current()).await?;
        found.ensure_not_expired(SystemClock.unix_ms())?;
        let endpoints =
            found.identity.endpoints(&found.coordinator).map_err(|error| found.unusable(causes(&error)))?;
        let (leader, channel) =
            endpoints.find_leader().await.map_err(|error| not_connected(&found.coordinator, &error))?;
        // Answers grow with the cluster, and the user has chosen to trust this coordinator.
        Ok((leader, Client::new(channel).max_decoding_message_size(usize::MAX)))
    }
}

impl LoadedIdentity {
    /// The coordinator to connect to.
    pub fn coordinator(&self) -> &CoordinatorUrl {
        &self.coordinator
    }

    /// The folder of the identity.
    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// The owner of the identity's certificate, with the owner's rights.
    pub(super) fn peer(&self) -> Result<Peer, CliError> {
        Peer::of_pem(&self.identity.certificate_pem)
            .map_err(|error| self.unusable(without_hints(&error.to_string())))
    }

    /// The time at which the identity's certificate expires, in milliseconds since the Unix epoch.
    pub(crate) fn expires_at_ms(&self) -> Result<u64, CliError> {
        Ok(u64::try_from(self.peer()?.not_after_s).unwrap_or(0).saturating_mul(1000))
    }

    /// Fails if the identity's certificate has expired. Call this before you connect, because the
    /// coordinator would close the connection without giving a reason.
    pub(crate) fn ensure_not_expired(&self, now_ms: u64) -> Result<(), CliError> {
        let end_ms = self.expires_at_ms()?;
        if now_ms <= end_ms {
            return Ok(());
        }
        Err(CliError::CertificateEnded {
            folder: self.folder.clone(),
            ended: format_timestamp(from_unix_ms(end_ms)),
        })
    }

    fn unusable(&self, why: String) -> CliError {
        CliError::UnusableIdentity { folder: self.folder.clone(), why }
    }
}

/// The newest rollout; `None` if no rollout has been started yet.
pub(crate) async fn newest_rollout(client: &mut Client) -> Result<Option<Rollout>, CliError> {
    match client.get(GetRequest::default()).await {
        Ok(rollout) => Ok(Some(rollout.into_inner())),
        Err(status) if status.code() == Code::NotFound => Ok(None),
        Err(status) => Err(status.into()),
    }
}

/// Writes an identity into a folder. Each file is replaced atomically and has mode 0600.
pub fn store(folder: &Path, identity: &Identity, coordinator: &CoordinatorUrl) -> Result<(), CliError> {
    files::make_folder(folder)?;
    files::write(&folder.join(KEY), &identity.key_pem)?;
    files::write(&folder.join(CA), &identity.ca_pem)?;
    files::write(&folder.join(COORDINATOR), &format!("{coordinator}\n"))?;
    files::write(&folder.join(CERTIFICATE), &identity.certificate_pem)?;
    Ok(())
}

/// Removes the identity from a folder. The one in the coordinator's own state stays.
pub(super) fn forget(folder: &Path) -> Result<(), CliError> {
    let files = [SSH_KEY, CERTIFICATE, KEY, CA, COORDINATOR]
        .into_iter()
        .filter(|_| folder != Path::new(LOCAL_OPERATOR));
    Ok(files.map(|file| folder.join(file)).try_for_each(|file| files::remove(&file))?)
}

/// The file with the path of the user's SSH key.
const SSH_KEY: &str = "ssh-key";
const KEY: &str = "key.pem";
const CERTIFICATE: &str = "cert.pem";
const CA: &str = "ca.pem";
const COORDINATOR: &str = "coordinator";

fn not_connected(coordinator: &CoordinatorUrl, error: &DialError) -> CliError {
    let coordinator = coordinator.clone();
    match find_cause(error) {
        Some(rustls::Error::InvalidCertificate(reason)) => {
            CliError::CoordinatorNotTrusted { coordinator, why: reason.clone() }
        }
        _ => CliError::Unreachable { coordinator, why: causes(error) },
    }
}

#[cfg(test)]
mod tests {
    use liftlock_identity::authority::Authority;
    use liftlock_testing::assert_fails;

    use super::*;
    use crate::cli::exit::Exit;

    fn connect_options(folder: &Path) -> ConnectOptions {
        ConnectOptions { identity: Some(folder.to_owned()), ..ConnectOptions::default() }
    }

    struct At(u64);

    impl Clock for At {
        fn unix_ms(&self) -> u64 {
            self.0
        }
    }

    const NOON: u64 = 1_767_268_800_000;

    fn identity_made_at(now: u64, folder: &Path) {
        let authority = Authority::open(&folder.join("ca"), &At(now)).unwrap();
        authority.local_operator(&folder.join("operator"), &At(now)).unwrap();
    }

    /// The error also names the folder that was searched.
    #[test]
    fn missing_identity_causes_an_error_that_suggests_liftlock_login() {
        let folder = tempfile::tempdir().unwrap();
        let error = connect_options(folder.path()).find().unwrap_err();
        let text = error.to_string();
        assert!(text.contains(&format!("{} (missing)", folder.path().display())), "{text}");
        assert!(text.contains("liftlock login"), "{text}");
    }

    #[test]
    fn stored_identity_can_be_loaded_again() {
        let folder = tempfile::tempdir().unwrap();
        let identity = Identity {
            key_pem: "key".to_owned(),
            certificate_pem: "certificate".to_owned(),
            ca_pem: "ca".to_owned(),
        };
        let coordinator: CoordinatorUrl = "https://lift.example".parse().unwrap();
        store(folder.path(), &identity, &coordinator).unwrap();
        let found = connect_options(folder.path()).find().unwrap();
        assert_eq!((found.identity, found.coordinator), (identity, coordinator));
    }

    #[test]
    fn identity_folder_with_a_missing_file_is_refused() {
        for missing in [KEY, CA, COORDINATOR] {
            let folder = tempfile::tempdir().unwrap();
            for part in [KEY, CERTIFICATE, CA, COORDINATOR].into_iter().filter(|part| *part != missing) {
                files::write(&folder.path().join(part), "https://lift.example").unwrap();
            }
            let text = connect_options(folder.path()).find().unwrap_err().to_string();
            assert!(text.contains(&format!("{missing} is missing")), "{text}");
        }
    }

    #[test]
    fn error_names_the_file_that_contains_an_invalid_coordinator_address() {
        let folder = tempfile::tempdir().unwrap();
        for part in [KEY, CERTIFICATE, CA, COORDINATOR] {
            files::write(&folder.path().join(part), "lift.example\n").unwrap();
        }
        let file = folder.path().join(COORDINATOR).display().to_string();
        let why = "\"lift.example\" is not a coordinator's address";
        assert_fails(connect_options(folder.path()).find(), &[&file, why]);
    }

    #[test]
    fn expired_certificate_is_refused_before_connecting() {
        let folder = tempfile::tempdir().unwrap();
        identity_made_at(NOON, folder.path());
        let operator = folder.path().join("operator");
        files::write(&operator.join(COORDINATOR), "https://lift.example").unwrap();
        let found = connect_options(&operator).find().unwrap();
        assert!(found.ensure_not_expired(NOON).is_ok());
        let in_a_hundred_years = NOON + 100 * 366 * 24 * 3_600 * 1_000;
        let error = found.ensure_not_expired(in_a_hundred_years).unwrap_err();
        assert_eq!(error.exit(), Exit::NotPermitted);
        assert!(error.to_string().contains("liftlock login"), "{error}");
    }
}
