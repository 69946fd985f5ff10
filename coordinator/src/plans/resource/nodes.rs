//! Uses an operator's kubeconfig to list the cluster's Nodes. `liftlock token create --all-nodes`
//! needs this list.

use std::path::Path;

use liftlock_proto::name::{NameError, NodeName};

use super::api::{Api, ApiError};
use super::kubeconfig::KubeconfigError;

/// The names of all Nodes of the cluster.
///
/// # Errors
/// A text that says why the Nodes cannot be listed.
pub(crate) async fn nodes(kubeconfig: &Path) -> Result<Vec<NodeName>, String> {
    let text = |error: ApiError| match error {
        ApiError::Kubeconfig(KubeconfigError::Missing(path)) => format!("{} does not exist", path.display()),
        error => error.to_string(),
    };
    let names = Api::of_operator(kubeconfig).map_err(text)?.nodes().await.map_err(text)?;
    let names: Result<Vec<NodeName>, NameError> = names.iter().map(|name| name.parse()).collect();
    names.map_err(|error| error.to_string())
}
