//! Loads GCP credentials files of all supported types.

use std::path::Path;

use keswick_base::os::os_error;
use keswick_http_client::SecretText;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use zeroize::Zeroizing;

use super::exchange::{ExternalAccount, ExternalAccountFile};
use super::oauth::UserAccount;
use super::service_account::ServiceAccountSigner;
use super::{CredentialsError, Source, unusable};

#[derive(Deserialize)]
struct CommonFields {
    #[serde(rename = "type")]
    kind: String,
    quota_project_id: Option<String>,
}

#[derive(Deserialize)]
struct ServiceAccountFile {
    client_email: String,
    private_key_id: String,
    private_key: SecretText,
}

#[derive(Deserialize)]
struct UserFile {
    client_id: String,
    client_secret: SecretText,
    refresh_token: SecretText,
    token_uri: Option<String>,
}

/// Loads the credentials file at `path`. Also returns its quota project, if it names one.
pub(super) fn load(
    path: &Path,
    scopes: &[&str],
) -> Result<(Source, Option<String>), CredentialsError> {
    let bytes = std::fs::read(path)
        .map(Zeroizing::new)
        .map_err(|error| unusable(os_error::describe("open", path, &error)))?;
    let add_path = |error: CredentialsError| unusable(format!("'{}': {error}", path.display()));
    parse(&keswick_base::text::decoding::utf8(&bytes), scopes).map_err(add_path)
}

fn parse(bytes: &[u8], scopes: &[&str]) -> Result<(Source, Option<String>), CredentialsError> {
    let common: CommonFields = json(bytes)?;
    let source = match common.kind.as_str() {
        "service_account" => {
            let file: ServiceAccountFile = json(bytes)?;
            let key = file.private_key.0.expose();
            let account = ServiceAccountSigner::with_key(
                &file.client_email,
                &file.private_key_id,
                key,
                scopes,
            );
            Source::ServiceAccount(account?)
        }
        "authorized_user" => {
            let file: UserFile = json(bytes)?;
            let uri = file.token_uri.as_deref();
            let secret = file.client_secret.0;
            let token = file.refresh_token.0;
            Source::User(UserAccount::new(file.client_id, secret, token, uri)?)
        }
        "external_account" => {
            let file: ExternalAccountFile = json(bytes)?;
            Source::External(Box::new(ExternalAccount::new(file, scopes)?))
        }
        other => {
            return Err(unusable(format!(
                "credentials of the type '{}' are not supported",
                other.escape_default()
            )));
        }
    };

    let quota_project = common.quota_project_id;
    Ok((source, quota_project.filter(|project| !project.is_empty())))
}

/// Parses a credentials file as JSON. Errors report only the line and column, because the content
/// is secret.
fn json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CredentialsError> {
    serde_json::from_slice(bytes).map_err(|error| {
        let line = error.line();
        let column = error.column();
        unusable(format!(
            "invalid or incomplete credentials file, at line {line} column {column}"
        ))
    })
}
