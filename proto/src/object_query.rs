//! Validates a query for objects. The agent puts parts of it into the path of a request.

use crate::v1::ObjectQuery;

impl ObjectQuery {
    /// The fields of an object's metadata that an agent reports.
    pub const METADATA: [&str; 4] = ["name", "namespace", "labels", "generation"];

    /// Fails with the reason if the query could lead to anything but a list of objects.
    pub fn validate(&self) -> Result<(), String> {
        let is_name = |text: &str| {
            text.starts_with(|first: char| first.is_ascii_alphanumeric())
                && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'))
        };
        let Self { api_version, kind, namespace, .. } = self;
        if !api_version.splitn(2, '/').all(is_name) || !(api_version.contains('/') || api_version == "v1") {
            Err(format!("{api_version:?} is not an API version. Hint: Write it like v1 or apps/v1"))
        } else if !kind.starts_with(|first: char| first.is_ascii_uppercase())
            || !is_name(&kind.to_lowercase())
        {
            Err(format!("{kind:?} is not a kind. Hint: Write it as in a manifest, like Deployment"))
        } else if !namespace.is_empty() && !is_name(namespace) {
            Err(format!("{namespace:?} is not the name of a namespace"))
        } else {
            Ok(())
        }
    }
}
