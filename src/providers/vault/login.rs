//! Logs in to Vault and renews the token.
//!
//! Vault locks an AppRole for all servers after five rejected logins. Rejected credentials are
//! therefore not sent again for a while. The rejection is recorded on disk if possible (see
//! [`CredentialRecord`]), so that it outlasts a restart. Otherwise the session suspends its logins.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use keswick_base::os::os_error;
use keswick_base::secret::SecretString;
use keswick_http_client::{
    Authenticator, HttpClient, IssuedToken, LogInFuture, LogOutFuture, RemoteError, RemoteResponse,
    Request, TokenCheckFuture,
};
use serde::Serialize;
use serde::de::IgnoredAny;
use zeroize::Zeroizing;

use super::api::{health_request, in_namespace, with_token};
use super::config::{KubernetesTokenSource, VaultAuthMethod};
use super::path::engine_path;
use super::progress::{Freshness, ReplicationProgress};
use super::wire::{Auth, ExposedSecret, Health, NodeRole, Reply, extract_error_message};
use crate::rejected_credentials::CredentialRecord;

/// Delay before retrying a login that a standby rejected, so that the standby can catch up. There
/// is only one retry, because rejections count toward the role's lockout.
const VAULT_STANDBY_PAUSE: Duration = Duration::from_secs(2);

/// How long to suspend logins after Vault rejects an AppRole login. After 5 rejections, Vault locks
/// the role for all servers. It resets the count only after 15 minutes without a rejection from any
/// server.
const VAULT_LOCK_OUT_PAUSE: Duration = Duration::from_secs(60 * 60);

/// Value of the login's `namespace` setting that selects the root namespace.
const ROOT: &str = "/";

/// Logs in to Vault with the configured auth method.
pub(super) struct VaultAuthenticator {
    client: Arc<HttpClient>,
    progress: Arc<ReplicationProgress>,
    login: VaultAuthMethod,
    path: String,
    /// Namespace of the login. `store_namespace` is the namespace of all other requests.
    namespace: String,
    store_namespace: String,
}

#[derive(Serialize)]
struct AppRoleBody<'a> {
    role_id: ExposedSecret<'a>,
    secret_id: ExposedSecret<'a>,
}

#[derive(Serialize)]
struct KubernetesBody<'a> {
    role: &'a str,
    jwt: ExposedSecret<'a>,
}

#[derive(Serialize)]
struct RenewBody {
    /// Requested lifetime in seconds. 0 selects the role's default.
    increment: u32,
}

impl VaultAuthenticator {
    /// Creates the login handler. Returns `None` if the auth method's mount path contains `..`.
    pub(super) fn new(
        client: Arc<HttpClient>,
        progress: Arc<ReplicationProgress>,
        login: VaultAuthMethod,
        store_namespace: &str,
    ) -> Option<Self> {
        let (engine, namespace) = match &login {
            VaultAuthMethod::AppRole {
                engine, namespace, ..
            }
            | VaultAuthMethod::Kubernetes {
                engine, namespace, ..
            } => (engine, namespace),
        };
        let namespace = match namespace.as_str() {
            "" => store_namespace,
            ROOT => "",
            other => other,
        };

        Some(Self {
            path: engine_path(&["auth"], engine, &["login"])?,
            namespace: namespace.to_owned(),
            store_namespace: store_namespace.to_owned(),
            client,
            progress,
            login,
        })
    }

    async fn request(&self) -> Result<Request, RemoteError> {
        let request = Request::new(Method::PUT, self.path.clone());
        let request = match &self.login {
            VaultAuthMethod::AppRole { id, secret, .. } => request.json(&AppRoleBody {
                role_id: ExposedSecret(id.expose()),
                secret_id: ExposedSecret(secret.expose()),
            }),
            VaultAuthMethod::Kubernetes { role, token, .. } => {
                let jwt = service_account_token(token).await?;
                request.json(&KubernetesBody {
                    role,
                    jwt: ExposedSecret(&jwt),
                })
            }
        };

        in_namespace(request?, &self.namespace)
    }

    /// Sends a login or renewal request. Retries once if a standby rejects it, because a lagging
    /// standby doesn't know new credentials yet.
    async fn request_token(
        &self,
        what: &str,
        request: &Request,
    ) -> Result<IssuedToken, RemoteError> {
        match self.request_token_once(what, request).await {
            Err(error) if error.is_refusal() && self.may_be_behind().await => {
                tokio::time::sleep(VAULT_STANDBY_PAUSE).await;
                self.request_token_once(what, request).await
            }
            result => result,
        }
    }

    /// Identifies the credentials, if Vault locks their role after rejected logins.
    fn lockable_credentials(&self) -> Option<CredentialRecord> {
        let VaultAuthMethod::AppRole { id, secret, .. } = &self.login else {
            return None;
        };

        let parts = self
            .client
            .addresses()
            .iter()
            .map(reqwest::Url::as_str)
            .chain([&self.namespace, &self.path, id.expose(), secret.expose()]);
        Some(CredentialRecord::of_login(
            &parts.map(str::as_bytes).collect::<Vec<_>>(),
            VAULT_LOCK_OUT_PAUSE,
        ))
    }

    /// Adds an explanation of Vault's role lockout to the error of a rejected AppRole login.
    fn with_lockout_hint(&self, mut error: RemoteError) -> RemoteError {
        if matches!(self.login, VaultAuthMethod::AppRole { .. })
            && let RemoteError::Refused {
                status, message, ..
            } = &mut error
            && let Some(hint) = lockout_hint(*status)
        {
            *message = format!("{message} ({hint})");
        }
        error
    }

    /// Returns whether the responding node is a standby that serves reads from its own, possibly
    /// stale, data.
    async fn may_be_behind(&self) -> bool {
        let health = async { self.client.send(&health_request()?).await?.json::<Health>() };
        let health = health.await;
        health.is_ok_and(|health| health.role() == NodeRole::ReadingStandby)
    }

    /// Returns whether Vault accepts `token`.
    async fn look_up_token(&self, token: &SecretString) -> Result<bool, RemoteError> {
        let request = Request::new(Method::GET, "/v1/auth/token/lookup-self");
        let request = in_namespace(request, &self.store_namespace)?;
        let request = with_token(request, token.expose())?;

        // Ask the active node, because a standby may briefly still accept a revoked token.
        let request = self
            .progress
            .require_freshness(Freshness::Newest, request)?;
        Ok(self.client.send(&request).await?.status == 200)
    }

    async fn request_token_once(
        &self,
        what: &str,
        request: &Request,
    ) -> Result<IssuedToken, RemoteError> {
        // Demand the newest data, so that a standby forwards the request to the active node.
        let request = self
            .progress
            .require_freshness(Freshness::Newest, request.clone())?;
        let response = self.client.send(&request).await?;
        if response.status != 200 {
            return Err(response.refused(what, extract_error_message));
        }

        // Record the replication index, so that later requests are only served by nodes that know
        // the new token.
        self.progress.record_index(&response.headers);

        let reply: Reply<IgnoredAny> = response.json()?;
        let auth = reply
            .auth
            .ok_or_else(|| RemoteError::Malformed(format!("{what}: response contains no token")))?;
        Ok(to_issued_token(auth))
    }
}

impl Authenticator for VaultAuthenticator {
    type Secret = SecretString;

    fn log_in(&self) -> LogInFuture<'_> {
        Box::pin(async {
            let record = self.lockable_credentials();
            if let Some(message) = record
                .as_ref()
                .and_then(CredentialRecord::earlier_rejection)
            {
                return Err(RemoteError::Unusable(message));
            }

            let request = self.request().await?;
            let result = self
                .request_token("log in", &request)
                .await
                .map_err(|error| self.with_lockout_hint(error));

            if let Some(record) = record
                && let Err(error @ RemoteError::Refused { status: 400, .. }) = &result
            {
                record.record_rejection(&error.to_string());
            }
            result
        })
    }

    /// Returns how long the session suspends logins after `error`.
    ///
    /// Only a 400 counts toward Vault's role lockout; a 403 for a locked role doesn't extend it. If
    /// the rejection is recorded on disk, `log_in` already refuses to send the credentials. Logins
    /// are then not suspended, so that an operator can unblock them by deleting the record.
    fn pause_after(&self, error: &RemoteError) -> Option<Duration> {
        if !matches!(error, RemoteError::Refused { status: 400, .. }) {
            return None;
        }

        let is_recorded = self.lockable_credentials()?.earlier_rejection().is_some();
        (!is_recorded).then_some(VAULT_LOCK_OUT_PAUSE)
    }

    fn renew<'a>(&'a self, token: &'a SecretString) -> LogInFuture<'a> {
        Box::pin(async {
            let request = Request::new(Method::PUT, "/v1/auth/token/renew-self")
                .json(&RenewBody { increment: 0 })?;
            let request = in_namespace(request, &self.store_namespace)?;
            let request = with_token(request, token.expose())?;
            self.request_token("renew the token", &request).await
        })
    }

    /// Revokes the token. This is safe because the token always comes from this server's own login,
    /// never from the operator.
    fn log_out<'a>(&'a self, token: &'a SecretString) -> LogOutFuture<'a> {
        Box::pin(async {
            let request = Request::new(Method::POST, "/v1/auth/token/revoke-self");
            let request = in_namespace(request, &self.store_namespace)?;
            let request = with_token(request, token.expose())?;

            let response = self.client.send(&request).await?;
            match response.status {
                200 | 204 => Ok(()),
                _ => Err(response.refused("revoke the token", extract_error_message)),
            }
        })
    }

    /// Checks the token with a lookup request. Vault responds with 403 both to an invalid token and
    /// to a missing permission, so the status alone is ambiguous.
    fn is_token_valid<'a>(&'a self, token: &'a SecretString) -> TokenCheckFuture<'a> {
        Box::pin(async {
            self.look_up_token(token)
                .await
                .is_ok_and(|is_valid| is_valid)
        })
    }

    /// Vault rejects invalid tokens with 403, never with 401.
    fn is_token_rejection(&self, response: &RemoteResponse) -> bool {
        response.status == 403
    }
}

/// Explains how an AppRole login that was rejected with `status` relates to the role lockout.
fn lockout_hint(status: u16) -> Option<&'static str> {
    match status {
        400 => Some(
            "after 5 rejected logins Vault locks the role for 15 minutes, for all servers that use \
             it",
        ),
        403 => Some(
            "Vault also responds like this while the role is locked: for 15 minutes after 5 \
             rejected logins",
        ),
        _ => None,
    }
}

fn to_issued_token(auth: Auth) -> IssuedToken {
    let lifetime = Duration::from_secs(auth.lease_duration);
    IssuedToken {
        secret: auth.client_token.0,
        lifetime: (!lifetime.is_zero()).then_some(lifetime),
        renewable: auth.renewable,
    }
}

/// Returns the service account token. A token file is read at every login, because Kubernetes
/// rotates it.
async fn service_account_token(
    token: &KubernetesTokenSource,
) -> Result<Zeroizing<String>, RemoteError> {
    let path = match token {
        KubernetesTokenSource::Literal(token) => {
            return Ok(Zeroizing::new(token.expose().to_owned()));
        }
        KubernetesTokenSource::File(path) => path,
    };

    let unusable = |reason: String| RemoteError::Unusable(reason);
    let bytes = tokio::fs::read(path)
        .await
        .map(Zeroizing::new)
        .map_err(|error| unusable(os_error::describe("open", path, &error)))?;
    match std::str::from_utf8(&keswick_base::text::decoding::utf8(&bytes)) {
        Ok(text) => Ok(Zeroizing::new(text.trim().to_owned())),
        Err(_) => Err(unusable(format!("{}: not UTF-8 text", path.display()))),
    }
}
