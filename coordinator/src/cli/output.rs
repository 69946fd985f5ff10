//! Writes the output of subcommands, for people or for programs.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::Path;

use clap::Args;
use liftlock_identity::files;
use liftlock_view::format::{Format, for_terminal};
use terminal_size::{Width, terminal_size_of};

use crate::cli::error::CliError;

/// The `--output` option. Most subcommands have it.
#[derive(Debug, Clone, Copy, Args)]
pub struct OutputArgs {
    /// Output format.
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t)]
    pub output: Format,
}

/// Writes `text` to standard output and flushes the stream. If the pipe is closed, as with
/// `| head`, the command ends without an error message.
pub fn write(text: &str) -> Result<(), CliError> {
    write_bytes(text.as_bytes())
}

/// Writes binary data to standard output and flushes the stream. If the pipe is closed, the command
/// ends without an error message.
pub(crate) fn write_bytes(bytes: &[u8]) -> Result<(), CliError> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => CliError::ReaderGone,
        _ => CliError::Unwritable(error.to_string()),
    })
}

/// Checks that a subcommand can write its output file at `path`. Fails if `path` is a folder, a
/// link or a device such as /dev/null, because the output file must not replace any of these. Call
/// this function before you start slow work.
pub(crate) fn check_file(path: &Path) -> Result<(), CliError> {
    if files::metadata(path)?.is_some() && !files::is_file(path)? {
        let why = "is a folder, a link or a device. Hint: Give the name of a file with --output";
        return Err(CliError::Usage(format!("{} {why}", path.display())));
    }
    Ok(files::check_folder_of(path)?)
}

/// Writes human-readable text to standard output. Escapes control characters, and wraps lines that
/// are wider than the terminal.
pub fn write_wrapped(text: &str) -> Result<(), CliError> {
    write(&for_terminal(text, columns(io::stdout())))
}

/// The width of the terminal to which a stream writes, in characters. `None` if the stream does not
/// write to a terminal.
pub(crate) fn columns(stream: impl AsFd) -> Option<usize> {
    terminal_size_of(stream).map(|(Width(columns), _)| columns.into())
}

/// Writes a line to standard error. A failure is ignored, because there is nowhere to report it.
pub fn note(line: &str) {
    let line = for_terminal(line, columns(io::stderr()));
    let _ = writeln!(io::stderr().lock(), "{line}");
}

#[cfg(test)]
mod tests {
    use liftlock_testing::assert_fails;

    use super::*;

    #[test]
    fn output_file_is_refused_if_its_path_is_a_folder_or_a_device() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("bundle");
        check_file(&file).unwrap();
        files::write(&file, "").unwrap();
        check_file(&file).unwrap();
        for path in [folder.path(), Path::new("/dev/null")] {
            assert_fails(check_file(path), &["Give the name of a file"]);
        }
    }

    #[test]
    fn output_file_in_a_missing_folder_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        assert_fails(
            check_file(&folder.path().join("missing/bundle")),
            &["missing cannot be written. Cause: No such"],
        );
        check_file(Path::new("bundle.tar.gz")).unwrap();
    }
}
