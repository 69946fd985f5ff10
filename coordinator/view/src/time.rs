//! Formats times and durations.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use liftlock_core::rollout::window::minutes;

/// Converts milliseconds since the Unix epoch, as used in gRPC messages, to a timestamp. Returns
/// `None` for 0, which means "never".
pub fn from_unix_ms(unix_ms: u64) -> Option<Timestamp> {
    let ms = i64::try_from(unix_ms).ok().filter(|&ms| ms > 0)?;
    Timestamp::from_millisecond(ms).ok()
}

/// Formats a time in UTC and whole seconds: `2026-01-31T12:00:00Z`. `None` becomes an empty text.
pub fn format_timestamp(moment: Option<Timestamp>) -> String {
    moment.map_or_default(|moment| moment.strftime("%Y-%m-%dT%H:%M:%SZ").to_string())
}

/// Formats a time in UTC without its date: `12:00:00`. `None` becomes an empty text.
pub fn time_of_day(moment: Option<Timestamp>) -> String {
    moment.map_or_default(|moment| moment.strftime("%H:%M:%S").to_string())
}

/// Converts a duration from a gRPC message, in milliseconds, to seconds.
pub fn seconds(ms: u64) -> f64 {
    Duration::from_millis(ms).as_secs_f64()
}

/// Formats a duration in seconds for people: `0.45 s`, `61.2 s` or `12 min 5 s`.
pub fn format_duration(seconds: f64) -> String {
    if seconds < 10.0 {
        return format!("{seconds:.2} s");
    }
    if seconds < 120.0 {
        return format!("{seconds:.1} s");
    }
    let whole = Duration::try_from_secs_f64(seconds).unwrap_or_default().as_secs();
    match (whole / 60, whole % 60) {
        (minutes, 0) => format!("{minutes} min"),
        (minutes, seconds) => format!("{minutes} min {seconds} s"),
    }
}

/// Formats the time that has passed since a moment, rounded down: `45 s`, `12 min`, `2 h 5 min`.
pub fn elapsed(duration: SignedDuration) -> String {
    match duration.as_secs().max(0) {
        seconds @ 0..60 => format!("{seconds} s"),
        seconds => minutes(SignedDuration::from_mins(seconds / 60)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A time is shown in UTC and whole seconds. The timestamp 0 means "never" and becomes `None`.
    #[test]
    fn time_is_shown_in_utc() {
        assert_eq!(format_timestamp(from_unix_ms(1_767_268_800_123)), "2026-01-01T12:00:00Z");
        assert_eq!(from_unix_ms(0), None);
    }

    #[test]
    fn elapsed_time_is_rounded_down() {
        let shown = [1, 59, 60, 119, 3599, 7260].map(|seconds| elapsed(SignedDuration::from_secs(seconds)));
        assert_eq!(shown, ["1 s", "59 s", "1 min", "1 min", "59 min", "2 h 1 min"]);
    }

    #[test]
    fn short_durations_have_more_decimal_places_than_long_durations() {
        assert_eq!(format_duration(0.447), "0.45 s");
        assert_eq!(format_duration(61.23), "61.2 s");
        assert_eq!(format_duration(725.9), "12 min 5 s");
        assert_eq!(format_duration(600.0), "10 min");
    }
}
