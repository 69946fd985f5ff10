//! Checks that the texts in the source code have the form that [`liftlock_proto::message`]
//! describes.

#![expect(clippy::disallowed_methods, reason = "tests use files directly")]

use std::fs;

use anyhow::Result;
use camino::Utf8Path;
use liftlock_proto::message::parts;
use liftlock_repository::{crates, top};
use syn::Lit;
use syn::buffer::{Cursor, TokenBuffer};

/// The placeholders for a nested message.
const NESTED: [&str; 4] = ["{error}", "{error:#}", "{source}", "{failure}"];

/// Labels that a message must not use, because [`parts`] does not know them.
const UNKNOWN_LABELS: [&str; 4] = [". Reason: ", ". Error: ", ". Details: ", ". Next step: "];

/// The maximum number of words in one part of a message.
const MAX_WORDS: usize = 50;

/// Says which rule a text breaks.
fn flaw(text: &str) -> Option<&'static str> {
    text.lines().flat_map(parts).find_map(|part| {
        let mut after_nested = NESTED.iter().filter_map(|nested| Some(part.split_once(nested)?.1));
        // A placeholder may follow, because it can hold an optional part.
        if after_nested.any(|rest| !rest.is_empty() && !rest.starts_with('{')) {
            Some("text without a label follows a nested message")
        } else if UNKNOWN_LABELS.iter().any(|label| part.contains(label)) {
            Some("a label is unknown")
        } else {
            (part.split_whitespace().count() > MAX_WORDS).then_some("a part is too long")
        }
    })
}

/// Collects all string literals, including those in macros and attributes.
fn collect_strings(mut cursor: Cursor<'_>, strings: &mut Vec<String>) {
    while let Some((_, next)) = cursor.token_tree() {
        if let Some((inside, ..)) = cursor.any_group() {
            collect_strings(inside, strings);
        } else if let Some((literal, _)) = cursor.literal()
            && let Lit::Str(string) = Lit::new(literal)
        {
            strings.push(string.value());
        }
        cursor = next;
    }
}

/// Returns the string literals of a source file, without its doc comments and its tests.
fn strings(source: &str) -> Result<Vec<String>> {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or(source);
    let code: Vec<&str> = product.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let mut strings = Vec::new();
    collect_strings(TokenBuffer::new2(syn::parse_str(&code.join("\n"))?).begin(), &mut strings);
    Ok(strings)
}

fn flaws_in(folder: &Utf8Path) -> Result<Vec<String>> {
    let mut flaws = Vec::new();
    for entry in folder.read_dir_utf8()? {
        let path = entry?.into_path();
        if path.file_stem().is_some_and(|name| name.ends_with("tests")) {
            continue;
        }
        if path.is_dir() {
            flaws.extend(flaws_in(&path)?);
        } else if path.extension() == Some("rs") {
            let strings = strings(&fs::read_to_string(&path)?)?;
            flaws.extend(strings.iter().filter_map(|text| Some(format!("{path}: {}: {text}", flaw(text)?))));
        }
    }
    Ok(flaws)
}

#[test]
fn all_messages_have_the_documented_form() -> Result<()> {
    let mut flaws = Vec::new();
    for folder in crates()?.iter().filter(|folder| !folder.starts_with("tests")) {
        flaws.extend(flaws_in(&top().join(folder).join("src"))?);
    }
    assert!(flaws.is_empty(), "see proto/src/message.rs:\n{}", flaws.join("\n"));
    Ok(())
}

#[test]
fn message_linter_rejects_missing_labels_unknown_labels_and_overlong_text() {
    assert_eq!(flaw("cannot write. Cause: {error}. Hint: Try again"), None);
    for text in ["cannot write: {error}. Try again", "cannot write. Reason: full", &"word ".repeat(51)] {
        assert!(flaw(text).is_some(), "{text}");
    }
}

#[test]
fn strings_are_collected_from_attributes_and_macros() -> Result<()> {
    let source = "/// Doc.\n#[error(\"a\")] struct E;\nfn f() { format!(\"b \\\n  c\"); }";
    assert_eq!(strings(source)?, ["a", "b c"]);
    Ok(())
}
