//! Selects the handler of an AWS KMS operation, and handles the operations that use or change a
//! key.

use std::collections::BTreeMap;

use bytes::Bytes;
use keswick_base::clock::Timestamp;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_crypto::cipher::Cipher;
use keswick_crypto::signing::SigningKeyType;
use keswick_keys::{
    CreateSigning, CreateWith, DataKey, Decrypt, Delete, Disable, Edit, Enable, Encrypt, Generate,
    KeyError, Permission, Restore, Rotate, Schedule,
};
use keswick_state_machine::KeyEdit;
use keswick_wire::aws_kms::{AwsCryptoResponse, AwsRequest, random_response};
use keswick_wire::key::KeyDescription;
use serde_json::json;

use super::arn::{ArnScope, encrypting_key_arn, key_arn};
use super::call::AwsOperation;
use super::description::{describe, list_aliases, list_keys, metadata};
use super::reply::{aws_json_reply, json, key_result_reply};
use super::{aliases, blob, signing_keys};
use crate::context::Api;
use crate::handlers::key::random_bytes;
use crate::message::error::ApiError;
use crate::message::reply::Reply;
use crate::request::routed_request::RoutedRequest;

const PLAINTEXT_BYTES_MAX: usize = 4096;
const DATA_KEY_BYTES_MAX: u64 = 1024;
/// Default number of days between rotations.
const ROTATION_DAYS: u32 = 365;

/// Whether the response with a data key includes the key's plaintext.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Plaintext {
    Included,
    Omitted,
}

/// Performs the authorized operation `call`. Operations without a result respond with `{}`.
pub(super) async fn handle_operation(
    api: &Api,
    request: &RoutedRequest<'_>,
    call: AwsOperation,
    body: AwsRequest,
) -> Result<Reply, ApiError> {
    if let Some(message) = body.unsupported_feature() {
        return Err(invalid_request(message));
    }

    let arn_of = |name| key_arn(api, body.key_id.as_deref(), name);
    let keys = api.keys();
    let common = &request.common;

    // By now, the path of the request is that of the equivalent KES request: the policy path of the
    // operation, followed by the key name.
    let policy_path = call.policy_path();
    let key_name = common
        .info
        .path
        .strip_prefix(policy_path)
        .unwrap_or_default();

    // An arm that doesn't return has no result, and gets the empty response at the end.
    match call {
        AwsOperation::Encrypt => return encrypt(api, request, key_name, body).await,
        AwsOperation::Decrypt => return decrypt(api, request, body).await,
        AwsOperation::ReEncrypt => return re_encrypt(api, request, body).await,
        AwsOperation::GenerateDataKey => {
            return data_key(api, request, key_name, Plaintext::Included, body).await;
        }
        AwsOperation::GenerateDataKeyWithoutPlaintext => {
            return data_key(api, request, key_name, Plaintext::Omitted, body).await;
        }
        AwsOperation::DescribeKey
        | AwsOperation::GetKeyRotationStatus
        | AwsOperation::ListKeyRotations
        | AwsOperation::ListAliasesOfKey
        | AwsOperation::GetKeyPolicy
        | AwsOperation::ListKeyPolicies
        | AwsOperation::ListGrants
        | AwsOperation::ListResourceTags => return describe(api, request, call, &body).await,
        AwsOperation::Sign | AwsOperation::Verify | AwsOperation::GetPublicKey => {
            let arn = arn_of(key_name);
            return Box::pin(signing_keys::handle_operation(
                api, request, call, &arn, body,
            ))
            .await;
        }
        AwsOperation::GenerateRandom => return generate_random(&body),
        AwsOperation::ListKeys => return list_keys(api, request, &body).await,
        AwsOperation::ListAliases => return list_aliases(api, request, &body).await,
        AwsOperation::CreateAlias | AwsOperation::UpdateAlias | AwsOperation::DeleteAlias => {
            aliases::change(api, request, call, &body).await?;
        }
        AwsOperation::TagResource
        | AwsOperation::UntagResource
        | AwsOperation::UpdateKeyDescription => {
            keys.edit_if_supported(Permission::of(common)?, Edit(edit_of(call, &body)?))
                .await?;
        }
        AwsOperation::CreateKey => return create(api, request, key_name, &body).await,
        AwsOperation::ScheduleKeyDeletion => return delete(api, request, &arn_of(key_name)).await,
        AwsOperation::CancelKeyDeletion => {
            keys.restore_last(Permission::<Restore>::of(common)?)
                .await?;
            return Ok(json(&json!({ "KeyId": arn_of(key_name) })));
        }
        AwsOperation::RotateKeyOnDemand => {
            let permission = Permission::<Rotate>::of(common)?;
            signing_keys::check_rotatable(api, permission.name()).await?;
            keys.change(permission, Rotate).await?;
            return Ok(json(&json!({ "KeyId": arn_of(key_name) })));
        }
        AwsOperation::EnableKey => {
            let permission = Permission::<Enable>::of(common)?;
            keys.change(permission, Enable { version: None }).await?;
        }
        AwsOperation::DisableKey => {
            let permission = Permission::<Disable>::of(common)?;
            keys.change(permission, Disable { version: None }).await?;
        }
        AwsOperation::EnableKeyRotation | AwsOperation::DisableKeyRotation => {
            let permission = Permission::<Schedule>::of(common)?;
            // A period of zero turns the schedule off.
            let days = match call {
                AwsOperation::DisableKeyRotation => 0,
                _ => body.rotation_period_in_days.unwrap_or(ROTATION_DAYS),
            };
            if days > 0 {
                signing_keys::check_rotatable(api, permission.name()).await?;
            }

            let hours = days.saturating_mul(24);
            keys.change(permission, Schedule { every: hours }).await?;
        }
    }

    Ok(json(&json!({})))
}

async fn create(
    api: &Api,
    request: &RoutedRequest<'_>,
    name: &str,
    body: &AwsRequest,
) -> Result<Reply, ApiError> {
    if body
        .origin
        .as_deref()
        .is_some_and(|origin| origin != "AWS_KMS")
    {
        return Err(invalid_request(
            "only keys with Origin AWS_KMS are supported",
        ));
    }

    let signing_type = signing_keys::requested_type(body)?;
    let edit = edit_of(AwsOperation::CreateKey, body)?;
    let permission = Permission::<CreateWith>::of(&request.common)?;
    permission.check_deny_rules(api.guard(), &edit)?;

    match signing_type {
        Some(key_type) => {
            // A permission is tied to one type of request, so the one above doesn't fit here.
            let permission = Permission::<CreateSigning>::of(&request.common)?;
            api.keys()
                .change(permission, CreateSigning(edit, key_type))
                .await?
        }
        None => {
            api.keys()
                .change(permission, CreateWith(edit, Cipher::preferred()))
                .await?
        }
    };

    let description = KeyDescription {
        algorithm: signing_type.map_or("", SigningKeyType::as_str).to_owned(),
        name: name.to_owned(),
        created_at: Timestamp::now().to_rfc3339(),
        description: body.description.clone().unwrap_or_default(),
        ..KeyDescription::default()
    };

    let routes = api.routes.load();
    let scope = ArnScope::of(None, routes.aws_settings());
    Ok(json(
        &json!({ "KeyMetadata": metadata(&description, None, scope) }),
    ))
}

/// Returns the changes to the description and the tags that a request asks for.
fn edit_of(call: AwsOperation, body: &AwsRequest) -> Result<KeyEdit, ApiError> {
    let tags = body.tags.as_ref().map(|tags| {
        tags.iter()
            .map(|tag| (tag.tag_key.clone(), tag.tag_value.clone()))
            .collect()
    });

    let mut edit = KeyEdit::default();
    let description = body.description.clone();
    match call {
        AwsOperation::TagResource => edit.tags = tags.ok_or(invalid_request("Tags is missing"))?,
        AwsOperation::UntagResource => {
            edit.removed_tags = body
                .tag_keys
                .clone()
                .ok_or(invalid_request("TagKeys is missing"))?;
        }
        AwsOperation::UpdateKeyDescription => {
            edit.description = Some(description.ok_or(invalid_request("Description is missing"))?);
        }
        // For `CreateKey`, both fields are optional.
        _ => {
            edit.description = description.filter(|text| !text.is_empty());
            edit.tags = tags.unwrap_or_default();
        }
    }

    Ok(edit)
}

async fn encrypt(
    api: &Api,
    request: &RoutedRequest<'_>,
    name: &str,
    body: AwsRequest,
) -> Result<Reply, ApiError> {
    let permission = Permission::of(&request.common)?;
    if !(1..=PLAINTEXT_BYTES_MAX).contains(&body.plaintext.expose().len()) {
        return Err(invalid_request("Plaintext must have 1 to 4096 bytes"));
    }

    let encrypt = Encrypt {
        plaintext: body.plaintext,
        context: kes_context(body.encryption_context.as_ref()),
    };
    let encrypted = api.keys().use_key(permission, encrypt).await?;

    Ok(key_result_reply(&AwsCryptoResponse {
        ciphertext: Some(&blob::new(name, &encrypted.ciphertext)),
        key: &encrypting_key_arn(api, body.key_id.as_deref(), name),
        ..AwsCryptoResponse::default()
    }))
}

async fn decrypt(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: AwsRequest,
) -> Result<Reply, ApiError> {
    let permission = Permission::<Decrypt>::of(&request.common)?;
    let key = permission.name();

    let decrypt = decrypt_input(
        api,
        key,
        &body.ciphertext_blob,
        body.key_id.as_deref(),
        body.encryption_context.as_ref(),
    )
    .await?;
    let plaintext = api.keys().use_key(permission, decrypt).await?.plaintext;

    Ok(key_result_reply(&AwsCryptoResponse {
        plaintext: Some(plaintext.expose()),
        key: &key_arn(api, body.key_id.as_deref(), key.as_str()),
        ..AwsCryptoResponse::default()
    }))
}

/// Decrypts with one key and encrypts with another. The client needs both permissions and never
/// sees the plaintext.
async fn re_encrypt(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: AwsRequest,
) -> Result<Reply, ApiError> {
    let permission = Permission::<Decrypt>::of(&request.common)?;
    let source = permission.name();

    let Some(destination_id) = body.destination_key_id.as_deref() else {
        return Err(invalid_request("DestinationKeyId is missing"));
    };
    let client = request.common.identity();
    let destination_name =
        &*aliases::resolve_for(api, client, AwsOperation::Encrypt, destination_id)
            .await
            .inspect_err(|_| request.common.set_failed_key(destination_id))?;
    let blame_destination = |_: &KeyError| request.common.set_failed_key(destination_name);
    let destination = KeyName::parse(destination_name)
        .ok_or_else(|| KeyError::InvalidName(destination_name.to_owned()))
        .inspect_err(blame_destination)?;

    let encrypt_permission = permission
        .authorize_additional::<Encrypt>(api.guard(), destination)
        .await?;

    let decrypt = decrypt_input(
        api,
        source,
        &body.ciphertext_blob,
        body.source_key_id.as_deref(),
        body.source_encryption_context.as_ref(),
    )
    .await?;
    let plaintext = api.keys().use_key(permission, decrypt).await?.plaintext;

    let encrypt = Encrypt {
        plaintext,
        context: kes_context(body.destination_encryption_context.as_ref()),
    };
    let encrypted = api
        .keys()
        .use_key(encrypt_permission, encrypt)
        .await
        .inspect_err(blame_destination)?;

    Ok(key_result_reply(&AwsCryptoResponse {
        ciphertext: Some(&blob::new(destination.as_str(), &encrypted.ciphertext)),
        key: &encrypting_key_arn(api, Some(destination_id), destination.as_str()),
        source_key: Some(&key_arn(
            api,
            body.source_key_id.as_deref(),
            source.as_str(),
        )),
        ..AwsCryptoResponse::default()
    }))
}

async fn data_key(
    api: &Api,
    request: &RoutedRequest<'_>,
    name: &str,
    plaintext_in_response: Plaintext,
    body: AwsRequest,
) -> Result<Reply, ApiError> {
    let permission = Permission::<Generate>::of(&request.common)?;
    let bytes = match (body.key_spec.as_deref(), body.number_of_bytes) {
        (Some("AES_256"), None) => 32,
        (Some("AES_128"), None) => 16,
        (None, Some(bytes @ 1..=DATA_KEY_BYTES_MAX)) => bytes,
        (None, Some(_)) => return Err(invalid_request("NumberOfBytes must be from 1 to 1024")),
        (Some(_), None) => return Err(invalid_request("KeySpec must be AES_256 or AES_128")),
        _ => return Err(invalid_request("specify either NumberOfBytes or KeySpec")),
    };

    let context = kes_context(body.encryption_context.as_ref());
    // `Generate` only makes keys of 32 bytes. A key of another size is generated here and
    // encrypted.
    let (plaintext, ciphertext) = if bytes == 32 {
        let DataKey {
            plaintext,
            ciphertext,
        } = api.keys().use_key(permission, Generate { context }).await?;
        (SecretBytes::new(plaintext.to_vec()), ciphertext)
    } else {
        let plaintext = random_bytes(bytes)?;
        let encrypt = Encrypt {
            plaintext: plaintext.clone(),
            context,
        };
        let encryption = api.keys().use_key(permission.for_generated_key(), encrypt);
        (plaintext, encryption.await?.ciphertext)
    };

    Ok(key_result_reply(&AwsCryptoResponse {
        plaintext: (plaintext_in_response == Plaintext::Included).then(|| plaintext.expose()),
        ciphertext: Some(&blob::new(name, &ciphertext)),
        key: &encrypting_key_arn(api, body.key_id.as_deref(), name),
        ..AwsCryptoResponse::default()
    }))
}

fn generate_random(body: &AwsRequest) -> Result<Reply, ApiError> {
    let Some(bytes @ 1..=DATA_KEY_BYTES_MAX) = body.number_of_bytes else {
        return Err(invalid_request("NumberOfBytes must be from 1 to 1024"));
    };
    let response = SecretBytes::new(random_response(random_bytes(bytes)?.expose()));
    Ok(aws_json_reply(Bytes::from_owner(response)))
}

/// Deletes a key. The keystore decides how long it stays restorable, so the waiting period in the
/// request is ignored.
async fn delete(api: &Api, request: &RoutedRequest<'_>, arn: &str) -> Result<Reply, ApiError> {
    let permission = Permission::<Delete>::of(&request.common)?;

    if api.gateway.central().is_some() {
        // The central KES server, which acts as the keystore, doesn't report whether deleted keys
        // can be restored.
        return Err(invalid_request(
            "this server cannot find out whether the key could be restored; send the request to \
             the central server, or delete the key with 'kes key rm'",
        ));
    }
    if !api.gateway.has_versions() {
        return Err(invalid_request(
            "this keystore cannot restore deleted keys; delete the key with 'kes key rm'",
        ));
    }

    let delete = Delete {
        only_if_restorable: true,
    };
    let hours = api.keys().change(permission, delete).await?.kept_hours;

    let mut response = json!({
        "KeyId": arn,
        "DeletionDate": Timestamp::now().seconds + i64::from(hours) * 3600,
        "KeyState": "PendingDeletion",
    });
    // The field can't express other periods.
    if let days @ 1..=365 = hours / 24 {
        response["PendingWindowInDays"] = days.into();
    }
    Ok(json(&response))
}

fn invalid_request(text: &'static str) -> ApiError {
    ApiError::Unusable(text.into())
}

/// Builds the decryption input from a ciphertext blob. Fails if the client's key ID refers to a
/// different key. Also accepts KES and Vault ciphertexts, which contain no key name.
async fn decrypt_input(
    api: &Api,
    key: KeyName<'_>,
    blob: &[u8],
    id: Option<&str>,
    encryption_context: Option<&BTreeMap<String, String>>,
) -> Result<Decrypt, ApiError> {
    if let Some(id) = id
        && !aliases::may_decrypt(api, id, key.as_str()).await?
    {
        return Err(ApiError::WrongKey);
    }

    let ciphertext = blob::parse(blob).map_or(blob, |(_, ciphertext)| ciphertext);
    Ok(Decrypt {
        ciphertext: ciphertext.to_vec(),
        context: kes_context(encryption_context),
    })
}

/// Converts an AWS encryption context to a KES context by encoding it as JSON, sorted by name.
fn kes_context(pairs: Option<&BTreeMap<String, String>>) -> Vec<u8> {
    match pairs {
        Some(pairs) if !pairs.is_empty() => serde_json::to_vec(pairs).unwrap_or_default(),
        _ => Vec::new(),
    }
}
