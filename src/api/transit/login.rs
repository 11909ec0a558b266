//! Vault login and token endpoints.
//!
//! The server stores no tokens. A token is one of these:
//!
//! * An API key, which never expires. An AppRole login returns it.
//! * A placeholder for the connection's client certificate, which never expires either. A
//!   certificate login returns it.
//! * A [`ChildToken`], which an API key has signed, and which expires.
//! * A *login token*, which a server has signed, and which expires. A login with a JWT returns it,
//!   and `auth/token/create` makes copies that may expire earlier. Its rights and lifetime come
//!   from the [login role](keswick_login::Role) that the client has chosen among those in the
//!   configuration.

use keswick_access::Refusal;
use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::text::redaction::LOGIN_TOKEN_PREFIX;
use keswick_crypto::api_key::ApiKey;
use keswick_crypto::child_token::ChildToken;
use keswick_wire::transit::{
    AppRoleLogin, TokenSettings, is_renewable, login_response, token_lookup_response,
};

use super::{invalid_request, secret_reply, settings};
use crate::context::Api;
use crate::message::error::ApiError;
use crate::message::incoming::{Body, Headers};
use crate::message::reply::Reply;
use crate::request::dispatch::PERMISSION_AGE_MAX;
use crate::request::routed_request::RoutedRequest;

/// Default and maximum lifetime of a child token, in seconds. AppRole and certificate logins report
/// this lifetime too, although their tokens never expire.
const TOKEN_LEASE_SECONDS: u64 = 32 * 24 * 3600;

/// Remaining lifetime at or below which the renewal of a login token is refused, which makes the
/// client log in again.
///
/// The object store RustFS renews after half of the remaining lifetime, and stops working when 30 s
/// are left. It must therefore be refused while more than 2 × 30 s are left. 5 s are a margin.
const REFUSED_RENEWAL_SECONDS: u64 = 65;

/// Renewals are refused only for roles whose `ttl` is at least this many seconds. OpenBao's agent
/// renews a token right after its login, and that renewal must succeed. This value leaves it 15 s
/// until [`REFUSED_RENEWAL_SECONDS`] applies.
const REFUSED_RENEWAL_TTL_MIN: u64 = 80;

/// Placeholder token for a client that authenticates with its certificate.
const CERTIFICATE_TOKEN: &str = "kes-certificate";

const INVALID_ROLE: &str = "invalid role or secret ID";

const NOT_REVOCABLE: &str = "this token can't be revoked, because it stands for an API key or a \
                             certificate; remove its identity from the policy in the \
                             configuration, or with 'kes identity rm IDENTITY'";

/// Returns the error of `auth/token/revoke-self`, which says how to end the client's access
/// instead.
pub(super) fn not_revocable(request: &RoutedRequest<'_>) -> ApiError {
    invalid_request(match request.common.identity().login_role() {
        Some(_) => {
            "a login token can't be revoked; it ends when it expires, or when its role is removed \
             or changed"
        }
        None => NOT_REVOCABLE,
    })
}

/// Returns the request's Vault token. Returns `None` if the token is missing or is the placeholder
/// for certificate authentication.
///
/// A token that is blank or not UTF-8 is returned as an empty text. Otherwise a client that has
/// failed to read its token would act with the rights of its certificate.
pub(super) fn vault_token(headers: &dyn Headers) -> Option<&str> {
    // Some clients send an empty token header in addition to the real one.
    let [first_header, second_header] = headers.values("x-vault-token");
    let nonempty_header = first_header
        .into_iter()
        .chain(second_header)
        .find(|token| !token.is_empty());

    // Prefer a token header with a value, then a bearer token, and then an empty token header.
    let token = nonempty_header
        .or_else(|| bearer_token(headers))
        .or(first_header)?;
    let token = std::str::from_utf8(token).unwrap_or_default();
    (token != CERTIFICATE_TOKEN).then_some(token)
}

/// Returns the token in the header `Authorization: Bearer`, which may be empty.
fn bearer_token(headers: &dyn Headers) -> Option<&[u8]> {
    let value = headers.last("authorization")?;
    if value == b"Bearer" {
        Some(&b""[..])
    } else {
        value.strip_prefix(b"Bearer ")
    }
}

/// Verifies a login token again if its request has waited, because a reload may have changed the
/// role in the meantime.
pub(super) fn check_login_after_delay(
    api: &Api,
    request: &RoutedRequest<'_>,
) -> Result<(), Refusal> {
    let has_login_token =
        request.common.is_authorized() && request.common.identity().login_role().is_some();
    if has_login_token && request.head.received.elapsed() > PERMISSION_AGE_MAX {
        api.routes
            .load()
            .logins
            .verify(current_token(request))
            .map_err(|_| Refusal::NotAllowed)?;
    }

    Ok(())
}

/// Handles an AppRole login. The role ID is the client's identity, and the secret ID is its API
/// key.
pub(super) async fn approle_login(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let body = body.complete()?;
    let mut login =
        serde_json::from_slice::<AppRoleLogin>(&body).map_err(|_| ApiError::InvalidBody)?;

    let key = ApiKey::parse(login.take_secret().expose())
        .map_err(|_| ApiError::Unusable(INVALID_ROLE.into()))?;
    let identity = key.identity();

    let is_accepted =
        Identity::from_user_input(&login.role_id) == identity && is_known(api, &identity).await?;
    api.guard().set_login_identity(&request.common, &identity);
    if !is_accepted {
        return Err(ApiError::Unusable(INVALID_ROLE.into()));
    }

    Ok(token_reply(api, request, key.to_text().expose(), &identity))
}

/// Handles a renewal. No token is ever extended, so this returns the client's current token. For a
/// login token that expires soon it fails instead, which makes the client log in again.
pub(super) async fn renew(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let reply = confirm_token(api, request).await?;

    let role_ttl = api.routes.load().logins.ttl_of(request.common.identity());
    let may_refuse_renewal = role_ttl.is_some_and(|ttl| ttl >= REFUSED_RENEWAL_TTL_MIN);
    let expires_soon = expiry(api, current_token(request))
        .is_some_and(|expires_at| seconds_until(expires_at) <= REFUSED_RENEWAL_SECONDS);
    if may_refuse_renewal && expires_soon {
        return Err(invalid_request(
            "this token expires soon, and cannot be extended; log in again",
        ));
    }
    Ok(reply)
}

/// Returns the client's current token, or the placeholder for its certificate.
pub(super) async fn confirm_token(
    api: &Api,
    request: &RoutedRequest<'_>,
) -> Result<Reply, ApiError> {
    let identity = require_known_identity(api, request).await?;
    Ok(token_reply(api, request, current_token(request), identity))
}

/// Handles `auth/token/create`. The new token has the rights of the client, so further restrictions
/// are rejected.
pub(super) async fn create_token(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let identity = require_known_identity(api, request).await?;
    let seconds = token_lifetime(&settings(body)?)?;
    let parent = current_token(request);
    let expires_at = Timestamp::now().seconds.saturating_add_unsigned(seconds);

    // The child of a login token is a copy that may expire earlier.
    if identity.login_role().is_some() {
        let logins = &api.routes.load().logins;
        let mut child = logins.verify(parent).map_err(|_| Refusal::NotAllowed)?;
        child.expires_at = child.expires_at.min(expires_at);
        let child = logins.sign(&child).ok_or(Refusal::NotAllowed)?;
        return Ok(token_reply(api, request, child.expose(), identity));
    }

    if let Ok(key) = ApiKey::parse(parent) {
        let child = ChildToken::issue(&key, expires_at);
        return Ok(token_reply(api, request, child.expose(), identity));
    }

    // No other token can sign a child, so the client can only get its current token back.
    match ChildToken::verify(parent) {
        Some(child) if seconds_until(child.expires_at) > seconds => Err(invalid_request(
            "a child token cannot create a token that expires earlier; use the API key as the \
             token",
        )),
        // This child token expires within the requested lifetime anyway.
        Some(_) => Ok(token_reply(api, request, parent, identity)),
        // The placeholder for a certificate needs no expiry, because it grants nothing on its own.
        None => Ok(token_reply(api, request, parent, identity)),
    }
}

/// Returns the requested lifetime of a new token in seconds. Rejects the settings that a child
/// token can't have.
fn token_lifetime(settings: &TokenSettings) -> Result<u64, ApiError> {
    let is_set = |text: &Option<String>| text.as_ref().is_some_and(|text| !text.is_empty());
    let unsupported = [
        ("policies", !settings.policies.is_empty()),
        ("num_uses", settings.num_uses.is_some_and(|uses| uses > 0)),
        ("period", settings.period.is_some_and(|period| period > 0)),
        ("id", is_set(&settings.id)),
        ("entity_alias", is_set(&settings.entity_alias)),
    ];

    if let Some((name, _)) = unsupported.iter().find(|(_, is_requested)| *is_requested) {
        let text = format!(
            "'{name}' is not supported: a new token has the rights of its parent until it expires; \
             for other rights, create an API key with 'kes identity' and assign a policy to it"
        );
        return Err(ApiError::Unusable(text.into()));
    }

    let limits = [settings.ttl, settings.lease, settings.explicit_max_ttl];
    let shortest = limits
        .into_iter()
        .flatten()
        .filter(|seconds| *seconds > 0)
        .fold(TOKEN_LEASE_SECONDS, u64::min);
    Ok(shortest)
}

/// Returns the token with which the client has authenticated, or the placeholder for its
/// certificate.
fn current_token<'a>(request: &RoutedRequest<'a>) -> &'a str {
    vault_token(request.head.headers)
        .filter(|token| !token.is_empty())
        .unwrap_or(CERTIFICATE_TOKEN)
}

/// Returns the Unix time at which the accepted `token` expires, or `None` if it never does.
fn expiry(api: &Api, token: &str) -> Option<i64> {
    if !token.starts_with(LOGIN_TOKEN_PREFIX) {
        return Some(ChildToken::verify(token)?.expires_at);
    }

    // The verification fails if a reload has ended the token during this request.
    let verified = api.routes.load().logins.verify(token);
    Some(verified.map_or(Timestamp::now().seconds, |token| token.expires_at))
}

/// Returns the seconds until the Unix time `expires_at`. The result is never 0, which clients would
/// take for an unlimited lifetime.
pub(super) fn seconds_until(expires_at: i64) -> u64 {
    let left = expires_at.saturating_sub(Timestamp::now().seconds);
    left.max(1).unsigned_abs()
}

/// Handles `auth/token/lookup-self`, which reports the client's token and identity.
pub(super) async fn lookup_self(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let identity = require_known_identity(api, request).await?;
    let token = current_token(request);
    let expires_at = expiry(api, token);

    let data = serde_json::json!({
        "accessor": "",
        "creation_time": 0,
        "creation_ttl": 0,
        "display_name": identity.as_str(),
        "entity_id": "",
        "expire_time": expires_at.map(|at| Timestamp::from_seconds(at).to_rfc3339()),
        "explicit_max_ttl": 0,
        "meta": null,
        "num_uses": 0,
        "orphan": true,
        "path": "auth/token/create",
        "policies": ["default"],
        "renewable": is_renewable(token),
        "ttl": expires_at.map_or(0, seconds_until),
        "type": "batch",
    });

    let id = &request.common.info.trace.request;
    Ok(secret_reply(token_lookup_response(id, token, &data)))
}

/// Returns the client's identity if it is the admin or has a policy. Fails for all other clients.
pub(super) async fn require_known_identity<'a>(
    api: &Api,
    request: &'a RoutedRequest<'_>,
) -> Result<&'a Identity, ApiError> {
    let identity = request.common.identity();
    if is_known(api, identity).await? {
        Ok(identity)
    } else {
        Err(Refusal::NotAllowed.into())
    }
}

/// Returns whether `identity` is the admin or has a policy. Fails if this node can't get the
/// current policies.
pub(super) async fn is_known(api: &Api, identity: &Identity) -> Result<bool, ApiError> {
    if api.authorizer.is_known_identity(identity) {
        return Ok(true);
    }

    // Another node may have assigned a policy in the meantime.
    if !api.authorizer.catch_up().await {
        return Err(Refusal::Undecided.into());
    }
    Ok(api.authorizer.is_known_identity(identity))
}

fn token_reply(api: &Api, request: &RoutedRequest<'_>, token: &str, identity: &Identity) -> Reply {
    let metadata = serde_json::json!({ "identity": identity.as_str() });
    let seconds = expiry(api, token).map_or(TOKEN_LEASE_SECONDS, seconds_until);
    secret_reply(login_response(
        &request.common.info.trace.request,
        token,
        &metadata,
        seconds,
    ))
}
