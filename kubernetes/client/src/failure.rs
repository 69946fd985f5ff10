//! Describes the errors of the `kube` crate. Its own texts quote secrets: lines of the kubeconfig, a
//! proxy's password, and the environment, the arguments and the output of a login program.

use std::error::Error;

use kube::client::AuthError;
use kube::config::KubeconfigError;
use liftlock_proto::causes::{causes, find_cause};

/// Describes an error and its causes in one line, without secrets. Any request can fail with an
/// error of the login program, because the program runs again when its token expires.
pub fn described(error: &(dyn Error + 'static)) -> String {
    find_cause(error)
        .map(of_login)
        .or_else(|| find_cause(error).and_then(of_kubeconfig))
        .or_else(|| find_cause(error).and_then(of_client))
        .unwrap_or_else(|| causes(error))
}

fn of_login(error: &AuthError) -> String {
    match error {
        AuthError::AuthExecStart(why) => format!("the login program does not start: {why}"),
        AuthError::AuthExecRun { out, .. } => format!("the login program has failed with {}", out.status),
        AuthError::ReadTokenFile(..) | AuthError::MissingCommand => error.to_string(),
        _ => "the login has given no usable credentials".to_owned(),
    }
}

fn of_kubeconfig(error: &KubeconfigError) -> Option<String> {
    match error {
        KubeconfigError::Parse(error) => Some(match error.location() {
            Some(place) => {
                format!("its content is invalid at line {}, column {}", place.line(), place.column())
            }
            None => "its content is invalid".to_owned(),
        }),
        KubeconfigError::ParseCertificates(_) => Some("the CA's certificate is invalid".to_owned()),
        _ => None,
    }
}

fn of_client(error: &kube::Error) -> Option<String> {
    match error {
        kube::Error::RustlsTls(_) => Some("a certificate or its key is invalid".to_owned()),
        kube::Error::ProxyProtocolUnsupported { proxy_url }
        | kube::Error::ProxyProtocolDisabled { proxy_url, .. } => Some(format!(
            "the protocol of the proxy {} is not supported",
            proxy_url.host().unwrap_or_default()
        )),
        _ => None,
    }
}
