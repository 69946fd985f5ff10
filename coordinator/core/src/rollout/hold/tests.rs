use liftlock_proto::plan::Plan;

use super::*;
use crate::fixtures::{plan, planned};
use crate::rollout::window::{Day, Window};

fn path() -> Path {
    let nodes = [("cp1", Role::FirstControlPlane), ("w1", Role::Worker), ("w2", Role::Worker)];
    let nodes = nodes.map(|(name, role)| planned(name, role, Vec::new())).to_vec();
    let policy = Policy { drain_timeout_seconds: 900, ..Policy::default() };
    Path { first: Plan { policy, ..plan(nodes) }, onward: Vec::new() }
}

/// A maintenance window on Saturdays, in Berlin's time zone.
fn saturdays(from: &str, to: &str) -> Conduct {
    let time = |text: &str| text.to_owned().try_into().unwrap();
    let time_zone = "Europe/Berlin".to_owned().try_into().unwrap();
    let window = Window { days: vec![Day::Sat], from: time(from), to: time(to), time_zone };
    Conduct { windows: vec![window], ..Conduct::default() }
}

/// The current time in these tests. The day is a Friday.
fn now() -> Timestamp {
    "2026-11-27T12:00:00Z".parse().unwrap()
}

fn expected(path: &Path) -> Expected {
    Expected::of(&path.first.policy, std::iter::empty::<&Rollout>())
}

#[test]
fn plan_is_refused_if_every_maintenance_window_is_too_short() {
    let path = path();
    let refused = |conduct: &Conduct| refusals(&path, conduct, now(), &expected(&path));
    assert_eq!(refused(&Conduct::default()), []);
    assert_eq!(refused(&saturdays("22:00", "22:45")), []);
    let found = refused(&saturdays("22:00", "22:44"));
    assert_eq!(found.len(), 2, "one refusal for each role: {found:?}");
    for part in [
        "first-control-plane node (about 45 min)",
        "Liftlock has not timed such an upgrade yet",
        "opens Sat 2026-11-28 22:00 Europe/Berlin and lasts 44 min",
        "Set a longer window",
    ] {
        assert!(found[0].message.contains(part), "{part}: {}", found[0].message);
    }
    assert!(found.iter().all(|refusal| refusal.rule == "window-too-short" && !refusal.acceptable));
}

#[test]
fn time_estimate_gives_the_number_of_maintenance_windows_and_the_end_time() {
    let path = path();
    let fit = |conduct: &Conduct| estimate_schedule(&path, conduct, now(), &expected(&path));
    assert_eq!(fit(&Conduct::default()), None);
    assert_eq!(fit(&saturdays("22:00", "22:30")), None);
    let estimate = fit(&saturdays("22:00", "00:15")).unwrap();
    let expected = "the upgrade can start on Sat 2026-11-28 22:00 Europe/Berlin. It fits into one \
                    maintenance window and would end around Sun 2026-11-29 00:15 Europe/Berlin";
    assert_eq!(estimate, expected);
    let estimate = fit(&saturdays("22:00", "23:59")).unwrap();
    assert!(
        estimate.contains("takes 2 maintenance windows") && estimate.contains("Sat 2026-12-05 22:45"),
        "{estimate}"
    );
    let estimate = fit(&saturdays("12:00", "12:00").also(Day::Fri)).unwrap();
    assert!(estimate.starts_with("the upgrade can start now. It fits into one"), "{estimate}");
}

impl Conduct {
    fn also(mut self, day: Day) -> Self {
        self.windows.iter_mut().for_each(|window| window.days.push(day));
        self
    }
}
