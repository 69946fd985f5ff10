//! Parses the output of apt, dpkg, rpm and kubeadm. Each format was recorded on a real node; see
//! tests/fixtures/real.

use std::collections::{BTreeMap, BTreeSet};

use camino::Utf8PathBuf;
use liftlock_agent_host::{HostError, HostResult};
use liftlock_agent_node::packages::checksum::Checksum;
use liftlock_proto::packages::PackageFormat;
use liftlock_proto::version::KubernetesVersion;
use serde_json::Value;

use super::build_order::compare;

/// The names and versions of packages.
pub(super) type Rows = Vec<(String, String)>;

/// A package in the output of `apt-get download --print-uris`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PackageFile {
    /// The path of the package file, if the package's repository is a local folder on the node.
    pub(super) local: Option<Utf8PathBuf>,
    /// The file name in apt's archive folder.
    pub(super) name: String,
    pub(super) checksum: Checksum,
}

/// The lines that are not blank, trimmed.
pub(super) fn lines(text: &str) -> Vec<String> {
    text.lines().map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned).collect()
}

/// Package → version, from the output of `dpkg-query` in the format
/// `${Package}\t${Version}\t${db:Status-Abbrev}`. Leaves out packages that are not completely
/// installed (unpacked, half configured, only configuration files left).
pub(super) fn installed(text: &str) -> BTreeMap<String, String> {
    let whole = |line: &str| {
        let mut fields = line.split('\t');
        let (package, version, status) = (fields.next()?, fields.next()?, fields.next()?);
        // The second letter of `status` is the package's state (`i` means installed). The third
        // letter is an error flag.
        let mut letters = status.chars().skip(1);
        let sound = letters.next() == Some('i') && letters.next().is_none_or(|error| error == ' ');
        sound.then(|| (package.to_owned(), version.to_owned()))
    };
    text.lines().filter_map(whole).collect()
}

/// Like [`installed`], but leaves out only the packages that dpkg has removed or never had.
pub(super) fn present(text: &str) -> BTreeMap<String, String> {
    let row = |(package, rest): (&str, &str)| {
        let (version, status) = rest.split_once('\t')?;
        (!status.contains(['n', 'c'])).then(|| (package.to_owned(), version.to_owned()))
    };
    rows(text).filter_map(row).collect()
}

/// The name and version in each row of `rpm --query --all` or `dnf repoquery`. dnf 4 prints an
/// empty line after each row.
pub(super) fn rows(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().filter_map(|line| line.trim_end().split_once('\t'))
}

/// The versions of each package in the output of `rpm --query --all`.
fn by_name(text: &str) -> BTreeMap<&str, Vec<&str>> {
    let mut installed: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, version) in rows(text) {
        installed.entry(name).or_default().push(version);
    }
    installed
}

/// Maps each installed package to its version. Leaves out packages that are installed in several
/// versions.
pub(super) fn installed_once(text: &str) -> BTreeMap<String, String> {
    let once = by_name(text).into_iter().filter_map(|(name, versions)| match versions.as_slice() {
        [version] => Some((name.to_owned(), (*version).to_owned())),
        _ => None,
    });
    once.collect()
}

/// Maps each package of rpm to its version. An interrupted upgrade leaves two, of which the older counts.
pub(super) fn oldest_installed(text: &str) -> BTreeMap<String, String> {
    let oldest = by_name(text).into_iter().filter_map(|(name, versions)| {
        let version = versions.into_iter().min_by(|one, other| compare(PackageFormat::Rpm, one, other))?;
        Some((name.to_owned(), version.to_owned()))
    });
    oldest.collect()
}

/// Finds Kubernetes packages that are installed in several versions. Returns their older versions,
/// in the form `kubeadm-1.30.4-150500.1.1`. The newest version of each package is left out.
pub(super) fn older_of_two(text: &str) -> Vec<String> {
    let mut older = Vec::new();
    for (name, mut versions) in by_name(text) {
        versions.retain(|version| upstream(version).is_some());
        versions.sort_by(|one, other| compare(PackageFormat::Rpm, one, other));
        versions.pop();
        older.extend(versions.into_iter().map(|version| format!("{name}-{version}")));
    }
    older
}

/// The Kubernetes versions for which all of `packages` are available, oldest first.
pub(super) fn offered_by_all(rows: &[(String, String)], packages: &[&str]) -> Vec<KubernetesVersion> {
    in_all(rows.iter().filter_map(|(name, version)| Some((name.as_str(), upstream(version)?))), packages)
}

/// The Kubernetes versions for which all of `packages` are available, oldest first.
pub(super) fn in_all<'a>(
    offers: impl Iterator<Item = (&'a str, KubernetesVersion)>,
    packages: &[&str],
) -> Vec<KubernetesVersion> {
    let mut versions: BTreeMap<&str, BTreeSet<KubernetesVersion>> = BTreeMap::new();
    for (package, version) in offers {
        versions.entry(package).or_default().insert(version);
    }
    let of = |package: &&str| versions.remove(*package).unwrap_or_default();
    packages.iter().map(of).reduce(|all, one| &all & &one).unwrap_or_default().into_iter().collect()
}

/// `gitVersion` in the output of `kubectl version --client --output=json`.
pub(super) fn kubectl_version(text: &str) -> HostResult<KubernetesVersion> {
    let malformed = |why: String| HostError::Malformed {
        what: "cannot parse the version that kubectl reports".to_owned(),
        why,
    };
    let json: Value = serde_json::from_str(text).map_err(|error| malformed(error.to_string()))?;
    let version = json.pointer("/clientVersion/gitVersion").and_then(Value::as_str).unwrap_or_default();
    version.parse().map_err(|error| malformed(format!("{error}")))
}

/// Reads the output of `apt-cache madison`. Returns each Kubernetes version for which all of
/// `packages` are available, oldest first.
pub(super) fn offered(text: &str, packages: &[&str]) -> Vec<KubernetesVersion> {
    let rows = text.lines().filter_map(|line| {
        let mut fields = line.split('|').map(str::trim);
        Some((fields.next()?, upstream(fields.next()?)?))
    });
    in_all(rows, packages)
}

/// Extracts the Kubernetes version from a package version such as `1.20.2-00` or `1.30.4-1.1`.
/// Returns `None` for a pre-release such as `1.31.0~rc.1-1`, because Liftlock does not upgrade to
/// pre-releases.
fn upstream(package_version: &str) -> Option<KubernetesVersion> {
    let (version, _revision) = package_version.rsplit_once('-')?;
    version.parse().ok()
}

/// The Kubernetes version in a package's version: `v1.31.2` for `1.31.2-1.1`, `0:1.31.2-1.1` or
/// `1.31.2`.
pub(super) fn kubernetes_version(version: &str) -> Option<KubernetesVersion> {
    let upstream = version.split_once(':').map_or(version, |(_, rest)| rest);
    upstream.split('-').next()?.parse().ok()
}

/// Parses the output of `apt-get download --print-uris`, which is one line: `'URI' NAME SIZE
/// ALGORITHM:DIGITS`. The line contains the strongest checksum that the repository lists.
pub(super) fn package_file(text: &str) -> HostResult<PackageFile> {
    let malformed = |why: String| HostError::Malformed {
        what: "cannot use the output of `apt-get download --print-uris`".to_owned(),
        why,
    };
    let read = |line: &str| {
        let (uri, rest) = line.strip_prefix('\'')?.split_once("' ")?;
        let mut fields = rest.split(' ');
        let (name, _size, sum) = (fields.next()?, fields.next()?, fields.next()?);
        // apt prints the path without percent encoding.
        let local = uri.strip_prefix("file:").map(Utf8PathBuf::from);
        let plain = !name.is_empty() && !name.contains('/');
        plain.then(|| (local, name.to_owned(), sum.to_owned()))
    };
    let (local, name, sum) = text.lines().find_map(read).ok_or_else(|| {
        malformed(format!("it contains no package with a checksum. The output was {text:?}"))
    })?;
    let checksum = Checksum::from_apt(&sum).ok_or_else(|| {
        malformed(format!(
            "the repository's only checksum for {name} is {sum}, and apt does not trust this kind of \
             checksum. Hint: Add SHA256 or SHA512 to the repository's index"
        ))
    })?;
    Ok(PackageFile { local, name, checksum })
}

/// Parses `v1.20.2` (kubeadm) or `Kubernetes v1.20.2` (kubelet).
pub(super) fn binary_version(program: &str, text: &str) -> HostResult<KubernetesVersion> {
    let text = text.trim();
    text.strip_prefix("Kubernetes ").unwrap_or(text).parse().map_err(|error| HostError::Malformed {
        what: format!("cannot parse the version that {program} reports"),
        why: format!("{error}"),
    })
}

#[cfg(test)]
mod tests {
    use liftlock_testing::recorded;
    use proptest::prelude::*;

    use super::*;
    use crate::packages::dnf;

    const PACKAGES: [&str; 3] = ["kubeadm", "kubelet", "kubectl"];

    fn version(text: &str) -> KubernetesVersion {
        text.parse().unwrap()
    }

    /// Only a package that dpkg has completely installed counts as installed. A hold on the package
    /// makes no difference.
    #[test]
    fn half_installed_packages_do_not_count_as_installed() {
        let expected = PACKAGES.map(|package| (package.to_owned(), "1.19.7-00".to_owned()));
        assert_eq!(installed(recorded!("dpkg/query")), expected.into());
        let text = "kubeadm\t1.20.2-00\tiU \nkubelet\t1.20.2-00\tiF \nkubectl\t1.20.2-00\tii \n\
                    kubernetes-cni\t0.8.7-00\trc \nx\t1\tiiR\ny\t\tun \n";
        assert_eq!(installed(text).into_keys().collect::<Vec<_>>(), ["kubectl"]);
    }

    #[test]
    fn kubernetes_version_is_offered_only_if_all_its_packages_are_available() {
        let by_dnf = |text: &str| offered_by_all(&dnf::rows(Ok(text.to_owned())).unwrap(), &PACKAGES);
        let text = " kubeadm | 1.30.4-1.1 | https://x Packages\n kubeadm | 1.31.2-1.1 | https://x Packages\n\
                    kubelet | 1.31.2-1.1 | https://x Packages\n kubectl | 1.31.2-1.1 | https://x Packages\n\
                    kubelet | 1.31.0~rc.1-1.1 | https://x Packages\n";
        for (offered, expected) in [
            (offered(recorded!("apt/madison-kubeadm"), &["kubeadm"]), vec!["v1.19.7", "v1.20.2"]),
            (offered(recorded!("apt/madison-kubeadm"), &PACKAGES), vec![]),
            (offered(text, &PACKAGES), vec!["v1.31.2"]),
            (offered("", &PACKAGES), vec![]),
            // The next cases come from a node that has a separate repository for each Kubernetes
            // minor.
            (offered(recorded!("apt/split-madison"), &PACKAGES), vec!["v1.30.4"]),
            (offered(recorded!("apt/split-madison-ahead"), &PACKAGES), vec!["v1.31.2"]),
            (offered(recorded!("apt/split-madison-led-unread"), &PACKAGES), vec![]),
            (by_dnf(recorded!("dnf/repoquery")), vec!["v1.30.4", "v1.30.6"]),
            (by_dnf(recorded!("dnf/repoquery-excluded")), vec![]),
        ] {
            assert_eq!(offered, expected.into_iter().map(version).collect::<Vec<_>>());
        }
    }

    // Invariant: PKG-7
    #[test]
    fn rpm_parser_finds_the_older_version_if_a_package_is_installed_twice() {
        let real = recorded!("rpm/query");
        assert_eq!(installed_once(real).get("kubeadm").map(String::as_str), Some("1.30.4-150500.1.1"));
        assert_eq!((installed_once(real).len(), older_of_two(real)), (3, Vec::new()));
        let text = "kubeadm\t1.30.4-150500.1.1\nkubeadm\t1.31.2-150500.1.1\nkubelet\t1.30.4-150500.1.1\n\
                    kubernetes-cni\t1.4.0-150500.1.1\n";
        let names: Vec<String> = installed_once(text).into_keys().collect();
        assert_eq!(names, ["kubelet", "kubernetes-cni"]);
        assert_eq!(older_of_two(text), ["kubeadm-1.30.4-150500.1.1"]);
    }

    #[test]
    fn client_version_is_read_from_the_output_of_kubectl() {
        let text = r#"{"clientVersion": {"major": "1", "gitVersion": "v1.30.4"}, "kustomizeVersion": "v5"}"#;
        assert_eq!(kubectl_version(text).unwrap(), version("v1.30.4"));
        assert!(kubectl_version("{}").is_err());
    }

    #[test]
    fn package_url_yields_a_local_file_path_for_the_file_scheme_but_not_for_https() {
        let sum = "0b49b1e868178e44b5f673aa6f550c8a30560f09f87429093e786b3cc70657fc";
        let local = format!(
            "'file:/srv/x y/./kubectl_1.20.2-00_amd64.deb' kubectl_1.20.2-00_amd64.deb 7859752 SHA256:{sum}\n"
        );
        let file = package_file(&local).unwrap();
        assert_eq!(
            file.local.as_deref().map(camino::Utf8Path::as_str),
            Some("/srv/x y/./kubectl_1.20.2-00_amd64.deb")
        );
        assert_eq!(file.name, "kubectl_1.20.2-00_amd64.deb");
        assert_eq!(file.checksum.to_string(), format!("SHA-256 {sum}"));
        let remote = format!("'https://x.example/a.deb' kubeadm_1.31.2-1.1_amd64.deb 1 SHA256:{sum}\n");
        assert_eq!(package_file(&remote).unwrap().local, None);
    }

    #[test]
    fn package_is_verified_with_the_strongest_checksum_that_its_repository_lists() {
        for (text, checksum) in [
            (recorded!("apt/print-uris-sha512"), "SHA-512 01ac7485"),
            (recorded!("apt/split-print-uris-ahead"), "SHA-256 1fbdb238"),
        ] {
            let file = package_file(text).unwrap();
            assert_eq!(file.name, "kubeadm_1.31.2-1.1_amd64.deb");
            assert!(file.checksum.to_string().starts_with(checksum), "{}", file.checksum);
        }
        let refused = package_file(recorded!("apt/print-uris-sha1")).unwrap_err().to_string();
        assert!(refused.contains("SHA1:") && refused.contains("SHA256 or SHA512"), "{refused}");
    }

    #[test]
    fn package_is_refused_if_its_checksum_or_name_is_invalid() {
        for text in [
            "",
            "E: Version '1.99.0-*' for 'kubeadm' was not found\n",
            "'https://x.example/a.deb' a.deb 1 MD5Sum:00\n",
            "'https://x.example/a.deb' ../../a.deb 1 SHA256:00\n",
            "'https://x.example/a.deb' a.deb\n",
        ] {
            assert!(package_file(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn versions_are_parsed_from_the_real_output_of_kubeadm_and_kubelet() {
        let kubeadm = binary_version("kubeadm", recorded!("kubeadm/version-short"));
        let kubelet = binary_version("kubelet", recorded!("kubelet/version"));
        assert_eq!((kubeadm.unwrap(), kubelet.unwrap()), (version("v1.19.7"), version("v1.19.7")));
        assert!(binary_version("kubelet", "Segmentation fault").is_err());
    }

    #[test]
    fn kubeadms_image_list_is_parsed_as_one_image_per_line() {
        let images = lines(recorded!("kubeadm/images-list-target"));
        assert_eq!((images.len(), &*images[0]), (7, "k8s.gcr.io/kube-apiserver:v1.20.2"));
    }

    proptest! {
        #[test]
        fn invalid_output_of_package_commands_never_causes_a_panic(text in "[ -~\t\n'|]{0,200}") {
            drop(installed(&text));
            drop(offered(&text, &PACKAGES));
            drop(package_file(&text));
            drop(binary_version("kubeadm", &text));
        }

        #[test]
        fn version_is_available_only_if_its_kubeadm_kubelet_and_kubectl_packages_all_exist(
            rows in proptest::collection::vec((0_usize..3, 0_u16..4, 0_u16..4), 0..30)
        ) {
            let row = |(package, minor, patch): &(usize, u16, u16)| {
                format!(" {} | 1.{minor}.{patch}-1.1 | x", PACKAGES[*package])
            };
            let text = rows.iter().map(row).collect::<Vec<_>>().join("\n");
            let offers = offered(&text, &PACKAGES);
            prop_assert!(offers.is_sorted());
            for offer in &offers {
                for package in 0..3 {
                    prop_assert!(rows.contains(&(package, offer.minor, offer.patch)));
                }
            }
            for (_, minor, patch) in &rows {
                if (0..3).all(|package| rows.contains(&(package, *minor, *patch))) {
                    prop_assert!(offers.contains(&KubernetesVersion::new(1, *minor, *patch)));
                }
            }
        }
    }
}
