use super::Support::{Broken, Supported, Unspecified, Untested};
use super::*;

const FILE: &str = r#"
[[add-on]]
name = "Shop Keeper"
images = ["shop/controller", "shop/shopkeeper"]
charts = ["shop"]
source = "https://shop.example/versions"
date = 2026-08-01
releases = { "1.1" = "1.30-1.31", "1.1.4" = "1.30-1.32", "1.2" = "1.31-1.34", "2.0" = "1.35-" }
broken = [{ before = "1.2.3", kubernetes = "1.34", why = "it crashes", source = "https://shop.example/7" }]
"#;

fn with_image(image: &str) -> InstalledWorkload {
    InstalledWorkload { images: vec![image.to_owned()], ..InstalledWorkload::default() }
}

fn judged(workloads: &[InstalledWorkload], from: u16, stops: &[u16]) -> Vec<AddOn> {
    add_ons(&Table::default().with(FILE.as_bytes()).unwrap(), workloads, from, stops)
}

#[test]
fn built_in_table_has_sources_and_finds_each_add_on_alone() {
    let table: Table = toml::from_str(include_str!("add-ons.toml")).unwrap();
    assert!(table.add_ons.len() >= 20);
    for entry in &table.add_ons {
        assert!(entry.source.starts_with("https://") && !entry.releases.is_empty(), "{}", entry.name);
        for image in &entry.images {
            let found = add_ons(&table, &[with_image(&format!("mirror:5000/{image}:1.0"))], 33, &[34]);
            assert_eq!(found.iter().map(|one| &one.name).collect::<Vec<_>>(), [&entry.name]);
        }
    }
}

#[test]
fn image_is_recognised_behind_a_mirror() {
    for (image, count) in [
        ("shop/controller:v1.2.0", 1),
        ("mirror:5000/cache/shop/controller:1.2.0-alpine@sha256:ab", 1),
        ("mirror/mirrored-shop-controller:1.2", 1),
        ("mirror/tools/shopkeeper:1.2.0", 1),
        ("mirror/tools/controller:1.2.0", 0),
        ("workshop/controller:1.2.0", 0),
        ("shop/controller-tests:1.2.0", 0),
    ] {
        let found = judged(&[with_image(image)], 31, &[32]);
        assert_eq!(found.len(), count, "{image}");
        assert!(found.iter().all(|one| one.stops[0].support == Supported), "{image}");
    }
}

#[test]
fn labels_of_a_chart_count_only_if_no_tag_is_a_release() {
    let version = |image: &str, chart: &str| {
        let (chart, app_version) = (chart.to_owned(), "1.1.0".to_owned());
        judged(&[InstalledWorkload { chart, app_version, ..with_image(image) }], 31, &[32])
            .pop()
            .map(|one| one.version)
    };
    assert_eq!(version("shop/controller:1.2.0", "shop-7.0.0").unwrap(), "1.2.0");
    assert_eq!(version("shop/controller@sha256:ab", "shop-7.0.0").unwrap(), "1.1.0");
    assert_eq!(version("own:1", "shop-v7.0.0").unwrap(), "1.1.0");
    assert_eq!(version("own:1", "shop-window-7.0.0"), None);
}

#[test]
fn each_stop_has_its_support_and_the_first_release_that_has_it() {
    let stops = |tag: &str| {
        let found =
            judged(&[with_image(&format!("shop/controller:{tag}"))], 30, &[31, 32, 33, 34, 35]).remove(0);
        found
            .stops
            .into_iter()
            .map(|stop| (stop.support, stop.first_release.unwrap_or_default()))
            .collect::<Vec<_>>()
    };
    let expected =
        [(Supported, ""), (Untested, "1.1.4"), (Untested, "1.2"), (Broken, "1.2.3"), (Broken, "2.0")];
    assert_eq!(stops("1.1.3"), expected.map(|(support, first)| (support, first.to_owned())));
    for unknown in ["1.3.0", "2.1.0", "latest", ""] {
        assert!(stops(unknown).iter().all(|(support, _)| *support == Unspecified), "{unknown}");
    }
}

#[test]
fn only_the_upgrade_that_breaks_an_add_on_is_blamed() {
    for (tag, from, to, breaks) in [
        ("1.2.2", 33, 34, true),
        ("1.2.3", 33, 34, false),
        ("1.2.2", 32, 33, false),
        ("1.2.2", 34, 34, false),
    ] {
        let found = judged(&[with_image(&format!("shop/controller:{tag}"))], from, &[to]).remove(0);
        assert_eq!(found.breakage.is_some(), breaks, "{tag} from 1.{from} to 1.{to}");
    }
}

#[test]
fn operators_file_replaces_entries_and_may_be_saved_on_windows() {
    let file = format!("\u{feff}{}", FILE.replace("Shop Keeper", "CALICO").replace('\n', "\r\n"));
    let table = Table::built_in().with(file.as_bytes()).unwrap();
    assert_eq!(table.add_ons.len(), Table::built_in().add_ons.len());
    assert_eq!(add_ons(&table, &[with_image("calico/node:v3.30.0")], 33, &[34]), []);
}

#[test]
fn operators_file_may_name_an_image_with_its_registry_and_tag() {
    let file = FILE.replace("shop/controller", "registry.example/shop/controller:v1");
    let table = Table::built_in().with(file.as_bytes()).unwrap();
    assert_eq!(add_ons(&table, &[with_image("shop/controller:v1.2.0")], 31, &[32]).len(), 1);
}

#[test]
fn mistakes_in_an_operators_file_are_named() {
    for (right, wrong, why) in [
        ("1.30-1.31", "1.31-1.30", "ends before it begins"),
        ("1.35-", "35-", "not a minor version"),
        ("\"2.0\"", "\"two\"", "not a release"),
        ("charts", "chart", "unknown field"),
    ] {
        let error = Table::default().with(FILE.replace(right, wrong).as_bytes()).unwrap_err();
        assert!(error.contains(why), "{error}");
    }
}
