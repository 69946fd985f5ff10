//! Converts gRPC messages to output: machine-readable fields, and human-readable texts and tables.
//! The command line, the web page, the notifications and the metrics use this module. It sends no
//! requests itself.

pub mod addons;
pub mod agents;
pub mod backups;
pub mod changes;
pub mod check;
pub mod compatibility;
pub mod diff;
pub mod doctor;
pub mod edits;
pub mod forecast;
pub mod format;
pub mod gates;
pub mod graceful;
pub mod history;
pub mod html;
pub mod logs;
pub mod node;
pub mod nodes;
pub mod notify;
mod once;
pub mod outputs;
pub mod paint;
pub mod plan;
pub mod policy;
pub mod pools;
pub mod preview;
pub mod protect;
pub mod refusal;
pub mod rehearsal;
pub mod restoration;
pub mod rollout;
pub mod standstill;
pub mod summary;
pub mod table;
pub mod time;
pub mod tokens;
pub mod upgrade_plan;
pub mod versions;
pub mod wrap;

pub use liftlock_core::counted;
use serde::{Serialize, Serializer};

use crate::paint::Paint;

/// The output of a subcommand. The fields of the JSON and YAML formats must stay stable, because
/// other programs rely on them. The table format may change between releases.
pub trait View: Serialize {
    /// The human-readable output. Each line ends with a newline.
    fn table(&self, paint: Paint) -> String;
}

/// Converts a string field of a gRPC message to an `Option`. An empty string becomes `None`.
fn non_empty(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

/// An enum from the gRPC messages. Each of its values has a name for JSON and for tables.
pub trait Named: Copy {
    /// Returns the value's name for JSON output. For example, `ROLLOUT_PHASE_BETWEEN_STOPS` becomes
    /// `between-stops`.
    fn name(self) -> String;

    /// Returns the value's name for tables. This is the same name as in JSON, except that `raised`
    /// becomes `upgraded`.
    fn shown(self) -> String {
        let name = self.name();
        if name == "raised" { "upgraded".to_owned() } else { name }
    }
}

/// Converts the name of an enum value to the form that JSON and tables use. For example,
/// `ROLLOUT_PHASE_BETWEEN_STOPS` becomes `between-stops`. `prefix` is the part that all values of
/// the enum share. An unspecified value becomes `unknown`.
fn value_name(value: &str, prefix: &str) -> String {
    match value.strip_prefix(prefix).unwrap_or(value) {
        "UNSPECIFIED" => "unknown".to_owned(),
        name => name.to_lowercase().replace('_', "-"),
    }
}

fn by_name<S: Serializer>(value: &impl Named, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&value.name())
}

#[cfg(test)]
mod tests;
