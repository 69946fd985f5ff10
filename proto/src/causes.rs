//! Finds the original cause of an error that network libraries have wrapped in several other
//! errors.

use std::error::Error;
use std::io;
use std::iter::successors;

use rustls::pki_types::pem;

/// Returns the error and its causes, outermost first. An I/O or TLS error can wrap another error
/// without returning it from `source`. The result includes such wrapped errors too.
pub fn chain<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    successors(Some(error), |&error| inner(error).or_else(|| error.source()))
}

fn inner<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    if let Some(error) = error.downcast_ref::<io::Error>() {
        return error.get_ref().map(|inner| inner as &(dyn Error + 'static));
    }
    match error.downcast_ref::<rustls::Error>()? {
        rustls::Error::InvalidCertificate(rustls::CertificateError::Other(other)) => Some(other.0.as_ref()),
        _ => None,
    }
}

/// Finds the first error of type `T` among the error and its causes.
pub fn find_cause<'a, T: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a T> {
    chain(error).find_map(|error| error.downcast_ref())
}

/// Joins the messages of an error and of its causes into one line. A message is left out if an
/// earlier message already contains it.
pub fn causes(error: &(dyn Error + 'static)) -> String {
    let mut messages: Vec<String> = Vec::new();
    for error in chain(error) {
        let text = match error.downcast_ref() {
            // These errors quote a line. That is the whole key if it has lost its line breaks.
            Some(pem::Error::IllegalSectionStart { .. } | pem::Error::MissingSectionEnd { .. }) => {
                "a BEGIN or END line of the PEM text is damaged or missing".to_owned()
            }
            _ => error.to_string(),
        };
        if !messages.iter().any(|earlier| earlier.contains(&text)) {
            messages.push(text);
        }
    }
    messages.join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("transport error")]
    struct Transport(#[source] io::Error);

    fn wrapped() -> Transport {
        let tls = rustls::Error::InvalidCertificate(rustls::CertificateError::Expired);
        Transport(io::Error::other(tls))
    }

    #[test]
    fn tls_error_is_found_even_if_it_is_wrapped_in_an_io_error() {
        assert!(matches!(find_cause(&wrapped()), Some(rustls::Error::InvalidCertificate(_))));
    }

    #[test]
    fn chain_of_error_causes_is_printed_from_outermost_to_innermost_without_duplicates() {
        assert_eq!(causes(&wrapped()), "transport error: invalid peer certificate: Expired");
    }

    #[test]
    fn key_without_line_breaks_is_not_quoted() {
        use pem::PemObject as _;
        for key in
            ["-----BEGIN PRIVATE KEY----- c2Vj", "-----BEGIN PRIVATE KEY----- c2Vj -----END PRIVATE KEY-----"]
        {
            let error = rustls::pki_types::PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap_err();
            assert_eq!(causes(&error), "a BEGIN or END line of the PEM text is damaged or missing");
        }
    }
}
