//! Obtains GCP access tokens, either for a configured service account or through Application
//! Default Credentials (a credentials file or the metadata server).

mod exchange;
mod file;
mod metadata;
mod oauth;
mod service_account;

use keswick_base::secret::SecretString;
use keswick_http_client::{Authenticator, IssuedToken, LogInFuture, RemoteError, RemoteResponse};

use super::{AmbientCredentials, GcpSettings};
use exchange::ExternalAccount;
use metadata::MetadataServer;
use oauth::UserAccount;
use service_account::ServiceAccountSigner;

/// OAuth scope that covers all GCP APIs. Access is then controlled by IAM permissions alone.
const DEFAULT_SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";

/// Error for unusable credentials. Describes the problem without revealing secrets.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct CredentialsError(String);

fn unusable(problem: impl Into<String>) -> CredentialsError {
    CredentialsError(problem.into())
}

/// Obtains access tokens for GCP APIs.
pub(super) struct GcpAuthenticator {
    source: Source,
    /// Project to charge for quota and billing, if the credentials name one.
    pub(super) quota_project: Option<String>,
}

enum Source {
    ServiceAccount(ServiceAccountSigner),
    User(UserAccount),
    External(Box<ExternalAccount>),
    Metadata(MetadataServer),
}

impl GcpAuthenticator {
    pub(super) fn new(settings: &GcpSettings) -> Result<Self, CredentialsError> {
        let mut scopes: Vec<&str> = settings
            .scopes
            .iter()
            .map(|scope| scope.trim())
            .filter(|scope| !scope.is_empty())
            .collect();
        if scopes.is_empty() {
            scopes.push(DEFAULT_SCOPE);
        }

        let (source, quota_project) = match &settings.service_account {
            Some(account) => {
                let account = ServiceAccountSigner::new(account, &scopes)?;
                (Source::ServiceAccount(account), None)
            }
            None => find_default_credentials(&settings.ambient, &scopes)?,
        };

        Ok(Self {
            source,
            quota_project,
        })
    }

    /// Returns whether the tokens come from the metadata server.
    pub(super) fn uses_metadata_server(&self) -> bool {
        matches!(self.source, Source::Metadata(_))
    }

    async fn issue(&self) -> Result<IssuedToken, RemoteError> {
        match &self.source {
            Source::ServiceAccount(account) => account.issue(),
            Source::User(account) => account.issue().await,
            Source::External(account) => account.issue().await,
            Source::Metadata(server) => server.issue().await,
        }
    }
}

/// Looks up Application Default Credentials in the order that Google specifies. Also returns their
/// quota project, if any.
fn find_default_credentials(
    ambient: &AmbientCredentials,
    scopes: &[&str],
) -> Result<(Source, Option<String>), CredentialsError> {
    if let Some(path) = &ambient.file {
        return file::load(path, scopes);
    }

    match ambient.user_file.as_ref().filter(|path| path.exists()) {
        Some(path) => file::load(path, scopes),
        None => {
            let server = MetadataServer::new(ambient.metadata_host.as_deref(), scopes)?;
            Ok((Source::Metadata(server), None))
        }
    }
}

impl Authenticator for GcpAuthenticator {
    type Secret = SecretString;

    fn log_in(&self) -> LogInFuture<'_> {
        Box::pin(self.issue())
    }

    /// Only 401 means that the token was rejected. 403 means that a valid token lacks a permission.
    fn is_token_rejection(&self, response: &RemoteResponse) -> bool {
        response.status == 401
    }
}
