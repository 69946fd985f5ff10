//! Reads the nodes from an inventory of Ansible, such as Kubespray's, in INI or YAML.

use std::collections::{BTreeMap, BTreeSet};

use liftlock_identity::scope::NodeRole;
use serde::Deserialize;
use serde_json::Value;

use super::nodes_file::Listed;
use super::ssh::{destination, word};

/// The usual names of the groups. Hosts of other groups, such as etcd's or a bastion, are no nodes.
const CONTROL_PLANES: [&str; 6] =
    ["kube_control_plane", "kube_master", "control_plane", "control_planes", "master", "masters"];
const WORKERS: [&str; 5] = ["kube_node", "worker", "workers", "node", "nodes"];

/// The most hosts in a range such as `w[01:20]`.
const LONGEST_RANGE: u32 = 10_000;

type Variables = BTreeMap<String, Value>;

#[derive(Default)]
struct Inventory {
    hosts: BTreeMap<String, Variables>,
    groups: BTreeMap<String, Group>,
}

#[derive(Default)]
struct Group {
    hosts: BTreeSet<String>,
    children: BTreeSet<String>,
    variables: Variables,
}

type YamlGroups = BTreeMap<String, Option<YamlGroup>>;

#[derive(Default, Deserialize)]
struct YamlGroup {
    hosts: Option<BTreeMap<String, Option<Variables>>>,
    children: Option<YamlGroups>,
    vars: Option<Variables>,
}

pub(super) fn of_yaml(text: &str) -> Result<Vec<Listed>, String> {
    // The parser's own message would quote lines, which may have passwords.
    let groups = serde_saphyr::from_str(text).map_err(|error| match error.location() {
        Some(place) => format!("it is not an inventory in YAML from line {} on", place.line()),
        None => "it is not an inventory in YAML".to_owned(),
    })?;
    let mut inventory = Inventory::default();
    inventory.add_groups(groups)?;
    inventory.nodes()
}

/// `lines` have their numbers.
pub(super) fn of_ini(lines: &[(u32, String)]) -> Result<Vec<Listed>, String> {
    let (mut inventory, mut section) = (Inventory::default(), ("all", ""));
    let variable = |text: &str| {
        let (name, value) = text.split_once('=')?;
        Some((name.trim().to_owned(), value.trim().trim_matches(['"', '\'']).into()))
    };
    for (number, line) in lines.iter().filter(|(_, line)| !line.starts_with(';')) {
        let mut words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
        let first = words.next().unwrap_or_default();
        match (first.strip_prefix('[').and_then(|name| name.strip_suffix(']')), section) {
            (Some(name), _) => section = name.split_once(':').unwrap_or((name, "")),
            (None, (group, "vars")) => inventory.group(group).variables.extend(variable(line)),
            (None, (group, "children")) => drop(inventory.group(group).children.insert(plain(first))),
            (None, (group, _)) => inventory
                .add_hosts(group, first, &words.filter_map(variable).collect())
                .map_err(|why| format!("in line {number}, {why}"))?,
        }
    }
    inventory.nodes()
}

/// Older inventories write `kube-master`.
fn plain(group: &str) -> String {
    group.to_lowercase().replace('-', "_")
}

impl Inventory {
    fn group(&mut self, name: &str) -> &mut Group {
        self.groups.entry(plain(name)).or_default()
    }

    fn add_groups(&mut self, groups: YamlGroups) -> Result<(), String> {
        for (name, group) in groups {
            let YamlGroup { hosts, children, vars } = group.unwrap_or_default();
            for (pattern, variables) in hosts.unwrap_or_default() {
                self.add_hosts(&name, &pattern, &variables.unwrap_or_default())?;
            }
            let children = children.unwrap_or_default();
            self.group(&name).variables.extend(vars.unwrap_or_default());
            self.group(&name).children.extend(children.keys().map(|child| plain(child)));
            self.add_groups(children)?;
        }
        Ok(())
    }

    fn add_hosts(&mut self, group: &str, pattern: &str, variables: &Variables) -> Result<(), String> {
        for host in expanded(pattern)? {
            let (name, port) =
                host.split_once(':').map_or((host.as_str(), None), |(name, port)| (name, Some(port)));
            let own = self.hosts.entry(name.to_owned()).or_default();
            own.extend(
                variables
                    .clone()
                    .into_iter()
                    .chain(port.map(|port| ("ansible_port".to_owned(), port.into()))),
            );
            self.group(group).hosts.insert(name.to_owned());
        }
        Ok(())
    }

    /// The groups of a host, each before its parents. A cycle does no harm.
    fn groups_of(&self, host: &str) -> Vec<&str> {
        let own = self.groups.iter().filter(|(name, group)| *name != "all" && group.hosts.contains(host));
        let (mut found, mut next): (Vec<&str>, _) = (own.map(|(name, _)| name.as_str()).collect(), 0);
        while let Some(&child) = found.get(next) {
            for (name, _) in
                self.groups.iter().filter(|(name, group)| *name != "all" && group.children.contains(child))
            {
                if !found.contains(&name.as_str()) {
                    found.push(name);
                }
            }
            next += 1;
        }
        found.push("all");
        found
    }

    fn nodes(&self) -> Result<Vec<Listed>, String> {
        let node = |(name, own): (&String, &Variables)| {
            self.node(name, own).map_err(|why| format!("for {name}, {why}"))
        };
        let nodes: Vec<_> =
            self.hosts.iter().filter_map(|host| node(host).transpose()).collect::<Result<_, _>>()?;
        if nodes.is_empty() {
            return Err("no host is in a group such as kube_control_plane or kube_node".to_owned());
        }
        Ok(nodes)
    }

    fn node(&self, name: &str, own: &Variables) -> Result<Option<Listed>, String> {
        let groups = self.groups_of(name);
        let is_in = |names: &[&str]| groups.iter().any(|group| names.contains(group));
        let role = match (is_in(&CONTROL_PLANES), is_in(&WORKERS)) {
            (true, _) => NodeRole::ControlPlane,
            (false, true) => NodeRole::Worker,
            (false, false) => return Ok(None),
        };
        let get = |keys: &[&str]| {
            let inherited = groups.iter().filter_map(|group| Some(&self.groups.get(*group)?.variables));
            let value = [own]
                .into_iter()
                .chain(inherited)
                .find_map(|all| keys.iter().find_map(|key| all.get(*key)))?;
            Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
        };
        let user = get(&["ansible_user", "ansible_ssh_user"]).map_or_default(|user| user + "@");
        let address = get(&["ansible_host", "ansible_ssh_host"]).unwrap_or_else(|| name.to_owned());
        let host = match get(&["ansible_port", "ansible_ssh_port"]) {
            Some(port) if address.contains(':') => format!("{user}[{address}]:{port}"),
            Some(port) => format!("{user}{address}:{port}"),
            None => user + &address,
        };
        // Kubespray's `ip` is the address that the other nodes use.
        let internal = get(&["ip"]).and_then(|address| word(&address).ok());
        Ok(Some(Listed { host: Some(destination(&host)?), internal, ..Listed::new(name, role)? }))
    }
}

/// The hosts for which a pattern such as `w[01:20].example` stands.
fn expanded(pattern: &str) -> Result<Vec<String>, String> {
    let range = || {
        let (start, rest) = pattern.split_once('[')?;
        let (range, end) = rest.split_once(']')?;
        let (first, last) = range.split_once(':')?;
        Some((start, first.len(), first.parse::<u32>().ok()?, last.parse::<u32>().ok()?, end))
    };
    let Some((start, width, first, last, end)) = range() else {
        let why = || format!("{pattern} is not a range of numbers such as w[01:20]");
        return if pattern.contains('[') { Err(why()) } else { Ok(vec![pattern.to_owned()]) };
    };
    if last.saturating_sub(first) >= LONGEST_RANGE {
        return Err(format!("{pattern} has more than {LONGEST_RANGE} hosts"));
    }
    Ok((first..=last).map(|number| format!("{start}{number:0width$}{end}")).collect())
}
