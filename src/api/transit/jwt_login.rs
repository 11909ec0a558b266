//! Handler of `auth/MOUNT/login` for the mounts of `transit.login`, which exchanges a JWT for a
//! login token.

use keswick_access::audit::Detail;
use keswick_login::{LoginError, LoginToken, Mount};
use keswick_wire::diagnosis::ClientProblemKind;
use keswick_wire::transit::{JwtLogin, login_response};
use serde_json::Value;

use super::login::{is_known, seconds_until};
use super::route::login_mount;
use super::secret_reply;
use crate::context::Api;
use crate::message::error::ApiError;
use crate::message::incoming::Body;
use crate::message::reply::Reply;
use crate::request::routed_request::RoutedRequest;

/// Maximum body size of a login.
pub(super) const BODY_BYTES_MAX: usize = 32 << 10;

/// Handles a login. Only the log says which check a JWT has failed.
pub(super) async fn log_in(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let routes = api.routes.load_full();
    // A reload may have removed the mount while the body arrived.
    let mount = login_mount(&routes.logins, request.head.path).ok_or(ApiError::LoginUnavailable)?;
    let login = JwtLogin::parse(&body.complete()?).map_err(|_| ApiError::InvalidBody)?;

    let mut context = "login failed".to_owned();
    if mount.has_role(&login.role) {
        request.common.add_detail("role", Detail::text(&login.role));
        context += &format!(" for the role '{}'", login.role);
    }

    let (token, metadata) = verify(api, request, mount, &login).await.map_err(|error| {
        let (result, kind) = match error {
            LoginError::Unavailable(_) => ("unavailable", ClientProblemKind::Other),
            _ => ("rejected", ClientProblemKind::Denied),
        };
        api.metrics.count_login(mount.name(), result);
        api.guard()
            .log_failed_login(&request.common, kind, &format!("{context}: {error}"));

        match error {
            LoginError::InvalidRequest(text) => ApiError::Unusable(text.into()),
            // Vault's two methods differ in the status.
            LoginError::Rejected(_) => {
                ApiError::LoginRejected(if mount.is_kubernetes() { 403 } else { 400 })
            }
            LoginError::Unavailable(_) => ApiError::LoginUnavailable,
        }
    })?;

    let text = routes
        .logins
        .sign(&token)
        .ok_or(ApiError::LoginUnavailable)?;
    api.metrics.count_login(mount.name(), "ok");

    let id = &request.common.info.trace.request;
    Ok(secret_reply(login_response(
        id,
        text.expose(),
        &metadata,
        seconds_until(token.expires_at),
    )))
}

/// Verifies the JWT, and checks that the policy of the role exists.
async fn verify(
    api: &Api,
    request: &RoutedRequest<'_>,
    mount: &Mount,
    login: &JwtLogin,
) -> Result<(LoginToken, Value), LoginError> {
    let (token, metadata) = mount
        .log_in(&login.role, login.jwt.expose(), request.common.info.peer.ip)
        .await?;
    api.guard()
        .set_login_identity(&request.common, &token.identity);

    match is_known(api, &token.identity).await {
        Ok(true) => Ok((token, metadata)),
        Ok(false) => Err(LoginError::Rejected("its policy does not exist".to_owned())),
        Err(_) => Err(LoginError::Unavailable(
            "without a quorum, this node cannot know whether its policy exists".to_owned(),
        )),
    }
}
