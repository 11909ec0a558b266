//! Sends authenticated requests to a GCP API.

use std::sync::Arc;

use http::header::{AUTHORIZATION, HeaderName};
use keswick_http_client::{HttpClient, RemoteError, RemoteResponse, Request, Session, Token};
use keswick_keystore::StoreError;
use keswick_keystore::remote::IntoStoreError as _;
use zeroize::Zeroizing;

use super::login::GcpAuthenticator;
use super::wire::{Status, extract_error_message, status};

/// Short name of this keystore in errors and logs.
pub(super) const STORE: &str = "gcp";

const QUOTA_PROJECT: HeaderName = HeaderName::from_static("x-goog-user-project");

/// HTTP client and login session for a GCP API.
pub(super) struct Api {
    pub(super) client: Arc<HttpClient>,
    pub(super) session: Session<GcpAuthenticator>,
    /// Project to charge for quota and billing, if it differs from the project of the credentials.
    pub(super) quota_project: Option<String>,
}

impl Api {
    /// Sends `request` with the session's access token.
    pub(super) async fn call(&self, request: Request) -> Result<RemoteResponse, RemoteError> {
        let request = match &self.quota_project {
            Some(project) => request.header(QUOTA_PROJECT, project)?,
            None => request,
        };

        let send = |token: Arc<Token>| {
            let request = request.clone();
            async move {
                let request = with_token(request, token.expose())?;
                self.client.send(&request).await
            }
        };

        self.session.call(send).await
    }
}

/// Adds `token` to `request` as a bearer token.
pub(super) fn with_token(request: Request, token: &str) -> Result<Request, RemoteError> {
    let bearer = Zeroizing::new(format!("Bearer {token}"));
    request.secret_header(AUTHORIZATION, &bearer)
}

/// Converts an error response into a `StoreError`. For authentication and permission errors, the
/// message names the setting to check.
pub(super) fn error_from_response(response: &RemoteResponse, operation: &str) -> StoreError {
    response
        .refused(operation, |response| {
            let message = extract_error_message(response)?;
            let settings = match status(response)? {
                Status::Unauthenticated => "credentials",
                Status::PermissionDenied => "project_id and the permissions of the credentials",
                _ => return Some(message),
            };
            Some(format!(
                "{message} (check keystore.gcp.secretmanager.{settings})"
            ))
        })
        .into_store(STORE)
}

/// Builds the error for an invalid response.
pub(super) fn failed(problem: impl Into<String>) -> StoreError {
    StoreError::Failed {
        store: STORE,
        source: problem.into().into(),
    }
}
