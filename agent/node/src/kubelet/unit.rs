//! Computes the command line with which systemd will start the kubelet. Unlike the running
//! process, this shows edits that wait for the next restart, and the file of each word.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use liftlock_agent_host::{Commands, Files, HostResult, Layout};
use liftlock_proto::argv;

const UNIT: &str = "kubelet.service";

/// The time limit for asking systemd.
const LIMIT: Duration = Duration::from_secs(30);

/// A word of the command line, or the value of a variable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Word {
    pub(super) text: String,
    /// The file that contains the text.
    pub(super) file: Utf8PathBuf,
}

/// The settings of the section `[Service]` that make up the command line.
#[derive(Default)]
struct Service {
    start: Option<Word>,
    variables: BTreeMap<String, Word>,
    environment_files: Vec<Utf8PathBuf>,
}

/// The program and its arguments. Empty if the machine has no unit for a kubelet.
pub(super) async fn command_line(
    files: &dyn Files,
    layout: &Layout,
    commands: &dyn Commands,
) -> HostResult<Vec<Word>> {
    // systemd ignores a file that is missing.
    let text = async |file: &Utf8Path| -> HostResult<String> {
        let content = files.read(&layout.at(file.as_str())).await?.unwrap_or_default();
        Ok(String::from_utf8_lossy(&content).into_owned())
    };
    let mut service = Service::default();
    for file in unit_files(files, layout, commands).await? {
        service.read(&text(&file).await?, &file);
    }
    for file in std::mem::take(&mut service.environment_files) {
        let assigned = assignments(&text(&file).await?).into_iter();
        service.variables.extend(assigned.map(|(name, text)| (name, Word { text, file: file.clone() })));
    }
    let words = service.expanded();
    if words.first().is_none_or(|program| Utf8Path::new(&program.text).file_name() == Some("kubelet")) {
        return Ok(words);
    }
    // Only the process knows what a wrapper, such as a shell script, has made of its arguments.
    let file = Utf8PathBuf::from(format!("/proc/{}/cmdline", commands.unit_state(UNIT).await?.main_pid));
    let running = text(&file).await?;
    let word = |text: &str| Word { text: text.to_owned(), file: file.clone() };
    Ok(if running.is_empty() { words } else { running.split_terminator('\0').map(word).collect() })
}

/// The unit and its drop-ins, in the order in which systemd reads them. This searches systemd's
/// folders, because systemd itself knows a new file only after the reload that the upgrade does.
async fn unit_files(
    files: &dyn Files,
    layout: &Layout,
    commands: &dyn Commands,
) -> HostResult<Vec<Utf8PathBuf>> {
    let shown = commands.read(&argv::systemctl_show_unit_path(), LIMIT).await?;
    let folders = shown.trim().trim_start_matches("UnitPath=").split_whitespace().map(Utf8Path::new);
    let (mut unit, mut drop_ins) = (None, BTreeMap::new());
    for folder in folders {
        if unit.is_none() && files.exists(&layout.at(folder.join(UNIT).as_str())).await? {
            unit = Some(folder.join(UNIT));
        }
        let folder = folder.join(format!("{UNIT}.d"));
        for name in files.list(&layout.at(folder.as_str())).await? {
            if Utf8Path::new(&name).extension() == Some("conf") {
                drop_ins.entry(name).or_insert_with_key(|name| folder.join(name));
            }
        }
    }
    Ok(unit.into_iter().chain(drop_ins.into_values()).collect())
}

impl Service {
    /// Adds the settings of one file. An empty value resets a setting.
    fn read(&mut self, text: &str, file: &Utf8Path) {
        let word = |text: &str| Word { text: text.to_owned(), file: file.to_owned() };
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        let text = lines.filter(|line| !line.starts_with(['#', ';'])).collect::<Vec<_>>().join("\n");
        let mut is_service = false;
        for line in text.replace("\\\n", " ").lines() {
            if line.starts_with('[') {
                is_service = line == "[Service]";
            }
            let Some((key, value)) = line.split_once('=').filter(|_| is_service) else { continue };
            match (key.trim(), value.trim()) {
                ("ExecStart", "") => self.start = None,
                ("ExecStart", value) => self.start = Some(word(value.trim_start_matches(['-', '+', '!']))),
                ("Environment", "") => self.variables.clear(),
                ("Environment", value) => {
                    let assigned = split(value);
                    let assigned = assigned.iter().filter_map(|one| one.split_once('='));
                    self.variables.extend(assigned.map(|(name, text)| (name.to_owned(), word(text))));
                }
                ("EnvironmentFile", "") => self.environment_files.clear(),
                ("EnvironmentFile", value) => {
                    self.environment_files.push(value.trim_start_matches('-').into());
                }
                _ => {}
            }
        }
    }

    /// `$NAME` becomes any number of words, and `${NAME}` stays within its word.
    fn expanded(&self) -> Vec<Word> {
        let words_of = |Word { text, file }: &Word| -> Vec<Word> {
            split(text).into_iter().map(|text| Word { text, file: file.clone() }).collect()
        };
        let expand =
            |word: Word| match word.text.strip_prefix('$').filter(|name| !name.starts_with(['{', '$'])) {
                Some(name) => self.variables.get(name).map_or_default(words_of),
                None => vec![Word { text: self.substituted(&word.text), ..word }],
            };
        self.start.iter().flat_map(words_of).flat_map(expand).collect()
    }

    fn substituted(&self, text: &str) -> String {
        let mut parts = text.split("${");
        let start = parts.next().unwrap_or_default().to_owned();
        parts.fold(start, |done, part| {
            let (name, rest) = part.split_once('}').unwrap_or((part, ""));
            done + self.variables.get(name).map_or("", |value| &value.text) + rest
        })
    }
}

/// Splits at spaces outside quotes. Like systemd, this tolerates a quote that is not closed.
fn split(text: &str) -> Vec<String> {
    shlex::split(text).unwrap_or_else(|| text.split_whitespace().map(str::to_owned).collect())
}

/// The variables in an `EnvironmentFile`. Quoted values can span lines.
pub(super) fn assignments(text: &str) -> Vec<(String, String)> {
    let text = text.replace("\r\n", "\n");
    let (mut chars, mut found) = (text.chars().peekable(), Vec::new());
    while let Some(first) = chars.find(|c| !c.is_whitespace()) {
        let is_comment = matches!(first, '#' | ';');
        let rest = std::iter::from_fn(|| chars.next_if(|c| *c != '\n' && (is_comment || *c != '=')));
        let name: String = std::iter::once(first).chain(rest).collect();
        if chars.next() == Some('=') {
            found.push((name.trim_end().to_owned(), value(&mut chars)));
        }
    }
    found
}

/// Reads the value of an assignment. Quotes count only before the first unquoted character.
fn value(chars: &mut Peekable<Chars<'_>>) -> String {
    let (mut value, mut quote, mut is_bare) = (String::new(), None, false);
    while let Some(c) = chars.next() {
        match (quote, c) {
            (Some(open), _) if c == open => quote = None,
            (None | Some('"'), '\\') => value.extend(chars.next().filter(|next| *next != '\n')),
            (Some(_), _) => value.push(c),
            (None, '\n') => break,
            (None, '"' | '\'') if !is_bare => quote = Some(c),
            (None, ' ' | '\t') if !is_bare => {}
            (None, _) => {
                is_bare = true;
                value.push(c);
            }
        }
    }
    if is_bare { value.trim_end().to_owned() } else { value }
}

#[cfg(test)]
mod tests {
    use liftlock_testing::recorded;
    use proptest::prelude::*;

    use super::*;

    fn started(unit: &str, environment: &str) -> String {
        let mut service = Service::default();
        service.read(unit, "unit".into());
        let word = |(name, text)| (name, Word { text, file: "env".into() });
        service.variables.extend(assignments(environment).into_iter().map(word));
        service.expanded().into_iter().map(|word| word.text).collect::<Vec<_>>().join("|")
    }

    #[test]
    fn unit_of_a_real_node_gives_its_command_line() {
        let found = started(recorded!("files/kubelet-unit"), recorded!("files/kubeadm-flags.env"));
        assert!(found.starts_with("/usr/bin/kubelet|--bootstrap-kubeconfig="), "{found}");
        assert!(found.contains("|--config=/var/lib/kubelet/config.yaml|--container-runtime"), "{found}");
    }

    #[test]
    fn continued_lines_unused_variables_and_resets_count_as_in_systemd() {
        let unit = "[Unit]\r\nExecStart=no\r\n[Service]\r\nEnvironment=OLD=--old\nEnvironment=\n\
                    Environment=\"A=--a=1 --b\" IP=10.0.0.1\nExecStart=-/opt/kubelet \\\n# $UNUSED \\\n\
                    \t$A $OLD $MORE \\\n --node-ip=${IP} $NONE\n";
        let environment = "# A=no\nUNUSED=--no\nMORE = \"--c=x \\\n--d='y z'\n--e\"\r\nnonsense\n";
        assert_eq!(started(unit, environment), "/opt/kubelet|--a=1|--b|--c=x|--d=y z|--e|--node-ip=10.0.0.1");
    }

    proptest! {
        #[test]
        fn value_is_read_in_every_quoting_style(
            value in "[a-z-][a-zA-Z0-9/=,.: -]{0,20}[a-z]",
            quote in "[\"']?",
            line_end in "\r?\n",
        ) {
            let text = format!("# B=1{line_end}A={quote}{value}{quote} {line_end}");
            prop_assert_eq!(assignments(&text), [("A".to_owned(), value)]);
        }

        #[test]
        fn any_text_is_read_without_a_panic(text in "(\\[Service\\]\n|ExecStart=|[-= \"'$#{}\\\\\n]|\\PC){0,30}") {
            drop(started(&text, &text));
        }
    }
}
