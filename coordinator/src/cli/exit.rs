//! The exit codes of subcommands.

use std::process::ExitCode;

/// How a subcommand ended. The exit codes are stable. `--help` and the manual pages list the codes
/// from [`Exit::ALL`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Success. For `apply`: every node runs the target version.
    Done,
    /// Any error that has no specific exit code.
    Error,
    /// `liftlock diff` found differences. The exit code is 1, like that of `kubectl diff`. If
    /// `liftlock diff` fails with an error, it exits with [`Exit::NotCompared`] instead.
    Different,
    /// The command line or the document is invalid.
    Usage,
    /// The command is refused, for example because a gate is closed. Also used if `liftlock doctor`
    /// found a problem.
    Refused,
    /// The rollout halted, was aborted or was rolled back. Also used if `backups verify` or
    /// `protect verify` found damage or changes.
    NotRaised,
    /// The coordinator does not answer.
    Unreachable,
    /// The user's certificate has expired or does not permit this command.
    NotPermitted,
    /// `liftlock diff` failed to make the comparison. [`Exit::Error`] cannot be used here, because
    /// `liftlock diff` uses exit code 1 to report differences.
    NotCompared,
    /// `liftlock check` found no problem, but some of its gates could not run.
    Incomplete,
    /// The user pressed Ctrl-C while a subcommand followed a rollout or a log. The rollout
    /// continues.
    StoppedFollowing,
}

impl Exit {
    /// One variant for each exit code, in ascending order.
    pub const ALL: [Self; 10] = [
        Self::Done,
        Self::Error,
        Self::Usage,
        Self::Refused,
        Self::NotRaised,
        Self::Unreachable,
        Self::NotPermitted,
        Self::NotCompared,
        Self::Incomplete,
        Self::StoppedFollowing,
    ];

    /// The exit code of the process.
    pub const fn code(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Error | Self::Different => 1,
            Self::Usage => 2,
            Self::Refused => 3,
            Self::NotRaised => 4,
            Self::Unreachable => 5,
            Self::NotPermitted => 6,
            Self::NotCompared => 7,
            Self::Incomplete => 8,
            Self::StoppedFollowing => 130,
        }
    }

    /// The description of this exit code, as shown in `--help` and the manual pages.
    pub const fn meaning(self) -> &'static str {
        match self {
            Self::Done => {
                "the command succeeded. For `liftlock apply`, this means that every node runs the \
                 target version"
            }
            Self::Error | Self::Different => {
                "the command failed. For `liftlock diff`, this code means that it found differences"
            }
            Self::Usage => {
                "the command line, the UpgradePlan or the configuration is invalid. `liftlock \
                 serve` exits with 1 if its configuration is invalid"
            }
            Self::Refused => {
                "the command was refused and changed nothing, for example because a pre-upgrade check \
                 failed. For `liftlock doctor`, this code means that the coordinator answered, but a check \
                 failed"
            }
            Self::NotRaised => {
                "the rollout halted, was aborted or was rolled back. `liftlock backups verify` and \
                 `liftlock protect verify` also exit with this code if they find changed files"
            }
            Self::Unreachable => {
                "the coordinator does not answer. For `liftlock check`: the API server does not"
            }
            Self::NotPermitted => "your certificate has expired or does not permit this command",
            Self::NotCompared => "`liftlock diff` failed, and no other exit code applies",
            Self::Incomplete => "`liftlock check` found no problem, but could not read all that it needs",
            Self::StoppedFollowing => {
                "you stopped watching a rollout or its logs, for example with \
                 Ctrl-C. The rollout continues"
            }
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}
