//! The API server's answers: objects and, for errors, Status objects.

use axum::body::Body;
use http::{Response, StatusCode, header};
use serde_json::{Value, json};

/// An answer of the API.
pub type Answer = Response<Body>;

/// An error that the API server returns, with the message that a real API server gives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The HTTP status, such as 403, 404 or 409.
    pub code: u16,
    /// The name of the error, such as `Forbidden`.
    pub reason: &'static str,
    /// The human-readable error message.
    pub message: String,
    /// The field `details` of the API server's error response, if it has one.
    pub details: Option<Value>,
}

impl Failure {
    /// The error 403: the user may not do this.
    pub fn forbidden(message: String) -> Self {
        Self { code: 403, reason: "Forbidden", message, details: None }
    }

    /// The error 404: there is no object with this name.
    pub fn not_found(resource: &str, name: &str) -> Self {
        Self {
            code: 404,
            reason: "NotFound",
            message: format!("{resource} \"{name}\" not found"),
            details: Some(json!({"name": name, "kind": resource})),
        }
    }

    /// The error 400: the request is invalid.
    pub fn bad_request(message: String) -> Self {
        Self { code: 400, reason: "BadRequest", message, details: None }
    }

    /// The error 409: the request conflicts with the state of the object.
    pub fn conflict(message: String) -> Self {
        Self { code: 409, reason: "Conflict", message, details: None }
    }

    /// The error 409: the object exists already.
    pub fn exists(resource: &str, name: &str) -> Self {
        let message = format!("{resource} \"{name}\" already exists");
        Self { reason: "AlreadyExists", ..Self::conflict(message) }
    }

    /// The error 409: the object has changed since the client read it.
    pub fn modified(resource: &str, name: &str) -> Self {
        Self::conflict(format!(
            "Operation cannot be fulfilled on {resource} \"{name}\": the object has been modified; please apply your changes \
             to the latest version and try again"
        ))
    }

    /// The error 503: etcd does not answer.
    pub fn unavailable(message: &str) -> Self {
        Self { code: 503, reason: "ServiceUnavailable", message: message.to_owned(), details: None }
    }

    /// The error as a Status object.
    pub fn status(&self) -> Value {
        let mut status = json!({
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
            "message": self.message, "reason": self.reason, "code": self.code,
        });
        if let Some(details) = &self.details {
            status["details"] = details.clone();
        }
        status
    }
}

/// An answer with an object and a status code.
pub fn object(code: u16, object: &Value) -> Answer {
    let mut answer = Response::new(Body::from(object.to_string()));
    *answer.status_mut() = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    answer.headers_mut().insert(header::CONTENT_TYPE, http::HeaderValue::from_static("application/json"));
    answer
}

impl From<Failure> for Answer {
    fn from(failure: Failure) -> Self {
        object(failure.code, &failure.status())
    }
}
