//! Handlers of the Vault transit API that read and change keys.
//!
//! The policy of an [edge server](keswick_keystore::kes::KesStore) on its central server may not
//! allow it to describe keys.

use keswick_access::Peer;
use keswick_access::audit::Detail;
use keswick_base::clock::Timestamp;
use keswick_crypto::cipher::Cipher;
use keswick_crypto::signing::SigningKeyType;
use keswick_keys::{
    Configure, CreateSigning, CreateWith, Delete, Describe, KeyError, List, Permission, Rotate,
};
use keswick_keystore::StoreError;
use keswick_state_machine::KeyEdit;
use keswick_wire::key::KeyDescription;
use keswick_wire::transit::{TransitKeySettings, data_response};
use serde_json::{Value, json};

use super::error::key_type_name;
use super::signing::describe_versions;
use super::{data_reply, invalid_request, listing_limit, no_content, settings};
use crate::context::Api;
use crate::handlers::key::listing_reply;
use crate::message::error::ApiError;
use crate::message::incoming::{Body, RequestHead, decoded_parameter};
use crate::message::reply::Reply;
use crate::request::routed_request::RoutedRequest;

const SECONDS_PER_HOUR: u64 = 3600;

/// Rotation period, in hours, that turns scheduled rotation off.
const NO_ROTATION: u32 = 0;

const DERIVED_WARNING: &str = "'derived' is not stored: every key binds a ciphertext to its \
                               context, but no key requires a context";

const PROTECTION_WARNING: &str = "if the key is protected against deletion, it stays protected, \
                                  because this server may not describe the key at its central \
                                  server";

const UNCHECKED_WARNING: &str = "the key and its min_decryption_version were not checked, because \
                                 this server may not describe the key at its central server";

const VERSIONS_ONE_BY_ONE: &str = "versions are disabled one by one; use 'kes key version disable'";

pub(super) async fn read(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let permission = Permission::<Describe>::of(&request.common)?;
    let key = api
        .keys()
        .describe(permission, /* with_versions */ true)
        .await?;
    Ok(data_reply(request, &key_data(&key)))
}

/// Creates a key. As in Vault, the request also succeeds if the key exists.
pub(super) async fn create(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::<CreateWith>::of(&request.common)?;
    let settings: TransitKeySettings = settings(body)?;

    let kind = settings.kind.as_deref().filter(|kind| !kind.is_empty());
    let signing_type = kind.and_then(SigningKeyType::parse);
    if signing_type.is_some() && settings.derived == Some(true) {
        return Err(invalid_request(
            "key derivation is not supported for signing keys",
        ));
    }

    let cipher = match kind {
        Some(kind) if signing_type.is_none() => cipher_of(kind)?,
        // The client has requested no type, or a signing key, which doesn't use the cipher.
        _ => Cipher::preferred(),
    };

    let mut edit = initial_settings(&settings)?;
    permission.check_deny_rules(api.guard(), &edit)?;
    // Vault deletes a key only after `deletion_allowed` is set.
    if settings.deletion_allowed.is_none() && api.keys().may_protect_by_default(&permission) {
        edit.is_protected = Some(true);
    }

    let describe = permission.additional_if_allowed::<Describe>(api.guard());
    let mut warnings = Vec::new();
    let creation = match signing_type {
        Some(key_type) => {
            // A permission is tied to one type of request, so the one above doesn't fit here.
            let permission = Permission::<CreateSigning>::of(&request.common)?;
            api.keys()
                .change(permission, CreateSigning(edit, key_type))
                .await
        }
        None => {
            api.keys()
                .change(permission, CreateWith(edit, cipher))
                .await
        }
    };

    if let Err(error) = creation {
        if !key_already_existed(api, request, signing_type, &error).await? {
            return Err(error.into());
        }
        request
            .common
            .add_detail("unchanged", Detail::text("the key exists"));
        warnings.push("the key already existed, and its settings are unchanged".to_owned());
    }

    let data = describe_after_change(api, describe)
        .await
        .unwrap_or_default();
    if let (Some(requested), Some(actual)) = (kind, data["type"].as_str())
        && requested != actual
    {
        warnings.push(format!("the key has the type {actual}"));
    }

    // Ceph requests `derived` for the key of every bucket, so the setting can't be rejected.
    if settings.derived == Some(true) {
        warnings.push(DERIVED_WARNING.to_owned());
    }

    let id = &request.common.info.trace.request;
    Ok(Reply::json(data_response(id, &data, &warnings)))
}

/// Validates the `settings` of a new key, and returns its rotation period and deletion protection.
fn initial_settings(settings: &TransitKeySettings) -> Result<KeyEdit, ApiError> {
    if settings.convergent_encryption == Some(true) {
        return Err(invalid_request("convergent encryption is not supported"));
    }
    if settings
        .min_decryption_version
        .is_some_and(|version| version > 1)
    {
        return Err(invalid_request(VERSIONS_ONE_BY_ONE));
    }
    check_settings(settings)?;

    // A new key has neither a rotation schedule nor a protection, so set only what is turned on.
    let rotate_every = rotation_hours(settings)?.filter(|hours| *hours != NO_ROTATION);
    let forbids_deletion = settings.deletion_allowed == Some(false);
    Ok(KeyEdit {
        rotate_every,
        is_protected: forbids_deletion.then_some(true),
        ..KeyEdit::default()
    })
}

/// Returns the cipher for Vault's name of a key type.
fn cipher_of(kind: &str) -> Result<Cipher, ApiError> {
    match kind {
        "aes256-gcm96" => Ok(Cipher::Aes256),
        "chacha20-poly1305" | "xchacha20-poly1305" => Ok(Cipher::ChaCha20),
        _ => {
            let text = format!(
                "key type '{kind}' is not supported; use aes256-gcm96, or for signing one of {}",
                SigningKeyType::all_names()
            );
            Err(ApiError::Unusable(text.into()))
        }
    }
}

/// Returns whether a key already existed when its creation failed with `error`.
async fn key_already_existed(
    api: &Api,
    request: &RoutedRequest<'_>,
    signing_type: Option<SigningKeyType>,
    error: &KeyError,
) -> Result<bool, ApiError> {
    let KeyError::Store(_, error) = error else {
        return Ok(false);
    };

    match **error {
        StoreError::Exists => Ok(true),
        // An edge server can't create signing keys, and reports that even if the key exists.
        // Clients also request the creation of existing keys, so look the key up.
        StoreError::Unsupported { .. } if signing_type.is_some() => {
            let create = Permission::<CreateWith>::of(&request.common)?;
            let describe = create.additional_if_allowed::<Describe>(api.guard());
            Ok(describe_after_change(api, describe).await.is_some())
        }
        _ => Ok(false),
    }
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

    let data = describe_after_change(api, describe)
        .await
        .unwrap_or_else(|| json!({ "latest_version": version }));
    Ok(data_reply(request, &data))
}

/// Changes the rotation period of a key, and whether the key may be deleted.
pub(super) async fn configure(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let permission = Permission::<Configure>::of(&request.common)?;
    let settings: TransitKeySettings = settings(body)?;
    check_settings(&settings)?;
    let requested = Configure {
        every: rotation_hours(&settings)?,
        is_protected: settings.deletion_allowed.map(|is_allowed| !is_allowed),
    };

    let describe = permission.additional_if_allowed::<Describe>(api.guard());
    let mut warnings = Vec::new();

    // Read the key to check a requested minimum version. Also read it if the request changes
    // nothing, because no later step would notice that the key is missing.
    if settings.min_decryption_version.is_some() || changes_nothing(requested) {
        let key = api.keys().describe_before_change(&permission).await?;
        check_min_decryption_version(settings.min_decryption_version, key.as_ref())?;
        if key.is_none() {
            warnings.push(UNCHECKED_WARNING.to_owned());
        }
    }

    // Compare the request with the key's current settings. Tools turn off rotation and protection
    // by default, and a keystore that can't store these settings would reject such a change.
    let change = match api.keys().needed_settings(&permission, requested).await? {
        Some(without_redundant_settings) => without_redundant_settings,
        // This edge server may not read the current settings, so it leaves the protection as it is.
        None if allows_deletion(requested) => {
            warnings.push(PROTECTION_WARNING.to_owned());
            Configure {
                is_protected: None,
                ..requested
            }
        }
        None => requested,
    };
    if !changes_nothing(change) {
        let edit = KeyEdit {
            is_protected: change.is_protected,
            ..KeyEdit::default()
        };
        permission.check_deny_rules(api.guard(), &edit)?;
        api.keys().change(permission, change).await?;
    }

    if is_ceph_preparing_deletion(request.head, requested) {
        return Ok(no_content());
    }

    let data = describe_after_change(api, describe)
        .await
        .unwrap_or_default();
    let id = &request.common.info.trace.request;
    Ok(Reply::json(data_response(id, &data, &warnings)))
}

fn changes_nothing(change: Configure) -> bool {
    change.every.is_none() && change.is_protected.is_none()
}

fn allows_deletion(change: Configure) -> bool {
    change.is_protected == Some(false)
}

/// Returns whether the request comes from Ceph 18 or 19, which needs an empty response.
///
/// To delete a key, Ceph first sends a request that only allows the deletion. It continues only if
/// the response is empty, as it was in older releases of Vault. Other clients read the key from the
/// response. Unlike Ceph, they send a user agent.
fn is_ceph_preparing_deletion(head: &RequestHead<'_>, requested: Configure) -> bool {
    let keeps_rotation_period = requested.every.is_none();
    allows_deletion(requested) && keeps_rotation_period && !has_user_agent(head)
}

/// Returns whether the original client has sent a user agent.
fn has_user_agent(head: &RequestHead<'_>) -> bool {
    let Some(user_agent) = head.headers.text("user-agent") else {
        return false;
    };

    // The proxies of Vault and OpenBao send their own, such as `Vault Agent API Proxy/2.7.2 (…)`.
    // If their client has sent one too, they append it after a semicolon.
    let is_from_proxy = user_agent.contains(" API Proxy/");
    let has_appended_client = user_agent.contains("); ");
    !is_from_proxy || has_appended_client
}

/// Accepts a `requested` minimum version only if it changes nothing, which means that it is the
/// lowest usable version of `key`. If the key could not be read, that version is assumed to be 1.
fn check_min_decryption_version(
    requested: Option<u64>,
    key: Option<&KeyDescription>,
) -> Result<(), ApiError> {
    let usable = key.map(usable_versions).unwrap_or_default();
    let current = usable
        .iter()
        .map(|(version, _)| *version)
        .min()
        .unwrap_or(1);

    // As in Vault, 0 stands for 1.
    match requested.map(|version| version.max(1)) {
        Some(version) if version < u64::from(current) => Err(ApiError::Unusable(
            format!(
                "min_decryption_version is {current}; versions are enabled one by one; use 'kes \
                 key version enable'"
            )
            .into(),
        )),
        Some(version) if version > u64::from(current) => Err(invalid_request(VERSIONS_ONE_BY_ONE)),
        _ => Ok(()),
    }
}

pub(super) async fn list(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let permission = Permission::<List>::of(&request.common)?;
    let after = decoded_parameter(request.head.query, "after").unwrap_or_default();
    let listing = api.keys().list_allowed(permission, &after).await?;
    let is_complete = listing.continue_at.is_empty();
    let mut names = listing.names;

    if let Some(limit) = listing_limit(request.head.query)
        && limit <= names.len()
    {
        names.truncate(limit);
    } else if !is_complete {
        return Err(invalid_request(
            "there are too many keys for one response; use the parameters 'limit' and 'after'",
        ));
    }

    // Vault responds to an empty listing with 404.
    if names.is_empty() {
        return Err(
            KeyError::store(keswick_keys::gateway::StoreCall::List, StoreError::NotFound).into(),
        );
    }

    let id = request.common.info.trace.request;
    listing_reply(names.len(), move || {
        Reply::json(data_response(&id, &json!({ "keys": names }), &[]))
    })
    .await
}

/// Returns the path under which to authorize and audit a listing by a client that may list only
/// some keys. That is the path of the first pattern that the client may list.
///
/// `path` is the path that lists all keys. Returns `None` if the client may list all keys, or none.
pub(super) async fn allowed_listing(api: &Api, peer: &Peer, path: &str) -> Option<String> {
    let identity = peer.identity.as_ref().ok()?;
    if api.guard().policy_allows(identity, path) {
        return None;
    }

    // Get the latest policies, because outdated ones could hide keys. Ignore a failure: the
    // authorization of the request decides later whether this node's policies are too old.
    let _ = api.authorizer.catch_up().await;
    let patterns = api.keys().allowed_list_patterns(identity);
    Some([keswick_keys::Operation::List.path(), patterns.first()?].concat())
}

/// Describes a key after a successful change. Returns `None` if the client lacks permission or the
/// lookup fails. Returning an error instead would make the client repeat the change.
async fn describe_after_change(
    api: &Api,
    permission: Option<Permission<'_, Describe>>,
) -> Option<Value> {
    let key = api
        .keys()
        .describe(permission?, /* with_versions */ true)
        .await
        .ok()?;
    Some(key_data(&key))
}

/// Rejects unsupported features instead of silently ignoring them.
fn check_settings(settings: &TransitKeySettings) -> Result<(), ApiError> {
    if settings.exportable == Some(true) || settings.allow_plaintext_backup == Some(true) {
        return Err(invalid_request("keys cannot be exported"));
    }

    // Accept a minimum version of 0 or 1, which restricts nothing.
    if settings
        .min_encryption_version
        .is_some_and(|version| version > 1)
    {
        return Err(invalid_request(VERSIONS_ONE_BY_ONE));
    }
    Ok(())
}

/// Returns the requested rotation period in hours, which may be [`NO_ROTATION`]. Returns `None` if
/// the request has no period.
fn rotation_hours(settings: &TransitKeySettings) -> Result<Option<u32>, ApiError> {
    match settings.auto_rotate_period {
        None => Ok(None),
        Some(0) => Ok(Some(NO_ROTATION)),
        Some(seconds) if seconds >= SECONDS_PER_HOUR => u32::try_from(seconds / SECONDS_PER_HOUR)
            .map(Some)
            .map_err(|_| invalid_request("auto rotate period is too long")),
        _ => Err(invalid_request(
            "auto rotate period must be 0 to disable or at least an hour",
        )),
    }
}

/// Returns the number and the creation time of each version that can decrypt.
fn usable_versions(key: &KeyDescription) -> Vec<(u32, i64)> {
    let seconds = |text: &str| Timestamp::parse_rfc3339(text).map_or(0, |time| time.seconds);
    let usable = key
        .versions
        .iter()
        .filter(|version| version.state.is_enabled());
    let mut versions: Vec<(u32, i64)> = usable
        .map(|version| (version.version, seconds(&version.created_at)))
        .collect();

    // A key whose description lists no versions has only the first.
    if key.versions.is_empty() {
        versions.push((1, seconds(&key.created_at)));
    }
    versions
}

/// Builds Vault's description of a key. Omits versions that can't decrypt.
fn key_data(key: &KeyDescription) -> Value {
    let versions = usable_versions(key);
    let numbers = || versions.iter().map(|(version, _)| *version);
    let times = versions
        .iter()
        .map(|(version, time)| (version.to_string(), Value::from(*time)));

    let kind = key_type_name(&key.algorithm);
    let signing_type = SigningKeyType::parse(&key.algorithm);
    let keys = signing_type.map_or_else(
        || times.collect(),
        |key_type| describe_versions(key, key_type),
    );

    let encrypts = signing_type.is_none();
    let imported = key.imported.as_ref();
    let every = key.rotate_every_hours.map_or(0, u64::from);
    json!({
        "allow_plaintext_backup": false,
        "auto_rotate_period": every * SECONDS_PER_HOUR,
        "deletion_allowed": !key.deletion_protected,
        "derived": imported.is_some_and(|origin| origin.derived),
        "exportable": false,
        "imported_key": false,
        "keys": keys,
        "latest_version": numbers().max().unwrap_or(1),
        "min_available_version": 0,
        "min_decryption_version": numbers().min().unwrap_or(1),
        "min_encryption_version": 0,
        "name": key.name,
        "soft_deleted": false,
        "supports_decryption": encrypts,
        "supports_derivation": encrypts,
        "supports_encryption": encrypts,
        "supports_signing": !encrypts,
        "type": imported.map_or(kind, |origin| &origin.kind),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A central KES server omits the `state` field for some key versions.
    #[test]
    fn versions_without_a_state_are_usable() {
        let versions =
            json!([{ "version": 1, "state": "disabled" }, { "version": 2 }, { "version": 3 }]);
        let description = json!({ "name": "k", "versions": versions }).to_string();
        let description = keswick_wire::key::parse_key_description(description.as_bytes())
            .expect("a description");
        let data = key_data(&description);
        assert_eq!(data["min_decryption_version"], 2);
        assert_eq!(data["latest_version"], 3);
    }

    #[test]
    fn periods_are_at_least_an_hour() {
        let hours = |seconds| {
            rotation_hours(&TransitKeySettings {
                auto_rotate_period: Some(seconds),
                ..TransitKeySettings::default()
            })
            .ok()
        };

        // `None` means that the period is rejected, and `Some(Some(n))` that it counts as n hours.
        for (period, expected) in [
            (0, Some(Some(0))),
            (3600, Some(Some(1))),
            (7300, Some(Some(2))),
            (3599, None),
            (SECONDS_PER_HOUR << 32, None),
        ] {
            assert_eq!(hours(period), expected, "{period}");
        }
    }

    #[test]
    fn unsupported_key_settings_are_rejected() {
        for settings in [r#"{"exportable":true}"#, r#"{"min_encryption_version":2}"#] {
            let settings = serde_json::from_str(settings).expect("settings");
            assert!(check_settings(&settings).is_err());
        }
        let harmless = r#"{"derived":true,"exportable":false,"min_decryption_version":1}"#;
        let harmless = serde_json::from_str(harmless).expect("settings");
        assert!(check_settings(&harmless).is_ok());
        assert!(matches!(rotation_hours(&harmless), Ok(None)));
    }
}
