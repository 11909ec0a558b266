//! Handlers of the AWS KMS operations that describe or list keys.
//!
//! Tools call these before they use a key. A key has no tags and no grants, and its only alias is `alias/NAME`.

use serde_json::{Value, json};

use super::arn::ArnScope;
use super::call::AwsOperation;
use super::json;
use crate::api::context::Api;
use crate::api::error::ApiError;
use crate::api::reply::Reply;
use crate::api::routed_request::RoutedRequest;
use crate::base::clock::Timestamp;
use crate::keys::{Describe, List, Permission};
use crate::wire::aws_kms::AwsRequest;
use crate::wire::key::KeyDescription;

/// Default number of keys per page of `ListKeys`.
const LIST_PAGE: usize = 100;

/// Name of the only key policy, as in AWS.
const POLICY_NAME: &str = "default";

/// Handles the operations that read a property of one key.
pub(super) async fn describe(
    api: &Api,
    request: &RoutedRequest<'_>,
    call: AwsOperation,
    body: &AwsRequest,
) -> Result<Reply, ApiError> {
    let permission = Permission::<Describe>::of(&request.common)?;
    if body
        .policy_name
        .as_ref()
        .is_some_and(|name| name != POLICY_NAME)
    {
        return Err(ApiError::Unusable("PolicyName must be 'default'".into()));
    }
    let known = api.keys().describe(permission, true).await?;
    let scope = ArnScope::of(body.key_id.as_deref());
    let schedule = known.rotate_every_hours.filter(|every| *every > 0);
    Ok(json(&match call {
        AwsOperation::GetKeyRotationStatus => json!({
            "KeyId": scope.key(request.resource()),
            "KeyRotationEnabled": schedule.is_some(),
            "RotationPeriodInDays": schedule.map(|every| every / 24),
        }),
        AwsOperation::ListAliasesOfKey => {
            json!({ "Aliases": [alias(&known.name, scope)], "Truncated": false })
        }
        AwsOperation::GetKeyPolicy => {
            json!({ "PolicyName": POLICY_NAME, "Policy": default_policy(scope).to_string() })
        }
        AwsOperation::ListKeyPolicies => {
            json!({ "PolicyNames": [POLICY_NAME], "Truncated": false })
        }
        AwsOperation::ListGrants => json!({ "Grants": [], "Truncated": false }),
        AwsOperation::ListResourceTags => json!({ "Tags": [], "Truncated": false }),
        _ => json!({ "KeyMetadata": metadata(&known, scope) }),
    }))
}

/// Handles `ListKeys` and `ListAliases`.
pub(super) async fn list(
    api: &Api,
    request: &RoutedRequest<'_>,
    call: AwsOperation,
    body: &AwsRequest,
) -> Result<Reply, ApiError> {
    let permission = Permission::<List>::of(&request.common)?;
    let listing = api.keys().list(permission).await?;
    let limit = body.limit.unwrap_or(LIST_PAGE).max(1);
    let next = match listing.names.get(limit) {
        Some(name) => Some(name.as_str()),
        None => listing.continue_at.strip_prefix("*~"),
    };
    let (names, scope) = (listing.names.iter().take(limit), ArnScope::of(None));
    let (field, items): (_, Value) = match call {
        AwsOperation::ListAliases => ("Aliases", names.map(|name| alias(name, scope)).collect()),
        _ => (
            "Keys",
            names
                .map(|name| json!({ "KeyId": name, "KeyArn": scope.key(name) }))
                .collect(),
        ),
    };
    let mut page = json!({ field: items, "Truncated": next.is_some() });
    if let Some(next) = next {
        page["NextMarker"] = next.into();
    }
    Ok(json(&page))
}

fn alias(name: &str, scope: ArnScope<'_>) -> Value {
    json!({ "AliasName": format!("alias/{name}"), "AliasArn": scope.alias(name), "TargetKeyId": name })
}

/// Returns a key policy that leaves all decisions to the policies of the identities, as this server does.
fn default_policy(scope: ArnScope<'_>) -> Value {
    json!({
        "Version": "2012-10-17",
        "Statement": [{
            "Sid": "The policies of the server decide",
            "Effect": "Allow",
            "Principal": { "AWS": scope.account_root() },
            "Action": "kms:*",
            "Resource": "*",
        }],
    })
}

/// Returns the `KeyMetadata` of a key.
pub(super) fn metadata(known: &KeyDescription, scope: ArnScope<'_>) -> Value {
    let is_disabled = known.state == "disabled";
    let created_at = Timestamp::parse_rfc3339(&known.created_at);
    json!({
        "AWSAccountId": scope.account,
        "KeyId": known.name,
        "Arn": scope.key(&known.name),
        "CreationDate": created_at.map_or(0, |time| time.seconds),
        "Enabled": !is_disabled,
        "Description": "",
        "KeyUsage": "ENCRYPT_DECRYPT",
        "KeyState": if is_disabled { "Disabled" } else { "Enabled" },
        "Origin": "AWS_KMS",
        "KeyManager": "CUSTOMER",
        "CustomerMasterKeySpec": "SYMMETRIC_DEFAULT",
        "KeySpec": "SYMMETRIC_DEFAULT",
        "EncryptionAlgorithms": ["SYMMETRIC_DEFAULT"],
        "MultiRegion": false,
    })
}
