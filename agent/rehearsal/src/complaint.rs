//! Finds a program's complaint in its output, and the setting that the complaint is about. This
//! only improves the message: the verdict comes from the exit status.

use liftlock_agent_node::edits::{display, without_passwords};
use liftlock_agent_node::flags::Flag;
use liftlock_proto::secrets::MASK;
use serde_json::Value;

/// What marks a line as the reason for an exit, the surest sign first.
const SIGNS: [&str; 9] = [
    "\"command failed\" ",
    "flag provided but not defined",
    "invalid value ",
    "panic: ",
    "Error: ",
    "error: ",
    "\"level\":\"fatal\"",
    "\"level\":\"panic\"",
    "\"error\":",
];

/// kubeadm prints this after every error. Before 1.34, the error itself has none of the signs.
const KUBEADMS_LAST_LINE: &str = "To see the stack trace";

const MAX_QUOTE_CHARS: usize = 500;

/// A shorter word would be found by chance.
const MIN_WORD_CHARS: usize = 4;

/// The settings of a program, each with the file that sets it.
#[derive(Debug, Default)]
pub(crate) struct Suspects {
    settings: Vec<Suspect>,
    /// The flags that the rehearsal has added.
    own_flags: Vec<String>,
    /// Texts that must not be quoted, each with its replacement.
    replaced: Vec<(String, String)>,
}

#[derive(Debug)]
struct Suspect {
    /// What a complaint about the setting would contain.
    word: String,
    /// A value, such as a feature gate in a list, is a surer sign than the list's name.
    is_value: bool,
    setting: String,
    file: String,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Complaint {
    /// The program's own words, without secrets.
    pub(crate) quote: String,
    /// The setting and its file.
    pub(crate) blamed: Option<(String, String)>,
    /// Whether it names only a flag that the rehearsal has added.
    pub(crate) is_about_the_sandbox: bool,
}

impl Suspects {
    pub(crate) fn add_flag(&mut self, flag: &Flag<'_>, file: &str) {
        let (setting, value) = (format!("--{}", flag.name), flag.value.unwrap_or_default());
        self.add(&format!("-{}", flag.name), false, &setting, file);
        if !self.hide_if_secret(&setting, value) {
            for item in value.split(',') {
                let word = item.split('=').next().unwrap_or(item);
                self.add(word, true, &format!("{setting}={}", without_passwords(item)), file);
            }
        }
    }

    /// Adds the fields of a configuration file. `above` is their path with its final dot.
    pub(crate) fn add_fields(&mut self, fields: &Value, above: &str, file: &str) {
        for (name, value) in fields.as_object().into_iter().flatten() {
            let setting = format!("{above}{name}");
            if value.is_object() {
                self.add_fields(value, &format!("{setting}."), file);
            } else if !["kind", "apiVersion"].contains(&name.as_str()) {
                self.add(name, false, &setting, file);
                let texts = std::iter::once(value).chain(value.as_array().into_iter().flatten());
                for text in texts.filter_map(Value::as_str) {
                    self.hide_if_secret(&setting, text);
                }
            }
        }
    }

    /// Adds the entries that [`with_flags`](crate::stage::with_flags) got.
    pub(crate) fn add_own_flags(&mut self, own: &[impl AsRef<str>]) {
        let names = own.iter().filter_map(|one| one.as_ref().split_once('='));
        self.own_flags.extend(names.map(|(name, _)| format!("-{name}")));
    }

    /// Makes quotes name the node's file instead of its copy in the sandbox.
    pub(crate) fn rename(&mut self, copy: &str, file: &str) {
        self.replaced.push((copy.to_owned(), file.to_owned()));
    }

    fn add(&mut self, word: &str, is_value: bool, setting: &str, file: &str) {
        if word.len() >= MIN_WORD_CHARS && !matches!(word, "true" | "false") {
            let (word, setting, file) = (word.to_owned(), setting.to_owned(), file.to_owned());
            self.settings.push(Suspect { word, is_value, setting, file });
        }
    }

    fn hide_if_secret(&mut self, setting: &str, value: &str) -> bool {
        let is_secret = display(setting, &value.into()) == MASK;
        if is_secret {
            self.replaced.push((value.to_owned(), MASK.to_owned()));
        }
        is_secret
    }

    pub(crate) fn complaint(&self, output: &str) -> Complaint {
        let hidden = self.replaced.iter().fold(reason(output), |text, (from, to)| text.replace(from, to));
        let quote: String = without_passwords(&hidden).chars().take(MAX_QUOTE_CHARS).collect();
        // A later suspect wins a tie, as a later setting overrides an earlier one.
        let named = self.settings.iter().filter(|suspect| names(&quote, &suspect.word));
        let blamed = named.max_by_key(|suspect| (suspect.is_value, suspect.word.len()));
        let is_about_the_sandbox = blamed.is_none() && self.own_flags.iter().any(|flag| names(&quote, flag));
        let blamed = blamed.map(|suspect| (suspect.setting.clone(), suspect.file.clone()));
        Complaint { quote, blamed, is_about_the_sandbox }
    }
}

/// The line that says why a program has exited, without the prefixes of its log.
fn reason(output: &str) -> String {
    let lines: Vec<&str> = output.lines().filter(|line| !line.starts_with(KUBEADMS_LAST_LINE)).collect();
    // Usage texts and stack traces are indented.
    let last = |sign: &str| {
        lines.iter().rposition(|line| line.starts_with(|c: char| !c.is_whitespace()) && line.contains(sign))
    };
    let at = SIGNS.into_iter().chain([""]).find_map(last).unwrap_or_default();
    let mut rest = lines.iter().skip(at).copied();
    let line = rest.next().unwrap_or("it has printed nothing");
    if let Ok(Value::Object(entry)) = serde_json::from_str(line) {
        let parts = ["msg", "error", "err"].iter().filter_map(|field| entry.get(*field)?.as_str());
        return parts.collect::<Vec<_>>().join(": ");
    }
    let reason = match line.split_once("\"command failed\" err=") {
        Some((_, "<")) => rest.map_while(|line| line.strip_prefix('\t')).collect::<Vec<_>>().join(" "),
        Some((_, quoted)) => serde_json::from_str(quoted).unwrap_or_else(|_| quoted.to_owned()),
        None => line.to_owned(),
    };
    // The kubelet appends its whole configuration, with any secrets in it.
    reason.split(", path: &").next().unwrap_or_default().to_owned()
}

/// Whether `text` has this whole word, in any case of letters.
fn names(text: &str, word: &str) -> bool {
    let (text, word) = (text.to_lowercase(), word.to_lowercase());
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    text.match_indices(&word).any(|(at, _)| {
        let (before, after) =
            (text.get(..at).unwrap_or_default(), text.get(at + word.len()..).unwrap_or_default());
        let before = if word.starts_with('-') { before.trim_end_matches('-') } else { before };
        !before.ends_with(|c| is_part(c) || c == '-') && !after.starts_with(|c| is_part(c) || c == '-')
    })
}

#[cfg(test)]
mod tests {
    use liftlock_agent_node::flags;
    use serde_json::json;

    use super::*;

    #[test]
    fn quote_of_kubeadm_is_its_error_and_not_its_advice() {
        let output = include_str!("../../../tests/fixtures/real/kubeadm/not-a-flag/stderr");
        assert_eq!(reason(output), "unknown flag: --no-such-flag");
    }

    macro_rules! recorded {
        ($name:literal) => {
            include_str!(concat!("../../../tests/fixtures/v1.33/rehearsal/", $name, "/stderr"))
        };
    }

    fn suspects() -> Suspects {
        let command = "x --removed-flag=false --flag --feature-gates=Other=true,Gone=true --oidc-client-secret=s3cret \
                       --enable-admission-plugins=NodeRestriction,PodPreset --pod-eviction-timeout=1m";
        let command: Vec<String> = command.split_whitespace().map(str::to_owned).collect();
        let mut suspects = Suspects::default();
        flags::parse(&command).for_each(|flag| suspects.add_flag(&flag, "manifest"));
        let fields = json!({"kind": "KubeletConfiguration", "port": 1, "containerLogMaxFiles": 1,
            "featureGates": {"SidecarContainers": false}});
        suspects.add_fields(&fields, "", "config");
        suspects.add_own_flags(&["watch-cache=false", "lock-file"]);
        suspects
    }

    #[test]
    fn complaints_of_real_programs_are_quoted_and_traced_to_their_setting() {
        for (output, quote, setting) in [
            (recorded!("etcd-flag"), "flag provided but not defined: -removed-flag", "--removed-flag"),
            (
                recorded!("api-server-plugin"),
                "\"PodPreset\" is unknown",
                "--enable-admission-plugins=PodPreset",
            ),
            (
                recorded!("controller-manager-flag"),
                "unknown flag: --pod-eviction-timeout",
                "--pod-eviction-timeout",
            ),
            (recorded!("scheduler-gate"), "unrecognized feature gate: Gone", "--feature-gates=Gone=true"),
            (recorded!("kubelet-gate"), "feature is locked to true", "featureGates.SidecarContainers"),
            (recorded!("kubelet-field"), "must be greater than 1", "containerLogMaxFiles"),
        ] {
            let found = suspects().complaint(output);
            assert!(found.quote.contains(quote) && found.quote.len() < 250, "{found:?}");
            assert_eq!(found.blamed.unwrap().0, setting);
        }
    }

    #[test]
    fn secret_is_not_quoted() {
        let found = suspects()
            .complaint("Error: invalid argument \"s3cret\" for \"--oidc-client-secret\" at https://a:b@c\n");
        assert_eq!(
            found.quote,
            "Error: invalid argument \"***\" for \"--oidc-client-secret\" at https://…@c"
        );
        assert_eq!(found.blamed.unwrap().0, "--oidc-client-secret");
    }

    #[test]
    fn complaint_about_a_flag_of_the_rehearsal_is_told_apart() {
        let is_own = |output| suspects().complaint(output).is_about_the_sandbox;
        assert!(is_own("Error: unknown flag: --watch-cache"));
        assert!(
            !is_own("Error: unknown flag: --default-watch-cache") && !is_own("Error: no --watch-cache-sizes")
        );
    }

    proptest::proptest! {
        #[test]
        fn quote_of_any_output_is_one_short_line(output in "(Error: |\"command failed\" err=<?|\n\t?|\\PC){0,300}") {
            let quote = suspects().complaint(&output).quote;
            proptest::prop_assert!(quote.chars().count() <= MAX_QUOTE_CHARS && !quote.contains('\n'));
        }
    }
}
