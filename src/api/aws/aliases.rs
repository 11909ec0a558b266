//! Resolves, creates, moves and deletes the aliases of keys.
//!
//! An alias is resolved before the request is authorized, so policies and audit records see the name of the key. Without a
//! stored alias, `alias/NAME` refers to the key `NAME`.

use std::borrow::Cow;

use super::arn::{ALIAS_PREFIX, alias_name, key_name};
use super::call::AwsOperation;
use crate::api::context::Api;
use crate::api::error::ApiError;
use crate::api::routed_request::RoutedRequest;
use crate::base::identity::Identity;
use crate::base::name::KeyName;
use crate::gateway::StoreCall;
use crate::keys::{AliasChange, ChangeAlias, KeyError, Operation, Permission};
use crate::keystore::{Freshness, StoreError};
use crate::machine::AliasTarget;
use crate::wire::aws_kms::AwsRequest;

/// Returns the name of the key that the key ID `id` refers to when `client` calls `call`.
pub(super) async fn resolve_for<'a>(
    api: &Api,
    client: &Identity,
    call: AwsOperation,
    id: &'a str,
) -> Result<Cow<'a, str>, KeyError> {
    if let (AwsOperation::DeleteAlias, Some(alias)) = (call, alias_name(id)) {
        return Ok(confirmed_target(api, alias).await?.name.into());
    }
    let operation = call.operation();
    let only_reads = matches!(
        operation,
        Operation::Encrypt | Operation::Decrypt | Operation::Generate | Operation::Describe
    );
    resolve(api, id, |name| {
        only_reads
            && api
                .authorizer
                .authorize(client, &operation.path_of(name))
                .is_ok()
    })
    .await
}

/// Returns the name of the key that the key ID `id` refers to.
///
/// This node may not know yet that an alias has moved. Its own result is therefore used only if the key exists and
/// `is_usable` accepts the name. Any other result fails the request, so the cluster must confirm it.
pub(super) async fn resolve<'a>(
    api: &Api,
    id: &'a str,
    is_usable: impl Fn(&str) -> bool,
) -> Result<Cow<'a, str>, KeyError> {
    let Some(alias) = alias_name(id) else {
        return Ok(key_name(id).into());
    };
    // Keystores without versions store no aliases either.
    if api.gateway.has_versions()
        && let Some(name) = local_target(api, alias, is_usable).await?
    {
        return Ok(name);
    }
    match confirmed_target(api, alias).await? {
        target if target.is_replaced => Err(not_found()),
        target => Ok(target.name.into()),
    }
}

/// Resolves `alias` in this node's state. Returns `None` unless it refers to an existing key that `is_usable` accepts.
async fn local_target<'a>(
    api: &Api,
    alias: &'a str,
    is_usable: impl Fn(&str) -> bool,
) -> Result<Option<Cow<'a, str>>, KeyError> {
    let keys = api.keys();
    let stored = keys.find_alias(alias, Freshness::Local).await?;
    let name = match &stored {
        Some(target) if target.is_replaced => return Ok(None),
        Some(target) => &target.name,
        None => alias,
    };
    let Some(name) = KeyName::parse(name).filter(|name| is_usable(name.as_str())) else {
        return Ok(None);
    };
    // Look up the alias again, because this node may have caught up with the leader to find the key.
    let is_valid =
        keys.exists(name).await? && keys.find_alias(alias, Freshness::Local).await? == stored;
    Ok(is_valid.then(|| stored.map_or(alias.into(), |target| target.name.into())))
}

/// Resolves `alias` in the latest state of the cluster.
async fn confirmed_target(api: &Api, alias: &str) -> Result<AliasTarget, KeyError> {
    let stored = api.keys().find_alias(alias, Freshness::Confirmed).await?;
    let by_name = || {
        KeyName::parse(alias).map(|_| AliasTarget {
            name: alias.to_owned(),
            is_replaced: false,
        })
    };
    stored.or_else(by_name).ok_or_else(not_found)
}

fn not_found() -> KeyError {
    KeyError::store(StoreCall::Get, StoreError::NotFound)
}

/// Handles `CreateAlias`, `UpdateAlias` and `DeleteAlias`.
pub(super) async fn change(
    api: &Api,
    request: &RoutedRequest<'_>,
    call: AwsOperation,
    body: &AwsRequest,
) -> Result<(), ApiError> {
    let alias = body
        .alias_name
        .as_deref()
        .and_then(|alias| alias.strip_prefix(ALIAS_PREFIX));
    let alias = alias.ok_or(KeyError::InvalidAttribute(
        "AliasName must begin with 'alias/'",
    ))?;
    let permission = Permission::of(&request.common)?;
    let change = match call {
        AwsOperation::CreateAlias => AliasChange::Create,
        AwsOperation::UpdateAlias => {
            AliasChange::MoveFrom(confirmed_target(api, alias).await?.name)
        }
        _ => AliasChange::Delete,
    };
    let alias = alias.to_owned();
    api.keys()
        .change(permission, ChangeAlias { alias, change })
        .await?;
    Ok(())
}
