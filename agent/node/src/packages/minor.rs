//! Package repositories that hold only one Kubernetes minor version each, such as
//! `https://pkgs.k8s.io/core:/stable:/v1.30/deb/` and its mirrors.
//!
//! The repository URL in the node's package source files decides which minor version can be
//! installed. Liftlock changes only the minor version in this URL.

use std::collections::BTreeSet;
use std::ops::Range;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{Files, HostResult, Layout};

/// What apt prints about a signing key that has expired or is unknown, with gpgv and with sqv.
const BAD_KEY: [&str; 4] = ["EXPKEYSIG", "NO_PUBKEY", "Expired on", "Missing key"];

/// apt's main source file. apt also reads the source files in `/etc/apt/sources.list.d` (see
/// [`FOLDERS`]).
const APT_LIST: &str = "/etc/apt/sources.list";

/// The folders in which apt, dnf and zypper look for repository definitions. Each folder is listed
/// with the file extensions that its package manager reads.
const FOLDERS: [(&str, &[&str]); 3] = [
    ("/etc/apt/sources.list.d", &["list", "sources"]),
    ("/etc/yum.repos.d", &["repo"]),
    ("/etc/zypp/repos.d", &["repo"]),
];

/// A package source file that refers to a repository for a single Kubernetes minor version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PerMinorSource {
    /// The file's path on this machine.
    pub path: Utf8PathBuf,
    /// The file's content.
    pub content: String,
    /// Whose repository counts. A file may also name that of the other project.
    pub project: Project,
}

/// A project that has a repository for each minor version of Kubernetes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Project {
    /// `…/core:/stable:/v1.36/`
    Kubernetes,
    /// `…/cri-o:/stable:/v1.36/`
    CriO,
}

/// Finds the node's package source files that refer to a per-minor Kubernetes repository. Such a
/// repository serves only one minor version. The result is empty if the node uses a single
/// repository for all minor versions.
pub async fn per_minor_sources(files: &dyn Files, layout: &Layout) -> HostResult<Vec<PerMinorSource>> {
    sources_of(Project::Kubernetes, files, layout).await
}

/// Like [`per_minor_sources`], for any project.
pub async fn sources_of(
    project: Project,
    files: &dyn Files,
    layout: &Layout,
) -> HostResult<Vec<PerMinorSource>> {
    let mut paths = vec![layout.at(APT_LIST)];
    for (folder, endings) in FOLDERS {
        let folder = layout.at(folder);
        for name in files.list(&folder).await? {
            if Utf8Path::new(&name).extension().is_some_and(|ending| endings.contains(&ending)) {
                paths.push(folder.join(name));
            }
        }
    }
    let mut found = Vec::new();
    for path in paths {
        let Some(content) = files.read(&path).await? else { continue };
        // Skip a file that is not UTF-8. It contains no URL of a Kubernetes repository.
        let Ok(content) = String::from_utf8(content) else { continue };
        if !minors(project, &content).is_empty() {
            found.push(PerMinorSource { path, content, project });
        }
    }
    Ok(found)
}

/// The Kubernetes minor versions that appear in these package source files, such as 30 for `v1.30`.
pub fn minors_of(files: &[PerMinorSource]) -> BTreeSet<u16> {
    files.iter().flat_map(|file| minors(file.project, &file.content)).collect()
}

/// Computes the edits that switch the package source files to the minor version `minor`. Returns
/// each changed file with its new content, and writes nothing to disk. Nothing changes if any file
/// already refers to `minor`. Otherwise, only the URLs with the highest minor version in the files
/// change.
pub fn switched_to_minor(files: &[PerMinorSource], minor: u16) -> Vec<PerMinorSource> {
    let there = minors_of(files);
    let Some(newest) = there.last().copied().filter(|_| !there.contains(&minor)) else { return Vec::new() };
    let lead = |file: &PerMinorSource| {
        let content = replace_minor(file.project, &file.content, newest, minor);
        (content != file.content).then(|| PerMinorSource { content, ..file.clone() })
    };
    files.iter().filter_map(lead).collect()
}

/// Takes a switch of the minor version out of a package source file, and keeps all other edits.
pub fn switched_back(project: Project, before: &str, now: &str) -> String {
    let (were, are) = (minors(project, before), minors(project, now));
    let switch = were
        .difference(&are)
        .max()
        .and_then(|old| Some((*are.difference(&were).min_by_key(|new| new.abs_diff(*old))?, *old)));
    switch.map_or_else(|| now.to_owned(), |(new, old)| replace_minor(project, now, new, old))
}

/// The command that fetches the key of Kubernetes' apt repository again. `None` unless apt's
/// `output` complains about this key, and the node keeps the key in a file.
pub fn key_renewal(files: &[PerMinorSource], output: &str) -> Option<String> {
    let is_about_key = |line: &&str| BAD_KEY.iter().any(|sign| line.contains(sign));
    output
        .lines()
        .filter(is_about_key)
        .flat_map(str::split_whitespace)
        .find_map(|word| in_url(Project::Kubernetes, word))?;
    files.iter().find_map(|file| {
        let between_entries = if file.path.extension() == Some("sources") { "\n\n" } else { "\n" };
        let content = file.content.replace('\r', "");
        content.split(between_entries).find_map(|entry| {
            let active = words(entry).filter(|(_, counts)| *counts);
            let words: Vec<&str> = active.map(|(word, _)| word.trim_end_matches(separates)).collect();
            // A password must not leave the node.
            let url =
                words.iter().find(|word| in_url(file.project, word).is_some() && !word.contains('@'))?;
            let is_field = |word: &str| word.trim_end_matches(':').eq_ignore_ascii_case("signed-by");
            let keyring =
                words.iter().skip_while(|word| !is_field(word)).skip(1).find(|word| !word.is_empty());
            let keyring = keyring.map(Utf8Path::new).filter(|path| path.is_absolute())?;
            let store = if keyring.extension() == Some("asc") { "" } else { "| gpg --dearmor --yes " };
            Some(format!("curl -fsSL {}/Release.key {store}-o {keyring}", url.trim_end_matches('/')))
        })
    })
}

fn minors(project: Project, content: &str) -> BTreeSet<u16> {
    words(content)
        .filter(|(_, counts)| *counts)
        .filter_map(|(word, _)| Some(in_url(project, word)?.1))
        .collect()
}

/// Changes the minor version in the repository URLs of a package source file. `from` is the old
/// version, and `to` is the new one.
fn replace_minor(project: Project, content: &str, from: u16, to: u16) -> String {
    let lead = |(word, counts): (&str, bool)| match in_url(project, word) {
        Some((digits, minor)) if counts && minor == from => {
            let mut word = word.to_owned();
            word.replace_range(digits, &to.to_string());
            word
        }
        _ => word.to_owned(),
    };
    words(content).map(lead).collect()
}

/// Splits a file of package sources, such as `sources.list`, into words. Returns each word with its
/// trailing separator, and a boolean. The boolean is false if the word's line is commented out or
/// disabled.
fn words(content: &str) -> impl Iterator<Item = (&str, bool)> {
    lines(content)
        .into_iter()
        .flat_map(|(line, counts)| line.split_inclusive(separates).map(move |word| (word, counts)))
}

fn separates(letter: char) -> bool {
    letter.is_whitespace() || "=,\"'<>[]".contains(letter)
}

/// Splits a package source file into lines. Returns each line with its newline, and a flag that
/// says whether the line is active. A line is inactive if it is a comment, or if it belongs to a
/// disabled section (dnf) or a disabled stanza (apt's `.sources`).
fn lines(content: &str) -> Vec<(&str, bool)> {
    let lines: Vec<&str> = content.split_inclusive('\n').collect();
    let is_section = |line: &str| line.trim().starts_with('[') && line.trim().ends_with(']');
    let has_sections = lines.iter().any(|line| is_section(line));
    let begins = |line: &str| if has_sections { is_section(line) } else { line.trim().is_empty() };
    let mut counting = Vec::new();
    for part in lines.chunk_by(|_, next| !begins(next)) {
        let is_on = !part.iter().any(|line| switches_off(line));
        counting.extend(part.iter().map(|line| (*line, is_on && !line.trim_start().starts_with('#'))));
    }
    counting
}

/// Whether the line disables its section: `enabled=0` or `Enabled: no`.
fn switches_off(line: &str) -> bool {
    let Some((field, value)) = line.split_once([':', '=']) else { return false };
    let value = value.trim().to_ascii_lowercase();
    field.trim().eq_ignore_ascii_case("enabled")
        && ["0", "no", "false", "off", "without", "disable"].contains(&value.as_str())
}

/// Finds the minor version (the number after `v1.`) in the URL of a per-minor repository. Returns
/// its position in the URL and its value.
fn in_url(project: Project, word: &str) -> Option<(Range<usize>, u16)> {
    let (scheme, rest) = word.trim_end_matches(separates).split_once("://")?;
    let (authority, path) = rest.split_once('/')?;
    let mut at = scheme.len() + "://".len() + authority.len() + 1;
    let (mut before, mut last) = ("", "");
    for part in path.split('/') {
        // The path normally contains `core:/stable:`, but some mirrors omit the colons.
        let name = if project == Project::CriO { "cri-o" } else { "core" };
        let is_stream = before.trim_end_matches(':') == name
            && matches!(last.trim_end_matches(':'), "stable" | "prerelease");
        if let Some(digits) = part.strip_prefix("v1.")
            && is_stream
            && digits.bytes().all(|byte| byte.is_ascii_digit())
            && let Ok(minor) = digits.parse()
        {
            let start = at + "v1.".len();
            return Some((start..start + digits.len(), minor));
        }
        at += part.len() + 1;
        (before, last) = (last, part);
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LIST: &str = "# https://pkgs.k8s.io/core:/stable:/v1.28/deb/ was before\n\
        deb [signed-by=/etc/apt/keyrings/kubernetes-apt-keyring.gpg] https://pkgs.k8s.io/core:/stable:/v1.30/deb/ /\n\
        deb http://mirror.example/debian bookworm main\n";
    const SOURCES: &str =
        "Types: deb\nURIs: https://mirror.example/k8s/core:/stable:/v1.30/deb/\nSuites: /\n";
    const REPO: &str = "[kubernetes]\nname=Kubernetes\nbaseurl=https://pkgs.k8s.io/core:/stable:/v1.30/rpm/\n\
        gpgkey=https://pkgs.k8s.io/core:/stable:/v1.30/rpm/repodata/repomd.xml.key\nexclude=kubelet kubeadm kubectl\n";

    fn file(name: &str, content: &str) -> PerMinorSource {
        PerMinorSource { project: Project::Kubernetes, path: name.into(), content: content.to_owned() }
    }

    fn minors(files: &[PerMinorSource]) -> Vec<u16> {
        minors_of(files).into_iter().collect()
    }

    // Invariant: PKG-1
    #[test]
    fn switching_the_repository_to_another_minor_leaves_comments_unchanged() {
        for content in [LIST, SOURCES, REPO] {
            let led = switched_to_minor(&[file("k", content)], 31);
            for (before, after) in content.lines().zip(led[0].content.lines()) {
                let to = if before.starts_with('#') { "v1.30" } else { "v1.31" };
                assert_eq!(after, before.replace("v1.30", to));
            }
            assert_eq!(switched_to_minor(&led, 30), [file("k", content)], "switched back");
        }
    }

    #[test]
    fn package_repository_is_not_switched_if_the_node_already_has_one_for_the_target_version() {
        let files = [file("a", SOURCES), file("b", &SOURCES.replace("v1.30", "v1.29"))];
        assert_eq!(switched_to_minor(&files, 29), []);
        assert_eq!(switched_to_minor(&files, 30), []);
        assert_eq!(switched_to_minor(&files, 31), [file("a", &SOURCES.replace("v1.30", "v1.31"))]);
        assert_eq!(minors(&files), [29, 30]);
        assert_eq!(switched_to_minor(&[], 31), []);
    }

    #[test]
    fn key_is_renewed_only_if_apt_complains_about_that_of_kubernetes() {
        let url = "https://pkgs.k8s.io/core:/stable:/v1.30/deb";
        let expired =
            |url: &str| format!("E: Failed to fetch {url}/InRelease  … invalid: EXPKEYSIG 234654DA");
        let list = [file("k.list", LIST)];
        assert_eq!(
            key_renewal(&list, &expired(url)).unwrap(),
            format!(
                "curl -fsSL {url}/Release.key | gpg --dearmor --yes -o /etc/apt/keyrings/kubernetes-apt-keyring.gpg"
            )
        );
        let sources = [file("k.sources", &format!("Signed-By: /other.gpg\n\n{SOURCES}Signed-By: /k.asc\n"))];
        assert!(key_renewal(&sources, &expired(url)).unwrap().ends_with("/deb/Release.key -o /k.asc"));
        assert_eq!(key_renewal(&list, &expired("http://mirror.example/debian")), None);
        assert_eq!(key_renewal(&list, &format!("E: Failed to fetch {url}/InRelease  404")), None);
    }

    #[test]
    fn disabled_repository_is_ignored_and_not_changed() {
        let off = SOURCES.replace("v1.30", "v1.31") + "Enabled: no\n";
        let files = [file("a", &format!("{SOURCES}\n{off}"))];
        assert_eq!(minors(&files), [30]);
        assert_eq!(
            switched_to_minor(&files, 31),
            [file("a", &format!("{}\n{off}", SOURCES.replace("v1.30", "v1.31")))]
        );
        let off = REPO.replace("v1.30", "v1.31").replace("[kubernetes]", "[next]") + "\nenabled = 0\n";
        for content in [format!("{REPO}{off}"), format!("{off}{REPO}enabled=1\n")] {
            let files = [file("k.repo", &content)];
            assert_eq!(minors(&files), [30], "{content}");
            assert_eq!(switched_to_minor(&files, 31)[0].content.matches("v1.30").count(), 0);
        }
    }

    #[test]
    fn minor_version_is_read_from_the_url_of_a_repository() {
        for url in [
            "https://pkgs.k8s.io/isv:/kubernetes:/core:/stable:/v1.30/deb/",
            "https://pkgs.k8s.io/core:/prerelease:/v1.30/deb/",
            "https://user:word@mirror.example:8443/x/core:/stable:/v1.30/rpm/",
            "http://mirror.example/kubernetes-new/core/stable/v1.30/deb/",
            "file:///srv/core:/stable:/v1.30/deb",
        ] {
            let (spot, minor) = in_url(Project::Kubernetes, url).unwrap();
            assert_eq!((&url[spot], minor), ("30", 30), "{url}");
        }
        for url in [
            "https://apt.kubernetes.io/",
            "https://pkgs.k8s.io/addons:/cri-o:/stable:/v1.30/deb/",
            "https://mirror.example/v1.30/deb/",
            "https://mirror.example/core:/stable:/v1.30-rc/deb/",
            "https://mirror.example/core:/stable:/v1./deb/",
            "https://mirror.example/core:/stable:/v1.99999/deb/",
            "https://pkgs.k8s.io.evil.example/x/v1.30/",
            "pkgs.k8s.io/core:/stable:/v1.30/",
            "",
        ] {
            assert_eq!(in_url(Project::Kubernetes, url), None, "{url}");
        }
    }

    proptest! {
        // Invariant: PKG-1
        #[test]
        fn switching_the_repository_to_another_minor_version_is_reversible(
            lines in proptest::collection::vec(
                prop_oneof!["[ -~é]{0,60}", "(deb |URIs: |baseurl=)https://pkgs.k8s.io/core:/stable:/v1.30/(deb|rpm)/ ?/?[ -~]{0,10}"],
                0..8,
            ),
            end in prop_oneof!["", "\n", "\r\n"],
        ) {
            let content = lines.join("\n") + &end;
            let files = [file("k", &content)];
            if minors(&files) == [30] {
                let there = switched_to_minor(&files, 31);
                prop_assert_eq!(minors(&there), [31]);
                prop_assert_eq!(switched_to_minor(&there, 30), files);
            }
        }
    }
}
