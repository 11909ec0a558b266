//! Where the credentials come from: the configuration, or the chain of sources that all programs on AWS
//! search: environment, web identity, the files of a user's home, the container, the machine.

use std::error::Error as _;
use std::time::SystemTime;

use aws_config::Region;
use aws_config::default_provider::credentials::DefaultCredentialsChain;
use aws_config::provider_config::ProviderConfig;
use aws_credential_types::Credentials as SdkCredentials;
use aws_credential_types::provider::ProvideCredentials as _;
use aws_credential_types::provider::error::CredentialsError;
use tokio::time::timeout;
use zeroize::Zeroizing;

use super::StaticCredentials;
use super::sdk_http::CredentialsHttp;
use super::wire::{Code, code};
use crate::base::limits::REMOTE_ATTEMPT_TIMEOUT;
use crate::base::secret::SecretString;
use crate::keystore::remote::{Issued, LogIn, LogInFuture, RemoteAnswer, RemoteError};

/// What a request is signed with.
pub(super) struct Credentials(StaticCredentials);

/// Between the three parts of packed credentials: none of them can hold it.
const SEPARATOR: char = '\n';

impl Credentials {
    /// As one text, which is what a session keeps.
    fn pack(parts: &StaticCredentials) -> SecretString {
        let parts = [&parts.access_key, &parts.secret_key, &parts.session_token];
        let length: usize = parts.iter().map(|part| part.expose().len() + 1).sum();
        let mut packed = String::with_capacity(length);
        for part in parts {
            packed.push_str(part.expose());
            packed.push(SEPARATOR);
        }
        SecretString::new(packed)
    }

    /// The credentials that [`Self::pack`] made a text of.
    pub(super) fn unpack(packed: &str) -> Result<Self, RemoteError> {
        let mut parts = packed.split(SEPARATOR).map(str::to_owned);
        let mut next = || parts.next().map(SecretString::new);
        match (next(), next(), next()) {
            (Some(access_key), Some(secret_key), Some(session_token)) => {
                Ok(Self(StaticCredentials {
                    access_key,
                    secret_key,
                    session_token,
                }))
            }
            _ => Err(RemoteError::Unusable(
                "the credentials contain a line break".to_owned(),
            )),
        }
    }

    /// For the SDK, which wipes it as well and does not show it.
    pub(super) fn for_sdk(&self) -> SdkCredentials {
        let text = |secret: &SecretString| secret.expose().to_owned();
        let token = Some(text(&self.0.session_token)).filter(|token| !token.is_empty());
        let (access_key, secret_key) = (text(&self.0.access_key), text(&self.0.secret_key));
        SdkCredentials::new(access_key, secret_key, token, None, "keswick")
    }
}

/// Looks the credentials up.
pub(super) struct AwsLogIn {
    configured: Option<SecretString>,
    region: String,
}

impl AwsLogIn {
    pub(super) fn new(configured: Option<&StaticCredentials>, region: &str) -> Self {
        Self {
            configured: configured.map(Credentials::pack),
            region: region.to_owned(),
        }
    }

    async fn look_up(&self) -> Result<Issued, RemoteError> {
        if let Some(secret) = self.configured.clone() {
            return Ok(Issued {
                secret,
                lifetime: None,
                renewable: false,
            });
        }
        // Made anew each time: the sources keep what they have read.
        let search = async {
            let region = Region::new(self.region.clone());
            let config = ProviderConfig::default().with_http_client(CredentialsHttp);
            let chain = DefaultCredentialsChain::builder().configure(config);
            chain
                .region(region)
                .build()
                .await
                .provide_credentials()
                .await
        };
        match timeout(REMOTE_ATTEMPT_TIMEOUT, search).await {
            Ok(Ok(found)) => Ok(issued(&found)),
            Ok(Err(error)) => Err(not_found(&error)),
            Err(_elapsed) => Err(RemoteError::TimedOut {
                origin: "AWS credentials provider chain".to_owned(),
                limit: REMOTE_ATTEMPT_TIMEOUT,
            }),
        }
    }
}

fn issued(found: &SdkCredentials) -> Issued {
    let secret = |text: &str| SecretString::new(text.to_owned());
    let parts = StaticCredentials {
        access_key: secret(found.access_key_id()),
        secret_key: secret(found.secret_access_key()),
        session_token: secret(found.session_token().unwrap_or_default()),
    };
    let left = |expiry: SystemTime| expiry.duration_since(SystemTime::now()).unwrap_or_default();
    Issued {
        secret: Credentials::pack(&parts),
        lifetime: found.expiry().map(left),
        renewable: false,
    }
}

/// The error in the words of all its causes: the outermost says only that there are no credentials.
fn not_found(error: &CredentialsError) -> RemoteError {
    let mut reason = Zeroizing::new(error.to_string());
    let mut source = error.source();
    while let Some(cause) = source {
        reason.push_str(": ");
        reason.push_str(&cause.to_string());
        source = cause.source();
    }
    if reason.contains("certificate") {
        reason.push_str(" (AWS_CA_BUNDLE is not used to look up credentials; set SSL_CERT_FILE)");
    }
    match error {
        CredentialsError::CredentialsNotLoaded(_) | CredentialsError::InvalidConfiguration(_) => {
            RemoteError::Unusable(format!("no AWS credentials: {}", *reason))
        }
        _ => RemoteError::Connect {
            origin: "AWS credentials provider chain".to_owned(),
            reason: reason.to_string(),
        },
    }
}

impl LogIn for AwsLogIn {
    fn log_in(&self) -> LogInFuture<'_> {
        Box::pin(self.look_up())
    }

    fn is_refusal(&self, answer: &RemoteAnswer) -> bool {
        matches!(code(answer), Some(Code::Credentials | Code::Signature))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variable_for_another_ca_is_named() {
        let told = |reason: &str| not_found(&CredentialsError::provider_error(reason)).to_string();
        let text = told("invalid peer certificate: UnknownIssuer");
        assert!(text.contains("set SSL_CERT_FILE"), "{text}");
        let text = told("connection refused");
        assert!(!text.contains("SSL_CERT_FILE"), "{text}");
    }
}
