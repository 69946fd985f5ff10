//! Reads an operator's kubeconfig as kubectl does. The crate `kube` is stricter in a few places.

use std::env;
use std::path::Path;
use std::time::Duration;

use hyper_util::client::proxy::matcher::Matcher;
use kube::Config;
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};
use liftlock_kube::failure::described;
use secrecy::ExposeSecret;

use super::OpenError;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long an answer may take.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// See [`super::Cluster::open`].
pub(super) async fn config(file: Option<&Path>, context: Option<&str>) -> Result<Config, OpenError> {
    let kubeconfig = match file.map_or_else(usual, read) {
        Err(error) if file.is_none() && context.is_none() => {
            return Config::incluster().map_err(|_| unusable(error));
        }
        read => read.map_err(unusable)?,
    };
    let options = KubeConfigOptions { context: context.map(str::to_owned), ..KubeConfigOptions::default() };
    let proxies: Vec<_> =
        kubeconfig.clusters.iter().filter_map(|one| one.cluster.clone()?.proxy_url).collect();
    let known: Vec<_> = kubeconfig.contexts.iter().map(|context| context.name.clone()).collect();
    let mut config =
        Config::from_custom_kubeconfig(kubeconfig, &options).await.map_err(|error| match error {
            KubeconfigError::LoadContext(name) => OpenError::NoContext { name, known },
            error => unusable(error),
        })?;
    // kube compares `NO_PROXY` with the proxy's address instead of the server's.
    let is_own = proxies.iter().any(|proxy| proxy.parse().ok() == config.proxy_url);
    if !is_own && Matcher::from_env().intercept(&config.cluster_url).is_none() {
        config.proxy_url = None;
    }
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    config.read_timeout = Some(READ_TIMEOUT);
    Ok(config)
}

fn unusable(error: KubeconfigError) -> OpenError {
    OpenError::Kubeconfig(match error {
        KubeconfigError::ReadConfig(cause, file) => format!("cannot read {}: {cause}", file.display()),
        error => described(&error),
    })
}

/// Unlike kube, kubectl skips the files in `KUBECONFIG` that do not exist.
fn usual() -> Result<Kubeconfig, KubeconfigError> {
    let listed = env::var_os("KUBECONFIG").unwrap_or_default();
    let mut files = env::split_paths(&listed).filter(|file| file.exists());
    let Some(first) = files.next() else { return Kubeconfig::read().map(tidied) };
    files.try_fold(read(&first)?, |merged, file| merged.merge(read(&file)?))
}

fn read(file: &Path) -> Result<Kubeconfig, KubeconfigError> {
    Kubeconfig::read_from(file).map(tidied)
}

/// For kubectl, an empty field is not set, and Base64 may have several lines.
fn tidied(mut kubeconfig: Kubeconfig) -> Kubeconfig {
    let unwrapped = |data: Option<&str>| {
        Some(data?.split_whitespace().collect::<String>()).filter(|data| !data.is_empty())
    };
    kubeconfig.current_context.take_if(|name| name.is_empty());
    for cluster in kubeconfig.clusters.iter_mut().filter_map(|named| named.cluster.as_mut()) {
        cluster.certificate_authority_data = unwrapped(cluster.certificate_authority_data.as_deref());
    }
    for user in kubeconfig.auth_infos.iter_mut().filter_map(|named| named.auth_info.as_mut()) {
        user.client_certificate_data = unwrapped(user.client_certificate_data.as_deref());
        user.client_key_data =
            unwrapped(user.client_key_data.as_ref().map(ExposeSecret::expose_secret)).map(Into::into);
        user.token.take_if(|token| token.expose_secret().is_empty());
    }
    kubeconfig
}
