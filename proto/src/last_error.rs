//! Picks the line of a program's output that says why the program has failed.

use crate::secrets::masked;

/// The longest quotation, in characters.
const LONGEST: usize = 400;

/// The last error in `log`, or its last line if none looks like an error. Secrets are masked.
/// `None` if the log is blank.
pub fn last_error(log: &str) -> Option<String> {
    let mut lines = log.lines().map(without_cri_prefix).filter(|line| !line.trim().is_empty());
    let line = lines.clone().rfind(|line| is_error(line)).or_else(|| lines.next_back())?;
    let line = klog_error(line).unwrap_or(line).trim();
    Some(masked(line).chars().filter(|letter| !letter.is_control()).take(LONGEST).collect())
}

/// A container runtime starts each line with the time, the stream and a tag.
fn without_cri_prefix(line: &str) -> &str {
    match line.splitn(4, ' ').collect::<Vec<_>>().as_slice() {
        [_, "stdout" | "stderr", "F" | "P", text] => text,
        _ => line,
    }
}

/// The message in `E0102 15:04:05.000000 1 run.go:72] message`.
fn klog_error(line: &str) -> Option<&str> {
    line.strip_prefix(['E', 'F'])?.get(..4)?.parse::<u16>().ok()?;
    Some(line.split_once("] ")?.1)
}

/// Only the start of a line counts, because a usage text or a stack trace often follows the error.
fn is_error(line: &str) -> bool {
    const STARTS: [&str; 7] =
        ["error", "[error", "e: ", "fatal", "panic", "containerd: ", "flag provided but"];
    const LEVELS: [&str; 3] = ["error", "fatal", "panic"];
    let lower = line.trim_start().to_lowercase().replace("\":\"", "=");
    klog_error(line).is_some()
        || STARTS.iter().any(|start| lower.starts_with(start))
        || LEVELS.iter().any(|level| lower.contains(&format!("level={level}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_is_found_before_the_text_that_follows_it() {
        for (log, error) in [
            (
                "T stderr F E0102 15:04:05.1  1 run.go:72] no PEM data\nT stderr F I0102 1 a.go:1] bye",
                "no PEM data",
            ),
            ("Error: unknown flag: --x\nUsage:\n  --strict  stop at an error", "Error: unknown flag: --x"),
            ("panic: freepages\n\ngoroutine 1 [running]:\nmain.main()", "panic: freepages"),
            ("{\"level\":\"fatal\",\"msg\":\"wal\"}\nstopped", "{\"level\":\"fatal\",\"msg\":\"wal\"}"),
            ("error: checks:\n\t[ERROR Swap]: on\nTo see the stack trace of this error", "[ERROR Swap]: on"),
            ("starting\nout of cheese\n\n", "out of cheese"),
        ] {
            assert_eq!(last_error(log).unwrap(), error);
        }
        assert_eq!(last_error(" \n"), None);
    }

    #[test]
    fn quotation_is_short_and_has_no_secrets() {
        assert!(!last_error("error: cannot log in with password=hunter2").unwrap().contains("hunter2"));
        assert_eq!(last_error(&"ä ".repeat(9000)).unwrap().chars().count(), LONGEST);
    }
}
