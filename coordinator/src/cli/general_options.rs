//! Generates a command-line flag for each option in `proto/src/options.rs`.

use clap::{Args, Command};
use heck::ToLowerCamelCase;
use liftlock_proto::general_options;
use liftlock_proto::maintenance::{RebootPolicy, WantedRuntime};
use liftlock_proto::plan::{OnFailure, Policy};

use crate::cli::duration::parse_seconds;

macro_rules! define_flags {
    ($(#[$about:meta] $Group:ident {$(
        $(#[doc = $doc:tt])+
        $name:ident: $Type:ty = $default:expr,
            stored $stored:tt, document $document:tt, flag $flag:tt $(, output $output:tt)?;
    )+})+) => {$(
        #[$about]
        #[derive(Debug, Clone, Args)]
        pub(super) struct $Group {$(
            $(#[doc = $doc])+
            #[arg(help_heading = "Policy")]
            #[arg $flag]
            $name: $Type,
        )+}

        impl $Group {
            /// Returns `policy` with the values of these flags.
            pub(super) fn set_in(&self, policy: Policy) -> Policy {
                let Self { $($name),+ } = self.clone();
                Policy { $($name,)+ ..policy }
            }
        }
    )+};
}
general_options!(define_flags);

/// Returns the document field for a flag, such as `spec.policy.accepted` for `--accept`. Returns
/// `None` if the flag is not a general option.
pub(super) fn field_for(flag: &str) -> Option<String> {
    let long = flag.strip_prefix("--")?;
    let flags =
        UpgradeArgs::augment_args(SharedArgs::augment_args(SystemArgs::augment_args(Command::new(""))));
    let option = flags.get_arguments().find(|option| option.get_long() == Some(long))?;
    Some(format!("spec.policy.{}", option.get_id().as_str().to_lower_camel_case()))
}
