//! Converts the verdict on a cluster's add-ons to a gRPC message.

use liftlock_proto::v1;
use liftlock_proto::version::KubernetesVersion;

use crate::plan::compatibility::{AddOn, AtStop, Compatibility};
use crate::plan::minors::{minors, stops};

impl From<Compatibility> for v1::Compatibility {
    fn from(Compatibility { versions: (from, to), add_ons, warnings }: Compatibility) -> Self {
        let end = |version: KubernetesVersion| {
            Some((name(version.minor), minors().of(version.minor)?.end_of_life.to_string()))
        };
        Self {
            stops: stops(from, to).map(|stop| name(stop.minor)).collect(),
            end_of_life: [from, to].into_iter().filter_map(end).collect(),
            add_ons: add_ons.into_iter().flatten().map(add_on).collect(),
            warnings,
        }
    }
}

fn add_on(AddOn { name: add_on, version, workload, source, date, note, stops, .. }: AddOn) -> v1::AddOn {
    let stop = |AtStop { minor, support, first_release }| v1::AddOnAtStop {
        minor: name(minor),
        support: support.into(),
        first_release: first_release.unwrap_or_default(),
    };
    let (stops, note) = (stops.into_iter().map(stop).collect(), note.unwrap_or_default());
    v1::AddOn { name: add_on, version, workload, stops, note, source, date }
}

fn name(minor: u16) -> String {
    format!("1.{minor}")
}
