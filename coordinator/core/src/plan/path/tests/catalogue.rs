//! Tests how the catalogue of approved versions affects upgrade paths.

use super::*;

/// Makes a catalogue from entries such as `"v1.20.2"`, `"v1.20.2 required"` and `"v1.20.2 bad"`.
fn catalogue(entries: &[&str]) -> Catalogue {
    let entry = |entry: &&str| match entry.split_once(' ') {
        Some((version, "bad")) => {
            format!("[[known-bad]]\nversion = \"{version}\"\nwhy = \"it loses pods.\"\n")
        }
        Some((version, _)) => format!("[[approved]]\nversion = \"{version}\"\nrequired-stop = true\n"),
        None => format!("[[approved]]\nversion = \"{entry}\"\n"),
    };
    Catalogue::parse(&entries.iter().map(entry).collect::<String>()).unwrap()
}

fn stops(
    report: &ClusterReport,
    target: KubernetesVersion,
    policy: &Policy,
    entries: &[&str],
) -> Vec<KubernetesVersion> {
    let path = make_path(report, target, policy, &catalogue(entries)).unwrap();
    path.plans().map(|plan| plan.to_version).collect()
}

fn refused(
    report: &ClusterReport,
    target: KubernetesVersion,
    entries: &[&str],
) -> Vec<(&'static str, String)> {
    let refusals = make_path(report, target, &Policy::default(), &catalogue(entries)).unwrap_err();
    assert!(refusals.iter().all(|refusal| !refusal.acceptable), "{refusals:?}");
    refusals.into_iter().map(|refusal| (refusal.rule, refusal.message)).collect()
}

#[test]
fn intermediate_stop_uses_the_newest_release_that_is_both_approved_and_available() {
    let mut report = report(3, 2, minor(19, 7));
    let stops =
        |report: &ClusterReport, entries: &[&str]| stops(report, minor(21, 2), &Policy::default(), entries);
    assert_eq!(stops(&report, &["v1.20.2", "v1.20.7", "v1.20.9", "v1.21.2"]), [minor(20, 7), minor(21, 2)]);
    assert_eq!(stops(&report, &["v1.20.2", "v1.20.7 bad", "v1.21.2"]), [minor(20, 2), minor(21, 2)]);
    assert_eq!(stops(&report, &["v1.20.2", "v1.21.2"]), [minor(20, 2), minor(21, 2)]);
    report.agent_mut("w2").offered.retain(|version| *version != minor(20, 7));
    assert_eq!(stops(&report, &["v1.20.2", "v1.20.7", "v1.21.2"]), [minor(20, 2), minor(21, 2)]);
}

#[test]
fn upgrade_path_includes_the_versions_that_the_catalogue_marks_as_required() {
    let report = report(3, 2, minor(19, 2));
    let stops = |target, entries: &[&str]| stops(&report, target, &Policy::default(), entries);
    let inside = stops(minor(20, 7), &["v1.19.7 required", "v1.20.2 required", "v1.20.7"]);
    assert_eq!(inside, [minor(19, 7), minor(20, 2), minor(20, 7)]);
    let on_the_way = stops(minor(21, 2), &["v1.20.2 required", "v1.20.7", "v1.21.2", "v1.21.7 required"]);
    assert_eq!(on_the_way, [minor(20, 2), minor(21, 2)]);
    assert_eq!(stops(minor(19, 7), &["v1.19.2 required", "v1.19.7 required"]), [minor(19, 7)]);
}

#[test]
fn error_for_an_unapproved_version_lists_the_nearest_approved_versions() {
    let report = report(3, 2, minor(19, 2));
    let on_it = ["v1.19.2", "v1.19.7", "v1.20.2 bad", "v1.20.7"];
    let bad = refused(&report, minor(20, 2), &on_it);
    let why = "the version catalogue lists v1.20.2 as bad. Cause: it loses pods. Hint: Use an approved \
         version. The nearest are v1.19.7 and v1.20.7";
    assert_eq!(bad, [("known-bad", why.to_owned())]);
    let off = refused(&report, minor(20, 7), &on_it[..3]);
    let why = "v1.20.7 is not approved in the version catalogue. Hint: Use an approved version. The \
         nearest is v1.19.7";
    assert_eq!(off, [("off-catalogue", why.to_owned())]);
    let none = refused(&report, minor(20, 7), &["v1.19.2"]);
    let why = "v1.20.7 is not approved in the version catalogue. Note: The catalogue approves no version \
         newer than v1.19.2";
    assert_eq!(none, [("off-catalogue", why.to_owned())]);
    let unseen = ClusterReport::default();
    assert_eq!(
        refused(&unseen, minor(20, 7), &[])[0].1,
        "v1.20.7 is not approved in the version catalogue. Note: The catalogue approves no version at all"
    );
}

// Invariant: PATH-5
#[test]
fn unapproved_version_is_refused_even_if_the_operator_accepts_the_gate() {
    let report = report(3, 2, minor(19, 2));
    for (rule, on_it) in [("known-bad", "v1.20.2 bad"), ("off-catalogue", "v1.20.7")] {
        let policy = accepting(&[rule]);
        let refusals = make_path(&report, minor(20, 2), &policy, &catalogue(&[on_it])).unwrap_err();
        let rules: Vec<&str> = refusals.iter().map(|refusal| refusal.rule).collect();
        assert_eq!(rules, ["unknown-consent", rule]);
    }
}

#[test]
fn upgrade_is_refused_if_an_intermediate_minor_version_has_no_approved_release() {
    let report = report(3, 2, minor(19, 7));
    let none = refused(&report, minor(21, 2), &["v1.20.7 bad", "v1.21.2"]);
    assert_eq!((none.len(), none[0].0), (1, "off-catalogue"), "{none:?}");
    for part in [
        "the upgrade to v1.21.2 must go through v1.20",
        "(v1.20.2, v1.20.7) are not approved in the version catalogue",
        "Add one of these v1.20 releases to the catalogue",
    ] {
        assert!(none[0].1.contains(part), "{part}: {none:?}");
    }
    let another = refused(&report, minor(21, 2), &["v1.20.4", "v1.20.5", "v1.21.2"]);
    assert!(
        another[0]
            .1
            .contains("On every node, add a repository that offers an approved release (v1.20.4, v1.20.5)"),
        "{another:?}"
    );
    let gates = gates_on_the_way(&report, minor(21, 2), &Policy::default(), &catalogue(&["v1.21.2"]));
    let (_, verdict, messages) = gates.into_iter().find(|(gate, ..)| gate.name == "off-catalogue").unwrap();
    assert_eq!((verdict, messages.len()), (Verdict::Refused, 1));
}

#[test]
fn upgrade_is_refused_if_the_packages_for_a_required_stop_are_not_available() {
    let report = report(3, 2, minor(19, 7));
    let refusals = refused(&report, minor(21, 2), &["v1.20.7", "v1.21.1 required", "v1.21.2"]);
    assert_eq!((refusals.len(), refusals[0].0), (1, "version-not-offered"), "{refusals:?}");
    assert!(
        refusals[0].1.starts_with("at stop 2 of 3 (v1.21.1): cp1's package repositories"),
        "{refusals:?}"
    );
}

// Invariant: PATH-5
#[test]
fn intermediate_version_is_refused_if_the_catalogue_no_longer_allows_it() {
    let report = report(3, 2, minor(19, 7));
    let planned = |entries: &[&str]| {
        let stop =
            make_stop(&report, minor(20, 7), Some(minor(21, 2)), &Policy::default(), &catalogue(entries));
        stop.map(|plan| plan.to_version).map_err(|refusals| {
            let [refusal] = refusals.as_slice() else { panic!("{refusals:?}") };
            (refusal.rule, refusal.message.clone())
        })
    };
    assert_eq!(planned(&["v1.20.7"]), Ok(minor(20, 7)));
    assert_eq!(planned(&["v1.20.7 bad"]).unwrap_err().0, "known-bad");
    assert_eq!(planned(&["v1.20.2"]).unwrap_err().0, "off-catalogue");
    let (rule, message) = planned(&["v1.20.2 required", "v1.20.7"]).unwrap_err();
    assert!(
        rule == "required-stop" && message.contains("from v1.19.7 to v1.20.7 must not skip v1.20.2"),
        "{message}"
    );
}

#[test]
fn workers_are_upgraded_at_every_required_stop_of_a_path() {
    let on_it = ["v1.29.7 required", "v1.30.2 required", "v1.31.2"];
    let path = make_path(&report(3, 2, minor(29, 7)), minor(31, 2), &skipping(), &catalogue(&on_it)).unwrap();
    assert_eq!(raised_at(&path), [["cp1", "cp2", "cp3", "w1", "w2"]; 2]);

    let mut mixed = report(3, 2, minor(29, 7));
    mixed.object_mut("w2").kubelet_version = Some(minor(29, 2));
    let ended_first = make_path(&mixed, minor(31, 2), &skipping(), &catalogue(&on_it)).unwrap();
    assert_eq!(raised_at(&ended_first)[0], ["w2"]);
    assert_eq!(ended_first.first.to_version, minor(29, 7));
}

#[test]
fn catalogue_is_ignored_if_the_cluster_already_runs_the_target_version() {
    let report = report(3, 2, minor(19, 7));
    for entries in [&["v1.19.7 bad"][..], &["v1.20.2"]] {
        assert_eq!(refused(&report, minor(19, 7), entries)[0].0, "nothing-to-do");
    }
}

/// Generates random catalogues. A catalogue approves about two thirds of the releases, and marks
/// some of the approved releases as required stops.
fn entries() -> impl Strategy<Value = Vec<String>> {
    let suffix = prop::sample::select(vec!["", "", "", " required", " bad", "absent"]);
    prop::collection::vec(suffix, everything().len()).prop_map(|suffixes| {
        let present = everything().into_iter().zip(suffixes).filter(|(_, suffix)| *suffix != "absent");
        present.map(|(version, suffix)| format!("{version}{suffix}")).collect()
    })
}

proptest! {
    // Invariant: PATH-5
    /// Every stop is an approved version, and the path includes every required stop.
    #[test]
    fn path_always_obeys_the_catalogue_of_approved_versions(
        from in 19_u16..33, distance in 0_u16..4, patch in prop::sample::select(vec![2_u16, 7]),
        skips in any::<bool>(), entries in entries(),
    ) {
        let (mut now, target) = (report(3, 2, minor(from, 2)), minor(from + distance, patch));
        let entries: Vec<&str> = entries.iter().map(String::as_str).collect();
        let catalogue = catalogue(&entries);
        let policy = Policy { workers_skip_stops: skips, ..Policy::default() };
        let approved = |minor: u16| everything().into_iter().any(|v| v.minor == minor && catalogue.allows(v));
        let possible = catalogue.allows(target) && (from + 1..target.minor).all(approved) && target != minor(from, 2);
        let path = make_path(&now, target, &policy, &catalogue);
        prop_assert_eq!(path.is_ok(), possible, "{:?}", path);
        let Ok(path) = path else { return Ok(()) };
        let stops: Vec<KubernetesVersion> = path.plans().map(|plan| plan.to_version).collect();
        prop_assert!(stops.is_sorted() && stops.iter().all(|stop| catalogue.allows(*stop)), "{:?}", stops);
        for required in catalogue.required_between(minor(from, 2), target) {
            prop_assert!(stops.contains(&required), "{} is not in {:?}", required, stops);
        }
        for (planned, after) in path.plans().zip(stops.iter().skip(1).map(|stop| Some(*stop)).chain([None])) {
            let then = make_stop(&now, planned.to_version, after, &policy, &catalogue).unwrap();
            prop_assert_eq!(&then, planned);
            let raised: BTreeSet<&NodeName> = planned.nodes.iter().map(|node| &node.name).collect();
            let spared: BTreeSet<NodeName> =
                now.nodes.keys().filter(|name| !raised.contains(name)).cloned().collect();
            prop_assert!(spared.is_empty() || !catalogue.requires(planned.to_version));
            raise(&mut now, planned.to_version, &spared);
        }
    }
}
