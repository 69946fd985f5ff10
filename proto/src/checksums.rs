//! Lists of checksums in the format of `sha256sum`, such as a file `SHA256SUMS`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path};

/// Parses a list with one file on each line: `DIGEST  NAME` or `DIGEST *NAME`. Returns a map from
/// each file name to the file's lower-case digest. Every name must be a relative path without `..`.
/// An error gives the number of the invalid line.
pub fn parse(text: &str) -> Result<BTreeMap<String, String>, String> {
    let mut listed = BTreeMap::new();
    for (number, line) in (1..).zip(text.lines()) {
        if line.trim().is_empty() {
            continue;
        }
        let refuse = |why: &str| format!("line {number} is invalid, because {why}. The line is {line:?}");
        let (sum, name) = line
            .split_once(' ')
            .ok_or_else(|| refuse("it does not have sha256sum's format (checksum, two spaces, file name)"))?;
        let name = name.strip_prefix([' ', '*']).unwrap_or(name);
        let name = name.strip_prefix("./").unwrap_or(name);
        if !is_sha256(sum) {
            return Err(refuse("it does not start with a SHA-256 checksum (64 hexadecimal digits)"));
        }
        let stays = |part: Component<'_>| matches!(part, Component::Normal(_));
        if name.is_empty() || !Path::new(name).components().all(stays) {
            return Err(refuse("the file name must be a relative path that stays in this folder"));
        }
        let sum = sum.to_ascii_lowercase();
        if listed.insert(name.to_owned(), sum.clone()).is_some_and(|earlier| earlier != sum) {
            return Err(refuse("the file is listed twice with different checksums"));
        }
    }
    Ok(listed)
}

/// Parses a list in the format of `sha256sum`, and returns only its digests: sorted, in lower case
/// and without duplicates. The file names are not checked. An error gives the number of the invalid
/// line.
pub fn digests(text: &str) -> Result<Vec<String>, String> {
    let lines =
        (1..).zip(text.lines()).filter_map(|(number, line)| Some((number, line.split_whitespace().next()?)));
    let digest = |(number, sum): (usize, &str)| {
        let wrong = || format!("line {number} does not start with a SHA-256 of 64 hexadecimal digits");
        is_sha256(sum).then(|| sum.to_ascii_lowercase()).ok_or_else(wrong)
    };
    Ok(lines.map(digest).collect::<Result<BTreeSet<_>, _>>()?.into_iter().collect())
}

/// Whether the text has 64 hexadecimal digits, and nothing else.
pub fn is_sha256(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn checksum_parser_reads_the_output_of_sha256sum(
            files in prop::collection::btree_map("[a-z][a-z0-9 ._-]{0,9}(/[a-z]{1,5})?", "[0-9a-fA-F]{64}", 0..6),
            mark in "[ *]",
            line_end in "\r?\n",
        ) {
            let lines = files.iter().map(|(name, sum)| [sum, " ", &mark, name, &line_end].concat());
            let expected = files.iter().map(|(name, sum)| (name.clone(), sum.to_ascii_lowercase()));
            prop_assert_eq!(parse(&lines.collect::<String>()), Ok(expected.collect()));
        }

        #[test]
        fn file_names_from_a_checksum_list_never_point_outside_the_folder(name in "[a./ *]{0,8}") {
            for name in parse(&format!("{} {name}", "0".repeat(64))).unwrap_or_default().keys() {
                prop_assert!(!name.starts_with('/') && name.split('/').all(|part| part != ".."), "{}", name);
            }
        }
    }
}
