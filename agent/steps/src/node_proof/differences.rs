//! Says how the kernel's state has changed, the likeliest causes of a broken network first.

use std::collections::{BTreeMap, BTreeSet};

use liftlock_agent_host::probe::KernelState;

/// The kinds of things that differ, each with one line for each difference.
pub(super) fn between(before: &KernelState, now: &KernelState) -> Vec<(&'static str, Vec<String>)> {
    let mut kinds = vec![
        ("kernel settings", lines(&before.settings, &now.settings)),
        ("modules", lines(&before.modules, &now.modules)),
        ("mounts", lines(&before.mounts, &now.mounts)),
    ];
    kinds.retain(|(_, lines)| !lines.is_empty());
    kinds
}

fn lines(before: &BTreeMap<String, String>, now: &BTreeMap<String, String>) -> Vec<String> {
    let names: BTreeSet<&String> = before.keys().chain(now.keys()).collect();
    let mut names: Vec<_> = names.into_iter().filter(|name| before.get(*name) != now.get(*name)).collect();
    // A new kernel brings many settings, and one general setting changes those of each interface.
    names.sort_by_key(|name| {
        (!before.contains_key(*name), !name.starts_with("net."), name.matches('.').count())
    });
    let value =
        |of: &BTreeMap<String, String>, name: &str| of.get(name).map_or("absent", String::as_str).to_owned();
    names
        .into_iter()
        .map(|name| format!("{name} was {} and is {}", value(before, name), value(now, name)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn general_network_settings_come_first_and_new_ones_last() {
        let state = |settings: &[(&str, &str)]| KernelState {
            settings: settings
                .iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect(),
            ..KernelState::default()
        };
        let before =
            state(&[("fs.a", "1"), ("net.ipv4.conf.all.b", "1"), ("net.ipv4.c", "1"), ("vm.d", "1")]);
        let now = state(&[("net.a", "1"), ("net.ipv4.conf.all.b", "0"), ("net.ipv4.c", "0"), ("vm.d", "1")]);
        let expected = [
            "net.ipv4.c was 1 and is 0",
            "net.ipv4.conf.all.b was 1 and is 0",
            "fs.a was 1 and is absent",
            "net.a was absent and is 1",
        ];
        assert_eq!(between(&before, &now), [("kernel settings", expected.map(str::to_owned).to_vec())]);
        assert_eq!(between(&now, &now), []);
    }
}
