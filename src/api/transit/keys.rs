//! Key handlers of the Vault transit API. Each parses the request, calls [`Keys`](crate::keys::Keys), and writes the
//! response.
//!
//! Hot path: encrypt, decrypt, rewrap and data key generation never wait if the key is cached.

use serde_json::{Value, json};

use super::route::parameter;
use super::{data_reply, no_content};
use crate::api::context::Api;
use crate::api::error::ApiError;
use crate::api::incoming::Body;
use crate::api::key::parse_body;
use crate::api::reply::Reply;
use crate::api::routed_request::RoutedRequest;
use crate::audit::Detail;
use crate::base::clock::Timestamp;
use crate::base::secret::SecretBytes;
use crate::crypto::cipher::Cipher;
use crate::crypto::random;
use crate::crypto::version_mark::version_of;
use crate::keys::{
    Create, Decrypt, Delete, Describe, Encrypt, Generate, KeyError, List, Permission, Rewrap,
    Rotate, Schedule, offload_if_large,
};
use crate::keystore::StoreError;
use crate::wire::key::KeyDescription;
use crate::wire::transit::{
    TransitKeySettings, TransitRequest, ciphertext_response, parse_crypto_request,
    plaintext_response,
};

/// Prefix for a KES context that combines Vault's `context` and `associated_data`. Chosen so that no client sends it by
/// accident.
const COMBINED_CONTEXT_PREFIX: &[u8] = b"kes:transit:context+associated_data:";

const SECONDS_PER_HOUR: u64 = 3600;

pub(super) async fn encrypt(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::of(&request.common)?;
    let mut body = validate_request(parse_body(body, parse_crypto_request).await?)?;
    let plaintext = body.plaintext.take();
    let plaintext = plaintext.ok_or_else(|| invalid_request("missing plaintext to encrypt"))?;
    let context = context_of(body);
    let encrypt = Encrypt { plaintext, context };
    let ciphertext = api.keys().use_key(permission, encrypt).await?.ciphertext;
    ciphertext_reply(request, ciphertext).await
}

pub(super) async fn decrypt(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::of(&request.common)?;
    let mut body = validate_request(parse_body(body, parse_crypto_request).await?)?;
    let ciphertext = ciphertext_of(&mut body)?;
    let context = context_of(body);
    let decrypt = Decrypt {
        ciphertext,
        context,
    };
    let plaintext = api.keys().use_key(permission, decrypt).await?.plaintext;
    let id = request.common.info.trace.request;
    let bytes = plaintext.expose().len();
    let write = move || secret_reply(plaintext_response(&id, plaintext.expose()));
    Ok(offload_if_large(bytes, write).await?)
}

pub(super) async fn rewrap(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::of(&request.common)?;
    let mut body = validate_request(parse_body(body, parse_crypto_request).await?)?;
    let ciphertext = ciphertext_of(&mut body)?;
    let context = context_of(body);
    let rewrap = Rewrap {
        ciphertext,
        context,
    };
    let ciphertext = api.keys().use_key(permission, rewrap).await?.ciphertext;
    ciphertext_reply(request, ciphertext).await
}

pub(super) async fn data_key(
    api: &Api,
    request: &RoutedRequest<'_>,
    with_plaintext: bool,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::<Generate>::of(&request.common)?;
    let body = validate_request(parse_body(body, parse_crypto_request).await?)?;
    let bits = body.bits.as_ref().map(|bits| match bits {
        Value::String(text) => text.parse().ok(),
        bits => bits.as_u64(),
    });
    let context = context_of(body);
    let (plaintext, ciphertext) = match bits {
        None | Some(Some(256)) => {
            let key = api.keys().use_key(permission, Generate { context });
            let key = key.await?;
            (SecretBytes::new(key.plaintext.to_vec()), key.ciphertext)
        }
        Some(Some(bits @ (128 | 512))) => {
            let drawn = || match bits {
                128 => random::array::<16>().map(|key| key.to_vec()),
                _ => random::array::<64>().map(|key| key.to_vec()),
            };
            let plaintext = drawn().map_err(|_| KeyError::GenerateFailed)?;
            let plaintext = SecretBytes::new(plaintext);
            let encrypt = Encrypt {
                plaintext: plaintext.clone(),
                context,
            };
            let permission = permission.for_generated_key();
            let sealed = api.keys().use_key(permission, encrypt).await?;
            (plaintext, sealed.ciphertext)
        }
        Some(_) => return Err(invalid_request("invalid bit length")),
    };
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

pub(super) async fn read(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let permission = Permission::<Describe>::of(&request.common)?;
    let known = api.keys().describe(permission, true).await?;
    Ok(data_reply(request, &key_data(&known)))
}

/// Creates a key. As in Vault, the request also succeeds if the key exists.
pub(super) async fn create(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::<Create>::of(&request.common)?;
    let settings = settings(body)?;
    match settings.kind.as_deref() {
        None | Some("" | "aes256-gcm96" | "chacha20-poly1305" | "xchacha20-poly1305") => {}
        Some(kind) => {
            let text = format!("key type '{kind}' is not supported; use aes256-gcm96");
            return Err(ApiError::Unusable(text.into()));
        }
    }
    if settings.convergent_encryption == Some(true) {
        return Err(invalid_request("convergent encryption is not supported"));
    }
    let every = check_settings(&settings)?;
    if every.is_some_and(|every| every > 0) {
        return Err(invalid_request(
            "set auto_rotate_period with a request to the path 'config' of the key",
        ));
    }
    let describe = permission.additional_if_allowed::<Describe>(api.guard());
    match api.keys().change(permission, Create).await {
        Err(KeyError::Store(_, error)) if matches!(*error, StoreError::Exists) => {
            request
                .common
                .add_detail("unchanged", Detail::text("the key exists"));
        }
        created => drop(created?),
    }
    let data = describe_after_change(api, describe).await;
    Ok(data_reply(request, &data.unwrap_or_default()))
}

pub(super) async fn delete(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let permission = Permission::<Delete>::of(&request.common)?;
    api.keys()
        .change(
            permission,
            Delete {
                only_if_restorable: false,
            },
        )
        .await?;
    Ok(no_content())
}

pub(super) async fn rotate(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let permission = Permission::<Rotate>::of(&request.common)?;
    let describe = permission.additional_if_allowed::<Describe>(api.guard());
    let version = api.keys().change(permission, Rotate).await?.version;
    let data = describe_after_change(api, describe).await;
    let data = data.unwrap_or_else(|| json!({ "latest_version": version }));
    Ok(data_reply(request, &data))
}

/// Changes the rotation period of a key, which is the only setting that can be changed.
pub(super) async fn configure(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::<Schedule>::of(&request.common)?;
    let every = check_settings(&settings(body)?)?;
    let describe = permission.additional_if_allowed::<Describe>(api.guard());
    if let Some(every) = every {
        api.keys().change(permission, Schedule { every }).await?;
    }
    let data = describe_after_change(api, describe).await;
    Ok(data_reply(request, &data.unwrap_or_default()))
}

pub(super) async fn list(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let permission = Permission::<List>::of(&request.common)?;
    let listing = api.keys().list(permission).await?;
    let mut names = listing.names;
    // A KES listing includes the start name, but a Vault listing begins after it.
    let after = parameter(request.head.query, "after");
    if after.is_some() && names.first().map(String::as_str) == after {
        names.remove(0);
    }
    let limit = parameter(request.head.query, "limit").and_then(|limit| limit.parse().ok());
    match limit {
        Some(limit) if limit <= names.len() => names.truncate(limit),
        _ if listing.continue_at.is_empty() => {}
        _ => {
            return Err(invalid_request(
                "there are too many keys for one response; use the parameters 'limit' and 'after'",
            ));
        }
    }
    if names.is_empty() {
        return Err(KeyError::store(crate::gateway::StoreCall::List, StoreError::NotFound).into());
    }
    Ok(data_reply(request, &json!({ "keys": names })))
}

/// Describes a key after a successful change. Returns `None` if the client lacks permission or the lookup fails.
/// Returning an error instead would make the client repeat the change.
async fn describe_after_change(
    api: &Api,
    permission: Option<Permission<'_, Describe>>,
) -> Option<Value> {
    let known = api.keys().describe(permission?, true).await;
    known.ok().map(|known| key_data(&known))
}

fn invalid_request(text: &'static str) -> ApiError {
    ApiError::Unusable(text.into())
}

fn secret_reply(body: Vec<u8>) -> Reply {
    Reply::secret_json(SecretBytes::new(body))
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

/// Returns `request`, or an error if it is malformed or uses an unsupported feature.
fn validate_request(request: TransitRequest) -> Result<TransitRequest, ApiError> {
    if let Some(fault) = request.fault {
        return Err(invalid_request(fault));
    }
    if request.is_batch {
        return Err(invalid_request(
            "batch_input is not supported; send one request for each item",
        ));
    }
    match &request.key_version {
        None | Some(Value::Null) => Ok(request),
        Some(version) if version.as_u64() == Some(0) => Ok(request),
        Some(_) => Err(invalid_request(
            "key_version is not supported; the latest version is always used",
        )),
    }
}

/// Takes the ciphertext out of `request`, and checks that its key version matches its `vault:vN:` prefix.
fn ciphertext_of(request: &mut TransitRequest) -> Result<Vec<u8>, ApiError> {
    let ciphertext = request.ciphertext.take();
    let (version, ciphertext) =
        ciphertext.ok_or_else(|| invalid_request("missing ciphertext to decrypt"))?;
    match version == version_of(&ciphertext) {
        true => Ok(ciphertext),
        false => Err(KeyError::NotAuthentic.into()),
    }
}

/// Combines Vault's `context` and `associated_data` into one KES context. If only one is set, it is used unchanged, so
/// that the KES API can decrypt the same ciphertext.
fn context_of(request: TransitRequest) -> Vec<u8> {
    let (context, associated) = (request.context, request.associated_data);
    match (context.is_empty(), associated.is_empty()) {
        (_, true) => context,
        (true, false) => associated,
        (false, false) => {
            let length = u64::try_from(context.len()).unwrap_or(u64::MAX);
            [
                COMBINED_CONTEXT_PREFIX,
                &length.to_be_bytes(),
                &context,
                &associated,
            ]
            .concat()
        }
    }
}

fn settings(body: Body) -> Result<TransitKeySettings, ApiError> {
    let body = body.complete()?;
    if body.is_empty() {
        return Ok(TransitKeySettings::default());
    }
    serde_json::from_slice(&body).map_err(|_| ApiError::InvalidBody)
}

/// Validates key settings and returns the rotation period in hours, if one is set. Rejects unsupported features instead
/// of silently ignoring them.
fn check_settings(settings: &TransitKeySettings) -> Result<Option<u32>, ApiError> {
    if settings.exportable == Some(true) || settings.allow_plaintext_backup == Some(true) {
        return Err(invalid_request("keys cannot be exported"));
    }
    if settings.deletion_allowed == Some(false) {
        return Err(invalid_request(
            "deletion_allowed is not supported; policies decide who may delete keys",
        ));
    }
    // Accept a minimum version of 0 or 1, which restricts nothing.
    if settings.min_decryption_version > Some(1) || settings.min_encryption_version > Some(1) {
        return Err(invalid_request(
            "versions are disabled one by one; use 'kes key version disable'",
        ));
    }
    let Some(period) = &settings.auto_rotate_period else {
        return Ok(None);
    };
    let seconds = match period {
        Value::String(text) => parse_duration_seconds(text),
        period => period.as_u64(),
    };
    match seconds {
        Some(0) => Ok(Some(0)),
        Some(seconds) if seconds >= SECONDS_PER_HOUR => u32::try_from(seconds / SECONDS_PER_HOUR)
            .map(Some)
            .map_err(|_| invalid_request("auto rotate period is too long")),
        _ => Err(invalid_request(
            "auto rotate period must be 0 to disable or at least an hour",
        )),
    }
}

/// Parses a duration into seconds: a number with the unit `d`, `h`, `m` or `s`. Without a unit, the number is seconds.
fn parse_duration_seconds(text: &str) -> Option<u64> {
    let (number, unit) = match text.char_indices().last()? {
        (at, 'd') => (&text[..at], 24 * SECONDS_PER_HOUR),
        (at, 'h') => (&text[..at], SECONDS_PER_HOUR),
        (at, 'm') => (&text[..at], 60),
        (at, 's') => (&text[..at], 1),
        _ => (text, 1),
    };
    number.parse::<u64>().ok()?.checked_mul(unit)
}

/// Builds Vault's description of a key. Omits versions that can't decrypt.
fn key_data(known: &KeyDescription) -> Value {
    let seconds = |text: &str| Timestamp::parse_rfc3339(text).map_or(0, |time| time.seconds);
    let usable = known
        .versions
        .iter()
        .filter(|version| version.state.is_empty());
    let mut versions: Vec<(u32, i64)> = usable
        .map(|version| (version.version, seconds(&version.created_at)))
        .collect();
    if known.versions.is_empty() {
        versions.push((1, seconds(&known.created_at)));
    }
    let numbers = || versions.iter().map(|(version, _)| *version);
    let times = versions
        .iter()
        .map(|(version, time)| (version.to_string(), Value::from(*time)));
    let times: serde_json::Map<String, Value> = times.collect();
    let kind = match Cipher::parse(&known.algorithm) {
        Some(Cipher::ChaCha20) => "chacha20-poly1305",
        _ => "aes256-gcm96",
    };
    let every = known.rotate_every_hours.map_or(0, u64::from);
    json!({
        "allow_plaintext_backup": false,
        "auto_rotate_period": every * SECONDS_PER_HOUR,
        "deletion_allowed": true,
        "derived": false,
        "exportable": false,
        "imported_key": false,
        "keys": times,
        "latest_version": numbers().max().unwrap_or(1),
        "min_available_version": 0,
        "min_decryption_version": numbers().min().unwrap_or(1),
        "min_encryption_version": 0,
        "name": known.name,
        "soft_deleted": false,
        "supports_decryption": true,
        "supports_derivation": true,
        "supports_encryption": true,
        "supports_signing": false,
        "type": kind,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn context(context: &str, associated: &str) -> Vec<u8> {
        context_of(TransitRequest {
            context: context.into(),
            associated_data: associated.into(),
            ..TransitRequest::default()
        })
    }

    #[test]
    fn combined_contexts_do_not_collide() {
        assert_eq!(context("ab", ""), b"ab");
        assert_eq!(context("", "ab"), b"ab");
        assert_ne!(context("ab", "c"), context("a", "bc"));
        assert_ne!(context("ab", "c"), context("abc", ""));
    }

    /// A central KES server omits the `state` field for some key versions.
    #[test]
    fn versions_without_a_state_are_usable() {
        let versions =
            json!([{ "version": 1, "state": "disabled" }, { "version": 2 }, { "version": 3 }]);
        let description = json!({ "name": "k", "versions": versions }).to_string();
        let description = crate::wire::key::parse_key_description(description.as_bytes());
        let data = key_data(&description.expect("a description"));
        assert_eq!(data["min_decryption_version"], 2);
        assert_eq!(data["latest_version"], 3);
    }

    #[test]
    fn periods_are_at_least_an_hour() {
        let hours = |period: Value| {
            check_settings(&TransitKeySettings {
                auto_rotate_period: Some(period),
                ..TransitKeySettings::default()
            })
            .ok()
        };
        for (period, expected) in [
            (json!(0), Some(Some(0))),
            (json!("90d"), Some(Some(2160))),
            (json!("24h"), Some(Some(24))),
            (json!("3600"), Some(Some(1))),
            (json!(7300), Some(Some(2))),
            (json!("10m"), None),
            (json!("4294967296h"), None),
            (json!("-1h"), None),
            (json!("h"), None),
            (json!(1.5), None),
        ] {
            assert_eq!(hours(period.clone()), expected, "{period}");
        }
    }

    #[test]
    fn unsupported_key_settings_are_rejected() {
        for settings in [
            r#"{"exportable":true}"#,
            r#"{"deletion_allowed":false}"#,
            r#"{"min_decryption_version":2}"#,
        ] {
            let settings = serde_json::from_str(settings).expect("settings");
            assert!(check_settings(&settings).is_err());
        }
        let harmless = r#"{"derived":true,"exportable":false,"min_decryption_version":1}"#;
        let harmless = serde_json::from_str(harmless).expect("settings");
        assert!(matches!(check_settings(&harmless), Ok(None)));
    }
}
