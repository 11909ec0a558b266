//! Handlers of `hmac`, `verify`, `hash` and `random` in the Vault transit API.
//!
//! HMACs use the same key as in the KES API. They don't change when the key is rotated, and are
//! labelled as version 1. The exception is a key that was imported from Vault, which has a separate
//! HMAC key for each imported version.

use keswick_base::secret::SecretString;
use keswick_base::text::base64;
use keswick_crypto::hash::HashAlgorithm;
use keswick_keys::{Hmac, KeyError, Permission, TransitHmac, offload_if_large};
use keswick_wire::transit::{
    BatchResult, RandomSettings, TransitRequest, parse_digest_request, secret_text_response,
};
use serde_json::json;
use subtle::ConstantTimeEq as _;

use super::encryption::validate_request;
use super::route::{PathArguments, TransitOperation};
use super::{batch, data_reply, invalid_request, secret_reply, settings};
use crate::context::Api;
use crate::handlers::key::{parse_body, random_bytes};
use crate::handlers::vault_keys::hash_algorithm;
use crate::message::error::ApiError;
use crate::message::incoming::Body;
use crate::message::reply::Reply;
use crate::request::routed_request::RoutedRequest;

/// Version number that selects the key's default version for HMACs.
const DEFAULT_VERSION: u32 = 0;

const OTHER_VERSION: &str =
    "key_version must be 1 or an imported version; HMACs do not change with a rotation";

const RANDOM_BYTES_DEFAULT: u64 = 32;

/// Maximum number of random bytes in one response, as in Vault.
const RANDOM_BYTES_MAX: u64 = 128 << 10;

/// Handles `hmac` and `verify`, as `call` selects.
pub(super) async fn hmac(
    api: &Api,
    request: &RoutedRequest<'_>,
    call: TransitOperation,
    arguments: PathArguments,
    body: Body,
) -> Result<Reply, ApiError> {
    Permission::<Hmac>::of(&request.common)?;
    let body = parse_body(body, parse_digest_request).await?;

    let algorithm = arguments
        .of(request.head)
        .next()
        .or(body.algorithm.as_deref());
    let hash = hash_algorithm(algorithm)?;

    let data = validate_request(body.data)?;
    let version = key_version(&data, DEFAULT_VERSION)?;
    let verifies = matches!(call, TransitOperation::Verify(_));

    if data.batch.is_some() {
        let run = async |item| {
            if verifies {
                verify(api, request, hash, validate_request(item)?)
                    .await
                    .map(BatchResult::Valid)
            } else {
                compute(api, request, hash, validate_request(item)?, version)
                    .await
                    .map(BatchResult::Hmac)
            }
        };
        return batch::respond(api, request, call, data, run).await;
    }

    if verifies {
        let is_valid = verify(api, request, hash, data).await?;
        Ok(data_reply(request, &json!({ "valid": is_valid })))
    } else {
        let hmac = compute(api, request, hash, data, version).await?;
        Ok(text_reply(request, "hmac", &hmac))
    }
}

/// Returns the `key_version` of `item`, or `default` if it is missing or 0.
fn key_version(item: &TransitRequest, default: u32) -> Result<u32, ApiError> {
    let Some(requested) = item.key_version else {
        return Ok(default);
    };

    match requested.0.and_then(|number| u32::try_from(number).ok()) {
        Some(0) => Ok(default),
        Some(version) => Ok(version),
        None => Err(invalid_request(OTHER_VERSION)),
    }
}

/// Returns the HMAC of the input of `item`, with its prefix.
async fn compute(
    api: &Api,
    request: &RoutedRequest<'_>,
    hash: HashAlgorithm,
    item: TransitRequest,
    default_version: u32,
) -> Result<SecretString, ApiError> {
    let version = key_version(&item, default_version)?;
    // The parser puts the input into the field `plaintext`.
    let input = item
        .plaintext
        .ok_or_else(|| invalid_request("missing input for HMAC"))?;

    let (version, sum) = versioned_hmac(api, request, hash, input.expose(), version)
        .await?
        .ok_or_else(|| invalid_request(OTHER_VERSION))?;

    let sum = SecretString::new(base64::encode(&sum));
    Ok(SecretString::new(
        [&format!("vault:v{version}:"), sum.expose()].concat(),
    ))
}

/// Returns whether the HMAC of `item` is that of its input.
async fn verify(
    api: &Api,
    request: &RoutedRequest<'_>,
    hash: HashAlgorithm,
    item: TransitRequest,
) -> Result<bool, ApiError> {
    // The parser puts the HMAC to verify, with its version, into the field `ciphertext`.
    let (version, expected) = match item.ciphertext {
        None => {
            return Err(invalid_request(
                "neither a 'signature' nor an 'hmac' were given to verify",
            ));
        }
        Some((0, _)) => {
            return Err(invalid_request(
                "cannot verify HMAC: version is too old (disallowed by policy)",
            ));
        }
        Some(hmac) => hmac,
    };

    let (_, actual) = versioned_hmac(
        api,
        request,
        hash,
        item.plaintext.unwrap_or_default().expose(),
        version,
    )
    .await?
    .ok_or_else(|| invalid_request("invalid HMAC: version is too new"))?;
    Ok(actual[..].ct_eq(&expected).into())
}

/// Returns the key version and the HMAC of `input`, or `None` if `version` gives no HMACs.
/// `version` may be [`DEFAULT_VERSION`].
async fn versioned_hmac(
    api: &Api,
    request: &RoutedRequest<'_>,
    hash: HashAlgorithm,
    input: &[u8],
    version: u32,
) -> Result<Option<(u32, Vec<u8>)>, KeyError> {
    let message = input.to_vec();
    api.keys()
        .transit_hmac(
            Permission::of(&request.common)?,
            TransitHmac { message, hash },
            version,
        )
        .await
}

/// Handles `hash`.
pub(super) async fn hash(
    request: &RoutedRequest<'_>,
    arguments: PathArguments,
    body: Body,
) -> Result<Reply, ApiError> {
    let body = parse_body(body, parse_digest_request).await?;

    let algorithm = arguments
        .of(request.head)
        .next()
        .or(body.algorithm.as_deref());
    let hash = hash_algorithm(algorithm)?;
    let encode = encoder(body.format.as_deref().unwrap_or("hex"))?;

    let data = validate_request(body.data)?;
    let Some(input) = data.plaintext else {
        return Err(invalid_request("input missing"));
    };
    if data.batch.is_some() {
        return Err(invalid_request("batch_input is not supported for hashes"));
    }

    let sum = offload_if_large(input.expose().len(), move || hash.digest(input.expose())).await?;
    Ok(text_reply(request, "sum", &SecretString::new(encode(&sum))))
}

/// Handles `random`. Its path may end with a source, a number of bytes, or both.
pub(super) fn random(
    request: &RoutedRequest<'_>,
    arguments: PathArguments,
    body: Body,
) -> Result<Reply, ApiError> {
    let settings: RandomSettings = settings(body)?;

    // The arguments come in reverse order, so a number of bytes comes first. It takes precedence
    // over the number in the body. An invalid number is rejected below as too large.
    let mut arguments = arguments.of(request.head).peekable();
    let count = arguments.next_if(|last| last.starts_with(|c: char| c.is_ascii_digit()));
    let count = count
        .map(|count| count.parse().unwrap_or(u64::MAX))
        .or(settings.bytes);

    // The operating system is the only source, so `all` is the same as `platform`.
    if let Some(other) = arguments
        .chain(settings.source.as_deref())
        .find(|source| !matches!(*source, "platform" | "all"))
    {
        let text =
            format!("unsupported entropy source \"{other}\"; must be \"platform\" or \"all\"");
        return Err(ApiError::Unusable(text.into()));
    }

    let encode = encoder(settings.format.as_deref().unwrap_or("base64"))?;
    let bytes = match count.unwrap_or(RANDOM_BYTES_DEFAULT) {
        0 => return Err(invalid_request("'bytes' cannot be less than 1")),
        count @ ..=RANDOM_BYTES_MAX => random_bytes(count)?,
        _ => {
            return Err(ApiError::Unusable(
                format!("'bytes' cannot be more than {RANDOM_BYTES_MAX}").into(),
            ));
        }
    };

    Ok(text_reply(
        request,
        "random_bytes",
        &SecretString::new(encode(bytes.expose())),
    ))
}

/// Returns the function that encodes bytes in `format`.
fn encoder(format: &str) -> Result<fn(&[u8]) -> String, ApiError> {
    match format {
        "base64" => Ok(base64::encode),
        "hex" => Ok(|bytes| hex::encode(bytes)),
        other => Err(ApiError::Unusable(
            format!("unsupported encoding format \"{other}\"; must be \"hex\" or \"base64\"")
                .into(),
        )),
    }
}

fn text_reply(request: &RoutedRequest<'_>, field: &str, value: &SecretString) -> Reply {
    secret_reply(secret_text_response(
        &request.common.info.trace.request,
        field,
        value.expose(),
    ))
}
