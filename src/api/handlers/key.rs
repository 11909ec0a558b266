//! Handlers of `/v1/key/`. Each parses the request, calls [`Keys`](keswick_keys::Keys), and writes
//! the response.
//!
//! Hot path: encrypt, decrypt, generate and HMAC never wait if the key is cached.

use keswick_base::secret::SecretBytes;
use keswick_crypto::cipher::Cipher;
use keswick_crypto::signing_secret::requested_secret;
use keswick_keys::{
    Create, Decrypt, Delete, Describe, Encrypt, Generate, Hmac, Import, KeyError, List, Permission,
    Rewrap, Rotate, offload_if_large,
};
use keswick_wire::go_json::to_go_json;
use keswick_wire::key::{
    ALIAS_QUERY, AliasResolution, CONFIRMED_ALIAS_QUERY, KeyDeletionResponse, KeyList,
    KeyRotationResponse, WITH_VERSIONS,
};
use keswick_wire::request::{
    InvalidBody, parse_decrypt, parse_encrypt, parse_generate, parse_hmac, parse_import,
};
use keswick_wire::response;

use crate::context::Api;
use crate::handlers::aws_secrets;
use crate::message::error::ApiError;
use crate::message::incoming::Body;
use crate::message::reply::Reply;
use crate::request::routed_request::RoutedRequest;

pub(crate) async fn encrypt(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::of(&request.common)?;
    let body = parse_body(body, parse_encrypt).await?;

    let encrypt = Encrypt {
        plaintext: body.plaintext,
        context: body.context,
    };
    let ciphertext = api.keys().use_key(permission, encrypt).await?.ciphertext;
    ciphertext_reply(ciphertext).await
}

pub(crate) async fn decrypt(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::of(&request.common)?;
    let body = parse_body(body, parse_decrypt).await?;

    let decrypt = Decrypt {
        ciphertext: body.ciphertext,
        context: body.context,
    };
    let plaintext = api.keys().use_key(permission, decrypt).await?.plaintext;
    plaintext_reply(plaintext).await
}

pub(super) async fn plaintext_reply(plaintext: SecretBytes) -> Result<Reply, ApiError> {
    let bytes = plaintext.expose().len();
    let write = move || secret_reply(response::plaintext(plaintext.expose()));
    Ok(offload_if_large(bytes, write).await?)
}

pub(crate) async fn generate(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::of(&request.common)?;

    // Accept an empty body only if the client declared a length of zero. A client may send an empty
    // body by mistake during failover, and would then get a data key bound to the wrong context.
    let context = match request.head.body_bytes {
        Some(0) => Vec::new(),
        _ => parse_body(body, parse_generate).await?.context,
    };

    let generate = Generate { context };
    let key = api.keys().use_key(permission, generate).await?;
    let key = response::data_key(&*key.plaintext, &key.ciphertext);
    Ok(secret_reply(key))
}

/// Returns `count` secret random bytes. The caller must limit `count`.
pub(crate) fn random_bytes(count: u64) -> Result<SecretBytes, KeyError> {
    let mut bytes = vec![0; usize::try_from(count).map_err(|_| KeyError::GenerateFailed)?];
    keswick_crypto::random::fill(&mut bytes).map_err(|_| KeyError::GenerateFailed)?;
    Ok(SecretBytes::new(bytes))
}

pub(crate) async fn hmac(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::of(&request.common)?;
    let mut message = parse_body(body, parse_hmac).await?.message;

    // The secret of an AWS KMS client is an HMAC with the reserved key `aws_kms.clients_key`, of a
    // message that names the client. Each rotation of these secrets chooses a salt, which is added
    // to the message here.
    if let Some(requested) = requested_secret(&message)
        && api.guard().is_reserved(request.resource())
    {
        message = Box::pin(aws_secrets::hmac_input(api, request, requested)).await?;
    }

    let mac = api.keys().use_key(permission, Hmac { message }).await?;
    Ok(secret_reply(response::hmac(&mac.sum)))
}

pub(crate) async fn describe(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let permission = Permission::<Describe>::of(&request.common)?;

    if let Some(query @ (ALIAS_QUERY | CONFIRMED_ALIAS_QUERY)) = request.head.query {
        return resolve_alias(api, permission.name().as_str(), query).await;
    }

    let with_versions = request.head.has_flag(WITH_VERSIONS.trim_start_matches('?'));
    let description = api.keys().describe(permission, with_versions).await?;
    Ok(Reply::json(to_go_json(&description)))
}

/// Responds with the name of the key that `alias` refers to, or with an empty name if there is no
/// such key. The `query` says how recent the result must be:
///
/// * [`ALIAS_QUERY`] accepts this node's copy of the alias, which may be outdated.
/// * [`CONFIRMED_ALIAS_QUERY`] requires that the cluster confirms the result.
async fn resolve_alias(api: &Api, alias: &str, query: &str) -> Result<Reply, ApiError> {
    let accepts_local_result = |_key_name: &str| query == ALIAS_QUERY;
    let resolution = api.keys().resolve_alias(alias, accepts_local_result);
    let key_name = match Box::pin(resolution).await {
        Err(error) if error.is_not_found() => String::new(),
        name => name?.into_owned(),
    };

    let alias_of = Some(key_name);
    Ok(Reply::json(to_go_json(&AliasResolution { alias_of })))
}

pub(crate) async fn rotate(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let permission = Permission::<Rotate>::of(&request.common)?;
    let version = api.keys().change(permission, Rotate).await?.version;
    Ok(Reply::json(to_go_json(&KeyRotationResponse { version })))
}

pub(crate) async fn rewrap(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::of(&request.common)?;
    let body = parse_body(body, parse_decrypt).await?;

    let rewrap = Rewrap {
        ciphertext: body.ciphertext,
        context: body.context,
    };
    let ciphertext = api.keys().use_key(permission, rewrap).await?.ciphertext;
    ciphertext_reply(ciphertext).await
}

pub(crate) async fn create(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let permission = Permission::<Create>::of(&request.common)?;
    api.keys().change(permission, Create).await?;
    Ok(Reply::empty())
}

pub(crate) async fn import(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::<Import>::of(&request.common)?;

    let Body::Complete(body) = body else {
        return Err(ApiError::InvalidImportBody);
    };
    let mut parsed = parse_import(&body).map_err(|_| ApiError::InvalidImportBody)?;
    if parsed.is_legacy && parsed.cipher.is_empty() {
        Cipher::Aes256.as_str().clone_into(&mut parsed.cipher);
    }

    let import = Import {
        algorithm: parsed.cipher,
        key: parsed.key,
    };
    api.keys().change(permission, import).await?;
    Ok(Reply::empty())
}

pub(crate) async fn delete(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let permission = Permission::<Delete>::of(&request.common)?;
    let delete = Delete {
        only_if_restorable: false,
    };
    let warning = api.keys().change(permission, delete).await?.warning;

    if warning.is_empty() {
        return Ok(Reply::empty());
    }
    Ok(Reply::json(to_go_json(&KeyDeletionResponse { warning })))
}

pub(crate) async fn list(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let permission = Permission::<List>::of(&request.common)?;
    let listing = api.keys().list(permission).await?;
    listing_reply(listing.names.len(), move || {
        Reply::json(to_go_json(&KeyList {
            names: listing.names,
            continue_at: listing.continue_at,
        }))
    })
    .await
}

/// Calls `write`, which builds the response to a listing of `count` items. For a long listing, it
/// runs on another thread, so that it doesn't delay the other requests of this worker thread.
pub(crate) async fn listing_reply(
    count: usize,
    write: impl FnOnce() -> Reply + Send + 'static,
) -> Result<Reply, ApiError> {
    /// Size of a body that takes about as long to process as one item of a listing.
    const BYTES_PER_ITEM: usize = 1024;

    Ok(offload_if_large(count.saturating_mul(BYTES_PER_ITEM), write).await?)
}

pub(crate) async fn parse_body<T: Send + 'static>(
    body: Body,
    parse: fn(&[u8]) -> Result<T, InvalidBody>,
) -> Result<T, ApiError> {
    let body = body.complete()?;
    offload_if_large(body.len(), move || parse(&body))
        .await?
        .map_err(|_| ApiError::InvalidBody)
}

pub(super) async fn ciphertext_reply(ciphertext: Vec<u8>) -> Result<Reply, ApiError> {
    let bytes = ciphertext.len();
    let write = move || Reply::json(response::ciphertext(&ciphertext));
    Ok(offload_if_large(bytes, write).await?)
}

/// Returns a JSON response whose `body` is wiped after it was sent.
pub(crate) fn secret_reply(body: Vec<u8>) -> Reply {
    Reply::secret_json(SecretBytes::new(body))
}
