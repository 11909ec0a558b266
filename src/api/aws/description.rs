//! Handlers of the AWS KMS operations that describe or list keys.
//!
//! Tools call these before they use a key. Keys have no grants here, so that list is always empty.
//!
//! There are two kinds of aliases. A stored alias was made with `CreateAlias`. Each key also has
//! the implicit alias `alias/NAME`, unless a stored alias has that name. Listings have the stored
//! aliases first. The marker of a page is `alias/NAME` if it begins with a stored alias, and the
//! key's name if it begins with an implicit one.

use std::collections::BTreeMap;

use keswick_base::clock::Timestamp;
use keswick_base::name::has_dots;
use keswick_crypto::signing::SigningKeyType;
use keswick_keys::{Describe, KeyError, List, Permission};
use keswick_keystore::Freshness;
use keswick_wire::aws_kms::AwsRequest;
use keswick_wire::key::{KeyDescription, KeyState};
use serde::Serialize;
use serde_json::{Value, json};

use super::arn::{ALIAS_PREFIX, ArnScope, key_arn};
use super::call::AwsOperation;
use super::reply::json;
use super::signing_keys::purpose_fields;
use crate::context::Api;
use crate::handlers::key::listing_reply;
use crate::message::error::ApiError;
use crate::message::reply::Reply;
use crate::request::routed_request::RoutedRequest;

/// Default number of items per page of a listing.
const LIST_PAGE: usize = 100;

/// An item of `ListKeys`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ListedKey {
    key_id: String,
    key_arn: String,
}

/// An item of `ListAliases`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct ListedAlias {
    alias_name: String,
    alias_arn: String,
    creation_date: i64,
    last_updated_date: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    target_key_id: Option<String>,
}

/// Maximum number of rotations per page of `ListKeyRotations`.
const ROTATIONS_PAGE_MAX: usize = 1000;

/// Maximum number of stored aliases per page of `ListAliases`.
const STORED_ALIASES_PAGE_MAX: usize = 1000;

/// Name of the only key policy, as in AWS.
const POLICY_NAME: &str = "default";

/// Where a page of aliases begins.
#[derive(Clone, Copy)]
enum PageStart<'a> {
    /// At the first stored alias whose name is not less than this one.
    StoredAlias(&'a str),
    /// At an implicit alias, and therefore after all stored aliases.
    ImplicitAlias,
}

impl<'a> PageStart<'a> {
    fn of(body: &'a AwsRequest) -> Self {
        let Some(marker) = body.marker.as_deref() else {
            // This is the first page. No name is less than the empty one.
            return Self::StoredAlias("");
        };

        match marker.strip_prefix(ALIAS_PREFIX) {
            Some(name) => Self::StoredAlias(name),
            None => Self::ImplicitAlias,
        }
    }
}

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

    let (key, purge_in_hours) = api.keys().describe_current_or_removed(permission).await?;
    let routes = api.routes.load_full();
    let scope = ArnScope::of(body.key_id.as_deref(), routes.aws_settings());
    let schedule = key.rotate_every_hours.filter(|every| *every > 0);

    Ok(json(&match call {
        AwsOperation::GetKeyRotationStatus => {
            let mut status = json!({
                "KeyId": scope.key(request.resource()),
                "KeyRotationEnabled": schedule.is_some(),
            });
            if let Some(days @ 1..) = schedule.map(|every| every / 24) {
                status["RotationPeriodInDays"] = days.into();
            }
            if schedule.is_some()
                && let Some(hours) = key.rotate_in_hours
            {
                status["NextRotationDate"] = date_after(hours).into();
            }
            status
        }
        AwsOperation::ListKeyRotations if purge_in_hours.is_some() => {
            return Err(KeyError::refused("the key is pending deletion").into());
        }
        AwsOperation::ListKeyRotations => return list_rotations(&key, body, scope),
        AwsOperation::ListAliasesOfKey => {
            return list_aliases_of_key(api, &key, body, scope).await;
        }
        AwsOperation::GetKeyPolicy => {
            json!({ "PolicyName": POLICY_NAME, "Policy": default_policy(scope).to_string() })
        }
        AwsOperation::ListKeyPolicies => {
            json!({ "PolicyNames": [POLICY_NAME], "Truncated": false })
        }
        AwsOperation::ListGrants => json!({ "Grants": [], "Truncated": false }),
        AwsOperation::ListResourceTags => {
            let tags = key
                .tags
                .iter()
                .map(|(name, value)| json!({ "TagKey": name, "TagValue": value }));
            json!({ "Tags": tags.collect::<Value>(), "Truncated": false })
        }
        _ => json!({ "KeyMetadata": metadata(&key, purge_in_hours, scope) }),
    }))
}

/// Handles `ListKeyRotations`. Each version after the first is a rotation, and the page marker is a
/// version number.
fn list_rotations(
    key: &KeyDescription,
    body: &AwsRequest,
    scope: ArnScope<'_>,
) -> Result<Reply, ApiError> {
    let invalid = |text: &'static str| ApiError::Unusable(text.into());
    if body
        .include_key_material
        .as_deref()
        .is_some_and(|material| material != "ROTATIONS_ONLY")
    {
        return Err(invalid("IncludeKeyMaterial must be ROTATIONS_ONLY"));
    }

    let limit = body.limit.unwrap_or(LIST_PAGE);
    if !(1..=ROTATIONS_PAGE_MAX).contains(&limit) {
        return Err(invalid("Limit must be from 1 to 1000"));
    }

    let marker: u32 = match body.marker.as_deref() {
        Some(text) => text
            .parse()
            .map_err(|_| KeyError::InvalidPattern(text.to_owned()))?,
        None => 0,
    };
    // Version 2 is the first rotation.
    let first = marker.max(2);

    // An added version is a removed key that has become part of this key, not a rotation.
    let mut versions = key
        .versions
        .iter()
        .filter(|version| version.version >= first && version.state != KeyState::Added);
    let rotations = versions
        .by_ref()
        .take(limit)
        .map(|version| {
            let date = Timestamp::parse_rfc3339(&version.created_at).map_or(0, |time| time.seconds);
            let mut rotation = json!({ "KeyId": scope.key(&key.name), "RotationDate": date });

            // A scheduled rotation has no creator. A purged version has neither a creator nor an
            // algorithm.
            let is_purged = version.algorithm.is_empty();
            if !is_purged {
                let is_scheduled = version.created_by.is_empty();
                let rotation_type = if is_scheduled {
                    "AUTOMATIC"
                } else {
                    "ON_DEMAND"
                };
                rotation["RotationType"] = rotation_type.into();
            }
            rotation
        })
        .collect::<Vec<_>>();

    Ok(page(
        "Rotations",
        &rotations,
        versions.next().map(|version| version.version.to_string()),
    ))
}

/// Handles `ListAliases` for one key, in the order and with the page markers of [`list_aliases`].
async fn list_aliases_of_key(
    api: &Api,
    key: &KeyDescription,
    body: &AwsRequest,
    scope: ArnScope<'_>,
) -> Result<Reply, ApiError> {
    let start = PageStart::of(body);

    // Pair each alias with the marker of a page that would begin with it.
    let stored = key
        .aliases
        .iter()
        .filter(|name| match start {
            PageStart::StoredAlias(first) => name.as_str() >= first,
            PageStart::ImplicitAlias => false,
        })
        .map(|name| {
            let marker = format!("{ALIAS_PREFIX}{name}");
            (marker, alias(api, name, Some(&key.name), scope))
        });

    let implicit = implicit_alias(api, &key.name, scope).await?;
    let mut aliases = stored.chain(implicit.map(|alias| (key.name.clone(), alias)));

    let limit = body.limit.map_or(usize::MAX, |limit| limit.max(1));
    let items = aliases
        .by_ref()
        .take(limit)
        .map(|(_, alias)| alias)
        .collect::<Vec<_>>();
    let next_marker = aliases.next().map(|(marker, _)| marker);
    Ok(page("Aliases", &items, next_marker))
}

/// Returns the time `hours` from now, in seconds since 1970.
fn date_after(hours: u64) -> i64 {
    Timestamp::now()
        .seconds
        .saturating_add_unsigned(hours.saturating_mul(3600))
}

/// Handles `ListKeys`.
pub(super) async fn list_keys(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: &AwsRequest,
) -> Result<Reply, ApiError> {
    let (names, next) = key_names(api, Permission::of(&request.common)?, page_size(body)).await?;
    let api = api.clone();
    listing_reply(names.len(), move || {
        let keys = names.into_iter().map(|name| ListedKey {
            key_arn: key_arn(&api, None, &name),
            key_id: name,
        });
        page("Keys", &Vec::from_iter(keys), next)
    })
    .await
}

/// Handles `ListAliases` for all keys. Lists the stored aliases, and then `alias/NAME` for each
/// key. The marker of the next page is a stored alias with its prefix, or a key name.
pub(super) async fn list_aliases(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: &AwsRequest,
) -> Result<Reply, ApiError> {
    let permission = Permission::<List>::of(&request.common)?;
    let routes = api.routes.load_full();
    let mut items = Vec::new();
    let scope = ArnScope::of(None, routes.aws_settings());

    if let PageStart::StoredAlias(start) = PageStart::of(body) {
        let limit = page_size(body).min(STORED_ALIASES_PAGE_MAX);
        // Request one alias more than fits, which becomes the marker of the next page.
        let stored = api
            .keys()
            .list_aliases(&permission, start, limit + 1)
            .await?;
        for (name, target) in stored {
            if items.len() == limit {
                let next_marker = format!("{ALIAS_PREFIX}{name}");
                return Ok(page("Aliases", &items, Some(next_marker)));
            }

            // Omit the target if it was removed and its name now belongs to a different key.
            let target_key_id = (!target.is_replaced).then_some(target.name.as_str());
            items.push(alias(api, &name, target_key_id, scope));
        }
    }

    // Fill the rest of the page with implicit aliases.
    let (names, next) = key_names(api, permission, page_size(body) - items.len()).await?;
    for name in names {
        items.extend(implicit_alias(api, &name, scope).await?);
        // The lookups never wait, so let the other requests of this thread run.
        tokio::task::consume_budget().await;
    }

    listing_reply(items.len(), move || page("Aliases", &items, next)).await
}

fn page_size(body: &AwsRequest) -> usize {
    body.limit.unwrap_or(LIST_PAGE).max(1)
}

/// Returns at most `limit` key names, and the name that follows them, if any.
///
/// The listing begins at the request's page marker, which [`AwsOperation::target`] has put into the
/// pattern that `permission` was granted for.
async fn key_names(
    api: &Api,
    permission: Permission<'_, List>,
    limit: usize,
) -> Result<(Vec<String>, Option<String>), ApiError> {
    let listing = api.keys().list_usable(permission, limit).await?;
    // The listing continues with the pattern `*~NAME`, which means all keys from `NAME` on.
    let next = listing.continue_at.strip_prefix("*~").map(str::to_owned);
    Ok((listing.names, next))
}

/// Returns one page of a listing, with `items` in `field`. `next` is the marker of the next page.
fn page<T: Serialize>(field: &str, items: &[T], next: Option<String>) -> Reply {
    #[derive(Serialize)]
    #[serde(rename_all = "PascalCase")]
    struct Page<'a, T> {
        #[serde(flatten)]
        items: BTreeMap<&'a str, &'a [T]>,
        truncated: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        next_marker: Option<String>,
    }

    json(&Page {
        items: BTreeMap::from([(field, items)]),
        truncated: next.is_some(),
        next_marker: next,
    })
}

/// Describes the alias `alias/NAME` that the key `name` has implicitly. Returns `None` if a stored
/// alias has that name, or if it has dots, which no alias of AWS KMS has.
async fn implicit_alias(
    api: &Api,
    name: &str,
    scope: ArnScope<'_>,
) -> Result<Option<ListedAlias>, ApiError> {
    if has_dots(name) {
        return Ok(None);
    }

    let stored = api.keys().find_alias(name, Freshness::Local).await?;
    Ok(stored
        .is_none()
        .then(|| alias(api, name, Some(name), scope)))
}

/// Describes the alias `name`. The field `TargetKeyId` is omitted if `target_key_id` is `None`.
///
/// The dates of an alias are not stored, so both are the creation time of its key. They are 0
/// unless this node's state has that time, because a listing must not read each key from a
/// keystore.
fn alias(api: &Api, name: &str, target_key_id: Option<&str>, scope: ArnScope<'_>) -> ListedAlias {
    let date = target_key_id
        .and_then(|key| api.cluster.as_ref()?.key_created_at(key))
        .map_or(0, |time| time.seconds);
    ListedAlias {
        alias_name: [ALIAS_PREFIX, name].concat(),
        alias_arn: scope.alias(name),
        creation_date: date,
        last_updated_date: date,
        target_key_id: target_key_id.map(str::to_owned),
    }
}

/// Returns a key policy that leaves all decisions to the policies of the identities, as this server
/// does.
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

/// Returns the `KeyMetadata` of a key. `purge_in_hours` is set if the key is removed.
pub(super) fn metadata(
    key: &KeyDescription,
    purge_in_hours: Option<u64>,
    scope: ArnScope<'_>,
) -> Value {
    let state = match (purge_in_hours, &key.state) {
        (Some(_), _) => "PendingDeletion",
        (None, KeyState::Disabled) => "Disabled",
        (None, _) => "Enabled",
    };

    let created_at = Timestamp::parse_rfc3339(&key.created_at);
    let mut metadata = json!({
        "AWSAccountId": scope.account,
        "KeyId": key.name,
        "Arn": scope.key(&key.name),
        "CreationDate": created_at.map_or(0, |time| time.seconds),
        "Enabled": state == "Enabled",
        "Description": key.description,
        "KeyState": state,
        "Origin": "AWS_KMS",
        "KeyManager": "CUSTOMER",
        "MultiRegion": false,
    });

    for (name, value) in purpose_fields(SigningKeyType::parse(&key.algorithm)) {
        metadata[name] = value;
    }
    if let Some(hours) = purge_in_hours {
        metadata["DeletionDate"] = date_after(hours).into();
    }

    metadata
}
