//! The Vault transit API, implemented with the operations of the KES API, for object stores and
//! databases that don't support KES.
//!
//! Each request is translated to the KES path of its operation. Policies, audit records, metrics
//! and traces see that path, so a policy rule has the same effect in every API. Only the bodies and
//! error messages are Vault's.

mod batch;
mod digests;
mod encryption;
mod error;
mod form;
mod jwt_login;
mod keys;
mod kv;
mod login;
mod path;
mod route;
mod signing;
mod system;
mod unserved;
mod verify_route;

use std::borrow::Cow;

use keswick_access::{Access, Peer};
use keswick_telemetry::metrics::Rejection;
use keswick_wire::transit::{data_response, parse_settings, weak};
use serde::de::DeserializeOwned;

use crate::limits::{TRANSIT_BODY_BYTES_MAX, TRANSIT_DECRYPT_BODY_BYTES_MAX};

use self::path::VaultPath;
pub(crate) use self::route::listed_routes;
use self::route::{TransitOperation, TransitRoute};
use crate::context::Api;
use crate::handlers::key::secret_reply;
use crate::handlers::vault_keys;
use crate::message::error::ApiError;
use crate::message::incoming::{Body, BodyReceiver, Client, RequestHead, parameter};
use crate::message::reply::Reply;
use crate::request::dispatch::{FrontEndOperation, dispatch};
use crate::request::routed_request::RoutedRequest;
use crate::route::{Route, index_of};

/// Maximum body size of key settings, logins and requests for random bytes.
const SETTINGS_BYTES_MAX: usize = 4096;

/// A request that gets a response in Vault's format.
pub(crate) struct VaultRequest<'a> {
    path: VaultPath<'a>,
    /// `None` if no handler serves the request.
    route: Option<TransitRoute>,
}

/// Finds the Vault route for a request. Returns `None` if the request belongs to another API.
pub(crate) fn find<'a>(api: &Api, head: &RequestHead<'a>) -> Option<VaultRequest<'a>> {
    let path = VaultPath::parse(head.path);
    let routes = api.routes.load();
    let settings = routes.transit();
    let Some(settings) = settings.filter(|settings| settings.has(&path.decoded)) else {
        // Even if this API is disabled or lacks the path, a Vault client gets a Vault response.
        return unserved::needs_vault_response(api, head, &path)
            .then_some(VaultRequest { path, route: None });
    };

    let route = if path.fault.is_some() || unserved::has_namespace(head) {
        None
    } else {
        let head = with_path(head, &path.decoded);
        settings
            .find(&head)
            .or_else(|| route::find_login(&routes.logins, &head))
    };
    Some(VaultRequest { path, route })
}

/// Returns a copy of `head` with another `path`.
fn with_path<'a>(head: &RequestHead<'a>, path: &'a str) -> RequestHead<'a> {
    RequestHead { path, ..*head }
}

/// Rejects a request that has arrived at the port of another API.
pub(crate) fn wrong_port(api: &Api) -> Reply {
    api.metrics.count_rejection(Rejection::Route);
    TransitOperation::Unsupported.error_reply(&ApiError::WrongPort)
}

/// Responds to a Vault API request. `vault_request` is the result of [`find`].
pub(crate) async fn respond(
    api: &Api,
    vault_request: VaultRequest<'_>,
    head: &RequestHead<'_>,
    client: &Client<'_>,
    body: &mut impl BodyReceiver,
) -> Reply {
    let mut peer = client.peer_or_anonymous();

    // A token replaces the identity of the certificate, unless a required certificate is missing.
    let lacks_certificate = !client.has_certificate() && requires_certificate(api);
    if !lacks_certificate && let Some(token) = identifying_token(&vault_request, head) {
        let ip = peer.ip;
        let identity = client.last_token.identify(token, &api.routes.load().logins);
        peer = Cow::Owned(Peer { ip, identity });
    }

    let reject = || {
        api.metrics.count_rejection(Rejection::Route);
        unserved::reject(api, head, &vault_request.path, &peer)
    };
    let Some(mut found) = vault_request.route else {
        return reject();
    };
    let Some(index) = index_of(found.kes_operation) else {
        return reject();
    };

    // The handlers must see the path from which routing has derived the permission.
    let head = &with_path(head, &vault_request.path.decoded);

    // For `verify`, the body decides which permission is needed.
    if let TransitOperation::Verify(arguments) = found.call {
        return Box::pin(verify_route::respond(
            api, found, arguments, head, &peer, body,
        ))
        .await;
    }

    // A client that may list only some keys is authorized for a listing of those.
    if found.call == TransitOperation::ListKeys
        && let Some(path) = Box::pin(keys::allowed_listing(api, &peer, &found.path)).await
    {
        found.path = Cow::Owned(path);
    }

    let mut request = RoutedRequest::new(api, head, &peer, index, found.path);
    request.settings.access = match found.call.access().unwrap_or(request.settings.access) {
        // `Identified` admits even anonymous clients, such as a login with an API key in its body.
        // That must not bypass a required certificate. With `Authorized`, the anonymous client is
        // rejected before its body is read.
        Access::Identified if lacks_certificate => Access::Authorized,
        access => access,
    };
    dispatch(api, found.call, &mut request, body).await
}

/// Returns the token that identifies the client, or `None` if only its certificate can.
fn identifying_token<'a>(request: &VaultRequest<'_>, head: &RequestHead<'a>) -> Option<&'a str> {
    let token = login::vault_token(head.headers)?;

    // A client that logs in with its certificate has no token yet, and may send an empty one.
    let is_certificate_login = matches!(
        &request.route,
        Some(found) if found.call == TransitOperation::LogInByCertificate
    );
    if is_certificate_login && token.is_empty() {
        return None;
    }
    Some(token)
}

fn requires_certificate(api: &Api) -> bool {
    let routes = api.routes.load();
    routes
        .transit()
        .is_some_and(|settings| settings.requires_certificate)
}

impl FrontEndOperation for TransitOperation {
    fn body_bytes_max(self, _route: &Route) -> usize {
        match self {
            Self::Encrypt
            | Self::DataKey { .. }
            | Self::Hmac(_)
            | Self::Sign(_)
            | Self::RestoreKey
            | Self::Hash(_) => TRANSIT_BODY_BYTES_MAX,
            Self::Decrypt | Self::Rewrap | Self::Verify(_) | Self::VerifySignature(_) => {
                TRANSIT_DECRYPT_BODY_BYTES_MAX
            }
            Self::CreateKey
            | Self::ConfigureKey
            | Self::LogInByRole
            | Self::CreateToken
            | Self::Random(_) => SETTINGS_BYTES_MAX,
            Self::LogInByJwt => jwt_login::BODY_BYTES_MAX,
            Self::Kv(operation) => kv::body_bytes_max(operation),
            _ => 0,
        }
    }

    fn is_served_while_sealed(self) -> bool {
        self.access() == Some(Access::Public)
    }

    fn error_reply(self, error: &ApiError) -> Reply {
        error::error_reply(self, error)
    }

    async fn serve(
        self,
        api: &Api,
        request: &RoutedRequest<'_>,
        body: Body,
    ) -> Result<Reply, ApiError> {
        login::check_login_after_delay(api, request)?;

        // A route with the limit 0 ignores its body.
        let limit = self.body_bytes_max(request.route);
        if matches!(body, Body::TooLarge) && limit > 0 {
            return Err(ApiError::BodyTooLarge(limit));
        }

        // Public routes return no secrets, and clients that are configured to wrap responses call
        // them too.
        if wants_wrapped_response(request.head) && self.access() != Some(Access::Public) {
            return Err(invalid_request(
                "response wrapping is not supported; send the request without a wrap TTL",
            ));
        }

        let body = if form::is_form(request.head, &body) {
            Box::pin(form::to_json(body)).await
        } else {
            body
        };

        match self {
            Self::Decrypt => encryption::decrypt(api, request, body).await,
            Self::DataKey { with_plaintext } => {
                encryption::data_key(api, request, with_plaintext, body).await
            }
            Self::Encrypt => encryption::encrypt(api, request, body).await,
            Self::Rewrap => encryption::rewrap(api, request, body).await,
            // Box these futures, so that they don't enlarge the future of an encryption.
            Self::Hmac(arguments) | Self::Verify(arguments) => {
                Box::pin(digests::hmac(api, request, self, arguments, body)).await
            }
            Self::Sign(arguments) | Self::VerifySignature(arguments) => {
                Box::pin(signing::sign_or_verify(api, request, self, arguments, body)).await
            }
            Self::ExportPublicKey(arguments) => {
                Box::pin(signing::export_public_key(api, request, arguments)).await
            }
            Self::Hash(arguments) => Box::pin(digests::hash(request, arguments, body)).await,
            Self::Random(arguments) => digests::random(request, arguments, body),
            Self::ReadKey => keys::read(api, request).await,
            Self::CreateKey => keys::create(api, request, body).await,
            Self::RestoreKey => Box::pin(vault_keys::import(api, request, body))
                .await
                .map(|_| no_content()),
            Self::DeleteKey => keys::delete(api, request).await,
            Self::RotateKey => keys::rotate(api, request).await,
            Self::ConfigureKey => keys::configure(api, request, body).await,
            Self::ListKeys => keys::list(api, request).await,
            Self::Health => Ok(system::health(api, request.head.query)),
            Self::SealStatus => Ok(system::seal_status(api)),
            Self::InitStatus => Ok(system::init_status()),
            Self::Leader => Ok(system::leader()),
            Self::ListMounts => system::mounts(api, request).await,
            Self::ReadMount => Box::pin(system::mount(api, request)).await,
            Self::ReadKvConfig => kv::config(api, request).await,
            Self::Kv(operation) => Box::pin(kv::serve(api, request, operation, body)).await,
            Self::CreateToken => login::create_token(api, request, body).await,
            Self::LogInByRole => login::approle_login(api, request, body).await,
            Self::LogInByCertificate => login::confirm_token(api, request).await,
            Self::RenewSelf => login::renew(api, request).await,
            Self::LogInByJwt => Box::pin(jwt_login::log_in(api, request, body)).await,
            Self::LookUpSelf => login::lookup_self(api, request).await,
            Self::RevokeSelf => Err(login::not_revocable(request)),
            Self::Unsupported => Err(ApiError::MethodNotAllowed {
                received: request.common.info.method.to_owned(),
                expected: "",
            }),
        }
    }
}

fn no_content() -> Reply {
    Reply {
        status: 204,
        ..Reply::empty()
    }
}

/// Returns whether the client requests response wrapping, which replaces the response with a
/// one-time token.
fn wants_wrapped_response(head: &RequestHead<'_>) -> bool {
    // Only a TTL of zero turns wrapping off. An unparsable one counts as a request for wrapping.
    let is_set = |ttl: &[u8]| {
        let text = serde_json::Value::from(String::from_utf8_lossy(ttl));
        let seconds = weak::seconds(&text);
        seconds != Some(0)
    };
    head.headers
        .values("x-vault-wrap-ttl")
        .into_iter()
        .flatten()
        .any(is_set)
}

/// Parses the body of a request that has settings instead of data.
fn settings<T: DeserializeOwned + Default>(body: Body) -> Result<T, ApiError> {
    parse_settings(&body.complete()?).map_err(|text| ApiError::Unusable(text.into()))
}

/// Returns the maximum number of entries that the `query` of a listing requests, or `None` for no
/// limit. As in OpenBao, 0 means no limit.
fn listing_limit(query: Option<&str>) -> Option<usize> {
    let limit = parameter(query, "limit")?.parse().ok()?;
    (limit > 0).then_some(limit)
}

fn invalid_request(text: &'static str) -> ApiError {
    ApiError::Unusable(text.into())
}

/// Wraps `data` in a Vault response. `data` must not be secret, because the buffer is not wiped.
fn data_reply(request: &RoutedRequest<'_>, data: &serde_json::Value) -> Reply {
    Reply::json(data_response(&request.common.info.trace.request, data, &[]))
}
