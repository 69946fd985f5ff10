//! Cleans the output of every command: removes colours and other terminal codes, and masks the
//! secrets that let machines join a cluster.

use anstream::adapter::strip_str;

/// The text without terminal codes.
pub(super) fn text(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    if text.contains('\u{1b}') { strip_str(&text).to_string() } else { text.into_owned() }
}

/// The part of a line that a terminal would show: the text after the last carriage return, without
/// terminal codes and control characters. Secrets are masked.
pub(super) fn line(bytes: &[u8]) -> String {
    let text = text(bytes);
    let visible = text.trim_end().rsplit('\r').next().unwrap_or_default();
    masked(visible.chars().filter(|c| *c == '\t' || !c.is_control()).collect())
}

/// Replaces bootstrap tokens and certificate keys in a line by asterisks.
fn masked(line: String) -> String {
    let of_key = line.contains("certificate-key") || line.contains("certificate key") || is_key(line.trim());
    let secrets = line.split(|c: char| !c.is_ascii_alphanumeric() && c != '.');
    let secrets: Vec<String> =
        secrets.filter(|part| is_token(part) || of_key && is_key(part)).map(str::to_owned).collect();
    secrets.iter().fold(line, |line, secret| line.replace(secret.as_str(), "***"))
}

/// Whether the text is a certificate key: 32 bytes in hexadecimal.
pub(super) fn is_key(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Whether the text is a bootstrap token, such as `abcdef.0123456789abcdef`.
fn is_token(text: &str) -> bool {
    let part = |part: &str, length| {
        part.len() == length && part.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
    };
    text.split_once('.').is_some_and(|(id, secret)| part(id, 6) && part(secret, 16))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ansi_escape_sequences_are_removed_completely() {
        // The input is a coloured line from the output of kubeadm's system check.
        assert_eq!(
            line(b"\x1b[0;37mCGROUPS_BLKIO\x1b[0m: \x1b[0;32menabled\x1b[0m\n"),
            "CGROUPS_BLKIO: enabled"
        );
        assert_eq!(line(b"\x1b]0;title\x07\x1b[2Jtext\x1b[K"), "text");
        assert_eq!(text(b"\x1b[1mone\x1b[0m\n\ttwo\n"), "one\n\ttwo\n");
        assert_eq!(text(b"[0;37m is text"), "[0;37m is text");
    }

    #[test]
    fn text_before_the_last_carriage_return_of_an_output_line_is_removed() {
        assert_eq!(line(b"5%\r10%\r100% done\r"), "100% done");
        assert_eq!(line(b"red\tand \x07 plain"), "red\tand  plain");
        assert_eq!(line(b"\xff\xfe"), "\u{fffd}\u{fffd}");
    }

    #[test]
    fn bootstrap_tokens_and_certificate_keys_are_masked() {
        let key = "0123456789abcdef".repeat(4);
        assert_eq!(line(b"kubeadm join --token abcdef.0123456789abcdef"), "kubeadm join --token ***");
        assert_eq!(line(format!("--certificate-key {key}").as_bytes()), "--certificate-key ***");
        assert_eq!(line(format!("  {key}").as_bytes()), "  ***");
        let digest = format!("pulled registry.k8s.io/pause@sha256:{key}");
        assert_eq!(line(digest.as_bytes()), digest);
    }
}
