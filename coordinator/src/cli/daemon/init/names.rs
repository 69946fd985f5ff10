//! Changes the setting `names` in the text of coordinator.toml. All other text stays as it is.

use liftlock_server::serve::Names;
use serde::Deserialize;
use toml::{Spanned, Value};

/// The packaged coordinator.toml has a commented-out example of the setting `names`. That line
/// starts with this text.
const EXAMPLE: &str = "#names = ";

/// The part of coordinator.toml that this module reads: only the setting `names`.
#[derive(Deserialize)]
struct File {
    names: Option<Spanned<Names>>,
}

/// Returns the text of coordinator.toml with `name` as the first entry of the setting `names`. The
/// other entries stay, because agents may still use them to reach the coordinator.
///
/// # Errors
/// If the text is not valid TOML, or `names` is not a list of strings.
pub(super) fn with_name(text: &str, name: &str) -> Result<String, toml::de::Error> {
    let File { names } = toml::from_str(text)?;
    let Some(names) = names else {
        let line = format!("names = {}", list([name.to_owned()]));
        return Ok(match example(text) {
            Some((before, after)) => format!("{before}{line}{after}"),
            // Put the setting at the start of the file, where it cannot become part of a TOML
            // section.
            None => format!("{line}\n{}", text.trim_start_matches('\u{feff}')),
        });
    };
    let span = names.span();
    let Names(names) = names.into_inner();
    let is_it = |known: &String| known.eq_ignore_ascii_case(name);
    if names.first().is_some_and(is_it) {
        return Ok(text.to_owned());
    }
    let (before, after) = (text.get(..span.start), text.get(span.end..));
    let others = names.into_iter().filter(|known| !is_it(known));
    let list = list(std::iter::once(name.to_owned()).chain(others));
    Ok(format!("{}{list}{}", before.unwrap_or_default(), after.unwrap_or_default()))
}

/// Whether the setting `names` in this text contains at least one name.
///
/// # Errors
/// If the text is not valid TOML, or `names` is not a list of strings.
pub(super) fn is_set(text: &str) -> Result<bool, toml::de::Error> {
    let File { names } = toml::from_str(text)?;
    Ok(names.is_some_and(|names| !names.get_ref().0.is_empty()))
}

fn list(names: impl IntoIterator<Item = String>) -> Value {
    Value::Array(names.into_iter().map(Value::String).collect())
}

/// Finds the line of coordinator.toml that has the commented-out example of `names`. Returns the
/// text before and the text after this line. Returns `None` if the line is missing or is inside a
/// TOML section.
fn example(text: &str) -> Option<(&str, &str)> {
    let start = text.find(EXAMPLE)?;
    let (before, rest) = text.split_at_checked(start)?;
    let own_line = before.is_empty() || before.ends_with('\n');
    let in_section = before.lines().any(|line| line.trim_start().starts_with('['));
    let (_, after) = rest.split_at_checked(rest.find(['\r', '\n']).unwrap_or(rest.len()))?;
    (own_line && !in_section).then_some((before, after))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACKAGED: &str = include_str!("../../../../../deploy/config/coordinator.toml");

    #[test]
    fn adding_a_hostname_replaces_the_placeholder_in_the_default_coordinator_config() {
        let text = with_name(PACKAGED, "lift.example").unwrap();
        assert!(text.contains("\nnames = [\"lift.example\"]\n"), "{text}");
        assert!(is_set(&text).unwrap() && !is_set(PACKAGED).unwrap());
        assert_eq!(text.lines().count(), PACKAGED.lines().count());
        assert_eq!(with_name(&text, "Lift.Example").unwrap(), text, "the second call changed the file");
    }

    #[test]
    fn adding_a_coordinator_name_keeps_the_rest_of_the_configuration() {
        for (before, after) in [
            ("", "names = [\"new\"]\n"),
            ("names = []\r\n", "names = [\"new\"]\r\n"),
            ("names = ['old', 'NEW']", "names = [\"new\", \"old\"]"),
            (
                "# Ours\nnames = [\n  \"old\", # the load balancer\n]\n[hooks.x]\nurl = 'https://x'\n",
                "# Ours\nnames = [\"new\", \"old\"]\n[hooks.x]\nurl = 'https://x'\n",
            ),
            (
                "[hooks.x]\nurl = 'https://x'\n#names = 1\n",
                "names = [\"new\"]\n[hooks.x]\nurl = 'https://x'\n#names = 1\n",
            ),
            ("\u{feff}listen = '0.0.0.0:1'\n", "names = [\"new\"]\nlisten = '0.0.0.0:1'\n"),
        ] {
            assert_eq!(with_name(before, "new").unwrap(), after);
        }
    }

    #[test]
    fn adding_a_coordinator_name_fails_if_the_configuration_file_is_invalid() {
        assert!(with_name("names = \"old\"\n", "new").is_err());
        assert!(with_name("names = [\n", "new").is_err());
    }
}
