//! Lists the package files in a folder or at a release's address, each with its checksum.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use clap::Args;
use liftlock_https::download;
use liftlock_identity::files;
use liftlock_proto::secrets::{shown_url, toml_error};
use liftlock_proto::text_file;
use liftlock_trust::ssh::{fingerprint, signer};
use serde::Deserialize;
use ssh_key::PublicKey;

use crate::cli::error::CliError;
use crate::cli::signing_key::SigningKey;

/// Where the packages are, if the operator names no folder. `deploy/package` writes to `target`.
const FOLDERS: [&str; 3] = [".", "target/debian", "target/rpm"];

/// The file in which the install script leaves its release's address and key.
const REMEMBERED: &str = "release.toml";

/// The checksums of a folder, as `sha256sum` prints them, and their signature.
const SUMS: &str = "SHA256SUMS";
const SIGNATURE: &str = "SHA256SUMS.sig";

/// The namespace in which `deploy/release` signs.
const NAMESPACE: &str = "liftlock-release";

/// The most bytes of these two files.
const LARGEST_LIST: usize = 1 << 20;

/// The options that say where the packages are.
#[derive(Debug, Args)]
pub(super) struct SourceArgs {
    /// The folder with Liftlock's .deb and .rpm files, or the address of a release [default: the
    /// current folder with its target/debian and target/rpm, or else the address from which the
    /// install script has taken this program].
    #[arg(long, value_name = "DIR|URL")]
    packages: Option<PathBuf>,
    /// The public SSH key that must have signed the release's checksums [default for an address: the
    /// key that the install script has stored].
    #[arg(long, value_name = "FILE")]
    release_key: Option<PathBuf>,
}

#[derive(Deserialize)]
struct Remembered {
    address: String,
    key: String,
}

/// A folder or a file, on this machine or on a web server.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Place {
    Local(PathBuf),
    Web(String),
}

/// The places with packages.
#[derive(Debug)]
pub(super) struct Source {
    places: Vec<Place>,
    /// The fingerprint of the key that must have signed the checksums. A web server always has one.
    key: Option<String>,
    /// The places, for messages.
    pub(super) name: String,
}

/// A file that may be a package.
#[derive(Debug)]
pub(super) struct Listed {
    pub(super) name: String,
    pub(super) place: Place,
    /// `None` if a local folder has no checksum for it.
    pub(super) sha256: Option<String>,
}

impl SourceArgs {
    /// Sends no request. `own_folder` is the user's `~/.config/liftlock`.
    pub(super) fn source(&self, own_folder: Option<&Path>) -> Result<Source, CliError> {
        let key = self.release_key.as_deref().map(SigningKey::read).transpose()?.map(|key| key.fingerprint);
        let address = match &self.packages {
            Some(named) if named.to_string_lossy().contains("://") => {
                Some(named.to_string_lossy().into_owned())
            }
            Some(folder) => {
                files::entries(folder)?;
                let (places, name) = (vec![Place::Local(folder.clone())], folder.display().to_string());
                return Ok(Source { places, key, name });
            }
            None => None,
        };
        let here = FOLDERS.map(PathBuf::from).into_iter().filter(|folder| has_packages(folder));
        let places: Vec<_> = here.map(Place::Local).filter(|_| address.is_none()).collect();
        let remembered =
            if places.is_empty() { own_folder.map(remembered).transpose()?.flatten() } else { None };
        let (usual, usual_key) = remembered.unzip();
        let Some(address) = address.or(usual) else {
            return Ok(Source { places, key, name: "the current folder".to_owned() });
        };
        let place = match address.strip_prefix("file://") {
            Some(folder) => Place::Local(folder.into()),
            None => Place::Web(address.trim_end_matches('/').to_owned()),
        };
        let key = key.or(usual_key).ok_or_else(|| {
            CliError::Usage(format!(
                "there is no key with which to verify the packages at {place}. Hint: Give its makers' public key with \
                 --release-key FILE"
            ))
        })?;
        Ok(Source { name: place.to_string(), places: vec![place], key: Some(key) })
    }
}

fn has_packages(folder: &Path) -> bool {
    files::entries(folder).unwrap_or_default().iter().any(|file| {
        file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("liftlock"))
            && file.extension().is_some_and(|end| end == "deb" || end == "rpm")
    })
}

/// The address and the key's fingerprint that the install script has stored, if it has.
fn remembered(folder: &Path) -> Result<Option<(String, String)>, CliError> {
    let file = folder.join(REMEMBERED);
    let parse = |text: String| {
        let Remembered { address, key } = toml::from_str(&text).map_err(toml_error)?;
        Ok((address, fingerprint(&PublicKey::from_openssh(&key).map_err(|error| error.to_string())?)?))
    };
    files::read(&file)?.map(parse).transpose().map_err(|why: String| {
        CliError::Failed(format!(
            "{} is damaged. Cause: {why}. Hint: Run the install script again",
            file.display()
        ))
    })
}

impl Source {
    /// The files of all places. With a key, these are only the files whose checksums it has signed.
    pub(super) async fn list(&self) -> Result<Vec<Listed>, String> {
        let mut all = Vec::new();
        for folder in &self.places {
            let sums = match (&self.key, folder) {
                (Some(key), _) => signed_sums(folder, key).await?,
                (None, Place::Local(folder)) => local_sums(folder).map_err(|error| error.to_string())?,
                (None, Place::Web(_)) => BTreeMap::new(),
            };
            all.extend(sums.into_iter().map(|(name, sha256)| Listed {
                place: folder.join(&name),
                name,
                sha256,
            }));
        }
        Ok(all)
    }
}

async fn signed_sums(folder: &Place, key: &str) -> Result<BTreeMap<String, Option<String>>, String> {
    let text = async |name| {
        let bytes = folder.join(name).read(LARGEST_LIST).await?;
        text_file::decode(&bytes)
            .map(String::from)
            .map_err(|error| format!("cannot read {name}. Cause: {error}"))
    };
    let (sums, signature) = (text(SUMS).await?, text(SIGNATURE).await?);
    if signer(&signature, NAMESPACE, &sums).as_deref() != Some(key) {
        return Err(format!(
            "{} lacks a valid signature of the key {key}. Hint: Do not install these packages. Get the release again \
             from its makers",
            folder.join(SUMS)
        ));
    }
    Ok(parsed(&sums).map(|(name, sum)| (name, Some(sum))).collect())
}

fn local_sums(folder: &Path) -> Result<BTreeMap<String, Option<String>>, files::FileError> {
    let mut sums: BTreeMap<_, _> = parsed(&files::read(&folder.join(SUMS))?.unwrap_or_default()).collect();
    let names =
        files::entries(folder)?.into_iter().filter_map(|file| Some(file.file_name()?.to_str()?.to_owned()));
    Ok(names.map(|name| (name.clone(), sums.remove(&name))).collect())
}

/// The names and checksums in the output of `sha256sum`.
fn parsed(sums: &str) -> impl Iterator<Item = (String, String)> {
    sums.lines().filter_map(|line| line.split_once(' ')).map(|(sum, name)| {
        (name.trim_start_matches([' ', '*']).trim_start_matches("./").to_owned(), sum.to_ascii_lowercase())
    })
}

impl Place {
    fn join(&self, name: &str) -> Self {
        match self {
            Self::Local(folder) => Self::Local(folder.join(name)),
            // Some object stores read a plus sign as a space.
            Self::Web(address) => Self::Web(format!("{address}/{}", name.replace('+', "%2B"))),
        }
    }

    /// The content of this file. Fails if it has more than `most` bytes.
    pub(super) async fn read(&self, most: usize) -> Result<Vec<u8>, String> {
        match self {
            Self::Local(file) => {
                match files::first_bytes(file, most as u64 + 1).map_err(|error| error.to_string())? {
                    Some(bytes) if bytes.len() <= most => Ok(bytes),
                    Some(_) => Err(format!("{self} has more than {} MiB", most >> 20)),
                    None => Err(format!("{self} does not exist")),
                }
            }
            Self::Web(url) => {
                download(url, most).await.map_err(|why| format!("cannot download {self}. Cause: {why}"))
            }
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(path) => path.display().fmt(f),
            Self::Web(url) => f.write_str(&shown_url(url)),
        }
    }
}

#[cfg(test)]
mod tests {
    use liftlock_testing::assert_fails;
    use ssh_key::private::Ed25519Keypair;
    use ssh_key::{HashAlg, LineEnding, PrivateKey};

    use super::*;

    fn key(seed: u8) -> PrivateKey {
        Ed25519Keypair::from_seed(&[seed; 32]).into()
    }

    #[tokio::test]
    async fn only_what_the_releases_key_has_signed_is_listed() {
        let folder = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| files::write(&folder.path().join(name), text).unwrap();
        let sums = "AB  liftlock_1_amd64.deb\n";
        write("liftlock_2_amd64.deb", "");
        write("key.pub", &key(1).public_key().to_openssh().unwrap());
        let args = SourceArgs {
            packages: Some(folder.path().into()),
            release_key: Some(folder.path().join("key.pub")),
        };
        let listed = async |seed, namespace, published| {
            let signature = key(seed).sign(namespace, HashAlg::Sha512, sums.as_bytes()).unwrap();
            write(SIGNATURE, &signature.to_pem(LineEnding::LF).unwrap());
            write(SUMS, published);
            args.source(None).unwrap().list().await
        };
        let [Listed { name, sha256, .. }] = listed(1, NAMESPACE, sums).await.unwrap().try_into().unwrap();
        assert_eq!((name.as_str(), sha256.as_deref()), ("liftlock_1_amd64.deb", Some("ab")));
        for (seed, namespace, published) in
            [(2, NAMESPACE, sums), (1, "file", sums), (1, NAMESPACE, "CD  other\n")]
        {
            assert_fails(listed(seed, namespace, published).await, &["lacks a valid signature"]);
        }
    }

    #[test]
    fn address_needs_a_key_which_the_install_script_may_have_stored() {
        let own = tempfile::tempdir().unwrap();
        let mirror = SourceArgs { packages: Some("http://mirror.example/a/".into()), release_key: None };
        assert_fails(mirror.source(Some(own.path())), &["no key", "--release-key"]);
        let public = key(1).public_key().clone();
        let stored = format!("address = 'https://makers.example'\nkey = '{}'", public.to_openssh().unwrap());
        files::write(&own.path().join(REMEMBERED), &stored).unwrap();
        let usual = SourceArgs { packages: None, release_key: None };
        for (args, address) in [(mirror, "http://mirror.example/a"), (usual, "https://makers.example")] {
            let Source { places, key, .. } = args.source(Some(own.path())).unwrap();
            assert_eq!((places, key), (vec![Place::Web(address.to_owned())], fingerprint(&public).ok()));
        }
        let copy = SourceArgs { packages: Some("file:///srv/copy".into()), release_key: None };
        let Source { places, key, .. } = copy.source(Some(own.path())).unwrap();
        assert_eq!((places, key), (vec![Place::Local("/srv/copy".into())], fingerprint(&public).ok()));
    }
}
