//! `liftlock page`

use std::fmt::Write as _;
use std::io::{IsTerminal as _, stdout};
use std::process::{Command, Stdio};

use http::Uri;
use liftlock_https::is_loopback;
use liftlock_proto::v1::{OpenPageRequest, OpenPageResponse};

use crate::cli::error::CliError;
use crate::cli::exit::Exit;
use crate::cli::{CliContext, output};

pub(crate) async fn run(context: &CliContext) -> Result<Exit, CliError> {
    let (leader, mut client) = context.connect_options.connect_to_leader().await?;
    let host = leader.host().to_owned();
    let page = client.open_page(OpenPageRequest { host: host.clone() }).await?.into_inner();
    let link = format!("{}/sign-in?code={}", page.url, page.code);
    output::write(&format!("{link}\n"))?;
    output::note(&notes(&page, &host));
    let is_root = nix::unistd::geteuid().is_root();
    if context.has_windows && !is_root && stdout().is_terminal() {
        open(&link);
    }
    Ok(Exit::Done)
}

/// Returns the notes that `liftlock page` prints with the link to the web page. `reached` is the
/// host name or address that this command used to connect to the coordinator.
fn notes(page: &OpenPageResponse, reached: &str) -> String {
    let OpenPageResponse { url, code, certificate_sha256, host } = page;
    let host = if host.is_empty() { reached } else { host };
    let mut notes = format!(
        "The link works once, within two minutes. To use another device instead, open {url} and enter the \
         code {code}."
    );
    let address = url.parse::<Uri>().ok().and_then(|url| Some((url.host()?.to_owned(), url.port_u16()?)));
    if let Some((page_host, port)) = address
        && is_loopback(&page_host)
        && !is_loopback(host)
    {
        let _ = write!(
            notes,
            "\nThe web page can only be reached from the coordinator's machine. On another machine, first run \
             `ssh -L {port}:{page_host}:{port} {host}`, and keep it running."
        );
    }
    if !certificate_sha256.is_empty() {
        let _ = write!(
            notes,
            "\nThe browser will show a warning, because it does not know the coordinator's CA. Continue \
             only if the certificate has this SHA-256 fingerprint: {certificate_sha256}"
        );
    }
    notes
}

/// Opens the link to the web page in the user's browser. A failure is ignored, because the link is
/// also printed.
#[expect(clippy::disallowed_methods, reason = "this starts the user's own browser, not a step of an upgrade")]
fn open(link: &str) {
    let _ = Command::new("xdg-open")
        .arg(link)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
}

#[cfg(test)]
mod tests {
    use liftlock_testing::assert_has;

    use super::*;

    fn page(url: &str, certificate_sha256: &str) -> OpenPageResponse {
        let (url, certificate_sha256) = (url.to_owned(), certificate_sha256.to_owned());
        OpenPageResponse { url, code: "K7QDM-2XPAB".to_owned(), certificate_sha256, host: String::new() }
    }

    #[test]
    fn page_command_prints_the_sign_in_code_and_the_certificate_fingerprint() {
        let notes = notes(&page("https://lift.example:7444", "0a1b"), "lift.example");
        assert_has(
            &notes,
            &["open https://lift.example:7444 and enter the code K7QDM-2XPAB", "fingerprint: 0a1b"],
        );
        assert!(!notes.contains("ssh"), "{notes}");
    }

    /// The SSH tunnel is suggested only if the coordinator and the `liftlock` command run on
    /// different machines.
    #[test]
    fn ssh_tunnel_is_suggested_if_the_page_is_served_on_loopback() {
        let notes = |host| notes(&page("http://127.0.0.1:7444", ""), host);
        assert_has(&notes("lift.example"), &["`ssh -L 7444:127.0.0.1:7444 lift.example`"]);
        for local in ["127.0.0.1", "[::1]", "localhost"] {
            assert!(!notes(local).contains("ssh"), "{local}");
        }
        let named = OpenPageResponse { host: "lift.example".to_owned(), ..page("http://127.0.0.1:7444", "") };
        assert_has(&super::notes(&named, "127.0.0.1"), &["`ssh -L 7444:127.0.0.1:7444 lift.example`"]);
    }
}
