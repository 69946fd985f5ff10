//! Adds and removes signing keys in the text of agent.toml. All other text stays as it is.

use std::ops::Range;

use liftlock_proto::secrets::toml_error;
use liftlock_proto::text_file;
use serde::Deserialize;
use ssh_key::{HashAlg, PublicKey};
use toml::{Spanned, Value};

#[derive(Deserialize)]
struct File {
    signing: Option<Signing>,
}

#[derive(Deserialize)]
struct Signing {
    keys: Spanned<Vec<Spanned<String>>>,
    required: Option<usize>,
}

/// The keys that a node accepts, and how many of them must sign.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Signers {
    /// Public keys, as in a `.pub` file.
    keys: Vec<String>,
    required: Option<usize>,
}

/// The keys that the operator wants to add and to remove.
#[derive(Debug, Default)]
pub(super) struct Wanted {
    /// Public keys, as in a `.pub` file.
    pub(super) added: Vec<String>,
    /// Fingerprints.
    pub(super) removed: Vec<String>,
    /// What a new agent starts with, so that it is no weaker than the others.
    pub(super) inherited: Signers,
}

/// A changed configuration.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Edit {
    pub(super) text: String,
    /// The changes in words, such as `accept the key SHA256:…`.
    pub(super) changes: Vec<String>,
}

fn fingerprint(key: &str) -> String {
    PublicKey::from_openssh(key.trim()).map_or_default(|key| key.fingerprint(HashAlg::Sha256).to_string())
}

fn signing(text: &str) -> Result<Option<Signing>, String> {
    let file: Result<File, _> = toml::from_str(text);
    Ok(file
        .map_err(|error| format!("/etc/liftlock/agent.toml is invalid. Cause: {}", toml_error(error)))?
        .signing)
}

impl Signers {
    /// Whether one of the keys has this fingerprint.
    pub(super) fn has(&self, wanted: &str) -> bool {
        self.keys.iter().any(|key| fingerprint(key) == wanted)
    }

    /// `None` if the configuration is invalid, or accepts unsigned plans.
    pub(super) fn of(configuration: &[u8]) -> Option<Self> {
        let Signing { keys, required } = signing(&text_file::decode(configuration).ok()?).ok()??;
        Some(Self { keys: keys.into_inner().into_iter().map(Spanned::into_inner).collect(), required })
    }
}

impl Wanted {
    /// The configuration with the wanted keys; `None` if it has them. `is_new` says that the agent
    /// has not enrolled yet. Fails if fewer keys would be left than must sign.
    pub(super) fn edit(&self, configuration: &[u8], is_new: bool) -> Result<Option<Edit>, String> {
        let text = text_file::decode(configuration).map_err(|error| error.to_string())?;
        let mut edit = Edit { text: text.into_owned(), changes: Vec::new() };
        let inherited = (is_new && !self.inherited.keys.is_empty()).then_some(&self.inherited);
        let added = inherited.into_iter().flat_map(|signers| &signers.keys).chain(&self.added);
        for key in added.filter(|key| !self.removed.contains(&fingerprint(key))) {
            edit.add(key, inherited.and_then(|signers| signers.required))?;
        }
        // An earlier installation may have left a key that the other nodes have dropped since.
        let left = inherited.and(Signers::of(configuration)).unwrap_or_default().keys;
        let is_wanted = |key: &String| {
            self.inherited.has(key) || self.added.iter().any(|added| fingerprint(added) == *key)
        };
        for key in
            left.iter().map(|key| fingerprint(key)).filter(|key| !is_wanted(key)).chain(self.removed.clone())
        {
            edit.remove(&key)?;
        }
        Ok(Some(edit).filter(|edit| !edit.changes.is_empty()))
    }
}

impl Edit {
    fn add(&mut self, key: &str, required: Option<usize>) -> Result<(), String> {
        let (entry, wanted) = (Value::from(key.trim()), fingerprint(key));
        match signing(&self.text)? {
            Some(Signing { keys, .. })
                if keys.get_ref().iter().any(|known| fingerprint(known.get_ref()) == wanted) =>
            {
                return Ok(());
            }
            Some(Signing { keys, .. }) => {
                self.text.insert_str(keys.span().start + 1, &format!("\n  {entry},"));
            }
            None => {
                let required = required.map_or_default(|count| format!("required = {count}\n"));
                self.text = format!("{}\n[signing]\nkeys = [\n  {entry},\n]\n{required}", self.text);
            }
        }
        self.changes.push(format!("accept the key {wanted}"));
        Ok(())
    }

    fn remove(&mut self, unwanted: &str) -> Result<(), String> {
        while let Some(Signing { keys, required }) = signing(&self.text)?
            && let Some(key) = keys.get_ref().iter().find(|key| fingerprint(key.get_ref()) == unwanted)
        {
            let required = required.unwrap_or(1);
            if keys.get_ref().iter().filter(|key| fingerprint(key.get_ref()) != unwanted).count() < required {
                return Err(format!(
                    "without the key {unwanted}, the node would have fewer keys than the {required} that must sign. \
                     Hint: Add another key with --add-key"
                ));
            }
            self.text.replace_range(with_comma(&self.text, key.span()), "");
            self.changes.push(format!("drop the key {unwanted}"));
        }
        Ok(())
    }
}

/// Extends the place of a list's entry to the comma after it, if there is one.
fn with_comma(text: &str, entry: Range<usize>) -> Range<usize> {
    let rest = text.get(entry.end..).unwrap_or_default();
    let after = rest.trim_start().strip_prefix(',').unwrap_or(rest);
    entry.start..text.len() - after.len()
}

#[cfg(test)]
mod tests {
    use ssh_key::public::Ed25519PublicKey;

    use super::*;

    fn key(number: u8) -> String {
        PublicKey::from(Ed25519PublicKey([number; 32])).to_openssh().unwrap()
    }

    fn keys(text: &str) -> Vec<String> {
        Signers::of(text.as_bytes()).unwrap().keys
    }

    #[test]
    fn keys_change_once_and_everything_else_stays() {
        let before = format!(
            "# mine\n[signing]\nkeys = [\n  '{}', # Alice\n  \"{}\"\n]\n[addons]\ntake-over = true\n",
            key(1),
            key(2)
        );
        let wanted =
            Wanted { added: vec![key(3), key(2)], removed: vec![fingerprint(&key(1))], ..Wanted::default() };
        let Edit { text, changes } = wanted.edit(before.as_bytes(), false).unwrap().unwrap();
        assert_eq!((keys(&text), changes.len()), (vec![key(3), key(2)], 2));
        assert!(
            text.starts_with("# mine\n") && text.contains("# Alice") && text.ends_with("take-over = true\n")
        );
        assert_eq!(wanted.edit(text.as_bytes(), false), Ok(None));
    }

    #[test]
    fn new_agent_gets_the_signers_of_the_others_but_an_old_one_does_not() {
        let inherited = Signers { keys: vec![key(1), key(2)], required: Some(2) };
        let wanted = Wanted { inherited, ..Wanted::default() };
        let signers = Signers::of(wanted.edit(b"#node = 'a'", true).unwrap().unwrap().text.as_bytes());
        assert_eq!(signers, Some(Signers { keys: vec![key(2), key(1)], required: Some(2) }));
        assert_eq!(wanted.edit(b"", false), Ok(None));
        let left = format!("signing.keys = ['{}', '{}']", key(1), key(9));
        assert_eq!(keys(&wanted.edit(left.as_bytes(), true).unwrap().unwrap().text), [key(2), key(1)]);
    }

    #[test]
    fn last_key_is_never_removed() {
        let wanted = Wanted { removed: vec![fingerprint(&key(1))], ..Wanted::default() };
        let why = wanted.edit(format!("signing.keys = ['{}']", key(1)).as_bytes(), false).unwrap_err();
        assert!(why.contains("fewer keys than the 1 that must sign"), "{why}");
    }
}
