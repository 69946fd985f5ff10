//! `liftlock ca rotate|finish`

use std::path::Path;

use clap::{Args, Subcommand};
use liftlock_identity::clock::SystemClock;
use liftlock_identity::{files, rotation};
use liftlock_proto::v1::CheckCoordinatorRequest;
use liftlock_server::serve::{StateArgs, is_standby};
use liftlock_store::backup::BackupError;

use super::backup::own_ca;
use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::{CliContext, output};

/// Options of `ca`.
#[derive(Debug, Args)]
pub struct CaArgs {
    #[command(subcommand)]
    verb: CaVerb,
}

#[derive(Debug, Subcommand)]
enum CaVerb {
    /// Create a new CA to replace the current one.
    ///
    /// After the coordinator restarts, it trusts both CAs. Agents then get certificates from the
    /// new CA automatically. Users get new certificates when they log in.
    Rotate(StateArgs),
    /// Stop trusting the old CA.
    ///
    /// This takes effect when the coordinator restarts. The command is refused while an agent or a
    /// user still needs the old CA to connect.
    Finish {
        /// Finish even if agents or users still need the old CA. They must then enrol again.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        place: StateArgs,
    },
}

pub(crate) async fn run(context: &CliContext, args: CaArgs) -> Result<Exit, CliError> {
    match args.verb {
        CaVerb::Rotate(place) => rotate(&place.state_dir()?)?,
        CaVerb::Finish { force, place } => finish(context, &place.state_dir()?, force).await?,
    }
    Ok(Exit::Done)
}

fn rotate(state_dir: &Path) -> Result<(), CliError> {
    become_owner(state_dir)?;
    rotation::start(&state_dir.join("ca"), &SystemClock)
        .map_err(|error| CliError::Failed(error.to_string()))?;
    output::note(
        "The new CA is ready. Run `systemctl restart liftlock`, so that the coordinator uses this CA. Then \
         make a new backup with `liftlock backup`, because older backups lack this CA. `liftlock doctor` \
         shows who still needs the old CA. When nobody does, run `liftlock ca finish`.",
    );
    Ok(())
}

async fn finish(context: &CliContext, state_dir: &Path, force: bool) -> Result<(), CliError> {
    become_owner(state_dir)?;
    let ca = state_dir.join("ca");
    let next = rotation::next_ca(&ca)?.ok_or_else(|| {
        CliError::Refused("no CA rotation is in progress. Hint: Run `liftlock ca rotate` first".to_owned())
    })?;
    let mut connect_options = context.connect_options.clone();
    connect_options.identity.get_or_insert_with(|| state_dir.join("operator"));
    let answer =
        connect_options.connect().await?.check_coordinator(CheckCoordinatorRequest {}).await?.into_inner();
    let state = answer.rotation.filter(|state| next.fingerprint().as_ref() == Some(&state.next_ca_sha256));
    let behind = state
        .ok_or_else(|| {
            CliError::Refused(
                "cannot finish the CA rotation, because the coordinator still uses the old CA. Hint: Run \
                 `systemctl restart liftlock`"
                    .to_owned(),
            )
        })?
        .behind;
    if !behind.is_empty() && !force {
        return Err(CliError::Refused(format!(
            "cannot finish the CA rotation, because these agents and users would lose their access: {}. \
             Cause: they have no certificate from the new CA yet. Hint: Users get one with `liftlock \
             login`. Agents get one automatically once they are connected and up to date. Hint: To finish \
             anyway, add --force",
            behind.join(", ")
        )));
    }
    rotation::finish(&ca)?;
    if !behind.is_empty() {
        output::note(&format!("These agents and users will lose their access: {}.", behind.join(", ")));
    }
    output::note(
        "Run `systemctl restart liftlock`, so that the coordinator stops trusting the old CA. Unused join \
         tokens no longer work after that. Then make a new backup with `liftlock backup`, because older \
         backups still have the old CA.",
    );
    Ok(())
}

/// Makes this process run as the user who owns the state folder. The coordinator can then read the
/// files that this process creates. Fails on a standby.
fn become_owner(state_dir: &Path) -> Result<(), CliError> {
    own_ca(state_dir)?;
    if is_standby(state_dir)? {
        return Err(CliError::Refused(
            "only the leader can change the CA, and this machine's coordinator stands by. Hint: Run the \
             command on the leader's machine, which `liftlock doctor` names"
                .to_owned(),
        ));
    }
    if files::act_as_owner(state_dir)? {
        Ok(())
    } else {
        Err(BackupError::NotOwner(state_dir.to_owned()).into())
    }
}
