//! `liftlock restore`

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use clap::Args;
use liftlock_identity::clock::SystemClock;
use liftlock_identity::files;
use liftlock_server::serve::{StateArgs, etcd_credentials, state_dir_of, store_of};
use liftlock_store::backup::{Backup, Restored, Stopped, restore, restore_into_etcd};
use liftlock_store::etcd::{Etcd, EtcdUrl};
use liftlock_trust::encryption::SecretKey;
use liftlock_view::restoration::quoted;
use liftlock_view::time::{format_timestamp, from_unix_ms};

use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::output;

/// Options of `restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The file that `liftlock backup` wrote.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Replace the coordinator's existing state with the backup. The old state is kept in another
    /// folder. This option is required if the coordinator already has state on this machine.
    #[arg(long)]
    replace: bool,
    /// Print the configuration that the backup contains, and change nothing.
    #[arg(long, conflicts_with = "replace")]
    print_config: bool,
    /// Restore only the coordinator's configuration file. If the backup is damaged, nothing is
    /// changed.
    #[arg(long, conflicts_with_all = ["replace", "print_config"])]
    write_config: bool,
    /// File with the private key that decrypts the backup, as `age-keygen` writes it.
    #[arg(long, value_name = "FILE")]
    decrypt_with: Option<PathBuf>,
    /// Restore into this etcd, as in `liftlock serve --store` [default: `store` in the
    /// configuration file, or else the state folder].
    #[arg(long, value_name = "URL", conflicts_with_all = ["print_config", "write_config"])]
    store: Option<EtcdUrl>,
    #[command(flatten)]
    place: StateArgs,
}

pub(crate) fn run(args: &RestoreArgs) -> Result<Exit, CliError> {
    let RestoreArgs { file, replace, print_config, write_config, decrypt_with, store, place } = args;
    let backup =
        Backup::read(file, &decrypt_with.as_deref().map(read_keys).transpose()?.unwrap_or_default())?;
    if *print_config || *write_config {
        let configuration = backup.configuration().ok_or_else(|| {
            let why = "the backup contains no configuration, because the coordinator had no \
                       configuration file";
            CliError::NotFound(why.to_owned())
        })?;
        if *print_config {
            output::write(configuration)?;
        } else {
            files::rewrite(place.config(), configuration)?;
            output::note(&format!(
                "Restored the configuration from the backup to {}",
                place.config().display()
            ));
        }
        return Ok(Exit::Done);
    }
    let state_dir = place.state_dir()?;
    // Read the configuration file first. During the restore, this process switches from root to the
    // owner of the state folder. That user may not be allowed to read the file.
    let present = files::read(place.config())?;
    let configuration = backup.configuration().filter(|saved| present.as_deref() != Some(*saved));
    let use_saved = configuration.map(|_| {
        let named =
            place.config.as_ref().map(|config| format!(" --config {}", quoted(&config.to_string_lossy())));
        let key =
            decrypt_with.as_ref().map(|key| format!(" --decrypt-with {}", quoted(&key.to_string_lossy())));
        let file = quoted(&file.to_string_lossy());
        format!(
            "`liftlock restore {file} --write-config{}{}`",
            named.unwrap_or_default(),
            key.unwrap_or_default()
        )
    });
    if let (Some(use_saved), None) = (&use_saved, &place.state_dir)
        && let Some(other) = configuration.and_then(state_dir_of).filter(|other| *other != state_dir)
    {
        return Err(CliError::Usage(format!(
            "the backup's configuration uses the state folder {}, but this machine's configuration uses {}. \
             Hint: Restore the configuration first with {use_saved}. Hint: Or choose a folder with \
             --state-dir",
            other.display(),
            state_dir.display()
        )));
    }
    let configured = present.as_deref().and_then(store_of);
    let (restored, target) = match store.as_ref().or(configured.as_ref()) {
        None => (restore(&backup, &state_dir, *replace, &SystemClock)?, state_dir.display().to_string()),
        Some(url) => {
            let etcd = Etcd::new(url, &etcd_credentials(place.config()))
                .map_err(|error| CliError::Failed(error.to_string()))?;
            (restore_into_etcd(&backup, &etcd, &state_dir, *replace, &SystemClock)?, url.to_string())
        }
    };
    // After a move between stores, the backup's configuration would lead back to the old one.
    let is_same_store = configuration.and_then(store_of) == configured;
    let use_saved = use_saved.filter(|_| is_same_store);
    output::note(&report(backup.taken_at_ms(), &target, &restored, use_saved.as_deref()));
    Ok(Exit::Done)
}

fn read_keys(path: &Path) -> Result<Vec<SecretKey>, CliError> {
    let text = files::read(path)?.ok_or_else(|| CliError::NoFile(path.to_owned()))?;
    SecretKey::all_in(&text)
        .map_err(|why| CliError::Usage(format!("cannot use {}. Cause: {why}", path.display())))
}

/// Returns the message that `liftlock restore` prints: what was restored, what is lost, and what to
/// do next. `use_saved` is the command that restores the configuration file, or `None` if the file
/// does not need to be restored.
fn report(taken_at_ms: u64, target: &str, restored: &Restored, use_saved: Option<&str>) -> String {
    let taken = format_timestamp(from_unix_ms(taken_at_ms));
    let mut text = format!("Restored the coordinator's state as of {taken} to {target}.");
    if let Some(earlier) = &restored.earlier {
        let _ = write!(text, " The state that was there before is now in {}.", earlier.display());
    }
    text.push_str(
        "\nEverything that the coordinator stored after the backup is lost: history, join tokens and revocations of certificates. If you revoked certificates after the backup, revoke them again.\nThe \
         agents connect again by themselves. If an agent is still changing its node, Liftlock waits for it \
         before upgrading other nodes.",
    );
    if restored.dropped_ca {
        text.push_str(
            "\nThe coordinator now uses the CA from the backup. Agents and users with a certificate from \
             the previous CA must enrol again.",
        );
    }
    match restored.stopped {
        None => {}
        Some(Stopped::Paused(version)) => {
            let _ = write!(
                text,
                "\nThe upgrade to {version} had not ended when the backup was made, so it is paused now. \
                 Check it with `liftlock status`, then run `liftlock resume` or `liftlock abort`."
            );
        }
        Some(Stopped::Halted(version)) => {
            let _ = write!(
                text,
                "\nThe upgrade to {version} had halted before the backup was made. To continue it, first \
                 run the command that `liftlock status` suggests, then run `liftlock resume`. To end the \
                 upgrade instead, run `liftlock abort`."
            );
        }
        Some(Stopped::Ended(version)) => {
            let _ = write!(
                text,
                "\nThe upgrade to {version} was being rolled back when the backup was made. Liftlock will \
                 not continue this rollback, because the nodes may have changed since then. `liftlock \
                 status` shows what is left to do."
            );
        }
    }
    if let Some(command) = use_saved {
        let _ = write!(
            text,
            "\nThe configuration in the backup differs from this machine's. To restore the configuration \
             too, run {command}."
        );
    }
    text.push_str("\nStart the coordinator: `systemctl start liftlock`");
    text
}

#[cfg(test)]
mod tests {
    use liftlock_identity::authority::KeyAndCertificate;
    use liftlock_proto::version::KubernetesVersion;
    use liftlock_testing::{assert_fails, assert_has};

    use super::*;

    #[test]
    fn restore_writes_the_configuration_file_only_if_the_backup_is_intact() {
        let folder = tempfile::tempdir().unwrap();
        let (file, config) = (folder.path().join("backup"), folder.path().join("coordinator.toml"));
        let ca = KeyAndCertificate { key_pem: String::new(), certificate_pem: String::new() };
        let saved =
            Backup::new(5, ca, Some("names = [\"old\"]\n".to_owned()), []).unwrap().to_text().unwrap();
        let write_config = || {
            run(&RestoreArgs {
                file: file.clone(),
                replace: false,
                print_config: false,
                write_config: true,
                decrypt_with: None,
                store: None,
                place: StateArgs { config: Some(config.clone()), state_dir: None },
            })
        };
        files::write(&config, "names = [\"new\"]\n").unwrap();
        files::write(&file, &saved.replace("old", "odd")).unwrap();
        assert_fails(write_config(), &["incomplete or damaged"]);
        assert_eq!(files::read(&config).unwrap().as_deref(), Some("names = [\"new\"]\n"));
        files::write(&file, &saved).unwrap();
        write_config().unwrap();
        assert_eq!(files::read(&config).unwrap().as_deref(), Some("names = [\"old\"]\n"));
    }

    #[test]
    fn restore_command_says_which_upgrade_it_paused_and_what_to_do_next() {
        let version = KubernetesVersion::new(1, 36, 2);
        let restored = Restored {
            earlier: Some("/state/before".into()),
            stopped: Some(Stopped::Paused(version)),
            dropped_ca: true,
        };
        let text = report(1_767_268_800_000, "/state", &restored, Some("`cp a b`"));
        assert_has(
            &text,
            &[
                "state as of 2026-01-01T12:00:00Z to /state.",
                "is now in /state/before.",
                "now uses the CA from the backup",
                "The upgrade to v1.36.2 had not ended",
                "`liftlock resume`",
                "run `cp a b`",
                "`systemctl start liftlock`",
            ],
        );
        let halted = Restored { earlier: None, stopped: Some(Stopped::Halted(version)), dropped_ca: false };
        let text = report(1_767_268_800_000, "/state", &halted, None);
        assert_has(
            &text,
            &[
                "v1.36.2 had halted",
                "first run the command that `liftlock status` suggests, then run `liftlock resume`",
            ],
        );
        let restored = Restored { earlier: None, stopped: None, dropped_ca: false };
        let text = report(1_767_268_800_000, "/state", &restored, None);
        assert!(!text.contains("The upgrade to") && !text.contains("configuration"), "{text}");
    }
}
