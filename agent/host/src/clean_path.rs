//! Checks paths that come from configurations and messages.

use camino::Utf8PathBuf;

/// The reason why a path is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidPath {
    #[error("{0:?} is not an absolute path. Hint: Write the whole path, starting with /")]
    Relative(String),
    #[error("the path {0:?} contains control characters. Hint: Remove them")]
    ControlCharacters(String),
    #[error("the path must not be the root folder /")]
    Root,
    #[error("the path {0:?} must not contain a double slash or a folder named `.` or `..`")]
    Indirect(String),
}

/// Checks that a path is absolute, is not `/`, and has no control characters. No component of the
/// path may be empty, `.` or `..`. Removes a slash at the end.
pub fn clean(path: &str) -> Result<Utf8PathBuf, InvalidPath> {
    if !path.starts_with('/') {
        return Err(InvalidPath::Relative(path.to_owned()));
    }
    if path.chars().any(char::is_control) {
        return Err(InvalidPath::ControlCharacters(path.to_owned()));
    }
    let parts: Vec<&str> = path.strip_suffix('/').unwrap_or(path).split('/').skip(1).collect();
    if parts.is_empty() {
        return Err(InvalidPath::Root);
    }
    if parts.iter().any(|part| matches!(*part, "" | "." | "..")) {
        return Err(InvalidPath::Indirect(path.to_owned()));
    }
    Ok(format!("/{}", parts.join("/")).into())
}
