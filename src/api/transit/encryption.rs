//! Handlers of the Vault transit API that use a key. Each parses the request, calls
//! [`Keys`](keswick_keys::Keys), and writes the response.
//!
//! Hot path: a request for a single item never waits if the key is cached.

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_crypto::version_mark::version_of;
use keswick_keys::gateway::StoreCall;
use keswick_keys::{
    Decrypt, Encrypt, Generate, KeyError, KeyRequest, Permission, Rewrap, Transit, UseRequest,
    combine_context, offload_if_large,
};
use keswick_keystore::StoreError;
use keswick_wire::transit::{
    BatchResult, TransitQuery, TransitRequest, ciphertext_response, parse_crypto_request,
    plaintext_response, weak,
};

use super::route::TransitOperation;
use super::{batch, invalid_request, secret_reply};
use crate::context::Api;
use crate::handlers::key::{parse_body, random_bytes};
use crate::message::error::ApiError;
use crate::message::incoming::Body;
use crate::message::reply::Reply;
use crate::request::routed_request::RoutedRequest;

/// Version in the [`TransitQuery`] of a request that has no ciphertext.
const NO_VERSION: u32 = 0;

pub(super) async fn encrypt(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::<Transit<Encrypt>>::of(&request.common)?;
    let body = parse_request(body).await?;

    if body.batch.is_some() {
        return respond_to_batch(
            api,
            request,
            TransitOperation::Encrypt,
            body,
            encrypt_input,
            |output| ciphertext_result(output.ciphertext),
        )
        .await;
    }

    let version = requested_version(&body)?;
    let output = api.keys().use_key(permission, encrypt_input(body)?).await?;
    check_version(api, request, version, &output.ciphertext)?;
    ciphertext_reply(request, output.ciphertext).await
}

pub(super) async fn decrypt(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::<Transit<Decrypt>>::of(&request.common)?;
    let body = parse_request(body).await?;

    if body.batch.is_some() {
        return respond_to_batch(
            api,
            request,
            TransitOperation::Decrypt,
            body,
            decrypt_input,
            |output| BatchResult::Plaintext(output.plaintext),
        )
        .await;
    }

    let output = api.keys().use_key(permission, decrypt_input(body)?).await?;

    let id = request.common.info.trace.request;
    let plaintext = output.plaintext;
    let bytes = plaintext.expose().len();
    let write = move || secret_reply(plaintext_response(&id, plaintext.expose()));
    Ok(offload_if_large(bytes, write).await?)
}

pub(super) async fn rewrap(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::<Transit<Rewrap>>::of(&request.common)?;
    let body = parse_request(body).await?;

    if body.batch.is_some() {
        return respond_to_batch(
            api,
            request,
            TransitOperation::Rewrap,
            body,
            rewrap_input,
            |output| ciphertext_result(output.ciphertext),
        )
        .await;
    }

    let version = requested_version(&body)?;
    let output = api.keys().use_key(permission, rewrap_input(body)?).await?;
    check_version(api, request, version, &output.ciphertext)?;
    ciphertext_reply(request, output.ciphertext).await
}

pub(super) async fn data_key(
    api: &Api,
    request: &RoutedRequest<'_>,
    with_plaintext: bool,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::<Generate>::of(&request.common)?;
    let body = parse_request(body).await?;
    if body.batch.is_some() {
        return Err(invalid_request(
            "batch_input is not supported for data keys; send one request for each",
        ));
    }

    let requested = requested_version(&body)?;
    let invalid_bits = || invalid_request("invalid bit length");
    let bits = match body.bits {
        Some(weak::Unsigned(number)) => number.ok_or_else(invalid_bits)?,
        None => 256,
    };
    let (context, query) = context_of(body, NO_VERSION);

    let (plaintext, ciphertext) = match bits {
        // This is the only length that the KES API generates.
        256 => {
            let generate = Transit(Generate { context }, query);
            let key = api
                .keys()
                .use_key(permission.for_transit(), generate)
                .await?;
            (SecretBytes::new(key.plaintext.to_vec()), key.ciphertext)
        }
        // Generate other lengths here, and encrypt them. The permission to generate a data key
        // covers that encryption, because the client doesn't choose the plaintext.
        128 | 512 => {
            let plaintext = random_bytes(bits / 8)?;
            let encrypt = Encrypt {
                plaintext: plaintext.clone(),
                context,
            };
            let permission = permission.for_generated_key().for_transit();
            let encrypted = api
                .keys()
                .use_key(permission, Transit(encrypt, query))
                .await?;
            (plaintext, encrypted.ciphertext)
        }
        _ => return Err(invalid_bits()),
    };
    check_version(api, request, requested, &ciphertext)?;

    let id = request.common.info.trace.request;
    let version = version_of(&ciphertext);
    let plaintext = with_plaintext.then(|| plaintext.expose());
    Ok(secret_reply(ciphertext_response(
        &id,
        version,
        &ciphertext,
        plaintext,
    )))
}

fn encrypt_input(mut body: TransitRequest) -> Result<Transit<Encrypt>, ApiError> {
    let plaintext = body
        .plaintext
        .take()
        .ok_or_else(|| invalid_request("missing plaintext to encrypt"))?;
    let (context, query) = context_of(body, NO_VERSION);
    Ok(Transit(Encrypt { plaintext, context }, query))
}

fn decrypt_input(mut body: TransitRequest) -> Result<Transit<Decrypt>, ApiError> {
    let (version, ciphertext) = ciphertext_of(&mut body)?;
    let (context, query) = context_of(body, version);
    Ok(Transit(
        Decrypt {
            ciphertext,
            context,
        },
        query,
    ))
}

fn rewrap_input(body: TransitRequest) -> Result<Transit<Rewrap>, ApiError> {
    let Transit(
        Decrypt {
            ciphertext,
            context,
        },
        query,
    ) = decrypt_input(body)?;
    Ok(Transit(
        Rewrap {
            ciphertext,
            context,
        },
        query,
    ))
}

/// Runs the operation `R` for each item of the batch in `body`. `to_input` converts an item, and
/// `to_result` the output for it.
async fn respond_to_batch<'r, R>(
    api: &Api,
    request: &'r RoutedRequest<'r>,
    call: TransitOperation,
    body: TransitRequest,
    to_input: fn(TransitRequest) -> Result<R, ApiError>,
    to_result: fn(R::Output) -> BatchResult,
) -> Result<Reply, ApiError>
where
    R: UseRequest + KeyRequest<Target<'r> = KeyName<'r>>,
{
    // A request to decrypt may name any version, because the ciphertext decides.
    let encrypts = call != TransitOperation::Decrypt;
    let default_version = if encrypts {
        requested_version(&body)?
    } else {
        None
    };

    let run = async |item: TransitRequest| {
        let version = if encrypts {
            requested_version(&item)?.or(default_version)
        } else {
            None
        };

        let input = to_input(validate_request(item)?)?;
        let permission = Permission::<R>::of(&request.common)?;
        let result = to_result(api.keys().use_key(permission, input).await?);
        if let BatchResult::Ciphertext(_, ciphertext) = &result {
            check_version(api, request, version, ciphertext)?;
        }
        Ok(result)
    };

    // Box the future, so that it doesn't enlarge the future of requests for a single item.
    Box::pin(batch::respond(api, request, call, body, run)).await
}

fn ciphertext_result(ciphertext: Vec<u8>) -> BatchResult {
    BatchResult::Ciphertext(version_of(&ciphertext), ciphertext)
}

async fn ciphertext_reply(
    request: &RoutedRequest<'_>,
    ciphertext: Vec<u8>,
) -> Result<Reply, ApiError> {
    let id = request.common.info.trace.request;
    let bytes = ciphertext.len();
    let version = version_of(&ciphertext);
    let write = move || Reply::json(ciphertext_response(&id, version, &ciphertext, None));
    Ok(offload_if_large(bytes, write).await?)
}

async fn parse_request(body: Body) -> Result<TransitRequest, ApiError> {
    validate_request(parse_body(body, parse_crypto_request).await?)
}

/// Returns `request`, or an error if it is malformed.
pub(super) fn validate_request(request: TransitRequest) -> Result<TransitRequest, ApiError> {
    match request.fault {
        Some(fault) => Err(invalid_request(fault)),
        None => Ok(request),
    }
}

/// Returns the key version with which `request` wants to encrypt or sign, or `None` if it names
/// none.
pub(super) fn requested_version(request: &TransitRequest) -> Result<Option<u32>, ApiError> {
    let Some(requested) = request.key_version else {
        return Ok(None);
    };

    match requested.0.and_then(|number| u32::try_from(number).ok()) {
        Some(0) => Ok(None),
        Some(version) => Ok(Some(version)),
        None => Err(invalid_request("key_version is not a valid version number")),
    }
}

/// Checks that a new `ciphertext` has the `requested` key version, if any. Only the latest version
/// encrypts.
fn check_version(
    api: &Api,
    request: &RoutedRequest<'_>,
    requested: Option<u32>,
    ciphertext: &[u8],
) -> Result<(), ApiError> {
    let Some(requested) = requested else {
        return Ok(());
    };
    let latest = version_of(ciphertext);
    if requested == latest {
        return Ok(());
    }

    // During a rotation, another node may report the new version to a client before this node
    // encrypts with it. This node has already stored the version by then. Return a temporary error
    // in that case, so that the client retries.
    let has_requested_version = api.cluster.as_ref().is_some_and(|cluster| {
        cluster
            .version_stage(request.resource(), requested)
            .is_some()
    });
    if requested > latest && has_requested_version {
        let source = "this node does not encrypt with the new key version yet".into();
        return Err(KeyError::store(
            StoreCall::Get,
            StoreError::Unavailable {
                store: "cluster",
                source,
            },
        )
        .into());
    }

    Err(ApiError::Unusable(
        format!("key_version must be the latest version, {latest}; no other version encrypts")
            .into(),
    ))
}

/// Takes the ciphertext out of `request`, with the version in its `vault:vN:` prefix.
fn ciphertext_of(request: &mut TransitRequest) -> Result<(u32, Vec<u8>), ApiError> {
    request
        .ciphertext
        .take()
        .ok_or_else(|| invalid_request("missing ciphertext to decrypt"))
}

/// Returns the KES context for `request`, which combines Vault's fields `context` and
/// `associated_data`. Also returns what a key imported from Vault needs in addition: the `version`
/// in the ciphertext's prefix, and the length of the field `context`.
fn context_of(request: TransitRequest, version: u32) -> (Vec<u8>, TransitQuery) {
    let context_bytes = request.context.len().try_into().unwrap_or(u32::MAX);
    (
        combine_context(request.context, request.associated_data),
        TransitQuery {
            version,
            context_bytes,
        },
    )
}
