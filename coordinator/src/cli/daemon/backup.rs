//! `liftlock backup`

use std::collections::BTreeMap;
use std::io::{ErrorKind, IsTerminal as _, stdout};
use std::path::{Path, PathBuf};

use clap::Args;
use liftlock_identity::authority::{KeyAndCertificate, read_ca};
use liftlock_identity::clock::{Clock as _, SystemClock};
use liftlock_identity::{files, rotation};
use liftlock_proto::v1::ReadStoreRequest;
use liftlock_server::serve::StateArgs;
use liftlock_store::backup::{Backup, BackupError};
use liftlock_trust::encryption::{Recipient, encrypt};
use liftlock_view::counted;

use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::{CliContext, output};

/// Options of `backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// File for the backup; `-` is standard output. An existing file is replaced.
    #[arg(short = 'o', long = "output", value_name = "FILE")]
    file: PathBuf,
    /// Encrypt the backup with this age public key, such as age1… from `age-keygen`. Repeatable;
    /// the owner of any of the keys can decrypt the backup.
    #[arg(long, value_name = "KEY")]
    encrypt_to: Vec<String>,
    #[command(flatten)]
    place: StateArgs,
}

pub(crate) async fn run(context: &CliContext, args: BackupArgs) -> Result<Exit, CliError> {
    let BackupArgs { file: path, encrypt_to, place } = args;
    // Parse the keys here instead of in clap. clap's error message would print the invalid value,
    // which could be a private key.
    let encrypt_to: Result<Vec<Recipient>, _> = encrypt_to.iter().map(|key| key.parse()).collect();
    let encrypt_to =
        encrypt_to.map_err(|why| CliError::Usage(format!("cannot use --encrypt-to. Cause: {why}")))?;
    let to_stdout = path == Path::new("-");
    if !to_stdout {
        output::check_file(&path)?;
    } else if stdout().is_terminal() {
        return Err(CliError::Usage(
            "refusing to print the backup on a terminal, because the backup contains the private key of \
             Liftlock's CA. Hint: Redirect the output to a file or a program, or name a file with --output \
             FILE"
                .to_owned(),
        ));
    }
    // The identity that a coordinator keeps for its own machine leads to that coordinator's state.
    let beside = context.connect_options.identity.as_deref().filter(|folder| folder.ends_with("operator"));
    let beside = beside.and_then(Path::parent).filter(|state| own_ca(state).is_ok());
    let state_dir = match beside {
        Some(state) if place.config.is_none() && place.state_dir.is_none() => state.to_owned(),
        _ => place.state_dir()?,
    };
    let ca = own_ca(&state_dir)?;
    let configuration = files::read(place.config())?;
    if let (None, Some(named)) = (&configuration, &place.config) {
        return Err(CliError::NoFile(named.clone()));
    }
    let taken_at_ms = SystemClock.unix_ms();
    let records = records(context, &state_dir, &ca).await?;
    let count = records.len();
    let next_ca = rotation::next_ca(&state_dir.join("ca"))?;
    let mut bytes =
        Backup::new(taken_at_ms, ca, configuration, records)?.with_next_ca(next_ca).to_text()?.into_bytes();
    let advice = if encrypt_to.is_empty() {
        "Keep the backup secret, or encrypt it with --encrypt-to. The backup contains the private key of \
         Liftlock's CA, and with this key anybody can act as an operator or as an agent."
    } else {
        bytes = encrypt(&encrypt_to, &bytes).map_err(|error| not_encrypted(&encrypt_to, &error))?;
        "The backup is encrypted. To restore it, give the private key to `liftlock restore` with \
         --decrypt-with."
    };
    if to_stdout {
        output::write_bytes(&bytes)?;
    } else {
        files::write_named(&path, &bytes)?;
    }
    output::note(&format!(
        "Saved the coordinator's state ({}){}. {advice}",
        counted(count, "record"),
        if to_stdout { String::new() } else { format!(" in {}", path.display()) }
    ));
    Ok(Exit::Done)
}

/// Explains why the encryption failed. age refuses to mix kinds of keys, but its own message speaks
/// only of "labels".
fn not_encrypted(keys: &[Recipient], error: &std::io::Error) -> CliError {
    let is_classic = |key: &Recipient| matches!(key, Recipient::Classic(_));
    let why = if keys.iter().any(is_classic) && !keys.iter().all(is_classic) {
        "post-quantum keys (from `age-keygen -pq`) cannot be combined with ordinary keys. Hint: Use only \
         one of these kinds with --encrypt-to"
            .to_owned()
    } else {
        error.to_string()
    };
    CliError::Usage(format!("cannot encrypt the backup. Cause: {why}"))
}

/// Reads the CA's key and certificate from the state folder. This folder is the only source for the
/// key, because the coordinator never sends the key to a client.
pub(super) fn own_ca(state_dir: &Path) -> Result<KeyAndCertificate, CliError> {
    match read_ca(&state_dir.join("ca")) {
        Ok(Some(ca)) => Ok(ca),
        Ok(None) => Err(BackupError::NoCa(state_dir.to_owned()).into()),
        Err(error) if error.source.kind() == ErrorKind::PermissionDenied => {
            Err(BackupError::NotOwner(state_dir.to_owned()).into())
        }
        Err(error) => Err(error.into()),
    }
}

/// Asks the running coordinator for all records of its store. `ca` is the CA in `state_dir`. Fails
/// if the coordinator has a different CA, because `state_dir` then belongs to another coordinator.
async fn records(
    context: &CliContext,
    state_dir: &Path,
    ca: &KeyAndCertificate,
) -> Result<BTreeMap<String, Vec<u8>>, CliError> {
    let mut connect_options = context.connect_options.clone();
    // Use the identity in the state folder. Root's default identity may belong to another
    // coordinator.
    connect_options.identity.get_or_insert_with(|| state_dir.join("operator"));
    let mut client = connect_options.connect().await?;
    let mut messages = client.read_store(ReadStoreRequest {}).await?.into_inner();
    let own = ca.fingerprint();
    let mut records = BTreeMap::new();
    while let Some(message) = messages.message().await? {
        if own.as_ref() != Some(&message.ca_sha256) {
            return Err(BackupError::OtherCoordinator(state_dir.to_owned()).into());
        }
        records.extend(message.records.into_iter().map(|record| (record.key, record.value)));
    }
    Ok(records)
}
