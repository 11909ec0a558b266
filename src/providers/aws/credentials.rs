//! The AWS credentials of a session: those of the configuration, or those that the provider
//! [`chain`] finds.

use std::time::SystemTime;

use aws_credential_types::Credentials as SdkCredentials;
use keswick_base::secret::SecretString;
use keswick_http_client::{Authenticator, IssuedToken, LogInFuture, RemoteError, RemoteResponse};
use tokio::sync::Mutex;

use super::StaticCredentials;
use super::chain::{self, Lookup};
use super::wire::{AwsErrorCode, code};
use super::xml;

/// Credentials for signing a request.
#[derive(Clone)]
pub struct Credentials(StaticCredentials);

impl Credentials {
    /// Trims each part, because a value from a file often ends with a line break.
    pub fn new(parts: &StaticCredentials) -> Self {
        let trim = |part: &SecretString| SecretString::new(part.expose().trim().to_owned());
        Self(StaticCredentials {
            access_key: trim(&parts.access_key),
            secret_key: trim(&parts.secret_key),
            session_token: trim(&parts.session_token),
        })
    }

    /// Returns the credentials, or an error if a part has several lines. Such a part is malformed,
    /// and can't be sent in an HTTP header.
    pub(super) fn checked(&self) -> Result<&Self, RemoteError> {
        let parts = [
            &self.0.access_key,
            &self.0.secret_key,
            &self.0.session_token,
        ];
        if parts.iter().any(|part| part.expose().contains('\n')) {
            return Err(RemoteError::Unusable(
                "the credentials contain a line break".to_owned(),
            ));
        }
        Ok(self)
    }

    /// Converts to the SDK's credentials type, which is also wiped on drop and redacted in output.
    pub(super) fn for_sdk(&self) -> SdkCredentials {
        let text = |secret: &SecretString| secret.expose().to_owned();
        let has_token = !self.0.session_token.expose().is_empty();
        let token = has_token.then(|| text(&self.0.session_token));
        let access_key = text(&self.0.access_key);
        let secret_key = text(&self.0.secret_key);
        SdkCredentials::new(access_key, secret_key, token, None, "keswick")
    }
}

/// Looks up AWS credentials whenever the `Session` needs to log in.
pub(super) struct AwsAuthenticator {
    configured: Option<Credentials>,
    region: String,
    /// The lookup in progress. It outlives a cancelled login, so that a slow `credential_process`
    /// is started only once.
    lookup: Mutex<Option<Lookup>>,
}

impl AwsAuthenticator {
    pub(super) fn new(configured: Option<&StaticCredentials>, region: &str) -> Self {
        Self {
            configured: configured.map(Credentials::new),
            region: region.to_owned(),
            lookup: Mutex::new(None),
        }
    }

    async fn look_up(&self) -> Result<IssuedToken<Credentials>, RemoteError> {
        if let Some(secret) = self.configured.clone() {
            return Ok(IssuedToken {
                secret,
                lifetime: None,
                renewable: false,
            });
        }

        let mut lookup = self.lookup.lock().await;
        let result = lookup
            .get_or_insert_with(|| chain::start(&self.region))
            .await;
        *lookup = None;

        let result = result.map_err(|_| {
            RemoteError::Unusable("failed to start the lookup of AWS credentials".to_owned())
        })?;
        Ok(to_issued_token(&result?))
    }
}

fn to_issued_token(sdk_credentials: &SdkCredentials) -> IssuedToken<Credentials> {
    let secret = |text: &str| SecretString::new(text.to_owned());
    let parts = StaticCredentials {
        access_key: secret(sdk_credentials.access_key_id()),
        secret_key: secret(sdk_credentials.secret_access_key()),
        session_token: secret(sdk_credentials.session_token().unwrap_or_default()),
    };

    let time_until =
        |expiry: SystemTime| expiry.duration_since(SystemTime::now()).unwrap_or_default();
    IssuedToken {
        secret: Credentials::new(&parts),
        lifetime: sdk_credentials.expiry().map(time_until),
        renewable: false,
    }
}

impl Authenticator for AwsAuthenticator {
    type Secret = Credentials;

    fn log_in(&self) -> LogInFuture<'_, Credentials> {
        Box::pin(self.look_up())
    }

    fn is_token_rejection(&self, response: &RemoteResponse) -> bool {
        let s3_code = || xml::field(&response.body, "Error", "Code");
        matches!(
            code(response),
            Some(AwsErrorCode::Credentials | AwsErrorCode::Signature)
        ) || matches!(
            s3_code().as_deref(),
            Some("ExpiredToken" | "InvalidAccessKeyId" | "InvalidToken" | "SignatureDoesNotMatch")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A line break at the end of a part is trimmed, and one inside a part is rejected. It never
    /// acts as a separator that shifts the following parts.
    #[test]
    fn a_line_break_never_turns_the_secret_key_into_the_session_token() {
        let check = |id: &str| {
            let found = SdkCredentials::new(id, "secret\r\n", None, None, "test");
            to_issued_token(&found).secret.checked().cloned()
        };
        let trimmed = check("id\n").map(|found| found.for_sdk()).expect("valid");
        assert_eq!(trimmed.access_key_id(), "id");
        assert_eq!(trimmed.secret_access_key(), "secret");
        assert_eq!(trimmed.session_token(), None);
        assert!(check("i\nd").is_err());
    }
}
