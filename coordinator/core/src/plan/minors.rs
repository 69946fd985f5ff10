//! For each Kubernetes minor version, the changes that can break an upgrade to that version. The
//! file `minors.toml` lists these changes and their sources.

use std::sync::LazyLock;

use jiff::civil::Date;
use liftlock_proto::version::KubernetesVersion;
use serde::Deserialize;

static TABLE: LazyLock<Minors> =
    LazyLock::new(|| toml::from_str(include_str!("minors.toml")).unwrap_or_default());

/// The stops of an upgrade from `from` to `to`: the `.0` release of each minor between, and `to`.
pub fn stops(from: KubernetesVersion, to: KubernetesVersion) -> impl Iterator<Item = KubernetesVersion> {
    (from.minor + 1..to.minor).map(move |minor| KubernetesVersion::new(to.major, minor, 0)).chain([to])
}

/// The table of all known Kubernetes minor versions.
pub fn minors() -> &'static Minors {
    &TABLE
}

/// A table of Kubernetes minors, oldest first. If minors.toml cannot be parsed, the table is empty.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Minors {
    #[serde(rename = "minor", default)]
    rows: Vec<Minor>,
}

/// What Liftlock knows about one Kubernetes minor version.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Minor {
    /// The minor version number: 20 for Kubernetes 1.20.
    pub minor: u16,
    /// The day after which the minor gets no more patch releases.
    #[serde(rename = "end-of-life")]
    pub end_of_life: Date,
    /// The information that minors.toml still lacks about this minor; `None` if the entry is
    /// complete.
    pub unread: Option<Incomplete>,
    /// The images that kubeadm uses besides those of Kubernetes itself.
    pub images: Images,
    /// The flags, APIs and other features that were removed in this minor version.
    #[serde(default)]
    pub removed: Vec<Removal>,
    /// The categories of features, such as kubelet flags, from which this minor version removes
    /// nothing. Each entry has a URL as evidence.
    #[serde(default, rename = "nothing-removed")]
    pub nothing_removed: Vec<NothingRemoved>,
    /// Flag values that are valid in the previous minor version but invalid in this one.
    #[serde(default)]
    pub refused: Vec<RefusedValue>,
    /// The new requirements that this minor version places on nodes.
    #[serde(default)]
    pub requires: Vec<Requirement>,
}

/// Marks an entry of minors.toml as incomplete, because it was written before its Kubernetes
/// version was released.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Incomplete {
    /// The last pre-release that the table covers, such as `v1.38.0-beta.0`.
    pub after: String,
    /// Changes that Kubernetes has announced for this minor version, but that no gate checks.
    pub announced: String,
    /// The source of the information in `announced`.
    pub source: String,
}

/// The tags of the images of etcd, `CoreDNS` and `pause`, as kubeadm's source code sets them.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Images {
    /// The tag of etcd's image: `3.4.13-0`
    pub etcd: String,
    /// The `CoreDNS` image tag, such as `1.7.0`.
    pub coredns: String,
    /// The tag of the `pause` image: `3.2`
    pub pause: String,
    /// The file in Kubernetes' source code from which the tags were taken.
    pub source: String,
}

/// A list of features, such as flags or APIs, that a Kubernetes minor version removed.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Removal {
    /// The kind of feature that was removed, such as kubelet flags.
    pub what: Removed,
    /// The names of the removed features. Flags include their dashes, APIs have the form
    /// `group/version/resource`, and kinds have the form `resource.group`.
    pub names: Vec<String>,
    /// Whether an upgrade removes these flags from /var/lib/kubelet/kubeadm-flags.env.
    #[serde(default)]
    pub cleaned_by_kubeadm: bool,
    /// A reference to where the removal is documented.
    pub source: String,
}

/// Lists the categories of features, such as kubelet flags, from which a Kubernetes minor version
/// removes nothing.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NothingRemoved {
    /// The categories in which this minor version removes nothing, for example kubelet flags.
    pub what: Vec<Removed>,
    /// A URL with evidence that this minor version removed no such features. One example is a diff
    /// of two release branches.
    pub source: String,
}

/// A flag that a component still supports, but that accepts fewer values than in earlier versions.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct RefusedValue {
    /// The component that takes the flag, such as `kube-apiserver`.
    pub component: String,
    /// The names of the flags, including the leading dashes: `--insecure-port`.
    pub flags: Vec<String>,
    /// The only values that the flags still accept. If a flag has any other value, the component
    /// does not start.
    pub but: Vec<String>,
    /// A reference to the document that says which values are accepted, such as the URL of a
    /// changelog.
    pub source: String,
}

/// The kinds of features that a minor version of Kubernetes can remove.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Removed {
    /// A removed flag of the kubelet. If the flag is still set, the kubelet exits with "unknown
    /// flag".
    KubeletFlag,
    /// A removed flag of kube-apiserver. If the flag is still set, kube-apiserver exits with
    /// "unknown flag".
    KubeApiserverFlag,
    /// A flag of kube-controller-manager. If the flag is still set after Kubernetes has removed it,
    /// kube-controller-manager exits with "unknown flag".
    KubeControllerManagerFlag,
    /// A flag of kube-scheduler. If the removed flag is still set, kube-scheduler exits with
    /// "unknown flag".
    KubeSchedulerFlag,
    /// A feature gate. If the feature gate is still set after Kubernetes has removed it, the
    /// component exits with "unrecognized feature gate".
    FeatureGate,
    /// An admission plugin. After the plugin is removed from Kubernetes, kube-apiserver exits with
    /// "unknown plugin" if its arguments still name the plugin.
    AdmissionPlugin,
    /// An API group. After the group is removed from Kubernetes, kube-apiserver exits with "unknown
    /// api groups" if `--runtime-config` still names the group.
    ApiGroup,
    /// An API version that the API server no longer serves. Its stored objects can still be read
    /// through a later API version.
    Api,
    /// A resource kind that the API server no longer serves in any API version. Stored objects of
    /// this kind become unreachable.
    Kind,
}

/// Something that a minor version of Kubernetes requires of the nodes.
#[derive(Debug, Deserialize)]
#[serde(tag = "what", rename_all = "kebab-case", rename_all_fields = "kebab-case", deny_unknown_fields)]
pub enum Requirement {
    /// The kubelet needs a feature that only newer releases of containerd have.
    Containerd {
        /// The first containerd release that has the feature: `1.6.0`
        at_least: String,
        /// The required feature, such as `CRI v1`. Older containerd releases do not have it.
        lacks: String,
        /// True if the requirement has been announced, but no release is known to enforce it yet.
        #[serde(default)]
        announced: bool,
        /// Where this requirement is documented.
        source: String,
    },
    /// The kubelet no longer supports Docker directly.
    NoDockershim {
        /// Where this requirement is documented.
        source: String,
    },
    /// Nodes need cgroup v2. On cgroup v1, kubeadm's check `SystemVerification` always fails, and
    /// the kubelet starts only if its configuration allows cgroup v1.
    CgroupV2 {
        /// Where this requirement is documented.
        source: String,
    },
    /// A control plane's kubelet must use the API server on its own node, because API servers of
    /// the previous minor do not understand the kubelet's requests.
    KubeletBehindOwnApiServer {
        /// Where this requirement is documented.
        source: String,
    },
}

impl Minors {
    /// The first and the last minor in the table; `None` if the table is empty.
    pub fn span(&self) -> Option<(u16, u16)> {
        Some((self.rows.first()?.minor, self.rows.last()?.minor))
    }

    /// The newest Kubernetes minor version for which the table has complete information; `None` if
    /// there is none.
    pub fn newest_complete(&self) -> Option<u16> {
        self.rows.iter().rev().find(|row| row.unread.is_none()).map(|row| row.minor)
    }

    /// The facts about one minor, if the table has them.
    pub fn of(&self, minor: u16) -> Option<&Minor> {
        self.rows.iter().find(|row| row.minor == minor)
    }

    /// The first minor version with a requirement for which `what` returns true.
    pub fn first_to_require(&self, what: fn(&Requirement) -> bool) -> Option<u16> {
        self.rows.iter().find(|row| row.requires.iter().any(what)).map(|row| row.minor)
    }

    /// The Kubernetes minor versions after `from`, up to and including `to`.
    pub fn entered(&self, from: u16, to: u16) -> impl Iterator<Item = &Minor> {
        self.rows.iter().filter(move |row| from < row.minor && row.minor <= to)
    }

    /// Returns the removed features in the category `what`, such as kubelet flags. Each feature is
    /// paired with the minor version that removes it. Covers the minor versions after `from`, up to
    /// and including `to`.
    pub fn removed(&self, from: u16, to: u16, what: Removed) -> impl Iterator<Item = (u16, &Removal)> {
        let entered = self.entered(from, to);
        entered
            .flat_map(|row| row.removed.iter().map(move |removal| (row.minor, removal)))
            .filter(move |(_, removal)| removal.what == what)
    }

    /// Finds the first minor version that removes the feature `name`. A feature is, for example, a
    /// flag. Searches the versions after `from`, up to and including `to`. Returns that version and
    /// its [`Removal`] entry for the feature.
    pub fn removal(&self, from: u16, to: u16, what: Removed, name: &str) -> Option<(u16, &Removal)> {
        self.removed(from, to, what).find(|(_, removal)| removal.names.iter().any(|removed| removed == name))
    }
}

impl Minor {
    /// The etcd minor version that kubeadm installs, such as `3.4`. Older minor versions of etcd
    /// cannot read its data.
    pub fn etcd_minor(&self) -> Option<&str> {
        let (second_dot, _) = self.images.etcd.match_indices('.').nth(1)?;
        self.images.etcd.get(..second_dot)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The tests look for missing entries in minors.toml from this minor version on. They compare
    /// each version with the previous and the next one. For example, if 1.32 and 1.34 both remove
    /// kubelet flags, 1.33 also needs an entry about kubelet flags.
    const FIRST_COMPARED: u16 = 31;

    fn read() -> Minors {
        toml::from_str(include_str!("minors.toml")).unwrap()
    }

    // Invariant: PATH-7
    #[test]
    fn version_table_covers_every_kubernetes_minor_version_from_1_19_to_1_38() {
        let minors: Vec<u16> = read().rows.iter().map(|row| row.minor).collect();
        assert_eq!(minors, (19..=38).collect::<Vec<u16>>());
    }

    /// Looks for omissions in the recent entries of minors.toml. For example, if Kubernetes
    /// versions N-1 and N+1 both removed kubelet flags, version N probably did too. So the entry
    /// for N must either list removed kubelet flags or state that there are none.
    #[test]
    fn minors_toml_has_no_forgotten_lists_of_removed_features() {
        let table = read();
        let removes = |minor: &Minor, what| minor.removed.iter().any(|removal| removal.what == what);
        for row in table.rows.iter().filter(|row| row.minor >= FIRST_COMPARED) {
            let neighbours: Vec<&Minor> =
                [row.minor - 1, row.minor + 1].into_iter().filter_map(|minor| table.of(minor)).collect();
            let kinds: BTreeSet<Removed> =
                neighbours.iter().flat_map(|minor| &minor.removed).map(|removal| removal.what).collect();
            let looked = |what| row.nothing_removed.iter().any(|nothing| nothing.what.contains(&what));
            for what in kinds {
                let expected = neighbours.iter().all(|minor| removes(minor, what));
                // An entry may have been written before its Kubernetes minor version was released.
                // Its list of removals may then be incomplete. But the list must still contain the
                // removed feature gates and APIs, because Kubernetes removes those early in a
                // release cycle.
                let may_come = row.unread.is_some() && !matches!(what, Removed::FeatureGate | Removed::Api);
                let there = removes(row, what) || looked(what) || may_come;
                assert!(!expected || there, "1.{} has no entry for removed {what:?}", row.minor);
            }
        }
    }

    #[test]
    fn table_of_minor_versions_does_not_contradict_itself_about_removed_features() {
        for row in read().rows {
            for what in row.nothing_removed.iter().flat_map(|nothing| &nothing.what) {
                assert!(row.removed.iter().all(|removal| removal.what != *what), "1.{}: {what:?}", row.minor);
            }
        }
    }

    // Invariant: PATH-7
    #[test]
    fn every_entry_in_the_table_of_kubernetes_minor_versions_cites_a_source() {
        for row in read().rows {
            let removed = row.removed.iter().map(|removal| &removal.source);
            let required = row.requires.iter().map(|requirement| match requirement {
                Requirement::Containerd { source, .. }
                | Requirement::NoDockershim { source }
                | Requirement::CgroupV2 { source }
                | Requirement::KubeletBehindOwnApiServer { source } => source,
            });
            let refused = row.refused.iter().map(|refused| &refused.source);
            let nothing = row.nothing_removed.iter().map(|nothing| &nothing.source);
            let unread = row.unread.iter().map(|unread| &unread.source);
            for source in removed.chain(required).chain(refused).chain(nothing).chain(unread) {
                assert!(source.starts_with("https://"), "1.{}: {source}", row.minor);
            }
            assert!(row.images.source.contains(&format!("release-1.{}", row.minor)), "1.{}", row.minor);
        }
    }

    #[test]
    fn names_of_removed_features_are_valid_and_unique() {
        let mut seen = BTreeSet::new();
        for row in read().rows {
            for removal in &row.removed {
                for name in &removal.names {
                    let well_formed = match removal.what {
                        Removed::KubeletFlag
                        | Removed::KubeApiserverFlag
                        | Removed::KubeControllerManagerFlag
                        | Removed::KubeSchedulerFlag => name.starts_with("--") && !name.contains('='),
                        Removed::FeatureGate | Removed::AdmissionPlugin => {
                            name.bytes().all(|byte| byte.is_ascii_alphanumeric())
                        }
                        Removed::Api => name.split('/').count() == 3,
                        Removed::ApiGroup | Removed::Kind => name.contains('.') && !name.contains('/'),
                    };
                    assert!(well_formed, "1.{}: {name}", row.minor);
                    // Each name may be listed as removed only once, except for resource kinds. A
                    // kind can be stored in several API versions, and each of these versions can be
                    // dropped by a different release.
                    let news = seen.insert((removal.what, name.clone()));
                    assert!(news || removal.what == Removed::Kind, "{name} is removed twice");
                }
            }
        }
    }

    #[test]
    fn only_kubernetes_1_22_and_1_34_and_1_37_install_a_new_etcd_minor_version() {
        let table = read();
        let etcd = |minor| table.of(minor).and_then(Minor::etcd_minor);
        let changes: Vec<u16> = (20..=38).filter(|&minor| etcd(minor) != etcd(minor - 1)).collect();
        assert_eq!(changes, [22, 34, 37]);
        assert_eq!(etcd(19), Some("3.4"));
    }
}
