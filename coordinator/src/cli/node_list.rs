//! Reads the names of several nodes, from the command line or from a file.

use std::collections::BTreeSet;
use std::path::Path;

use liftlock_proto::name::{NameError, NodeName};
use liftlock_proto::text_file;

use crate::cli::document;
use crate::cli::error::CliError;

/// The maximum size of a file with node names, in bytes. This is enough for 60,000 names of the
/// maximum length.
pub(super) const MAX_FILE_BYTES: u64 = 16 * 1024 * 1024;

/// A list of node names without duplicates, in the order in which the user gave them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NodeList(pub(super) Vec<NodeName>);

impl NodeList {
    fn of(mut nodes: Vec<NodeName>) -> Self {
        let mut seen = BTreeSet::new();
        nodes.retain(|node| seen.insert(node.clone()));
        Self(nodes)
    }
}

/// Reads node names with commas between them, such as `w1,w2`. Fails if there is no name.
pub(super) fn parse_comma_separated(text: &str) -> Result<NodeList, NameError> {
    let parts = text.split(',').filter(|part| !part.trim().is_empty());
    let nodes: Vec<NodeName> = parts.map(name).collect::<Result<_, _>>()?;
    if nodes.is_empty() {
        return Err(NameError {
            text: text.to_owned(),
            what: "a list of nodes",
            advice: "Separate the names with commas, as in cp1,cp2,w1",
        });
    }
    Ok(NodeList::of(nodes))
}

/// Reads a file with one name in each line. `-` is standard input. Blank lines and lines that start
/// with `#` are ignored. Below a header such as `NAME STATUS`, the names are the first column.
pub(super) fn read(path: &Path) -> Result<NodeList, CliError> {
    let content = document::content(path, MAX_FILE_BYTES, "a list of nodes")?;
    let list = parse(&content).map_err(|why| {
        CliError::Usage(format!(
            "{} is not a valid list of nodes. Cause: {why}. Hint: Write one name per line, as `kubectl get \
             nodes -o name` prints them",
            document::name(path)
        ))
    })?;
    if list.0.is_empty() {
        return Err(CliError::Usage(format!(
            "{} contains no node name. Hint: Write one name per line, as `kubectl get nodes -o name` prints \
             them",
            document::name(path)
        )));
    }
    Ok(list)
}

fn parse(content: &[u8]) -> Result<NodeList, String> {
    let Rows { has_header, lines } = rows(content)?;
    let node = |(number, line): &(u32, String)| {
        let first = columns(line).next().filter(|_| has_header).unwrap_or(line);
        name(first).map_err(|error| format!("in line {number}, {error}"))
    };
    Ok(NodeList::of(lines.iter().map(node).collect::<Result<_, _>>()?))
}

/// The lines of a list of nodes, without its header, blank lines and comments.
pub(super) struct Rows {
    has_header: bool,
    /// Each line with its number.
    pub(super) lines: Vec<(u32, String)>,
}

pub(super) fn rows(content: &[u8]) -> Result<Rows, String> {
    let text = text_file::decode(content).map_err(|error| error.to_string())?;
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let lines = (1..).zip(text.lines().map(|line| line.trim().to_owned()));
    let mut lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).peekable();
    let header = lines
        .next_if(|(_, line)| columns(line).next().is_some_and(|first| first.eq_ignore_ascii_case("name")));
    Ok(Rows { has_header: header.is_some(), lines: lines.collect() })
}

/// The words of a line from a table or a spreadsheet.
pub(super) fn columns(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| c.is_whitespace() || "\"',;".contains(c)).filter(|word| !word.is_empty())
}

/// Parses one node name. The name may be in quotes, have capital letters, or start with `node/`.
pub(super) fn name(text: &str) -> Result<NodeName, NameError> {
    let bare = text.trim_matches(|c: char| c.is_whitespace() || "\"',".contains(c)).to_lowercase();
    let name = bare.strip_prefix("node/").unwrap_or(&bare);
    name.parse::<NodeName>().map_err(|error| NameError { text: text.trim().to_owned(), ..error })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(list: &NodeList) -> Vec<&str> {
        list.0.iter().map(NodeName::as_str).collect()
    }

    #[test]
    fn node_names_on_the_command_line_are_separated_by_commas() {
        assert_eq!(names(&parse_comma_separated("cp1, CP2,w1,cp1,").unwrap()), ["cp1", "cp2", "w1"]);
        for (text, expected) in
            [("cp1 cp2", "\"cp1 cp2\" is not a valid node name"), (" ,", "\" ,\" is not a list")]
        {
            let error = parse_comma_separated(text).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn file_of_node_names_may_contain_quotes_capital_letters_and_crlf() {
        let clean = "cp1\nw1.example.com\n";
        let windows = "\u{feff}# Our nodes\r\n\r\n\"CP1\"\r\nnode/w1.example.com\r\n";
        let utf16: Vec<u8> = format!("\u{feff}{clean}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let old_mac = "'cp1',\rw1.example.com";
        for content in [clean.as_bytes(), windows.as_bytes(), old_mac.as_bytes(), utf16.as_slice()] {
            assert_eq!(names(&parse(content).unwrap()), ["cp1", "w1.example.com"]);
        }
    }

    #[test]
    fn header_is_no_node() {
        for table in ["NAME\ncp1\n", "NAME   STATUS\ncp1   Ready\n", "Name,Role\n\"cp1\",worker"] {
            assert_eq!(names(&parse(table.as_bytes()).unwrap()), ["cp1"]);
        }
    }

    #[test]
    fn error_about_an_invalid_node_list_includes_the_line_number() {
        let table = "cp1\nw1   Ready   <none>   3d   v1.30.4\n";
        let error = parse(table.as_bytes()).unwrap_err();
        assert!(error.starts_with("in line 2, \"w1   Ready"), "{error}");
        assert!(error.contains("is not a valid node name"), "{error}");
        assert_eq!(parse(b"cp1\n\xff\n").unwrap_err(), "the text at line 2, column 1 is not valid UTF-8");
    }
}
