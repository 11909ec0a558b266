//! Handlers of the KES routes for signing keys.

use keswick_base::name::has_dots;
use keswick_base::text::printable::truncate;
use keswick_crypto::signing::SigningKeyType;
use keswick_keys::{CreateSigning, Operation, Permission, Sign, Verify, offload_if_large};
use keswick_state_machine::KeyEdit;
use keswick_wire::go_json::to_go_json;
use keswick_wire::signing::{CreateSigningKeyRequest, SignatureRequest, VerifyResponse};
use serde::de::DeserializeOwned;

use crate::context::Api;
use crate::handlers::dotted_names;
use crate::message::error::ApiError;
use crate::message::incoming::Body;
use crate::message::reply::Reply;
use crate::request::routed_request::RoutedRequest;

pub(crate) async fn create(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::of(&request.common)?;
    if has_dots(request.resource()) {
        dotted_names::check(api, request, Operation::Create).await?;
    }

    let CreateSigningKeyRequest { key_type } = parse(request, body).await?;
    let key_type = SigningKeyType::parse(&key_type).ok_or_else(|| {
        ApiError::Unusable(format!("'type' must be one of {}", SigningKeyType::all_names()).into())
    })?;

    api.keys()
        .change(permission, CreateSigning(KeyEdit::default(), key_type))
        .await?;
    Ok(Reply::empty())
}

pub(crate) async fn sign(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::of(&request.common)?;
    let signed = api
        .keys()
        .sign(permission, Sign(parse(request, body).await?))
        .await?;
    Ok(Reply::json(to_go_json(&signed)))
}

pub(crate) async fn verify(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::of(&request.common)?;
    let body: SignatureRequest = parse(request, body).await?;
    // With a default version, correct signatures would become invalid after a rotation.
    if body.version.is_none() {
        return Err(ApiError::Unusable(
            "'version' is missing; it is in the response that had the signature".into(),
        ));
    }

    let valid = api.keys().verify(permission, Verify(body)).await?;
    Ok(Reply::json(to_go_json(&VerifyResponse { valid })))
}

async fn parse<T: DeserializeOwned + Send + 'static>(
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<T, ApiError> {
    let body = match body {
        Body::TooLarge => return Err(ApiError::BodyTooLarge(request.route.body_bytes_max)),
        body => body.complete()?,
    };

    offload_if_large(body.len(), move || serde_json::from_slice(&body))
        .await?
        .map_err(|error| {
            let message = format!(
                "invalid request body: {}",
                truncate(&error.to_string(), 300)
            );
            ApiError::Unusable(message.into())
        })
}
