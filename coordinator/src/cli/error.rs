//! Errors for operators. Each one says what happened, why, and what to do.

use std::error::Error as _;
use std::path::PathBuf;

use liftlock_document::DocumentError;
use liftlock_identity::files::FileError;
use liftlock_proto::address::CoordinatorUrl;
use liftlock_proto::causes::causes;
use liftlock_proto::convert::MessageError;
use liftlock_proto::message;
use liftlock_proto::unknown_question;
use liftlock_survey::operator::OpenError;
use liftlock_trust::enrollment::EnrollmentError;
use liftlock_trust::join_token::JoinTokenError;
use liftlock_view::format::FormatError;
use rustls::CertificateError;
use tonic::{Code, Status};

use crate::cli::exit::Exit;

/// What to do if none of several coordinators answers.
pub(super) const NO_LEADER: &str =
    "If the coordinators run, none of them leads: wait 15 s, and then check their etcd";

/// Why a subcommand failed.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// The command line or the request is invalid.
    #[error("{0}")]
    Usage(String),
    /// None of the searched folders contains an identity (key and certificate). Each entry names a
    /// folder and says why it was skipped.
    #[error(
        "found no identity (key and certificate) in {}. Hint: If Liftlock is not installed yet, run `liftlock install`. \
         Hint: On the coordinator's machine, run this \
         command as root. Hint: On other machines, ask an administrator for a token (`liftlock token create \
         --operator NAME`). Then run `liftlock login --token-file FILE --coordinator URL`",
        .0.join(" or in ")
    )]
    NoIdentity(Vec<String>),
    /// One of the client's credential files is missing.
    #[error(
        "the identity in {} is incomplete, because its file {missing} is missing. Hint: Run `liftlock \
         login` again",
        folder.display()
    )]
    BrokenIdentity {
        /// The identity's folder.
        folder: PathBuf,
        /// The missing file.
        missing: &'static str,
    },
    /// The key, the certificate or the CA is invalid.
    #[error(
        "the identity in {} cannot be used. Cause: {why}. Hint: Run `liftlock login` again",
        folder.display()
    )]
    UnusableIdentity {
        /// The identity's folder.
        folder: PathBuf,
        /// Why the identity cannot be used.
        why: String,
    },
    /// The cluster's API cannot be reached with the operator's kubeconfig.
    #[error(transparent)]
    Cluster(#[from] OpenError),
    /// The coordinator's address is unknown.
    #[error(
        "the coordinator's address is unknown. Hint: Give --coordinator URL, such as https://10.0.0.5:7443"
    )]
    NoCoordinator,
    /// A file could not be read or written.
    #[error("{} cannot be {}. Cause: {}", .0.path.display(), .0.what, .0.source)]
    File(#[from] FileError),
    /// The file that the operator named does not exist.
    #[error("there is no file {}", .0.display())]
    NoFile(PathBuf),
    /// The document that describes the upgrade is invalid.
    #[error(
        "{name} is not a valid UpgradePlan. Cause: {error}. Hint: `liftlock schema` prints the allowed \
         fields"
    )]
    Document {
        /// The file's name, or `standard input`.
        name: String,
        /// The first error, with line and column.
        error: DocumentError,
    },
    /// A document or a token could not be read from standard input.
    #[error("cannot read standard input. Cause: {0}")]
    Stdin(std::io::Error),
    /// `liftlock diff` failed; the field holds the cause. The exit code is [`Exit::NotCompared`]
    /// instead of the usual 1, because `diff` exits with 1 when it finds differences.
    #[error(transparent)]
    NotCompared(Box<CliError>),
    /// The coordinator does not answer.
    #[error(
        "cannot reach the coordinator at {coordinator}. Cause: {why}. Hint: Check that `liftlock serve` is \
         running there. Hint: If the address is wrong, give the right one with --coordinator URL{}",
 if coordinator.each().count() > 1 { format!(". Hint: {NO_LEADER}") } else { String::new() }
    )]
    Unreachable {
        /// The address to which `liftlock` tried to connect.
        coordinator: CoordinatorUrl,
        /// The network error.
        why: String,
    },
    /// The connection broke after it was established. The text is the network error.
    #[error(
        "lost the connection to the coordinator. Cause: {0}. Hint: If `liftlock serve` has stopped, start \
         it again. A running rollout then continues. Hint: If the coordinator has rejected your \
         certificate, run `liftlock login` with a new token"
    )]
    Lost(String),
    /// The coordinator's certificate is not trusted.
    #[error(
        "cannot trust the certificate of the coordinator at {coordinator}. Cause: {}. Note: The TLS library \
         reports `{why}`",
        certificate_advice(why)
    )]
    CoordinatorNotTrusted {
        /// The address to which `liftlock` tried to connect.
        coordinator: CoordinatorUrl,
        /// Why the TLS library rejects the coordinator's certificate.
        why: CertificateError,
    },
    /// The identity's certificate has expired.
    #[error(
        "your certificate in {} expired at {ended}. Hint: Get a new token from an administrator and run \
         `liftlock login` again. Note: With `liftlock login --ssh-key KEY`, Liftlock renews the certificate by itself",
        folder.display()
    )]
    CertificateEnded {
        /// The identity's folder.
        folder: PathBuf,
        /// The expiry time, in RFC 3339 format.
        ended: String,
    },
    /// The user's certificate does not permit this command.
    #[error("not permitted: {0}")]
    NotPermitted(String),
    /// The command is refused, for example because a gate is closed.
    #[error("refused: {0}")]
    Refused(String),
    /// A backup or a restore of the coordinator is refused.
    #[error("{0}")]
    BackupRefused(String),
    /// An agent is older than the question that the command asks.
    #[error("refused: {0}")]
    UnknownQuestion(String),
    /// Something that the command needs does not exist, such as a node or a backup.
    #[error("{0}")]
    NotFound(String),
    /// A node's agent failed or did not answer.
    #[error("{0}")]
    Agent(String),
    /// The coordinator failed.
    #[error(
        "the coordinator could not complete the request. Cause: {0}. Hint: For details, run `journalctl -u \
         liftlock` on the coordinator's machine"
    )]
    Coordinator(String),
    /// The coordinator does not know the request, because it runs a different version of Liftlock.
    #[error(
        "the coordinator does not know this command. Hint: Install the same version of Liftlock on this \
         machine and on the coordinator"
    )]
    OtherVersion,
    /// The coordinator sent an invalid plan or rollout.
    #[error(
        "the coordinator's answer is invalid. Cause: {0}. Hint: Install the same version of Liftlock on \
         this machine and on the coordinator"
    )]
    Rollout(#[from] MessageError),
    /// The join token is malformed.
    #[error(transparent)]
    Token(#[from] JoinTokenError),
    /// The coordinator did not issue a certificate for the token.
    #[error(transparent)]
    Enrollment(#[from] EnrollmentError),
    /// An operation failed because of a problem in the cluster or on the local machine. The error
    /// message says why, and what to do.
    #[error("{0}")]
    Failed(String),
    /// The operator did not answer the confirmation prompt with yes.
    #[error("not confirmed: nothing was changed")]
    NotConfirmed,
    /// Standard output or a file cannot be written.
    #[error("cannot write the output. Cause: {0}")]
    Unwritable(String),
    /// A value cannot be serialized as JSON.
    #[error("cannot write the output. Cause: {0}")]
    Json(#[from] serde_json::Error),
    /// A value cannot be serialized as YAML.
    #[error("cannot write the output. Cause: {0}")]
    Yaml(#[from] serde_saphyr::SerializeError),
    /// Standard output was closed by its reader, such as `head`. This error is never printed.
    #[error("standard output was closed")]
    ReaderGone,
    /// The terminal or a signal handler failed.
    #[error("cannot use the terminal. Cause: {0}")]
    Terminal(#[from] std::io::Error),
}

impl CliError {
    /// The error without its hints and its prefix, for use inside another message.
    pub(super) fn quotable(&self) -> String {
        message::without_hints(&self.unlabelled())
    }

    /// The message without the prefix `refused:`.
    pub(super) fn unlabelled(&self) -> String {
        match self {
            Self::Refused(why) | Self::UnknownQuestion(why) => why.clone(),
            other => other.to_string(),
        }
    }

    /// The exit code of the process.
    pub fn exit(&self) -> Exit {
        match self {
            Self::Usage(_) | Self::NoCoordinator | Self::Document { .. } => Exit::Usage,
            Self::NotCompared(_) => Exit::NotCompared,
            Self::Refused(_) | Self::BackupRefused(_) | Self::UnknownQuestion(_) => Exit::Refused,
            Self::ReaderGone => Exit::Done,
            Self::Unreachable { .. }
            | Self::Cluster(OpenError::Unreachable { .. })
            | Self::Lost(_)
            | Self::Enrollment(EnrollmentError::Connect { .. } | EnrollmentError::NotNow { .. }) => {
                Exit::Unreachable
            }
            Self::NotPermitted(_)
            | Self::Cluster(OpenError::Unauthorized(_) | OpenError::Expired(_))
            | Self::CertificateEnded { .. }
            | Self::Enrollment(EnrollmentError::Refused { .. }) => Exit::NotPermitted,
            _ => Exit::Error,
        }
    }
}

impl From<Status> for CliError {
    fn from(status: Status) -> Self {
        let message = status.message().to_owned();
        match status.code() {
            Code::PermissionDenied | Code::Unauthenticated => Self::NotPermitted(message),
            _ if unknown_question::is_cause_of(&status) => Self::UnknownQuestion(message),
            Code::FailedPrecondition | Code::AlreadyExists | Code::Aborted => Self::Refused(message),
            Code::NotFound => Self::NotFound(message),
            Code::InvalidArgument => Self::Usage(message),
            Code::Unimplemented => Self::OtherVersion,
            _ if is_connection_lost(&status) => Self::Lost(status.source().map_or(message, causes)),
            Code::Unknown | Code::DeadlineExceeded => Self::Agent(message),
            Code::Internal => Self::Coordinator(message),
            code => Self::Coordinator(format!("{message} (gRPC status {code:?})")),
        }
    }
}

/// Returns whether a request failed because the connection to the coordinator broke. This is
/// assumed if the status has the code `Unavailable` or a source error. Only the gRPC client sets a
/// source error; a status sent by the coordinator never has one.
///
/// The connection can also break because the coordinator rejects the client's certificate. In TLS
/// 1.3, a server can do this after the client has established the connection.
pub(crate) fn is_connection_lost(status: &Status) -> bool {
    status.code() == Code::Unavailable || status.source().is_some()
}

/// Says what the user can do if the coordinator's certificate is rejected for this reason.
fn certificate_advice(why: &CertificateError) -> &'static str {
    match why {
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "the certificate is not valid for this address. Hint: Use another host name in --coordinator \
             URL. The coordinator's /etc/liftlock/coordinator.toml lists the valid ones under `names`"
        }
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => {
            "the certificate has expired or is not valid yet. Hint: First check the clocks of your machine \
             and of the coordinator. If both are right, restart the coordinator"
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "the certificate is not from the CA that you trust. Hint: Check that the address is your \
             coordinator's. Hint: If the coordinator has a new CA, run `liftlock login` with a new token"
        }
        _ => "the certificate is invalid. Hint: Check that the address is your coordinator's",
    }
}

impl From<FormatError> for CliError {
    fn from(error: FormatError) -> Self {
        match error {
            FormatError::Json(error) => Self::Json(error),
            FormatError::Yaml(error) => Self::Yaml(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_for_an_untrusted_coordinator_depends_on_the_cause() {
        for (why, advice) in [
            (CertificateError::BadEncoding, "the certificate is invalid"),
            (CertificateError::NotValidForName, "Use another host name in --coordinator URL"),
            (CertificateError::NotValidYet, "check the clocks"),
            (CertificateError::UnknownIssuer, "run `liftlock login`"),
        ] {
            let coordinator = "https://lift.example".parse().unwrap();
            let text = CliError::CoordinatorNotTrusted { coordinator, why }.to_string();
            assert!(text.contains(advice), "{text}");
        }
    }

    #[test]
    fn grpc_status_codes_map_to_documented_exit_codes() {
        let exit = |code| CliError::from(Status::new(code, "why")).exit();
        assert_eq!(exit(Code::PermissionDenied), Exit::NotPermitted);
        assert_eq!(exit(Code::Unauthenticated), Exit::NotPermitted);
        assert_eq!(exit(Code::FailedPrecondition), Exit::Refused);
        assert_eq!(exit(Code::Unavailable), Exit::Unreachable);
        assert_eq!(exit(Code::InvalidArgument), Exit::Usage);
        assert_eq!(exit(Code::NotFound), Exit::Error);
        assert_eq!(exit(Code::Internal), Exit::Error);
    }

    #[test]
    fn error_names_the_grpc_status_only_if_the_status_is_unusual() {
        let text = |code| CliError::from(Status::new(code, "the disk is full")).to_string();
        assert!(text(Code::Internal).contains("Cause: the disk is full. Hint:"));
        assert!(text(Code::DataLoss).contains("Cause: the disk is full (gRPC status DataLoss). Hint:"));
    }

    #[test]
    fn broken_connection_and_coordinator_error_have_different_exit_codes() {
        let broken = Status::from_error(Box::new(std::io::Error::from(std::io::ErrorKind::BrokenPipe)));
        assert_eq!(CliError::from(broken).exit(), Exit::Unreachable);
        assert_eq!(CliError::from(Status::unknown("why")).exit(), Exit::Error);
    }
}
