//! Signs with an operator's SSH key. A key that needs a passphrase or a hardware token must be
//! loaded into ssh-agent.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use liftlock_identity::files;
use liftlock_trust::approval::{NAMESPACE, fingerprint};
use ssh_key::{Algorithm, HashAlg, LineEnding, PrivateKey, PublicKey, Signature, SshSig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use crate::cli::error::CliError;

/// Message types of the ssh-agent protocol.
const LIST_KEYS: u8 = 11;
const SIGN_REQUEST: u8 = 13;
const SIGN_RESPONSE: u8 = 14;

/// The maximum size of an answer from ssh-agent, in bytes. OpenSSH has the same limit.
const LARGEST_ANSWER: u32 = 256 * 1024;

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
        let unusable =
            |why: &str| CliError::Usage(format!("cannot sign with {}. Cause: {why}", file.display()));
        let text = files::read(file)?.ok_or_else(|| CliError::NoFile(file.to_owned()))?;
        let private = PrivateKey::from_openssh(text.trim()).ok();
        let public = match &private {
            Some(private) => private.public_key().clone(),
            None => PublicKey::from_openssh(text.trim()).map_err(|_| {
                unusable(
                    "the file is not an Ed25519 key in OpenSSH's format. Hint: To create such a key, run \
                     `ssh-keygen -t ed25519`",
                )
            })?,
        };
        let fingerprint = fingerprint(&public).map_err(|why| unusable(&why))?;
        let private = private.filter(|key| !key.is_encrypted() && key.algorithm() == Algorithm::Ed25519);
        Ok(Self { file: file.to_owned(), public, private, fingerprint })
    }

    /// Checks that [`Self::sign`] can use the key. Signs nothing, so a hardware token does not ask
    /// for a touch. `agent` is the socket of ssh-agent.
    pub(super) async fn check(&self, agent: Option<&Path>) -> Result<(), CliError> {
        if self.private.is_some() {
            return Ok(());
        }
        self.with_agent(agent, async |socket| {
            let key = with_length(&self.public.to_bytes().map_err(io::Error::other)?);
            let keys = exchange(socket, &[LIST_KEYS]).await?;
            let is_listed = keys.windows(key.len()).any(|listed| listed == key);
            is_listed.then_some(()).ok_or_else(|| io::Error::other("the key is not loaded"))
        })
        .await
    }

    /// Signs a text, and returns the signature as `ssh-keygen -Y sign` would print it. `agent` is
    /// the socket of ssh-agent.
    pub(super) async fn sign(&self, text: &str, agent: Option<&Path>) -> Result<String, CliError> {
        let signature = match &self.private {
            Some(private) => {
                private.sign(NAMESPACE, HashAlg::Sha512, text.as_bytes()).map_err(|why| self.failed(why))?
            }
            None => self.with_agent(agent, async |socket| self.ask_agent(socket, text).await).await?,
        };
        signature.to_pem(LineEnding::LF).map_err(|why| self.failed(why))
    }

    /// Calls `request` with the socket of ssh-agent. If the request fails, adds advice to the
    /// error.
    async fn with_agent<T>(
        &self,
        agent: Option<&Path>,
        request: impl AsyncFnOnce(&Path) -> io::Result<T>,
    ) -> Result<T, CliError> {
        let socket = agent.ok_or_else(|| {
            self.failed(
                "SSH_AUTH_SOCK is not set. Note: Liftlock needs ssh-agent to sign with a .pub file, a \
                 passphrase-protected key or a hardware token. Hint: Start ssh-agent, and add the private \
                 key with `ssh-add`",
            )
        })?;
        request(socket).await.map_err(|error| {
            self.failed(format!(
                "ssh-agent cannot sign. Cause: {error}. Hint: Check that ssh-agent listens on {} \
                 (SSH_AUTH_SOCK), and add the private key with `ssh-add`",
                socket.display()
            ))
        })
    }

    async fn ask_agent(&self, socket: &Path, text: &str) -> io::Result<SshSig> {
        let key = self.public.to_bytes().map_err(io::Error::other)?;
        let data =
            SshSig::signed_data(NAMESPACE, HashAlg::Sha512, text.as_bytes()).map_err(io::Error::other)?;
        let no_flags = 0_u32.to_be_bytes().to_vec();
        let request = [vec![SIGN_REQUEST], with_length(&key), with_length(&data), no_flags].concat();
        let answer = exchange(socket, &request).await?;
        let [SIGN_RESPONSE, _, _, _, _, signature @ ..] = answer.as_slice() else {
            return Err(io::Error::other("the key is not loaded, or you did not confirm its use"));
        };
        let signature = Signature::try_from(signature).map_err(io::Error::other)?;
        SshSig::new(self.public.key_data().clone(), NAMESPACE, HashAlg::Sha512, signature)
            .map_err(io::Error::other)
    }

    fn failed(&self, why: impl Display) -> CliError {
        CliError::Failed(format!("cannot sign with {}. Cause: {why}", self.file.display()))
    }
}

/// Sends one request to ssh-agent, and returns the answer.
async fn exchange(socket: &Path, request: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = UnixStream::connect(socket).await?;
    stream.write_all(&with_length(request)).await?;
    let mut answer = Vec::new();
    let length = stream.read_u32().await?.min(LARGEST_ANSWER);
    stream.take(length.into()).read_to_end(&mut answer).await?;
    Ok(answer)
}

/// Encodes `bytes` as an SSH string: a four-byte length, followed by the bytes.
fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes(), bytes].concat()
}
