//! Backups of the coordinator: its store, its CA and its configuration in one file.

use std::path::PathBuf;

use liftlock_identity::files::FileError;

use crate::StoreError;

mod file;
mod into_etcd;
mod restore;
mod settle;

pub use file::Backup;
pub use into_etcd::restore_into_etcd;
pub use restore::{Restored, install_ca, restore};
pub use settle::{Stopped, settle};

/// The reason why the coordinator cannot be backed up or restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The backup file does not exist.
    #[error("there is no file {}. Hint: Specify a file created by `liftlock backup --output FILE`", .0.display())]
    Missing(PathBuf),
    /// The file is not a backup of a coordinator.
    #[error(
        "{} is not a backup of a coordinator. Hint: Specify a file created by `liftlock backup --output \
         FILE`",
        .0.display()
    )]
    Foreign(PathBuf),
    /// The file cannot be decrypted.
    #[error("cannot decrypt the backup {}. Cause: {why}", file.display())]
    Undecrypted {
        /// The path of the backup.
        file: PathBuf,
        /// The reason, and what to do.
        why: String,
    },
    /// The file's checksum is wrong or missing.
    #[error("the checksum of the backup {} is wrong, so the file is incomplete or damaged. Hint: Use \
             another backup", .0.display())]
    Damaged(PathBuf),
    /// The backup has an unknown format, because it was made by a newer version of Liftlock.
    #[error(
        "the backup {} was made by Liftlock {version}, and this older Liftlock cannot read it. \
         Hint: Install Liftlock {version} or a newer version",
        file.display()
    )]
    Newer {
        /// The path of the backup.
        file: PathBuf,
        /// The version of Liftlock that has made the backup.
        version: String,
    },
    /// The state folder has no CA.
    #[error(
        "cannot find the coordinator's CA in {}. Hint: Run this command on the coordinator's machine, or \
         name the coordinator's state folder with --state-dir",
        .0.display()
    )]
    NoCa(PathBuf),
    /// The coordinator that answered does not use the CA that is in the state folder.
    #[error(
        "this command connected to the wrong coordinator: its CA differs from the CA in the state folder \
         {}. Hint: Run the command without --coordinator and --identity",
        .0.display()
    )]
    OtherCoordinator(PathBuf),
    /// Another user owns the state folder.
    #[error("only root and the folder's owner may use the coordinator's state folder {}. Hint: Run the \
             command as root", .0.display())]
    NotOwner(PathBuf),
    /// A running coordinator uses the state folder.
    #[error(
        "a coordinator is running with the state folder {}, so nothing was changed. Hint: Stop the \
         coordinator with `systemctl stop liftlock`, then restore the backup",
        .0.display()
    )]
    Running(PathBuf),
    /// The coordinator with this name uses the etcd.
    #[error(
        "the coordinator {0} is running on this etcd, so nothing was changed. Hint: Stop every coordinator \
         with `systemctl stop liftlock`, then restore the backup. After a crash, wait 10 s"
    )]
    Led(String),
    /// The etcd is not empty.
    #[error(
        "this etcd already contains the state of a coordinator, so nothing was changed. Hint: To restore \
         the backup anyway, add --replace. Liftlock then saves the current state in the state folder"
    )]
    EtcdOccupied,
    /// The state folder is not empty.
    #[error(
        "{} already contains the state of a coordinator, so nothing was changed. Hint: To restore the \
         backup anyway, add --replace. Liftlock then moves the current state to another folder",
        .0.display()
    )]
    Occupied(PathBuf),
    /// The file system of the state folder is full. The existing store is unchanged.
    #[error(
        "there is no space for the restored state in {}, so nothing was changed. Hint: Free some space on \
         that file system, then restore the backup again",
        .0.display()
    )]
    NoSpace(PathBuf),
    /// The restore could not create the new store. The existing store is unchanged.
    #[error("the backup cannot be restored, and nothing was changed. Cause: {0}")]
    NotRestored(StoreError),
    /// The restore could not replace the existing store with the new one.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A file cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
}

impl BackupError {
    /// Returns whether the command was refused for a reason that the user can fix, such as a
    /// running coordinator.
    pub fn is_refusal(&self) -> bool {
        matches!(
            self,
            Self::NotOwner(_) | Self::Running(_) | Self::Led(_) | Self::Occupied(_) | Self::EtcdOccupied
        )
    }
}
