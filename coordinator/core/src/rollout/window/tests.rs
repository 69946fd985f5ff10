use proptest::prelude::*;

use super::*;

fn window(days: &[Day], from: &str, to: &str, zone: &str) -> Window {
    let time = |text: &str| TimeOfDay::try_from(text.to_owned()).unwrap();
    Window {
        days: days.to_vec(),
        from: time(from),
        to: time(to),
        time_zone: Zone::try_from(zone.to_owned()).unwrap(),
    }
}

fn at(text: &str) -> Timestamp {
    text.parse().unwrap()
}

fn mins(minutes: i64) -> SignedDuration {
    SignedDuration::from_mins(minutes)
}

/// The first two periods in which upgrades may start. Each has the form `START/END` in UTC, such as
/// `2026-11-28T21:00:00Z/2026-11-29T03:00:00Z`.
fn next_openings(windows: &[Window], now: &str) -> Vec<String> {
    let openings = openings(windows, at(now)).into_iter().take(2);
    openings.map(|opening| format!("{}/{}", opening.opens, opening.closes)).collect()
}

#[test]
fn overnight_maintenance_window_opens_and_closes_in_the_configured_time_zone() {
    let nights = [window(&[Day::Sat], "22:00", "04:00", "Europe/Berlin")];
    let expected = ["2026-11-28T21:00:00Z/2026-11-29T03:00:00Z", "2026-12-05T21:00:00Z/2026-12-06T03:00:00Z"];
    for now in ["2026-11-25T12:00:00Z", "2026-11-28T21:00:00Z", "2026-11-29T02:59:59Z"] {
        assert_eq!(next_openings(&nights, now), expected, "{now}");
    }
    assert_eq!(
        next_openings(&nights, "2026-11-29T03:00:00Z")[0],
        expected[1],
        "the end is not part of the window"
    );
    let days = [window(&[Day::Sun], "00:00", "00:00", "Asia/Kolkata")];
    let whole_day = "2026-11-28T18:30:00Z/2026-11-29T18:30:00Z";
    assert_eq!(next_openings(&days, "2026-11-28T18:30:00Z")[0], whole_day);
}

#[test]
fn adjacent_windows_are_merged() {
    let days = [
        window(&[Day::Sat, Day::Sun], "00:00", "00:00", "UTC"),
        window(&[Day::Mon], "00:00", "02:00", "UTC"),
        window(&[Day::Sat], "10:00", "11:00", "UTC"),
    ];
    assert_eq!(next_openings(&days, "2026-11-27T00:00:00Z")[0], "2026-11-28T00:00:00Z/2026-11-30T02:00:00Z");
}

#[test]
fn upgrade_of_a_node_starts_only_if_it_can_end_inside_the_window() {
    let nights = [window(&[Day::Sat], "22:00", "04:00", "Europe/Berlin")];
    let why = |now: &str, takes| window_wait(&nights, at(now), takes).map(|shut| shut.to_string());
    assert_eq!(why("2026-11-28T21:00:00Z", mins(360)), None, "it just fits");
    assert_eq!(why("2026-11-29T02:15:00Z", mins(45)), None);
    let message = why("2026-11-28T20:59:59Z", mins(45)).unwrap();
    assert_eq!(
        message,
        "the rollout waits for the maintenance window that opens Sat 2026-11-28 22:00 Europe/Berlin"
    );
    let message = why("2026-11-29T02:15:01Z", mins(45)).unwrap();
    for part in ["needs about 45 min", "closes on Sun 2026-11-29 04:00", "opens Sat 2026-12-05 22:00"] {
        assert!(message.contains(part), "{part}: {message}");
    }
    let message = why("2026-11-28T21:00:00Z", mins(361)).unwrap();
    assert!(
        message.starts_with("no maintenance window is long enough") && message.contains("6 h 1 min"),
        "{message}"
    );
    assert_eq!(
        window_wait(&[], at("2026-11-28T21:00:00Z"), mins(9999)),
        None,
        "without windows the upgrade of a node can start at any time"
    );
}

// Invariant: HOLD-4
#[test]
fn maintenance_window_shrinks_if_it_starts_or_ends_during_a_daylight_saving_change() {
    // Berlin's clocks skip the hour from 02:00 to 03:00 on 2026-03-29, and show this hour twice on
    // 2026-10-25.
    let (spring, autumn) = ("2026-03-28T00:00:00Z", "2026-10-24T00:00:00Z");
    for (from, to, now, expected) in [
        ("02:30", "05:00", spring, "2026-03-29T01:30:00Z/2026-03-29T03:00:00Z"),
        ("00:30", "02:30", spring, "2026-03-28T23:30:00Z/2026-03-29T00:30:00Z"),
        ("01:00", "05:00", spring, "2026-03-29T00:00:00Z/2026-03-29T03:00:00Z"),
        ("02:30", "05:00", autumn, "2026-10-25T01:30:00Z/2026-10-25T04:00:00Z"),
        ("00:30", "02:30", autumn, "2026-10-24T22:30:00Z/2026-10-25T00:30:00Z"),
        ("01:00", "05:00", autumn, "2026-10-24T23:00:00Z/2026-10-25T04:00:00Z"),
        // Daylight saving time skips the hour that contains this window. So the window does not
        // open on that day, but one week later.
        ("02:15", "02:45", spring, "2026-04-05T00:15:00Z/2026-04-05T00:45:00Z"),
    ] {
        let sundays = window(&[Day::Sun], from, to, "Europe/Berlin");
        assert_eq!(next_openings(&[sundays], now)[0], expected, "{from} to {to}");
    }
}

#[test]
fn error_for_an_invalid_maintenance_window_shows_a_valid_example() {
    for text in ["", "22", "24:00", "22:60", "9:00", "22:00:00", "-1:00", "+2:00", "aa:bb"] {
        let error = TimeOfDay::try_from(text.to_owned()).unwrap_err().to_string();
        assert!(error.contains(&format!("\"{text}\"")) && error.contains("such as 22:00"), "{error}");
    }
    for text in ["", "Europe/Berln", "+02:00", "../../etc/passwd", "CET-1CEST"] {
        let error = Zone::try_from(text.to_owned()).unwrap_err().to_string();
        assert!(error.contains(&format!("\"{text}\"")) && error.contains("Europe/Berlin"), "{error}");
    }
    assert_eq!(Zone::try_from("europe/berlin".to_owned()).unwrap().name(), "Europe/Berlin");
    assert_eq!(Zone::try_from("UTC".to_owned()).unwrap().name(), "UTC");
    assert!("sunday".parse::<Day>().unwrap_err().to_string().contains("sat, sun"));
    assert!(Day::ALL.iter().all(|day| day.name().parse() == Ok(*day)));
}

#[test]
fn durations_are_shown_in_hours_and_minutes() {
    let texts = [1, 60, 61, 2700, 3600, 3900].map(|seconds| minutes(SignedDuration::from_secs(seconds)));
    assert_eq!(texts, ["1 min", "1 min", "2 min", "45 min", "1 h", "1 h 5 min"]);
}

const SOME_ZONES: [&str; 7] = [
    "UTC",
    "Europe/Berlin",
    "America/New_York",
    "Asia/Kolkata",
    // Lord Howe changes its clocks by half an hour, Santiago changes them at midnight, and Apia has
    // once skipped a whole day.
    "Australia/Lord_Howe",
    "America/Santiago",
    "Pacific/Apia",
];

fn some_windows() -> impl Strategy<Value = Vec<Window>> {
    let time =
        || (0_i8..24, 0_i8..60).prop_map(|(hour, minute)| TimeOfDay(Time::new(hour, minute, 0, 0).unwrap()));
    let days = prop::sample::subsequence(Day::ALL.to_vec(), 1..=7);
    let zone = prop::sample::select(SOME_ZONES.to_vec());
    let window = (days, time(), time(), zone).prop_map(|(days, from, to, zone)| Window {
        days,
        from,
        to,
        time_zone: Zone::try_from(zone.to_owned()).unwrap(),
    });
    prop::collection::vec(window, 1..4)
}

/// Whether `now` is inside the window. Only the local date and time are compared.
fn by_the_wall_clock(window: &Window, now: Timestamp) -> bool {
    let shown = now.to_zoned_datetime(window.time_zone.0.clone()).datetime();
    let on = |day: Option<DateTime>| day.is_some_and(|date| window.days.iter().any(|day| day.is_of(date)));
    let (today, yesterday) = (Some(shown), shown.checked_sub(Span::new().days(1)).ok());
    let (from, to, time) = (window.from.0, window.to.0, shown.time());
    if to > from {
        on(today) && from <= time && time < to
    } else {
        (on(today) && from <= time) || (on(yesterday) && time < to)
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    // Invariant: HOLD-4
    #[test]
    fn node_upgrade_is_scheduled_to_start_and_end_within_maintenance_windows(
        windows in some_windows(),
        now in 1_267_000_000_i64..1_900_000_000,
        takes in 1_i64..600,
    ) {
        let (now, takes) = (Timestamp::from_second(now).unwrap(), mins(takes));
        if let Ok((begins, _)) = next_begin(&windows, now, takes) {
            prop_assert!(begins >= now);
            prop_assert_eq!(window_wait(&windows, begins, takes), None);
            let mut moment = begins;
            while moment < begins + takes {
                let inside = windows.iter().any(|window| by_the_wall_clock(window, moment));
                prop_assert!(inside, "{} is outside of {:?}", moment, windows);
                moment += mins(7);
            }
        }
    }

    // Invariant: HOLD-4
    #[test]
    fn node_upgrade_waits_for_the_next_maintenance_window_that_is_long_enough(
        windows in some_windows(),
        now in 1_267_000_000_i64..1_900_000_000,
        takes in 1_i64..600,
    ) {
        let (now, takes) = (Timestamp::from_second(now).unwrap(), mins(takes));
        if let Some(WindowWait { next: Some(next), .. }) = window_wait(&windows, now, takes) {
            prop_assert!(next.opens > now);
            prop_assert_eq!(window_wait(&windows, next.opens, takes), None);
            let before = next.opens - SignedDuration::from_secs(1);
            prop_assert!(before < now || window_wait(&windows, before, takes).is_some());
        }
    }
}
