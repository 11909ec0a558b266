//! Handlers of the AWS KMS operations for signing keys.
//!
//! They always use version 1, because AWS KMS clients assume that the public key of a key never
//! changes.

use keswick_base::name::KeyName;
use keswick_base::text::base64;
use keswick_crypto::signing::{AwsAlgorithm, SignatureError, SigningKeyType};
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_keys::gateway::StoreCall;
use keswick_keys::{KeyError, Permission, Sign, Verify};
use keswick_wire::aws_kms::AwsRequest;
use keswick_wire::key::{KeyDescription, KeyState};
use keswick_wire::signing::SignatureRequest;
use serde_json::{Value, json};

use super::call::AwsOperation;
use super::reply::json;
use crate::context::Api;
use crate::message::error::ApiError;
use crate::message::reply::Reply;
use crate::request::dispatch::log_failure;
use crate::request::routed_request::RoutedRequest;

const MESSAGE_BYTES_MAX: usize = 4096;
const SIGNATURE_BYTES_MAX: usize = 6144;

/// `KeySpec` and encryption algorithm of an encryption key.
const SYMMETRIC: &str = "SYMMETRIC_DEFAULT";

/// Handles `Sign`, `Verify` and `GetPublicKey` for the key with the given `arn`.
pub(super) async fn handle_operation(
    api: &Api,
    request: &RoutedRequest<'_>,
    call: AwsOperation,
    arn: &str,
    body: AwsRequest,
) -> Result<Reply, ApiError> {
    let response = match call {
        AwsOperation::GetPublicKey => {
            api.keys()
                .read_description(Permission::of(&request.common)?, public_key)
                .await
        }
        _ => sign_or_verify(api, request, call, body).await,
    };

    let mut response = response.map_err(|error| {
        let message = match error {
            KeyError::Disabled => format!("{arn} is disabled."),
            KeyError::Signature(SignatureError::DisabledVersion) => {
                format!("version 1 of {arn} is disabled or removed, and this API uses no other")
            }
            _ => return error.into(),
        };
        log_failure(api, &request.common, &error.into());
        ApiError::DisabledForAws(message)
    })?;

    response["KeyId"] = arn.into();
    Ok(json(&response))
}

async fn sign_or_verify(
    api: &Api,
    request: &RoutedRequest<'_>,
    call: AwsOperation,
    body: AwsRequest,
) -> Result<Value, KeyError> {
    let algorithm = body
        .signing_algorithm
        .ok_or(invalid("SigningAlgorithm is missing"))?;
    if !(1..=MESSAGE_BYTES_MAX).contains(&body.message.len()) {
        return Err(invalid("Message must have 1 to 4096 bytes"));
    }

    let input = SignatureRequest {
        message: body.message,
        signature: body.signature,
        version: Some(FIRST_VERSION),
        prehashed: match body.message_type.as_deref() {
            None | Some("RAW") => false,
            Some("DIGEST") => true,
            Some(_) => return Err(invalid("MessageType must be RAW or DIGEST")),
        },
        aws_algorithm: Some(algorithm.clone()),
        ..SignatureRequest::default()
    };

    if call == AwsOperation::Sign {
        let signed = api
            .keys()
            .sign(Permission::of(&request.common)?, Sign(input))
            .await?;
        return Ok(json!({
            "Signature": base64::encode(&signed.signature),
            "SigningAlgorithm": algorithm,
        }));
    }

    if !(1..=SIGNATURE_BYTES_MAX).contains(&input.signature.len()) {
        return Err(invalid("Signature must have 1 to 6144 bytes"));
    }

    let permission = Permission::of(&request.common)?;
    let is_valid = api.keys().verify(permission, Verify(input)).await?;
    if !is_valid {
        return Err(KeyError::Signature(SignatureError::Mismatch));
    }
    Ok(json!({ "SignatureValid": true, "SigningAlgorithm": algorithm }))
}

fn public_key(description: KeyDescription) -> Result<Value, KeyError> {
    let key_type = SigningKeyType::parse(&description.algorithm)
        .ok_or_else(|| unsupported("a symmetric key has no public key"))?;
    if description.state == KeyState::Disabled {
        return Err(KeyError::Disabled);
    }

    let first = description
        .public_keys
        .iter()
        .find(|key| key.version == FIRST_VERSION)
        .ok_or(KeyError::Signature(SignatureError::DisabledVersion))?;

    let mut response: Value = purpose_fields(Some(key_type)).into_iter().collect();
    response["PublicKey"] = base64::encode(&first.der).into();
    Ok(response)
}

/// Returns the fields that describe a signing key of `signing_type`, or an encryption key.
pub(super) fn purpose_fields(signing_type: Option<SigningKeyType>) -> [(&'static str, Value); 4] {
    let spec = signing_type.map_or(SYMMETRIC, SigningKeyType::aws_key_spec);
    let (usage, algorithms) = match signing_type {
        Some(key_type) => (
            "SIGN_VERIFY",
            (
                "SigningAlgorithms",
                AwsAlgorithm::names_for(key_type).into(),
            ),
        ),
        None => (
            "ENCRYPT_DECRYPT",
            ("EncryptionAlgorithms", [SYMMETRIC].into()),
        ),
    };

    [
        ("KeySpec", spec.into()),
        ("CustomerMasterKeySpec", spec.into()),
        ("KeyUsage", usage.into()),
        algorithms,
    ]
}

/// Returns the type of the signing key that `CreateKey` asks for, or `None` for an encryption key.
pub(super) fn requested_type(body: &AwsRequest) -> Result<Option<SigningKeyType>, ApiError> {
    let spec = match (
        body.key_spec.as_deref(),
        body.customer_master_key_spec.as_deref(),
    ) {
        (Some(key_spec), Some(legacy_spec)) if key_spec != legacy_spec => {
            return Err(invalid("KeySpec and CustomerMasterKeySpec differ").into());
        }
        (key_spec, legacy_spec) => key_spec.or(legacy_spec).unwrap_or(SYMMETRIC),
    };

    let signing_type = SigningKeyType::ALL
        .into_iter()
        .find(|key_type| key_type.aws_key_spec() == spec);
    match body.key_usage.as_deref() {
        None | Some("ENCRYPT_DECRYPT") if spec == SYMMETRIC => Ok(None),
        Some("SIGN_VERIFY") if signing_type.is_some() => Ok(signing_type),
        _ => {
            let specs = SigningKeyType::ALL
                .map(SigningKeyType::aws_key_spec)
                .join(", ");
            let text = format!(
                "supported are KeyUsage ENCRYPT_DECRYPT with KeySpec {SYMMETRIC}, and SIGN_VERIFY \
                 with {specs}"
            );
            Err(ApiError::Unusable(text.into()))
        }
    }
}

/// Rejects the rotation of a signing key, whose new version this API would never use.
pub(super) async fn check_rotatable(api: &Api, name: KeyName<'_>) -> Result<(), KeyError> {
    match api.keys().is_signing_key(name).await? {
        Some(true) => Err(unsupported(
            "a signing key cannot be rotated through this API; create a new key, and give its \
             name to the clients, or point an alias from CreateAlias at it",
        )),
        _ => Ok(()),
    }
}

fn invalid(reason: &'static str) -> KeyError {
    KeyError::Signature(SignatureError::InvalidInput(reason))
}

fn unsupported(reason: &str) -> KeyError {
    KeyError::store(
        StoreCall::Use,
        keswick_keystore::versions::unsupported("aws_kms", reason),
    )
}
