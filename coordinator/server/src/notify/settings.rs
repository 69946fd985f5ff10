//! `[[notify]]` in the coordinator's configuration: who gets notifications, and about what.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::path::PathBuf;

use liftlock_core::notice::Topic;
use liftlock_proto::lists::optional_list;
use liftlock_proto::named;
use liftlock_proto::node_hooks::check_name;
use serde::Deserialize;

use super::mail::Mail;
use super::webhook::{Format, Place, Webhook};
use liftlock_https::address;

/// The default number of minutes that a rollout must be blocked before a notification is sent.
const BLOCKED_MINUTES: u64 = 15;

named! {
    /// The type of a destination of notifications.
    pub(crate) enum Kind {
        /// A POST request with JSON.
        Webhook = "webhook",
        /// A POST request in the format that Slack expects.
        Slack = "slack",
        /// An e-mail.
        Email = "email",
    }
}

/// One `[[notify]]` table of the configuration file, before its settings are validated.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) struct Table {
    name: String,
    #[serde(rename = "type")]
    kind: Kind,
    #[serde(default, deserialize_with = "optional_list")]
    events: Option<Vec<Topic>>,
    blocked_minutes: Option<NonZeroU32>,
    url: Option<String>,
    url_file: Option<PathBuf>,
    secret_file: Option<PathBuf>,
    ca_file: Option<PathBuf>,
    smtp: Option<String>,
    from: Option<String>,
    #[serde(default, deserialize_with = "optional_list")]
    to: Option<Vec<String>>,
    user: Option<String>,
    password_file: Option<PathBuf>,
}

/// A destination of notifications. Its settings have been validated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Destination {
    /// The destination's name in the configuration. The file that stores the destination's
    /// notifications has the same name.
    pub(super) name: String,
    /// The topics about which this destination receives notifications.
    pub(super) topics: Vec<Topic>,
    /// How long a rollout must be blocked before a notification is sent, in milliseconds.
    pub(super) patience_ms: u64,
    pub(super) via: Via,
}

/// The channel through which notifications reach a destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Via {
    Webhook(Webhook),
    Email(Mail),
}

/// Checks all notification destinations. An error says which setting of which destination is
/// invalid.
pub(crate) fn checked(tables: Vec<Table>) -> Result<Vec<Destination>, String> {
    let mut names = BTreeSet::new();
    let check = |table: Table| {
        let name = table.name.clone();
        let failed = |why: String| format!("in the [[notify]] section \"{name}\", {why}");
        if !names.insert(name.clone()) {
            return Err(failed(
                "the name is already used by another section. Hint: Give each section a unique name"
                    .to_owned(),
            ));
        }
        table.check().map_err(failed)
    };
    tables.into_iter().map(check).collect()
}

impl Table {
    fn check(self) -> Result<Destination, String> {
        if check_name(&self.name).is_err() {
            return Err("the name must consist of up to 63 lower-case letters, digits and dashes".to_owned());
        }
        let topics = self.events.clone().unwrap_or_else(|| Topic::ALL.to_vec());
        if topics.is_empty() {
            return Err(
                "the list `events` is empty. Hint: Add an event, or remove this setting to get all events"
                    .to_owned(),
            );
        }
        let minutes = self.blocked_minutes.map_or(BLOCKED_MINUTES, |minutes| minutes.get().into());
        let (name, patience_ms) = (self.name.clone(), minutes * 60_000);
        let via = match self.kind {
            Kind::Webhook => Via::Webhook(self.webhook(Format::Json)?),
            Kind::Slack if self.secret_file.is_some() => {
                return Err(
                    "the setting `secret-file` works only with the type `webhook`, not `slack`".to_owned()
                );
            }
            Kind::Slack => Via::Webhook(self.webhook(Format::Slack)?),
            Kind::Email => Via::Email(self.mail()?),
        };
        Ok(Destination { name, topics, patience_ms, via })
    }

    fn webhook(self, format: Format) -> Result<Webhook, String> {
        let Self { url, url_file, secret_file, ca_file, smtp, from, to, user, password_file, .. } = self;
        if smtp.or(from).or(user).is_some() || to.is_some() || password_file.is_some() {
            return Err(
                "the settings `smtp`, `from`, `to`, `user` and `password-file` work only with the type \
                 `email`"
                    .to_owned(),
            );
        }
        let place = match (url, url_file) {
            (Some(url), None) => {
                address(&url).map_err(|why| format!("`url` is invalid. Cause: {why}"))?;
                Place::Url(url)
            }
            (None, Some(file)) => Place::File(file),
            _ => return Err("exactly one of `url` and `url-file` must be set".to_owned()),
        };
        Ok(Webhook { format, place, secret_file, ca_file })
    }

    fn mail(self) -> Result<Mail, String> {
        let Self { url, url_file, secret_file, ca_file, smtp, from, to, user, password_file, .. } = self;
        if url.is_some() || url_file.or(secret_file).is_some() {
            return Err("the settings `url`, `url-file` and `secret-file` do not work with the type `email`"
                .to_owned());
        }
        let (Some(smtp), Some(from), Some(to)) = (smtp, from, to) else {
            return Err("an email destination needs the settings `smtp`, `from` and `to`".to_owned());
        };
        let login = match (user, password_file) {
            (None, None) => None,
            (Some(user), Some(file)) => Some((user, file)),
            _ => return Err("you must set both `user` and `password-file`, or neither".to_owned()),
        };
        Mail::new(&smtp, &from, &to, login, ca_file)
    }
}

impl Destination {
    /// The type of the destination (webhook, Slack or email), as set in the configuration.
    pub(super) fn kind(&self) -> Kind {
        match &self.via {
            Via::Webhook(Webhook { format: Format::Json, .. }) => Kind::Webhook,
            Via::Webhook(Webhook { format: Format::Slack, .. }) => Kind::Slack,
            Via::Email(_) => Kind::Email,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Deserialize)]
    struct File {
        notify: Vec<Table>,
    }

    fn read(text: &str) -> Result<Vec<Destination>, String> {
        checked(toml::from_str::<File>(text).map_err(|error| error.to_string())?.notify)
    }

    const SLACK: &str = "[[notify]]\nname = 'chat'\ntype = 'slack'\nurl-file = '/etc/liftlock/chat.url'\n";
    const MAIL: &str = "[[notify]]\nname = 'mail'\ntype = 'email'\nsmtp = 'smtps://smtp.example'\n\
                        from = 'liftlock@example.com'\nto = ['oncall@example.com']\n";

    /// By default, a destination gets all events, and a blocked rollout is reported after 15
    /// minutes.
    #[test]
    fn omitted_notification_settings_get_default_values() {
        let all = read(&format!("{SLACK}{MAIL}events = ['halt']\nblocked-minutes = 5\n")).unwrap();
        let summary = |destination: &Destination| (destination.kind(), destination.patience_ms / 60_000);
        assert_eq!(all.iter().map(summary).collect::<Vec<_>>(), [(Kind::Slack, 15), (Kind::Email, 5)]);
        assert_eq!(
            (all[0].topics.as_slice(), all[1].topics.as_slice()),
            (&Topic::ALL[..], &[Topic::Halt][..])
        );
    }

    #[test]
    fn error_for_an_invalid_notification_setting_says_where_the_mistake_is() {
        for (text, parts) in [
            (format!("{SLACK}{SLACK}"), ["\"chat\"", "the name is already used by another section"]),
            (SLACK.replace("'chat'", "'Chat'"), ["\"Chat\"", "lower-case"]),
            (format!("{SLACK}url = 'https://a/'\n"), ["\"chat\"", "exactly one of `url` and `url-file`"]),
            (format!("{SLACK}to = []\n"), ["\"chat\"", "work only with the type `email`"]),
            (format!("{SLACK}secret-file = '/x'\n"), ["\"chat\"", "works only with the type `webhook`"]),
            (format!("{SLACK}events = []\n"), ["\"chat\"", "`events` is empty"]),
            (format!("{SLACK}events = ['halted']\n"), ["halted", "line 5"]),
            (format!("{SLACK}events = 'halt'\n"), ["a list, such as", "line 5"]),
            (format!("{SLACK}blocked-minutes = 0\n"), ["nonzero", "line 5"]),
            (format!("{MAIL}user = 'x'\n"), ["\"mail\"", "set both `user` and `password-file`"]),
            (format!("{MAIL}url-file = '/x'\n"), ["\"mail\"", "do not work with the type `email`"]),
            (MAIL.replace("smtps://", ""), ["\"mail\"", "Use smtps://"]),
            (MAIL.replace("['oncall@example.com']", "['oncall']"), ["\"mail\"", "\"oncall\""]),
        ] {
            let why = read(&text).unwrap_err();
            assert!(parts.iter().all(|part| why.contains(part)), "{parts:?}: {why}");
        }
        let secret =
            SLACK.replace("url-file = '/etc/liftlock/chat.url'", "url = 'https://me:s3cret@a/s3cret'");
        let why = read(&secret).unwrap_err();
        assert!(why.contains("without a user name") && !why.contains("s3cret"), "{why}");
    }
}
