//! Sends authenticated requests to Vault.

use std::sync::Arc;

use http::Method;
use http::header::HeaderName;
use keswick_http_client::{HttpClient, RemoteError, RemoteResponse, Request, Session, Token};
use keswick_keystore::StoreError;
use keswick_keystore::remote::IntoStoreError as _;

use super::HEALTH;
use super::login::VaultAuthenticator;
use super::progress::{Freshness, ReplicationProgress};
use super::wire::extract_error_message;

/// Short name of this keystore in errors and logs.
pub(super) const STORE: &str = "vault";

const TOKEN: HeaderName = HeaderName::from_static("x-vault-token");
const NAMESPACE: HeaderName = HeaderName::from_static("x-vault-namespace");
const REQUEST: HeaderName = HeaderName::from_static("x-vault-request");

/// HTTP client and login session for Vault.
pub(super) struct Api {
    pub(super) client: Arc<HttpClient>,
    pub(super) session: Session<VaultAuthenticator>,
    pub(super) progress: Arc<ReplicationProgress>,
    /// Vault namespace of all requests. Empty for none.
    pub(super) namespace: String,
}

impl Api {
    /// Sends `request` with the session token and namespace. If Vault reports a replication index,
    /// the response is never staler than an earlier one.
    pub(super) async fn call(&self, request: Request) -> Result<RemoteResponse, RemoteError> {
        self.send(request, Freshness::MayBeStale).await
    }

    /// Sends a request that must not be served from a standby's stale data.
    pub(super) async fn call_newest(
        &self,
        request: Request,
    ) -> Result<RemoteResponse, RemoteError> {
        let reports_index = self.progress.cluster().is_some();
        if request.is_read() && !reports_index {
            // Without a replication index, a read can't demand recent data from a standby.
            return self.send_to_active_node(request).await;
        }

        // A standby forwards all writes to the active node, as well as reads that require newer
        // data than it has.
        self.send(request, Freshness::Newest).await
    }

    async fn send(
        &self,
        request: Request,
        freshness: Freshness,
    ) -> Result<RemoteResponse, RemoteError> {
        let request = in_namespace(request, &self.namespace)?;
        let send = |token: Arc<Token>| {
            let request = request.clone();
            async move {
                let request = with_token(request, token.expose())?;
                // Set the minimum replication index after logging in, so that the serving node
                // knows the new token.
                let request = self.progress.require_freshness(freshness, request)?;
                self.client.send(&request).await
            }
        };

        let response = self.session.call(send).await?;
        self.progress.record_index(&response.headers);
        Ok(response)
    }
}

/// Adds the `X-Vault-Request` header, as Vault's own clients do, and the namespace header unless
/// `namespace` is empty.
pub(super) fn in_namespace(request: Request, namespace: &str) -> Result<Request, RemoteError> {
    let request = request.header(REQUEST, "true")?;
    match namespace {
        "" => Ok(request),
        namespace => request.header(NAMESPACE, namespace),
    }
}

/// Builds a health check request. The endpoint is server-wide, so it takes no namespace.
pub(super) fn health_request() -> Result<Request, RemoteError> {
    in_namespace(Request::new(Method::GET, HEALTH), "")
}

/// Adds `token` to `request` as the Vault token.
pub(super) fn with_token(request: Request, token: &str) -> Result<Request, RemoteError> {
    request.secret_header(TOKEN, token)
}

/// Converts an error response into a `StoreError`.
pub(super) fn refused(response: &RemoteResponse, operation: &str) -> StoreError {
    refusal(response, operation).into_store(STORE)
}

/// Converts an error response into a `RemoteError`. For a 403, the message names the request that
/// the policies must allow.
pub(super) fn refusal(response: &RemoteResponse, operation: &str) -> RemoteError {
    let request_line = &response.request_line;
    match response.status {
        403 => {
            let operation = format!(
                "{operation} ({request_line}, which needs a valid token whose policies allow it)"
            );
            response.refused(&operation, extract_error_message)
        }
        _ => response.refused(operation, extract_error_message),
    }
}

/// Builds the error for an invalid response.
pub(super) fn failed(problem: impl Into<String>) -> StoreError {
    StoreError::Failed {
        store: STORE,
        source: problem.into().into(),
    }
}
