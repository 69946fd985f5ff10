//! Maintenance windows: the parts of the week in which upgrades of nodes may start. Each window has
//! its own time zone.
//!
//! A node's upgrade starts only if it is expected to end before the window closes. A daylight
//! saving change can make a local time ambiguous. For an ambiguous opening time, Liftlock uses the
//! later instant. For an ambiguous closing time, it uses the earlier instant. So no upgrade ever
//! starts outside of the window.
//!
//! The time zone database is compiled in, so every machine interprets the windows in a document in
//! the same way. When a country changes its time zone rules, Liftlock needs an update.

use std::fmt;
use std::str::FromStr;
use std::sync::LazyLock;

use jiff::civil::{DateTime, Time};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{SignedDuration, Span, Timestamp};
use serde::{Deserialize, Serialize};

use crate::lists::listed;

/// How many days ahead to search for the next window. Windows repeat weekly, but the search must
/// cover more than one week. A switch to or from daylight saving time can make next week's window
/// too short to use.
const DAYS_AHEAD: i64 = 16;

/// The time zones that are compiled into this program. They are the same on every machine.
static ZONES: LazyLock<TimeZoneDatabase> = LazyLock::new(TimeZoneDatabase::bundled);

/// A weekly maintenance window, during which node upgrades may start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Window {
    /// The days on which the window opens.
    pub days: Vec<Day>,
    /// The time at which the window opens.
    pub from: TimeOfDay,
    /// The time at which the window closes. If this time is earlier than or equal to `from`, the
    /// window closes on the next day.
    pub to: TimeOfDay,
    /// The time zone of `from` and `to`.
    pub time_zone: Zone,
}

/// A day of the week.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs, reason = "the names are self-explanatory")]
pub enum Day {
    Mon,
    Tue,
    Wed,
    Thu,
    Fri,
    Sat,
    Sun,
}

/// A time of day in whole minutes, from 00:00 to 23:59.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TimeOfDay(Time);

/// A time zone of the IANA database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Zone(TimeZone);

/// The error if a part of a maintenance window cannot be parsed. The message says what is allowed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct WindowError(String);

/// A period in which upgrades of nodes may start. Windows that touch or overlap form one period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Opening {
    /// The moment at which the period starts.
    pub opens: Timestamp,
    /// The moment at which the period ends (exclusive).
    pub closes: Timestamp,
    /// The time zone of the maintenance window that starts this period.
    pub zone: Zone,
}

/// Describes why the maintenance windows do not allow a node's upgrade to start now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WindowWait {
    /// How long the upgrade of the next node is expected to take.
    pub takes: SignedDuration,
    /// The maintenance window that is open now but closes too early for the next node's upgrade.
    /// `None` if no window is open. Also `None` if no future window is long enough for that
    /// upgrade.
    pub ending: Option<Opening>,
    /// The next maintenance window with enough time for the next node's upgrade. `None` if no
    /// window is long enough.
    pub next: Option<Opening>,
}

impl Day {
    /// All days, starting with Monday.
    pub const ALL: [Self; 7] = [Self::Mon, Self::Tue, Self::Wed, Self::Thu, Self::Fri, Self::Sat, Self::Sun];

    /// The day's name in an `UpgradePlan` document, such as `sat`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Mon => "mon",
            Self::Tue => "tue",
            Self::Wed => "wed",
            Self::Thu => "thu",
            Self::Fri => "fri",
            Self::Sat => "sat",
            Self::Sun => "sun",
        }
    }

    /// Returns whether `date` is on this day of the week. The comparison relies on the order of the
    /// variants of [`Day`]: Monday must be 0.
    fn is_of(self, date: DateTime) -> bool {
        self as i8 == date.weekday().to_monday_zero_offset()
    }
}

impl FromStr for Day {
    type Err = WindowError;

    fn from_str(text: &str) -> Result<Self, WindowError> {
        let days = || listed(Self::ALL.map(Self::name));
        let day = Self::ALL.into_iter().find(|day| day.name() == text);
        day.ok_or_else(|| WindowError(format!("\"{text}\" is not a day. Hint: Use one of {}", days())))
    }
}

impl TryFrom<String> for TimeOfDay {
    type Error = WindowError;

    fn try_from(text: String) -> Result<Self, WindowError> {
        let number = |digits: &str, most: i8| {
            let two = digits.len() == 2 && digits.bytes().all(|byte| byte.is_ascii_digit());
            digits.parse::<i8>().ok().filter(|number| two && *number <= most)
        };
        let time = text
            .split_once(':')
            .and_then(|(hour, minute)| Time::new(number(hour, 23)?, number(minute, 59)?, 0, 0).ok());
        time.map(Self).ok_or_else(|| {
            WindowError(format!(
                "\"{text}\" is not a time of day. Hint: Use 00:00 (midnight) to 23:59, such as 22:00"
            ))
        })
    }
}

impl From<TimeOfDay> for String {
    fn from(time: TimeOfDay) -> Self {
        time.to_string()
    }
}

impl fmt::Display for TimeOfDay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:02}:{:02}", self.0.hour(), self.0.minute())
    }
}

impl TryFrom<String> for Zone {
    type Error = WindowError;

    fn try_from(text: String) -> Result<Self, WindowError> {
        ZONES.get(&text).map(Self).map_err(|_| {
            WindowError(format!(
                "\"{text}\" is not a time zone that this version of Liftlock knows. Hint: Use a name of the \
                 IANA time zone database, such as Europe/Berlin or UTC"
            ))
        })
    }
}

impl From<Zone> for String {
    fn from(zone: Zone) -> Self {
        zone.name().to_owned()
    }
}

impl Zone {
    /// The zone's name: `Europe/Berlin`.
    pub fn name(&self) -> &str {
        self.0.iana_name().unwrap_or("UTC")
    }

    /// Formats `moment` in this time zone: `Sat 2026-11-28 22:00 Europe/Berlin`.
    pub fn format_time(&self, moment: Timestamp) -> String {
        format!("{} {}", moment.to_zoned_datetime(self.0.clone()).strftime("%a %Y-%m-%d %H:%M"), self.name())
    }
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let days = listed(self.days.iter().map(|day| day.name()));
        write!(f, "{days} {}–{} {}", self.from, self.to, self.time_zone.name())
    }
}

impl Window {
    /// The period during which this window is open, if it opens on `day`. `None` if it does not
    /// open on that day, or if a daylight saving change skips the whole period.
    fn opening_on(&self, day: DateTime) -> Option<Opening> {
        if !self.days.iter().any(|open| open.is_of(day)) {
            return None;
        }
        let next = if self.to > self.from { day } else { day.checked_add(Span::new().days(1)).ok()? };
        let moment = |day: DateTime, time: TimeOfDay| {
            self.time_zone.0.to_ambiguous_timestamp(day.date().to_datetime(time.0))
        };
        let opens = moment(day, self.from).later().ok()?;
        let closes = moment(next, self.to).earlier().ok()?;
        (opens < closes).then(|| Opening { opens, closes, zone: self.time_zone.clone() })
    }
}

impl Opening {
    /// Returns the earliest time at which a node's upgrade can start and still finish within this
    /// period. The result is never before `now`. `takes` is the duration of the upgrade.
    fn begins(&self, now: Timestamp, takes: SignedDuration) -> Option<Timestamp> {
        let from = self.opens.max(now);
        from.checked_add(takes).ok().filter(|end| *end <= self.closes).map(|_| from)
    }

    /// How long the period lasts.
    pub fn lasts(&self) -> SignedDuration {
        self.opens.duration_until(self.closes)
    }
}

/// Returns the open periods of the maintenance windows in the next [`DAYS_AHEAD`] days, earliest
/// first. A period that is open now is included.
pub fn openings(windows: &[Window], now: Timestamp) -> Vec<Opening> {
    let mut all: Vec<Opening> = Vec::new();
    for window in windows {
        let today = now.to_zoned_datetime(window.time_zone.0.clone()).datetime();
        // Start with yesterday, because a maintenance window that opened then may still be open.
        let days = (-1..=DAYS_AHEAD).filter_map(|ahead| today.checked_add(Span::new().days(ahead)).ok());
        all.extend(days.filter_map(|day| window.opening_on(day)).filter(|opening| opening.closes > now));
    }
    all.sort_by_key(|opening| (opening.opens, opening.closes));
    let mut merged: Vec<Opening> = Vec::new();
    for opening in all {
        match merged.last_mut() {
            Some(last) if opening.opens <= last.closes => last.closes = last.closes.max(opening.closes),
            _ => merged.push(opening),
        }
    }
    merged
}

/// Returns the earliest time at which a node's upgrade can start. Also returns the maintenance
/// period ([`Opening`]) that is open at that time. If no maintenance windows are set, the upgrade
/// can start now.
///
/// # Errors
///
/// If no window in the next 16 days is long enough.
pub fn next_begin(
    windows: &[Window],
    now: Timestamp,
    takes: SignedDuration,
) -> Result<(Timestamp, Option<Opening>), WindowWait> {
    if windows.is_empty() {
        return Ok((now, None));
    }
    let openings = openings(windows, now);
    let fits = |opening: &Opening| Some((opening.begins(now, takes)?, Some(opening.clone())));
    openings.iter().find_map(fits).ok_or(WindowWait { takes, ending: None, next: None })
}

/// Returns the reason why the upgrade of a node may not start now, or `None` if it may start.
/// `takes` is the expected duration of the upgrade.
pub fn window_wait(windows: &[Window], now: Timestamp, takes: SignedDuration) -> Option<WindowWait> {
    match next_begin(windows, now, takes) {
        Ok((begins, _)) if begins == now => None,
        Ok((_, next)) => {
            let ending = openings(windows, now).into_iter().find(|opening| opening.opens <= now);
            Some(WindowWait { takes, ending, next })
        }
        Err(shut) => Some(shut),
    }
}

impl fmt::Display for WindowWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let takes = minutes(self.takes);
        match (&self.ending, &self.next) {
            (_, None) => write!(
                f,
                "no maintenance window is long enough to upgrade the next node (about {takes}). Hint: Set a \
                 longer window in the UpgradePlan (`spec.windows`), then run `liftlock edit -f FILE`"
            ),
            (None, Some(next)) => {
                write!(
                    f,
                    "the rollout waits for the maintenance window that opens {}",
                    next.zone.format_time(next.opens)
                )
            }
            (Some(ending), Some(next)) => write!(
                f,
                "the rollout waits for the next maintenance window. Cause: the next node needs about \
                 {takes}, but the current window closes on {}. Note: The next window opens {}",
                ending.zone.format_time(ending.closes),
                next.zone.format_time(next.opens)
            ),
        }
    }
}

/// Formats a duration, rounded up to whole minutes: `45 min`, `1 h 5 min`.
pub fn minutes(duration: SignedDuration) -> String {
    let whole = (duration.as_secs().max(1) + 59) / 60;
    match (whole / 60, whole % 60) {
        (0, minutes) => format!("{minutes} min"),
        (hours, 0) => format!("{hours} h"),
        (hours, minutes) => format!("{hours} h {minutes} min"),
    }
}

#[cfg(test)]
mod tests;
