//! Metrics in the `OpenMetrics` text format, and the HTTP server from which Prometheus reads them.

use std::fmt;
use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Metric, Registry, Unit};

pub mod server;

/// The labels of one metric sample. Prometheus stores every combination of label values, so each
/// label must have a limited set of values.
pub type Labels = Vec<(&'static str, String)>;

/// The upper limits of the buckets in which [`Durations`] are counted, in seconds. Most steps take
/// seconds, but a drain can take hours.
const DURATION_BUCKETS: [f64; 9] = [1.0, 5.0, 15.0, 60.0, 180.0, 600.0, 1800.0, 3600.0, 10_800.0];

/// The metrics of a program at one moment.
#[derive(Debug, Default)]
pub struct Metrics(Registry);

impl Metrics {
    /// Adds the metric `<name>_info`. Its value is always 1, and its label contains the program's
    /// version.
    pub fn version(&mut self, name: &str, version: &str) {
        let labels: Labels = vec![("version", version.to_owned())];
        self.0.register(name, "The version of the program", Info::new(labels));
    }

    /// Adds a gauge with one value for each combination of labels. If `values` is empty, the gauge
    /// is left out. The suffix of `name`, `_seconds` or `_bytes`, sets the unit.
    pub fn gauge(&mut self, name: &str, help: &str, values: impl IntoIterator<Item = (Labels, f64)>) {
        let family = Family::<Labels, Gauge<f64, AtomicU64>>::default();
        for (labels, value) in values {
            family.get_or_create(&labels).set(value);
        }
        self.register(name, help, family);
    }

    /// Adds a histogram of durations. The name must end with `_seconds`.
    pub fn durations(&mut self, name: &str, help: &str, durations: &Durations) {
        self.register(name, help, durations.measured.clone());
    }

    fn register(&mut self, name: &str, help: &str, metric: impl Metric) {
        if let Some(name) = name.strip_suffix("_seconds") {
            self.0.register_with_unit(name, help, Unit::Seconds, metric);
        } else if let Some(name) = name.strip_suffix("_bytes") {
            self.0.register_with_unit(name, help, Unit::Bytes, metric);
        } else {
            self.0.register(name, help, metric);
        }
    }
}

/// The metrics in the `OpenMetrics` text format.
impl fmt::Display for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        encode(f, &self.0)
    }
}

/// A histogram of all durations that were recorded since the program started, for example the
/// durations of steps. All clones of a histogram share the same counts.
#[derive(Debug, Clone)]
pub struct Durations {
    label: &'static str,
    measured: Family<Labels, Histogram>,
}

impl Durations {
    /// Creates an empty histogram. It counts durations separately for each value of `label`.
    pub fn by(label: &'static str) -> Self {
        let measured = Family::<Labels, Histogram>::new_with_constructor(|| Histogram::new(DURATION_BUCKETS));
        Self { label, measured }
    }

    /// Records a duration in seconds. `value` is the value of the histogram's label.
    pub fn add(&self, value: &str, seconds: f64) {
        self.measured.get_or_create(&vec![(self.label, value.to_owned())]).observe(seconds);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_text_has_units_labels_and_an_eof_line() {
        let durations = Durations::by("step");
        durations.add("drain", 70.0);
        let mut metrics = Metrics::default();
        metrics.version("x_build", "0.1.0");
        metrics.gauge("x_backup_size_bytes", "The size", [(Vec::new(), 5.0)]);
        metrics.gauge("x_agents", "The agents", [(vec![("node", "a\"b\n".to_owned())], 1.0)]);
        metrics.gauge("x_missing", "Nothing", []);
        metrics.durations("x_step_duration_seconds", "The steps", &durations);
        let text = metrics.to_string();
        for line in [
            "x_build_info{version=\"0.1.0\"} 1",
            "# UNIT x_backup_size_bytes bytes",
            "x_backup_size_bytes 5.0",
            "x_agents{node=\"a\\\"b\\n\"} 1.0",
            "x_step_duration_seconds_bucket{le=\"60.0\",step=\"drain\"} 0",
            "x_step_duration_seconds_bucket{le=\"180.0\",step=\"drain\"} 1",
            "x_step_duration_seconds_sum{step=\"drain\"} 70.0",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is missing in: {text}");
        }
        assert!(text.ends_with("# EOF\n") && !text.contains("x_missing"), "{text}");
    }
}
