//! The login method `kubernetes`: the API server reviews each JWT, and so rejects those of deleted
//! pods.
//!
//! Any client can attempt a login, and each attempt costs the API server a request. Two rate limits
//! therefore bound the reviews that fail: one for each client, and a stricter one for each JWT.

use std::hash::{BuildHasher as _, Hash, RandomState};
use std::net::IpAddr;
use std::time::Duration;

use jsonwebtoken::dangerous::insecure_decode_claims;
use keswick_base::text::printable::truncate;
use keswick_http_client::{RemoteError, Request};
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::error::LoginError;
use crate::issuer_client::IssuerClient;
use crate::rate_limit::RateLimit;
use crate::role::Role;

/// Number of rate limits for failed reviews. Clients are spread over them by a hash, which bounds
/// memory and the total rate.
const RATE_LIMITS: usize = 256;

/// Number of failed or unfinished reviews that a client may cause at once.
const FAILURE_BURST: u32 = 64;

/// Interval at which a client may cause further failed reviews.
const FAILURE_INTERVAL: Duration = Duration::from_millis(200);

/// Number of failed or unfinished reviews that one JWT may cause at once.
const JWT_FAILURE_BURST: u32 = FAILURE_BURST / 2;

/// Interval at which one JWT may cause further failed reviews. Other clients with the same address
/// keep most of their rate.
const JWT_FAILURE_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum length of the API server's reason for a rejection in the log.
const REASON_BYTES_MAX: usize = 300;

const DENIAL_ADVICE: &str = "'token_file' must have a valid token of an account with the cluster \
                             role system:auth-delegator";

#[derive(Serialize)]
struct ReviewRequest<'a> {
    spec: ReviewSpec<'a>,
}

#[derive(Serialize)]
struct ReviewSpec<'a> {
    token: &'a str,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    audiences: &'a [String],
}

#[derive(Deserialize)]
struct ReviewResponse {
    status: ReviewStatus,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ReviewStatus {
    authenticated: bool,
    audiences: Vec<String>,
    user: Value,
    error: String,
}

/// The client that attempts a login. Clients with the same address and role share a rate limit.
#[derive(Clone, Copy, Hash)]
pub(crate) struct Caller<'a> {
    pub(crate) ip: Option<IpAddr>,
    pub(crate) role_name: &'a str,
}

/// Verifies JWTs with the TokenReview API.
pub(crate) struct TokenReviewer {
    pub(crate) api_server: IssuerClient,
    failures_of_clients: Vec<RateLimit>,
    failures_of_jwts: Vec<RateLimit>,
    hasher: RandomState,
}

impl TokenReviewer {
    pub(crate) fn new(api_server: IssuerClient) -> Self {
        let limits = |burst, interval| {
            (0..RATE_LIMITS)
                .map(|_| RateLimit::new(burst, interval))
                .collect::<Vec<_>>()
        };

        Self {
            api_server,
            failures_of_clients: limits(FAILURE_BURST, FAILURE_INTERVAL),
            failures_of_jwts: limits(JWT_FAILURE_BURST, JWT_FAILURE_INTERVAL),
            hasher: RandomState::new(),
        }
    }

    /// Returns the claims `sub` and `uid` of the user for whom the API server accepts `jwt`.
    pub(crate) async fn verify(
        &self,
        jwt: &str,
        role: &Role,
        caller: Caller<'_>,
    ) -> Result<Value, LoginError> {
        // Skip the review if the JWT can't pass anyway. The unverified claims are used for nothing
        // else.
        let unverified_claims = insecure_decode_claims(jwt)
            .map_err(|_| LoginError::rejected("the JWT is malformed"))?;
        role.admit(&unverified_claims)?;

        let client_limit = &self.failures_of_clients[self.limit_index(caller)];
        let jwt_limit = &self.failures_of_jwts[self.limit_index(jwt)];

        // Count this login as waiting for the API server. This fails if too many logins wait.
        let _waiting = self.api_server.begin_waiting()?;

        // Count the review as a failure in advance, and refund it below if it succeeds.
        if !jwt_limit.try_acquire() {
            return Err(LoginError::Unavailable(
                "too many failed or concurrent logins with this JWT".to_owned(),
            ));
        }
        if !client_limit.try_acquire() {
            jwt_limit.refund();
            return Err(LoginError::Unavailable(
                "too many failed or concurrent logins from this address".to_owned(),
            ));
        }

        let audiences = role.audience.as_slice();
        let status = self.api_server.record(self.review(jwt, audiences).await)?;
        if !status.authenticated {
            let reason = redact_jwt(status.error, jwt);
            let reason = truncate(&reason, REASON_BYTES_MAX);
            return Err(LoginError::Rejected(format!(
                "Kubernetes rejects the JWT: {reason}"
            )));
        }

        if !audiences
            .iter()
            .all(|audience| status.audiences.contains(audience))
        {
            return Err(LoginError::rejected(
                "Kubernetes does not confirm the audience of the role",
            ));
        }

        client_limit.refund();
        jwt_limit.refund();
        Ok(json!({ "sub": status.user["username"], "uid": status.user["uid"] }))
    }

    /// Returns which of the [`RATE_LIMITS`] applies to `key`. One byte of its hash covers them all.
    fn limit_index(&self, key: impl Hash) -> usize {
        let [lowest_byte, ..] = self.hasher.hash_one(key).to_le_bytes();
        usize::from(lowest_byte) % RATE_LIMITS
    }

    /// Records whether reviews work, by requesting a review of this server's own token.
    pub(crate) async fn probe(&self) {
        if let Some(token) = self.api_server.own_token() {
            drop(
                self.api_server
                    .record(self.review(token.expose(), &[]).await),
            );
        }
    }

    async fn review(&self, token: &str, audiences: &[String]) -> Result<ReviewStatus, RemoteError> {
        let request = Request::new(Method::POST, "/apis/authentication.k8s.io/v1/tokenreviews")
            .json(&ReviewRequest {
                spec: ReviewSpec { token, audiences },
            })?;

        let response: ReviewResponse = self
            .api_server
            .call(self.api_server.address(), request, DENIAL_ADVICE)
            .await?;
        Ok(response.status)
    }
}

/// Removes the parts of `jwt` from the API server's `reason`, because a JWT must not be logged.
fn redact_jwt(mut reason: String, jwt: &str) -> String {
    /// A part of up to this length is no secret, and could match ordinary words of the reason.
    const HARMLESS_PART_BYTES_MAX: usize = 8;

    for part in jwt.split('.') {
        if part.len() > HARMLESS_PART_BYTES_MAX {
            reason = reason.replace(part, "…");
        }
    }
    reason
}
