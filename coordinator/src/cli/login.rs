//! `liftlock login`

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use clap::Args;
use liftlock_identity::files;
use liftlock_identity::subject::Peer;
use liftlock_proto::address::CoordinatorUrl;
use liftlock_proto::text_file;
use liftlock_proto::v1::RegisterKeyRequest;
use liftlock_trust::enrollment::{EnrollmentError, enroll, new_key};
use liftlock_trust::join_token::JoinToken;

use crate::cli::connect::{Client, ConnectOptions};
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::signing_key::SigningKey;
use crate::cli::{CliContext, connect, output};

/// The name of the file that holds a new private key until the coordinator has issued a certificate
/// for this key.
const NEXT_KEY: &str = "next-key.pem";

/// Options of `login`.
#[derive(Debug, Args)]
pub struct LoginArgs {
    /// File with the token; `-` is standard input. You cannot pass the token on the command line,
    /// because other users of this machine could see it there. Together with --ssh-key, it also
    /// registers that key.
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// The name of the operator or viewer. The command fails if the token was created for a
    /// different name.
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    name: String,
}

pub(crate) async fn run(context: &CliContext, args: LoginArgs) -> Result<Exit, CliError> {
    let options = &context.connect_options;
    let key = options.ssh_key.as_deref().map(SigningKey::read).transpose()?;
    match (&args.token_file, &key) {
        (Some(file), _) => {
            let coordinator = options.coordinator.as_ref().ok_or(CliError::NoCoordinator)?;
            with_token(options, coordinator, &read_token(file)?.parse()?, &args.name).await?;
            if let Some(key) = &key {
                register_own_key(options, &mut options.stored().connect().await?, key).await?;
            }
        }
        (None, Some(key)) => {
            options.log_in(key).await?;
            options.remember_key(key)?;
        }
        (None, None) => return Err(CliError::Usage("give --token-file FILE or --ssh-key KEY".to_owned())),
    }
    output::note(&format!(
        "Stored the identity in {}. Its private key never leaves this machine.",
        options.folder()?.display()
    ));
    Ok(Exit::Done)
}

/// Exchanges a token for a certificate, and stores it. `name` may be empty.
pub(super) async fn with_token(
    options: &ConnectOptions,
    coordinator: &CoordinatorUrl,
    token: &JoinToken,
    name: &str,
) -> Result<(), CliError> {
    let folder = options.folder()?;
    // Create the folder before using the token. The token works only once, so it would be wasted if
    // the folder could not be created afterwards.
    files::make_folder(folder)?;
    let key_pem = next_key(&folder.join(NEXT_KEY))?;
    let identity = enroll(coordinator, token, name, &key_pem).await?;
    connect::store(folder, &identity, coordinator)?;
    Ok(files::remove(&folder.join(NEXT_KEY))?)
}

/// Registers an SSH key for the user who is logged in, and makes later commands use it. This needs
/// the right `tokens`, because the key gives access for longer than the user's certificate.
pub(super) async fn register_own_key(
    options: &ConnectOptions,
    client: &mut Client,
    key: &SigningKey,
) -> Result<(), CliError> {
    let Peer { subject, scope, .. } = options.find()?.peer()?;
    let request = RegisterKeyRequest {
        subject: subject.to_message().into(),
        name: subject.name,
        scope: scope.to_string(),
        ssh_key: key.fingerprint.clone(),
    };
    client.register_key(request).await?;
    options.remember_key(key)
}

/// Returns the private key for this login. If the coordinator did not answer an earlier login, the
/// key from that login is reused. Otherwise this function creates a key and saves it immediately.
/// So if the disk is full, the login fails before it uses up the join token.
fn next_key(path: &Path) -> Result<String, CliError> {
    if let Some(key_pem) = files::read(path)? {
        return Ok(key_pem);
    }
    let key_pem = new_key().map_err(EnrollmentError::Key)?;
    files::write(path, &key_pem)?;
    Ok(key_pem)
}

fn read_token(path: &Path) -> Result<String, CliError> {
    if path == Path::new("-") {
        let mut content = Vec::new();
        io::stdin().read_to_end(&mut content).map_err(CliError::Stdin)?;
        let text = text_file::decode(&content).map_err(|error| CliError::Stdin(io::Error::other(error)))?;
        return Ok(text.into_owned());
    }
    files::read(path)?.ok_or_else(|| CliError::NoFile(path.to_owned()))
}
