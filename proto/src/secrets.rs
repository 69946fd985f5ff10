//! Masks secrets in texts and settings for `liftlock bundle` and `liftlock report`. Both commands
//! write a file that people send to others.
//!
//! No program can recognise every secret, so these functions mask more than necessary. They mask
//! everything that follows the name of a secret setting, and everything that follows `--flag=`. In
//! a URL, they keep only the host. They also mask the arguments and the output of commands that an
//! operator has configured.
//!
//! Ordinary messages need [`toml_error`] and [`shown_url`], which leave out less.

use serde_json::Value;

use crate::frozen::LAST_OUTPUT;

/// What is shown instead of a secret.
pub const MASK: &str = "***";

/// A setting's value is a secret if the setting's name contains one of these words. The words are
/// in lower case.
const SECRETS: [&str; 8] =
    ["password", "passwd", "passphrase", "secret", "token", "credential", "private", "cookie"];

/// If a setting's name ends with one of these words, its value is a path and not a secret.
const PATHS: [&str; 4] = ["file", "path", "dir", "folder"];

/// The names of the JSON fields that are always masked. These fields contain values that an
/// operator has set, such as the value of a flag in a static pod manifest. Any such value can be a
/// secret.
const VALUES: [&str; 2] = ["value", "instead"];

/// Every JSON Web Token starts with this text. It is the Base64 encoding of the start of a JSON
/// object.
const JSON_WEB_TOKEN: &str = "eyJ";

/// The text at the start of a TOML parse error. Such an error quotes lines of the configuration
/// file.
const TOML_ERROR_PREFIX: &str = "TOML parse error at line ";

/// Returns the settings of a configuration file as JSON, for a bug report. Secrets are masked.
/// `text` is the content of the file, or `None` if the file does not exist.
pub fn masked_config(file: &str, text: Option<&str>) -> String {
    match text.map(toml::from_str::<Value>) {
        None => format!("{file} does not exist, so all settings have their defaults\n"),
        Some(Ok(settings)) => format!("{:#}\n", cleaned("", settings)),
        // Leave out the parser's error message, because it could quote a secret from the file.
        Some(Err(_)) => format!("{file} is not valid TOML\n"),
    }
}

/// Describes a TOML error in one line: its position, its reason and its setting. The parser's own
/// text quotes the file's line and a string of the wrong type, and both can be secrets.
pub fn toml_error(mut error: toml::de::Error) -> String {
    let whole = error.to_string();
    let position = whole.lines().next().filter(|line| line.starts_with(TOML_ERROR_PREFIX));
    // Without the input, the text has the setting's name after the reason.
    error.set_input(None);
    let (plain, reason) = (error.to_string(), error.message());
    let setting = plain.strip_prefix(reason).unwrap_or_default().trim();
    let place = format!("{} {setting}", position.unwrap_or("TOML error"));
    match reason.split_once(": string \"").zip(reason.rsplit_once("\", expected ")) {
        Some(((what, _), (_, wanted))) => {
            format!("{}: {what}: a string, expected {wanted}", place.trim_end())
        }
        None => format!("{}: {reason}", place.trim_end()),
    }
}

/// A URL for a message, without its user, its password and its query. The URL may be invalid, for
/// example because its password has a slash.
pub fn shown_url(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let (open, query) = match rest.split_once('?') {
        // The question mark can also be a part of the password.
        Some((_, query)) if query.contains('@') => return format!("{scheme}://{MASK}"),
        Some((open, _)) => (open, format!("?{MASK}")),
        None => (rest, String::new()),
    };
    match open.rsplit_once('@') {
        Some((_, place)) => format!("{scheme}://{MASK}@{place}{query}"),
        None => format!("{scheme}://{open}{query}"),
    }
}

/// Masks the secrets in a JSON value. `name` is the name of the field that holds the value, or
/// empty if the value is not in a field.
pub fn cleaned(name: &str, value: Value) -> Value {
    match value {
        Value::String(_) if is_secret(name) || VALUES.contains(&name) => MASK.into(),
        Value::String(text) => masked(&text).into(),
        Value::Array(argv) if is_operator_argv(name, &argv) => {
            argv.into_iter().take(1).chain([MASK.into()]).collect()
        }
        Value::Array(items) => items.into_iter().map(|item| cleaned(name, item)).collect(),
        Value::Object(fields) => {
            let clean = |(name, value): (String, Value)| {
                let value = cleaned(&name, value);
                (name, value)
            };
            Value::Object(fields.into_iter().map(clean).collect())
        }
        other => other,
    }
}

/// Returns whether `argv` is a command that an operator has configured, with at least one
/// argument. `argv` is the value of the JSON field `name`.
///
/// The field `command` always holds an operator's command. The field `commands` can also hold
/// Liftlock's own commands. The first word tells them apart: Liftlock's commands start with a bare
/// program name, and an operator's commands start with an absolute path.
fn is_operator_argv(name: &str, argv: &[Value]) -> bool {
    let Some(program) = argv.first().and_then(Value::as_str) else { return false };
    argv.len() > 1 && (name == "command" || (name == "commands" && is_operator_command(program)))
}

/// Masks the secrets in one message, which can have several lines.
pub fn masked(message: &str) -> String {
    let message = without_operator_commands(&without_quoted_lines(&without_private_keys(message)));
    message.split('\n').map(masked_line).collect::<Vec<_>>().join("\n")
}

/// Masks the secrets in a command line such as `kubeadm upgrade node`. If an operator has
/// configured the command, all its arguments are masked.
pub fn masked_command(command: &str) -> String {
    match command.split_once(' ') {
        Some((program, _)) if is_operator_command(command) => format!("{program} {MASK}"),
        _ => masked(command),
    }
}

/// Masks the secrets in the output of a command. If the command comes from an operator's
/// configuration, the whole output is masked, because such a command could print any kind of
/// secret.
pub fn masked_output(command: &str, output: &str) -> String {
    if is_operator_command(command) { format!("{MASK}\n") } else { masked_lines(output, |_| true) }
}

/// Returns whether an operator configured this command. An operator's command starts with an
/// absolute path. Liftlock's own commands start with just the program's name.
pub fn is_operator_command(command: &str) -> bool {
    command.starts_with('/')
}

/// Masks the secrets in a text with many messages, such as a log. The predicate `starts` must
/// return true for the first line of each message.
pub fn masked_lines(text: &str, starts: impl Fn(&str) -> bool) -> String {
    let text = without_private_keys(text);
    let mut messages: Vec<String> = Vec::new();
    for line in text.lines() {
        match messages.last_mut() {
            Some(message) if !starts(line) => {
                message.push('\n');
                message.push_str(line);
            }
            _ => messages.push(line.to_owned()),
        }
    }
    messages.iter().map(|message| masked(message) + "\n").collect()
}

/// Returns whether `line` is the first line of an entry in Liftlock's log. Such a line starts with
/// the time and the level, or with the first field of a JSON object.
pub fn starts_entry(line: &str) -> bool {
    let is_time = |word: &str| word.ends_with('Z') && word.as_bytes().get(10) == Some(&b'T');
    let is_level = |word: &str| matches!(word, "ERROR" | "WARN" | "INFO" | "DEBUG" | "TRACE");
    let mut words = line.split_whitespace();
    let has_both = words.next().is_some_and(is_time) && words.next().is_some_and(is_level);
    has_both || line.starts_with("{\"timestamp\":")
}

fn without_private_keys(text: &str) -> String {
    const LABEL: &str = "PRIVATE KEY-----";
    // `LABEL` occurs in both the BEGIN line and the END line of a private key. So if the text is
    // split at `LABEL`, every second part is the content of a key.
    let parts = text.split(LABEL).enumerate();
    parts.map(|(number, part)| if number % 2 == 1 { MASK } else { part }).collect::<Vec<_>>().join(LABEL)
}

/// Cuts off an error message where it starts to quote lines from a configuration file.
fn without_quoted_lines(message: &str) -> String {
    let Some((before, after)) = message.split_once(TOML_ERROR_PREFIX) else { return message.to_owned() };
    let position = after.split(['\n', '\\', ':']).next().unwrap_or_default();
    format!("{before}{TOML_ERROR_PREFIX}{position} {MASK}")
}

/// Masks the arguments and the output of operator-configured commands in `message`. Any text in
/// backticks that starts with `/` counts as such a command.
fn without_operator_commands(message: &str) -> String {
    let mut parts = message.split('`');
    let mut shown = parts.next().unwrap_or_default().to_owned();
    let mut is_own = false;
    for part in parts {
        shown.push('`');
        if part.starts_with('/') {
            is_own = true;
            let program = part.split(' ').next().unwrap_or_default();
            shown.push_str(program);
            if program.len() < part.len() {
                shown.push(' ');
                shown.push_str(MASK);
            }
        } else if let Some((before, _)) = part.split_once(LAST_OUTPUT).filter(|_| is_own) {
            return shown + before + LAST_OUTPUT + MASK;
        } else {
            shown.push_str(part);
        }
    }
    shown
}

fn masked_line(line: &str) -> String {
    let at = secret_begins(line).unwrap_or(line.len());
    let (open, hidden) = line.split_at_checked(at).unwrap_or((line, ""));
    let shown = without_random_words(&without_paths_of_urls(open));
    if hidden.is_empty() { shown } else { shown + MASK }
}

/// Finds the first secret setting in `line`, and returns the position at which its value starts.
/// Returns `None` if the line has no secret setting.
fn secret_begins(line: &str) -> Option<usize> {
    let is_separator = |c: char| matches!(c, '=' | ':' | ' ');
    let found = line.match_indices(is_separator).find(|&(at, separator)| {
        let (before, after) = line.split_at_checked(at).unwrap_or((line, ""));
        if separator == " " {
            announces_next_word(before, after.trim_start())
        } else {
            announces_value(before, after)
        }
    });
    found.map(|(at, separator)| at + separator.len())
}

/// Returns whether the last word of `before` indicates that the next word is a secret. In these
/// examples the secret is `x`: `--token x`, `Bearer x`, `-p x`, `passwd x`, `token "x"`, `-u
/// name:x`.
fn announces_next_word(before: &str, after: &str) -> bool {
    let word = before.rsplit(' ').next().unwrap_or_default();
    let is_quoted = after.starts_with(['"', '\'']);
    let next = after.split(' ').next().unwrap_or_default();
    match word {
        "Bearer" | "Basic" | "-p" | "password" | "passwd" | "passphrase" => true,
        "-u" | "--user" => next.split_once(':').is_some_and(|(_, secret)| !secret.is_empty()),
        _ => is_secret(word) && (word.starts_with("--") || is_quoted),
    }
}

/// Returns whether `before` ends with the name of a setting whose value is a secret. `after` is the
/// rest of the text, and starts with `=` or `:`.
fn announces_value(before: &str, after: &str) -> bool {
    let before = before.trim_end_matches(['"', '\'', '\\', ' ']);
    let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.' | '[' | ']');
    let name = before.rsplit(|c: char| !is_name(c)).next().unwrap_or_default();
    // A name after a slash is part of a file path, not a setting. For example, the message
    // "/etc/liftlock/join-token: it is empty" contains no secret.
    let is_file = before.strip_suffix(name).is_some_and(|folder| folder.ends_with('/'));
    let is_flag = name.starts_with("--");
    let is_value = if after.starts_with('=') { is_flag || is_variable(name) } else { VALUES.contains(&name) };
    !is_file && (is_value || is_secret(name)) && !is_fencing_token(name, after)
}

/// Whether the name of a flag or a variable says that its value is a secret.
pub fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let has_secret = SECRETS.iter().any(|part| name.contains(part)) || name.ends_with("authorization");
    let has_key = name.contains("key") && name != "key" && name != "keys";
    (has_secret || has_key) && !PATHS.iter().any(|end| name.ends_with(end))
}

/// Whether `name` looks like an environment variable, such as `HTTPS_PROXY` or `env[HTTPS_PROXY]`.
fn is_variable(name: &str) -> bool {
    let is_part = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_';
    name.starts_with("env[") || (name.len() > 1 && name.bytes().all(is_part))
}

/// Returns whether a setting is a fencing token, such as `token=12`. A fencing token is not a
/// secret. `name` is the setting's name, and `after` is the text that follows the name.
fn is_fencing_token(name: &str, after: &str) -> bool {
    let value = after.trim_start_matches(['=', ':', ' ']);
    let value = value.split(|c: char| !c.is_alphanumeric() && c != '.').next().unwrap_or_default();
    name.ends_with("token") && (1..10).contains(&value.len()) && value.bytes().all(|b| b.is_ascii_digit())
}

/// Keeps only the host of each URL. User names, paths and queries can contain secrets.
fn without_paths_of_urls(text: &str) -> String {
    let ends = |c: char| c.is_whitespace() || matches!(c, '"' | '\'' | '`' | '<' | '>' | '\\');
    let mut shown = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("://") {
        let end = after.find(ends).unwrap_or(after.len());
        let (url, next) = after.split_at_checked(end).unwrap_or((after, ""));
        shown.push_str(before);
        shown.push_str("://");
        match url.split_once(['/', '?', '#']) {
            _ if url.contains('@') => shown.push_str(MASK),
            // The URL of a socket has no host: "unix:///run/containerd/containerd.sock".
            Some(("", _)) | None => shown.push_str(url),
            Some((host, _)) => {
                shown.push_str(host);
                shown.push('/');
                shown.push_str(MASK);
            }
        }
        rest = next;
    }
    shown + rest
}

/// Masks words that look random, such as API tokens. Image digests are not masked, because they are
/// not secrets.
pub fn without_random_words(text: &str) -> String {
    let is_code = |c: char| c.is_ascii_alphanumeric() || matches!(c, '+' | '/' | '=' | '_' | '-');
    let mut shown = String::with_capacity(text.len());
    for part in text.split_inclusive(|c: char| !is_code(c)) {
        let word = part.trim_end_matches(|c: char| !is_code(c));
        // If a masked word is followed by a dot and another word, mask that word too. It may be the
        // next part of a JSON Web Token, because dots separate the parts of such a token.
        let follows = shown.strip_suffix('.').is_some_and(|before| before.ends_with(MASK));
        if (is_random(word) || (follows && !word.is_empty())) && !shown.ends_with("sha256:") {
            shown.push_str(MASK);
            shown.push_str(part.strip_prefix(word).unwrap_or_default());
        } else {
            shown.push_str(part);
        }
    }
    shown
}

/// Returns whether a word looks random. Three kinds of words do: long hexadecimal numbers, words
/// that start like a JSON Web Token, and words that often switch between upper case, lower case and
/// digits.
fn is_random(word: &str) -> bool {
    let kind = |byte: u8| match byte {
        b'a'..=b'z' => Some('a'),
        b'A'..=b'Z' => Some('A'),
        b'0'..=b'9' => Some('0'),
        _ => None,
    };
    let kinds = || word.bytes().map(kind);
    let changes = kinds().zip(kinds().skip(1)).filter(|(one, next)| one.is_some() && next.is_some());
    let changes = changes.filter(|(one, next)| one != next).count();
    let is_mixed = word.len() >= 20 && kinds().any(|kind| kind == Some('A')) && changes * 3 > word.len();
    let is_number = word.len() >= 32 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_mixed || is_number || word.starts_with(JSON_WEB_TOKEN)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn secrets_in_messages_are_masked() {
        for (message, shown) in [
            ("GET https://apt.example/T0/x?sig=1 failed", "GET https://apt.example/*** failed"),
            ("proxy \"http://me:pw@10.0.0.1:3128\"", "proxy \"http://***\""),
            ("started with HTTPS_PROXY=a b c", "started with HTTPS_PROXY=***"),
            ("env[PIN]=a b in the file", "env[PIN]=***"),
            ("{\"client-key-data\": \"abc\"}", "{\"client-key-data\":***"),
            ("kubeadm join --token abc --v=5", "kubeadm join --token ***"),
            ("Authorization: Bearer abc", "Authorization:***"),
            ("-     value: abc", "-     value:***"),
            ("-     - --pin=1234", "-     - --pin=***"),
            ("got xoxb-2Fx9Kq7Lm1Zp8Rt4Wv6 back", "got *** back"),
            ("got eyJhbGciOiJub25lIn0.e30.c2lnbmVk. Next", "got ***.***.***. Next"),
            ("mysql -u root -p hunter2", "mysql -u root -p ***"),
            ("curl -u me:hunter2 lb", "curl -u ***"),
            ("login as root passwd 'hunter2' failed", "login as root passwd ***"),
            ("sent the token \"hunter2\"", "sent the token ***"),
            (
                "-----BEGIN PRIVATE KEY-----\nMIG\n-----END PRIVATE KEY-----",
                "-----BEGIN PRIVATE KEY-----***PRIVATE KEY-----",
            ),
            (
                "`/opt/x --pin 1` failed: exit status 1; its last output: a\nb",
                "`/opt/x ***` failed: exit status 1; its last output: ***",
            ),
            (
                "`/opt/x` failed: exit status 1. Command's last output: a",
                "`/opt/x` failed: exit status 1. Command's last output: ***",
            ),
            (
                "a.toml is invalid: TOML parse error at line 2, column 1\n2 | a = b",
                "a.toml is invalid: TOML parse error at line 2, column 1 ***",
            ),
        ] {
            assert_eq!(masked(message), shown);
        }
    }

    #[test]
    fn messages_without_secrets_stay_as_they_are() {
        for message in [
            "found a lease plan=p-0123456789ab token=12",
            "/etc/liftlock/join-token: this is not a join token",
            "`kubeadm upgrade node` failed: exit status 1; its last output: no space left",
            "pulled registry.k8s.io/pause@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef",
            "see /etc/kubernetes/tmp/liftlock-p-0123456789ab-cp1-20261121T150007Z",
            "pod coredns-7c65d6cfc9-x2k9q runs on unix:///run/containerd/containerd.sock",
            "run `liftlock token create --node w1`: the agent at https://10.0.0.5:7443 has no certificate",
        ] {
            assert_eq!(masked(message), message);
        }
    }

    /// If a command comes from an operator's configuration, its arguments and its output are
    /// masked.
    #[test]
    fn arguments_and_output_of_an_operator_defined_command_are_redacted() {
        assert_eq!(masked_command("/opt/lb --pin 1234"), "/opt/lb ***");
        assert_eq!(masked_command("/opt/lb"), "/opt/lb");
        assert_eq!(masked_command("kubeadm upgrade node"), "kubeadm upgrade node");
        assert_eq!(masked_output("/opt/lb", "1234\n"), "***\n");
        assert_eq!(masked_output("kubeadm upgrade node", "PIN=1234\ndone\n"), "PIN=***\ndone\n");
    }

    #[test]
    fn multiline_hook_output_is_redacted_without_hiding_the_following_log_entry() {
        let log = "2026-01-01T12:00:00.000000Z  WARN a hook failed: `/opt/x`; its last output: a\nplain secret\n\
                   2026-01-01T12:00:01.000000Z  INFO next\n";
        let shown = masked_lines(log, starts_entry);
        assert_eq!(
            shown,
            "2026-01-01T12:00:00.000000Z  WARN a hook failed: `/opt/x`; its last output: ***\n\
             2026-01-01T12:00:01.000000Z  INFO next\n"
        );
    }

    /// The arguments of a command are masked. File paths and host names in the settings stay
    /// visible.
    #[test]
    fn arguments_of_custom_commands_are_masked_when_settings_are_shown() {
        let settings = json!({
            "names": ["lift.example"],
            "hooks": {
                "chat": {"url": "https://chat.example/T0", "bearer-token-file": "/etc/liftlock/chat.token"},
                "lb": {"command": ["/opt/lb", "--pin", "1234"]},
            },
        });
        let shown = json!({
            "names": ["lift.example"],
            "hooks": {
                "chat": {"url": "https://chat.example/***", "bearer-token-file": "/etc/liftlock/chat.token"},
                "lb": {"command": ["/opt/lb", "***"]},
            },
        });
        assert_eq!(cleaned("", settings), shown);
        let commands = json!([["systemctl", "stop", "kubelet"], ["/opt/replace", "1234"]]);
        let shown = json!([["systemctl", "stop", "kubelet"], ["/opt/replace", "***"]]);
        assert_eq!(cleaned("commands", commands), shown);
    }

    #[test]
    fn description_of_a_configuration_file_omits_comments_and_secrets() {
        let file = "coordinator.toml";
        assert!(masked_config(file, None).starts_with("coordinator.toml does not exist"));
        let text = "# pin 1234\nnames = [\"lift.example\"]\n[hooks.x]\ncommand = [\"/opt/x\", \"--pin\", \"1234\"]\n";
        let shown = masked_config(file, Some(text));
        assert!(shown.contains("lift.example") && shown.contains("/opt/x"), "{shown}");
        assert!(!shown.contains("1234"), "{shown}");
        assert_eq!(masked_config(file, Some("pin = 1234 5678")), "coordinator.toml is not valid TOML\n");
    }

    proptest! {
        #[test]
        fn value_of_a_secret_setting_is_always_masked(
            before in "[a-m =:\"'/]{0,20}",
            name in "(db-password|API_TOKEN|client_secret|ssh-key)",
            value in "[n-z]{4,12}( [n-z]{4,12})?",
        ) {
            let shown = masked(&format!("{before} {name}={value}"));
            prop_assert!(!shown.contains(value.as_str()), "{shown}");
        }
    }

    #[test]
    fn shown_url_has_no_password_and_no_query() {
        for (url, shown) in [
            ("https://a:1/b", "https://a:1/b"),
            ("https://me:s/e@c@a/b?sig=c", "https://***@a/b?***"),
            ("https://me:s?c@a/b", "https://***"),
            ("/srv/a@b.toml", "/srv/a@b.toml"),
        ] {
            assert_eq!(shown_url(url), shown);
        }
    }
}
