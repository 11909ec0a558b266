//! Vault login and token endpoints. A token is either an API key or a placeholder for the connection's client
//! certificate, so the server stores no tokens and none expire.

use super::data_reply;
use crate::access::Refusal;
use crate::api::context::Api;
use crate::api::error::ApiError;
use crate::api::incoming::{Body, Headers};
use crate::api::reply::Reply;
use crate::api::routed_request::RoutedRequest;
use crate::base::identity::Identity;
use crate::base::secret::SecretBytes;
use crate::crypto::api_key::ApiKey;
use crate::wire::transit::{AppRoleLogin, login_response};

/// Token lifetime reported to clients, in seconds. Clients log in again after this time, although tokens never expire.
const TOKEN_LEASE_SECONDS: u64 = 32 * 24 * 3600;

/// Placeholder token for a client that authenticates with its certificate.
const CERTIFICATE_TOKEN: &str = "kes-certificate";

const INVALID_ROLE: &str = "invalid role or secret ID";

pub(super) const NOT_REVOCABLE: &str = "this token can't be revoked, because it stands for an API key or a certificate; \
    remove its identity from the policy in the configuration, or with 'kes identity rm IDENTITY'";

/// Returns the request's Vault token. Returns `None` if the token is missing or is the placeholder for certificate
/// authentication.
///
/// A token that is blank or not UTF-8 is returned as an empty text. Otherwise a client that has failed to read its token
/// would act with the rights of its certificate.
pub(super) fn api_key_token(headers: &dyn Headers) -> Option<&str> {
    // Some clients send an empty token header in addition to the real one, or use `Authorization: Bearer` instead.
    let [first, second] = headers.values("x-vault-token");
    let bearer = || {
        let value = headers.last("authorization")?;
        value
            .strip_prefix(b"Bearer ")
            .or((value == b"Bearer").then_some(b""))
    };
    let mut tokens = first.into_iter().chain(second);
    let token = tokens.find(|token| !token.is_empty());
    let token = token.or_else(bearer).or(first)?;
    let token = std::str::from_utf8(token).unwrap_or_default();
    (token != CERTIFICATE_TOKEN).then_some(token)
}

/// Handles an AppRole login. The role ID is the client's identity, and the secret ID is its API key.
pub(super) async fn approle_login(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let body = body.complete()?;
    let login = serde_json::from_slice::<AppRoleLogin>(&body);
    let mut login = login.map_err(|_| ApiError::InvalidBody)?;
    let key = ApiKey::parse(login.take_secret().expose());
    let key = key.map_err(|_| ApiError::Unusable(INVALID_ROLE.into()))?;
    let identity = key.identity();
    if Identity::from_user_input(&login.role_id) != identity || !is_known(api, &identity).await? {
        return Err(ApiError::Unusable(INVALID_ROLE.into()));
    }
    Ok(token_reply(request, key.to_text().expose(), &identity))
}

/// Handles token renewal and certificate login. Returns the client's current token, or the placeholder for its
/// certificate.
pub(super) async fn renew(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let identity = require_known_identity(api, request).await?;
    let token = api_key_token(request.head.headers).filter(|token| !token.is_empty());
    Ok(token_reply(
        request,
        token.unwrap_or(CERTIFICATE_TOKEN),
        identity,
    ))
}

/// Handles `auth/token/lookup-self`, which reports the client's identity.
pub(super) async fn lookup_self(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let identity = require_known_identity(api, request).await?;
    let data = serde_json::json!({
        "accessor": "",
        "creation_time": 0,
        "creation_ttl": 0,
        "display_name": identity.as_str(),
        "entity_id": "",
        "expire_time": null,
        "explicit_max_ttl": 0,
        "id": "",
        "meta": null,
        "num_uses": 0,
        "orphan": true,
        "path": "auth/token/create",
        "policies": ["default"],
        "renewable": false,
        "ttl": 0,
        "type": "batch",
    });
    Ok(data_reply(request, &data))
}

/// Returns the client's identity if it is the admin or has a policy. Fails for all other clients.
async fn require_known_identity<'a>(
    api: &Api,
    request: &'a RoutedRequest<'_>,
) -> Result<&'a Identity, ApiError> {
    let identity = request.common.identity();
    match is_known(api, identity).await? {
        true => Ok(identity),
        false => Err(Refusal::NotAllowed.into()),
    }
}

async fn is_known(api: &Api, identity: &Identity) -> Result<bool, ApiError> {
    if api.authorizer.is_known_identity(identity) {
        return Ok(true);
    }
    // Another node may have assigned a policy in the meantime.
    match api.authorizer.catch_up().await {
        true => Ok(api.authorizer.is_known_identity(identity)),
        false => Err(Refusal::Undecided.into()),
    }
}

fn token_reply(request: &RoutedRequest<'_>, token: &str, identity: &Identity) -> Reply {
    let answer = login_response(
        &request.common.info.trace.request,
        token,
        identity.as_str(),
        TOKEN_LEASE_SECONDS,
    );
    Reply::secret_json(SecretBytes::new(answer))
}
