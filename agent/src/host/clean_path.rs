//! Checks paths that come from configurations and messages.

use camino::Utf8PathBuf;

/// Checks that a path is absolute, is not `/`, and has no control characters. No component of the
/// path may be empty, `.` or `..`. Removes a slash at the end.
pub(crate) fn clean(path: &str) -> Result<Utf8PathBuf, &'static str> {
    if !path.starts_with('/') {
        return Err("is not an absolute path");
    }
    if path.chars().any(char::is_control) {
        return Err("contains control characters");
    }
    let parts: Vec<&str> = path.strip_suffix('/').unwrap_or(path).split('/').skip(1).collect();
    if parts.is_empty() {
        return Err("is the root folder, which is not allowed here");
    }
    if parts.iter().any(|part| matches!(*part, "" | "." | "..")) {
        return Err("has a part that is empty, `.` or `..`");
    }
    Ok(format!("/{}", parts.join("/")).into())
}
