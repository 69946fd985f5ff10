//! Notifications by e-mail.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Uri;
use lettre::address::Address;
use lettre::transport::smtp;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::client::{AsyncSmtpConnection, Certificate, CertificateStore, TlsParameters};
use lettre::transport::smtp::commands;
use lettre::transport::smtp::extension::ClientId;
use liftlock_identity::files;
use tokio::time::timeout;

use super::delivery::{DeliveryError, line_of};
use super::notice::Notice;

/// The time that a mail server may take to accept a mail.
const LIMIT: Duration = Duration::from_mins(1);

/// The time limit for connecting to each address of the mail server.
const CONNECT: Duration = Duration::from_secs(10);

/// The time limit for the answer to the last SMTP command, which only ends the connection.
const GOODBYE: Duration = Duration::from_secs(2);

/// The number of input bytes for one line of Base64. Such a line has 76 characters.
const LINE: usize = 57;

/// The settings for e-mail notifications: the mail server and the recipients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Mail {
    host: String,
    port: u16,
    encryption: Encryption,
    from: Address,
    to: Vec<Address>,
    /// The user name for the mail server, and the file with the password. The file is read again
    /// for every mail.
    login: Option<(String, PathBuf)>,
    /// The file with the CAs that may sign the mail server's certificate. Without this file, the
    /// coordinator uses the system's trusted CAs.
    ca_file: Option<PathBuf>,
}

/// The encryption of the connection to the mail server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Encryption {
    /// The connection is encrypted from the start (`smtps://`).
    Tls,
    /// The connection is encrypted with STARTTLS (`smtp://`). If the server does not offer it,
    /// nothing is sent.
    StartTls,
    /// The connection is not encrypted, because the mail server runs on the coordinator's machine.
    Local,
}

impl Mail {
    /// Validates the settings and creates the `Mail`. `smtp` must be `smtps://HOST` or
    /// `smtp://HOST`, with an optional port. An error message says which setting is invalid.
    pub(super) fn new(
        smtp: &str,
        from: &str,
        to: &[String],
        login: Option<(String, PathBuf)>,
        ca_file: Option<PathBuf>,
    ) -> Result<Self, String> {
        let refused = || {
            format!(
                "smtp = \"{smtp}\" is not valid. Hint: Use smtps://HOST. You can also use smtp://HOST if \
                 the server encrypts with STARTTLS or runs on this machine. Add :PORT if the port is not \
                 the usual one"
            )
        };
        // Do not quote the value of `smtp` in this error, because it may contain a password.
        if smtp.contains('@') {
            return Err(
                "the URL in `smtp` must not contain a user name. Hint: Remove the user name, and set `user` \
                 and `password-file` instead"
                    .to_owned(),
            );
        }
        let url = smtp.parse::<Uri>().map_err(|_| refused())?;
        let host = url.host().ok_or_else(refused)?.trim_matches(['[', ']']).to_owned();
        let is_here =
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
        let (encryption, usual_port) = match url.scheme_str() {
            Some("smtps") => (Encryption::Tls, 465),
            Some("smtp") if is_here => (Encryption::Local, 25),
            Some("smtp") => (Encryption::StartTls, 587),
            _ => return Err(refused()),
        };
        if url.path().len() > 1 || url.query().is_some() {
            return Err(refused());
        }
        let to: Vec<Address> = to.iter().map(|to| address("to", to)).collect::<Result<_, _>>()?;
        if to.is_empty() {
            return Err("the list `to` is empty. Hint: Add the address of a recipient".to_owned());
        }
        let port = url.port_u16().unwrap_or(usual_port);
        Ok(Self { host, port, encryption, from: address("from", from)?, to, login, ca_file })
    }

    /// The paths of the files that contain the secrets for this mail server.
    pub(super) fn secrets(&self) -> Vec<&Path> {
        self.login.iter().map(|(_, file)| file.as_path()).collect()
    }

    pub(super) async fn send(&self, notice: &Notice) -> Result<(), DeliveryError> {
        let failed = |why: String| DeliveryError::Mail { server: self.host.clone(), why };
        let login = match &self.login {
            Some((user, file)) => Some(Credentials::new(user.clone(), line_of(file)?)),
            None => None,
        };
        let (first, later) = match self.encryption {
            Encryption::Tls => (Some(self.tls()?), None),
            Encryption::StartTls => (None, Some(self.tls()?)),
            Encryption::Local => (None, None),
        };
        let (hello, message) = (client_id(&notice.coordinator), self.message(notice));
        let conversation = async {
            let server = (self.host.as_str(), self.port);
            let mut server =
                AsyncSmtpConnection::connect_tokio1(server, Some(CONNECT), &hello, first, None).await?;
            if let Some(tls) = later {
                server.starttls(tls, &hello).await?;
            }
            if let Some(login) = &login {
                server.auth(DEFAULT_MECHANISMS, login).await?;
            }
            let refused = self.transfer(&mut server, &message).await?;
            Ok::<_, smtp::Error>((server, refused))
        };
        let timed_out =
            |_| DeliveryError::MailTimeout { server: self.host.clone(), seconds: LIMIT.as_secs() };
        let accepted = timeout(LIMIT, conversation).await.map_err(timed_out)?;
        let (mut server, refused) = accepted.map_err(|error| failed(error.to_string()))?;
        // Ignore an error of the final QUIT command, because the server has already accepted the
        // mail. Returning the error would make the coordinator send the mail again.
        let _ = timeout(GOODBYE, server.quit()).await;
        let why = refused.join("; ");
        match refused.len() {
            0 => Ok(()),
            count if count == self.to.len() => Err(failed(why)),
            _ => Err(DeliveryError::Recipients { server: self.host.clone(), why }),
        }
    }

    /// Sends the mail to every recipient that the server accepts. Returns the server's answers about
    /// the others.
    async fn transfer(
        &self,
        server: &mut AsyncSmtpConnection,
        message: &str,
    ) -> Result<Vec<String>, smtp::Error> {
        server.command(commands::Mail::new(Some(self.from.clone()), Vec::new())).await?;
        let mut refused = Vec::new();
        for to in &self.to {
            match server.command(commands::Rcpt::new(to.clone(), Vec::new())).await {
                Err(error) if error.is_permanent() || error.is_transient() => {
                    refused.push(format!("{to}: {error}"));
                }
                answer => drop(answer?),
            }
        }
        if refused.len() < self.to.len() {
            server.command(commands::Data).await?;
            server.message(message.as_bytes()).await?;
        }
        Ok(refused)
    }

    fn tls(&self) -> Result<TlsParameters, DeliveryError> {
        let failed =
            |error: smtp::Error| DeliveryError::Mail { server: self.host.clone(), why: error.to_string() };
        let mut parameters = TlsParameters::builder(self.host.clone());
        if let Some(file) = &self.ca_file {
            let pem = files::read(file)?.ok_or_else(|| DeliveryError::NoFile(file.clone()))?;
            let authorities = Certificate::from_pem(pem.as_bytes()).map_err(failed)?;
            parameters =
                parameters.certificate_store(CertificateStore::None).add_root_certificate(authorities);
        }
        parameters.build().map_err(failed)
    }

    /// Makes the whole e-mail. The headers contain only visible ASCII characters and spaces, and
    /// the body is encoded in Base64. So a notification's content cannot inject a header or a
    /// recipient.
    fn message(&self, notice: &Notice) -> String {
        let to: Vec<String> = self.to.iter().map(ToString::to_string).collect();
        let text = notice.text.replace('\n', "\r\n");
        let lines: Vec<String> = text.as_bytes().chunks(LINE).map(|part| STANDARD.encode(part)).collect();
        let headers = [
            format!("From: {}", self.from),
            format!("To: {}", to.join(",\r\n ")),
            format!("Subject: {}", header(&notice.title)),
            format!("Date: {}", notice.at.strftime("%a, %d %b %Y %H:%M:%S +0000")),
            format!("Message-ID: <{}@{}>", header(&notice.id), self.from.domain()),
            "Auto-Submitted: auto-generated".to_owned(),
            "MIME-Version: 1.0".to_owned(),
            "Content-Type: text/plain; charset=utf-8".to_owned(),
            "Content-Transfer-Encoding: base64".to_owned(),
        ];
        format!("{}\r\n\r\n{}", headers.join("\r\n"), lines.join("\r\n"))
    }
}

/// How the coordinator greets a mail server. Some servers refuse a client that calls itself 127.0.0.1.
fn client_id(name: &str) -> ClientId {
    match name.parse() {
        Ok(IpAddr::V4(address)) => ClientId::Ipv4(address),
        Ok(IpAddr::V6(address)) => ClientId::Ipv6(address),
        Err(_) if name.contains(' ') => ClientId::default(),
        Err(_) => ClientId::Domain(name.to_owned()),
    }
}

fn address(setting: &str, text: &str) -> Result<Address, String> {
    let refused = |why: &str| {
        format!(
            "the setting `{setting}` has the invalid address \"{text}\" ({why}). Hint: Use an address such \
             as oncall@example.com"
        )
    };
    let address = text.parse::<Address>().map_err(|error| refused(&error.to_string()))?;
    let is_plain = text.chars().all(|character| character.is_ascii_graphic());
    if is_plain {
        Ok(address)
    } else {
        Err(refused("only visible ASCII characters are allowed, because some mail servers refuse others"))
    }
}

/// Keeps only the characters that need no encoding in a header.
fn header(text: &str) -> String {
    text.chars().filter(|character| character.is_ascii_graphic() || *character == ' ').collect()
}
