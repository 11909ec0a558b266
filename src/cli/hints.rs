//! Advice that follows an error message at a terminal. The messages themselves can't change,
//! because scripts match them.

use keswick_client::ClientError;
use keswick_wire::error::{DECRYPT_FAILED, parse_invalid_name};

use crate::connect::{dev_trust, has_used_development_server, used_identity};
use crate::failure::ConnectError;
use crate::failure::Failure;

/// Returns what the user can do about `failure`, or `None` if there is nothing to add to its
/// message.
pub(crate) fn hint_for(failure: &Failure) -> Option<String> {
    if failure.is_denial() {
        return denial_hint();
    }

    let hint = match failure {
        Failure::Connect(ConnectError::NoCredentials) => Some(
            "KES_API_KEY works as well. After 'kes init', load the file 'admin.env' into this \
             shell",
        ),
        Failure::Connect(ConnectError::ApiKey(_)) => {
            Some("KES_API_KEY takes the key itself (kes:v1:...), not the name of its file")
        }
        Failure::Connect(ConnectError::IdentityAsApiKey(_)) => {
            Some("this is an identity, which only names a client; use its API key (kes:v1:...)")
        }
        Failure::Server { source, .. } => hint_for_request(source),
        _ => None,
    };
    hint.map(str::to_owned)
}

/// Returns the hint for a request that was denied. It points to the current API key of a
/// development server (`kes server --dev`), or else names the identity that was used. Returns
/// `None` if that identity is unknown.
fn denial_hint() -> Option<String> {
    if has_used_development_server() && !dev_trust::has_used_development_key() {
        return Some(format!(
            "the development server admits only the API key of its latest start, which is in {}",
            dev_trust::api_key_path().display()
        ));
    }

    Some(format!(
        "you acted as the identity {}; 'kes identity info' shows its policy, and the error log of \
         the server names the missing rule. To act as the configured admin, load 'admin.env'",
        used_identity()?
    ))
}

fn hint_for_request(error: &ClientError) -> Option<&'static str> {
    Some(match error {
        ClientError::Tls {
            has_unknown_issuer: true,
            ..
        } => {
            "set KES_CA_FILE to the certificate of the server, or of its CA; if it is set, check \
             the port in KES_SERVER"
        }
        ClientError::Tls {
            is_outside_validity: true,
            ..
        } => keswick_diagnosis::CHECK_DATES,
        ClientError::Connection { url, .. } if !has_port(url) => {
            "an address without a port means port 443; servers listen on port 7373 by default"
        }
        ClientError::Connection { .. } => {
            "check that the server runs, and that KES_SERVER has its address"
        }
        ClientError::Api { status: 503, .. } => "'kes diagnose' shows the cause",
        _ if error.is_api(400, DECRYPT_FAILED) => {
            "check the key and the context. A disabled or removed version also causes this error; \
             'kes key info' shows the versions"
        }
        // If the server has rejected a name as invalid, its message has the kind of name, and the
        // name.
        ClientError::Api { message, .. } => match parse_invalid_name(message)? {
            ("identity", _) => {
                "'kes identity of FILE' prints the identity of an API key or a certificate"
            }
            ("key name", name) if name.contains('.') => {
                "a name has 1 to 80 letters (A-Z, a-z), digits, '-' and '_'; 'kes key import \
                 --allow-dots' also accepts dots"
            }
            _ => {
                "a name has 1 to 80 letters (A-Z, a-z), digits, '-' and '_', and does not begin or \
                 end with '-'"
            }
        },
        _ => return None,
    })
}

fn has_port(url: &str) -> bool {
    url.parse::<http::Uri>()
        .is_ok_and(|url| url.port().is_some())
}
