//! A client for the servers in a rehearsal's sandbox.

use camino::Utf8PathBuf;
use http::{HeaderValue, Method, Request, header};
use liftlock_agent_host::sandbox::Denial;
use serde_json::Value;

use super::access::{Access, Refusal, error_text};
use super::{get, with_body};

/// The server still decodes every object of the list, but sends much less.
const ONLY_METADATA: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";

/// A client for one server in the sandbox.
pub struct Probe(Access);

impl Probe {
    /// A client that takes `server` for the server in the kubeconfig.
    pub fn new(kubeconfig: Utf8PathBuf, server: &str) -> Self {
        Self(Access::new(kubeconfig).by_detour_to(server.to_owned()))
    }

    /// The answer, or null if it is no JSON, like that of `/readyz`.
    pub async fn get(&self, path: &str, only_metadata: bool) -> Result<Value, Denial> {
        let mut request = get(path).map_err(|error| Denial { code: None, why: error.to_string() })?;
        if only_metadata {
            request.headers_mut().insert(header::ACCEPT, HeaderValue::from_static(ONLY_METADATA));
        }
        self.answer(&request).await
    }

    /// The object that the server would create.
    pub async fn try_create(&self, path: &str, object: &Value) -> Result<Value, Denial> {
        let request = with_body(Method::POST, &format!("{path}?dryRun=All"), "application/json", object);
        self.answer(&request.map_err(|error| Denial { code: None, why: error.to_string() })?).await
    }

    async fn answer(&self, request: &Request<Vec<u8>>) -> Result<Value, Denial> {
        match self.0.text(request).await {
            Ok(text) => Ok(serde_json::from_str(&text).unwrap_or_default()),
            Err(Refusal::Status(status)) => Err(Denial { code: Some(status.code), why: error_text(&status) }),
            Err(Refusal::Other(why)) => Err(Denial { code: None, why }),
        }
    }
}
