//! What can go wrong between a coordinator and its etcd.

use std::path::PathBuf;

use liftlock_identity::authority::IdentityError;
use liftlock_identity::files::FileError;

/// The reason why the coordinators' etcd cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum EtcdError {
    /// A file for the connection is missing or invalid.
    #[error(
        "cannot use the credentials for the coordinators' etcd in {}. Cause: {why}. Hint: Put etcd's CA into \
         ca.pem, and a client certificate into cert.pem and key.pem. Put the same 32 or more random \
         characters into the file `secret` of every coordinator",
        folder.display()
    )]
    Credentials {
        /// The folder with the credentials.
        folder: PathBuf,
        /// What is wrong with them.
        why: String,
    },
    /// No member has answered. A write may have happened all the same.
    #[error(
        "the coordinators' etcd does not answer. Cause: {0}. Hint: Check that most of its members run, that \
         ca.pem has their CA, and that they accept the certificate in cert.pem"
    )]
    Unreachable(String),
    /// etcd has refused a request.
    #[error(
        "the coordinators' etcd refused a request. Cause: {0}. Hint: Check `etcdctl alarm list`, and the \
         permissions of this coordinator's certificate"
    )]
    Refused(String),
    /// This process cannot be sure that it leads.
    #[error("this coordinator no longer leads. Hint: Try again when another coordinator has taken over")]
    Deposed,
    /// A key has a value that no coordinator has written.
    #[error(
        "the key `{0}` in the coordinators' etcd is damaged. Hint: Give the setting `store` a new prefix, \
         and restore a backup with `liftlock restore FILE`"
    )]
    Damaged(String),
    /// The CA in etcd was encrypted with another secret, or was changed.
    #[error(
        "the secret in {} does not decrypt the CA in the coordinators' etcd. Hint: Copy this file from \
         another coordinator",
        .0.display()
    )]
    WrongSecret(PathBuf),
    /// The state folder has a CA that etcd does not know.
    #[error(
        "the coordinators' etcd does not know the CA in {}. Hint: To move this machine's installation into \
         etcd, restore its backup with `liftlock restore FILE`. Hint: To use what is in etcd instead, move \
         that folder away",
        .0.display()
    )]
    OtherCa(PathBuf),
    /// The system lacks a resource, such as threads.
    #[error("cannot run the client for the coordinators' etcd. Cause: {0}")]
    System(#[from] std::io::Error),
    /// A CA cannot be created.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A file on this machine cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
}

impl EtcdError {
    /// Whether the error can go away without a change on this machine.
    pub fn may_pass(&self) -> bool {
        matches!(self, Self::Unreachable(_) | Self::Refused(_) | Self::Deposed)
    }
}
