//! `liftlock login`

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use clap::Args;
use liftlock_identity::files;
use liftlock_proto::text_file;
use liftlock_trust::enrollment::{EnrollmentError, enroll, new_key};
use liftlock_trust::join_token::JoinToken;

use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::{CliContext, connect, output};

/// The name of the file that holds a new private key until the coordinator has issued a certificate
/// for this key.
const NEXT_KEY: &str = "next-key.pem";

/// Options of `login`.
#[derive(Debug, Args)]
pub struct LoginArgs {
    /// File with the token; `-` is standard input. You cannot pass the token on the command line,
    /// because other users of this machine could see it there.
    #[arg(long, value_name = "FILE")]
    token_file: PathBuf,
    /// The name of the operator or viewer. The command fails if the token was created for a
    /// different name.
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    name: String,
}

pub(crate) async fn run(context: &CliContext, args: LoginArgs) -> Result<Exit, CliError> {
    let connect_options = &context.connect_options;
    let coordinator = connect_options.coordinator.as_ref().ok_or(CliError::NoCoordinator)?;
    let folder =
        connect_options.identity.as_ref().or(connect_options.own_folder.as_ref()).ok_or_else(|| {
            CliError::Usage(
                "cannot store the identity, because this user has no home folder. Hint: Give --identity DIR"
                    .to_owned(),
            )
        })?;
    let token: JoinToken = read_token(&args.token_file)?.parse()?;
    // Create the folder before using the token. The token works only once, so it would be wasted if
    // the folder could not be created afterwards.
    files::make_folder(folder)?;
    let key_pem = next_key(&folder.join(NEXT_KEY))?;
    let identity = enroll(coordinator, &token, &args.name, &key_pem).await?;
    connect::store(folder, &identity, coordinator)?;
    files::remove(&folder.join(NEXT_KEY))?;
    output::note(&format!(
        "Stored the identity in {}. Its private key never leaves this machine.",
        folder.display()
    ));
    Ok(Exit::Done)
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
