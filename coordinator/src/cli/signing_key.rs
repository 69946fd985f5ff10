//! Signs with an operator's SSH key. If the key needs a passphrase or a hardware token, the key
//! must be loaded into ssh-agent, as with `ssh`.

use std::io;
use std::path::{Path, PathBuf};

use liftlock_proto::approval::{NAMESPACE, fingerprint};
use ssh_key::{Algorithm, HashAlg, LineEnding, PrivateKey, PublicKey, Signature, SshSig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use crate::cli::error::CliError;
use crate::identity::files;

/// The message types of the ssh-agent protocol for a signing request and for its response.
const SIGN_REQUEST: u8 = 13;
const SIGN_RESPONSE: u8 = 14;

/// The maximum size of an answer from ssh-agent, in bytes.
const LARGEST_ANSWER: u32 = 16 * 1024;

/// An operator's key.
pub(super) struct SigningKey {
    file: PathBuf,
    public: PublicKey,
    /// The private key; `None` if only ssh-agent can sign with this key.
    private: Option<PrivateKey>,
    /// The key's fingerprint: `SHA256:…`.
    pub(super) fingerprint: String,
}

impl SigningKey {
    /// Reads a file with an OpenSSH private or public key.
    pub(super) fn read(file: &Path) -> Result<Self, CliError> {
        let unusable = |why: &str| CliError::Usage(format!("cannot sign with {}: {why}", file.display()));
        let text = files::read(file)?.ok_or_else(|| CliError::NoFile(file.to_owned()))?;
        let private = PrivateKey::from_openssh(text.trim()).ok();
        let public = match &private {
            Some(private) => private.public_key().clone(),
            None => PublicKey::from_openssh(text.trim()).map_err(|_| {
                unusable("it is not an Ed25519 key in OpenSSH's format; `ssh-keygen -t ed25519` makes one")
            })?,
        };
        let fingerprint = fingerprint(&public).map_err(|why| unusable(&why))?;
        let private = private.filter(|key| !key.is_encrypted() && key.algorithm() == Algorithm::Ed25519);
        Ok(Self { file: file.to_owned(), public, private, fingerprint })
    }

    /// Signs a text, and returns the signature as `ssh-keygen -Y sign` would print it. `agent` is
    /// the socket of ssh-agent.
    pub(super) async fn sign(&self, text: &str, agent: Option<&Path>) -> Result<String, CliError> {
        let signature = match (&self.private, agent) {
            (Some(private), _) => {
                private.sign(NAMESPACE, HashAlg::Sha512, text.as_bytes()).map_err(io::Error::other)
            }
            (None, Some(socket)) => self.ask_agent(socket, text).await.map_err(|error| {
                io::Error::other(format!(
                    "ssh-agent did not sign ({error}); check that it listens on {} (SSH_AUTH_SOCK), and add the private key with `ssh-add`",
                    socket.display()
                ))
            }),
            (None, None) => Err(io::Error::other(
                "ssh-agent is needed to sign with a .pub file, a passphrase-protected key or a hardware \
                 token, but SSH_AUTH_SOCK is not set; start ssh-agent, and add the private key with \
                 `ssh-add`",
            )),
        };
        let pem = signature.and_then(|signature| signature.to_pem(LineEnding::LF).map_err(io::Error::other));
        pem.map_err(|why| CliError::Failed(format!("cannot sign with {}: {why}", self.file.display())))
    }

    async fn ask_agent(&self, socket: &Path, text: &str) -> io::Result<SshSig> {
        let key = self.public.to_bytes().map_err(io::Error::other)?;
        let data =
            SshSig::signed_data(NAMESPACE, HashAlg::Sha512, text.as_bytes()).map_err(io::Error::other)?;
        let no_flags = 0_u32.to_be_bytes().to_vec();
        let request = [vec![SIGN_REQUEST], with_length(&key), with_length(&data), no_flags].concat();
        let mut stream = UnixStream::connect(socket).await?;
        stream.write_all(&with_length(&request)).await?;
        let mut answer = Vec::new();
        let length = stream.read_u32().await?.min(LARGEST_ANSWER);
        stream.take(length.into()).read_to_end(&mut answer).await?;
        let [SIGN_RESPONSE, _, _, _, _, signature @ ..] = answer.as_slice() else {
            return Err(io::Error::other(
                "it does not have the key, or the user did not confirm the use of the key",
            ));
        };
        let signature = Signature::try_from(signature).map_err(io::Error::other)?;
        SshSig::new(self.public.key_data().clone(), NAMESPACE, HashAlg::Sha512, signature)
            .map_err(io::Error::other)
    }
}

/// Encodes `bytes` as an SSH string: a four-byte length, followed by the bytes.
fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes(), bytes].concat()
}
