//! Resolves, creates, moves and deletes the aliases of keys.
//!
//! An alias is resolved before the request is authorized, so policies and audit records see the
//! name of the key. Without a stored alias, `alias/NAME` refers to the key `NAME`.

use std::borrow::Cow;

use keswick_base::identity::Identity;
use keswick_keys::{AliasChange, ChangeAlias, KeyError, Operation, Permission};
use keswick_keystore::{Freshness, StoreError};
use keswick_wire::aws_kms::AwsRequest;

use super::arn::{ALIAS_PREFIX, alias_name, key_name};
use super::call::AwsOperation;
use crate::context::Api;
use crate::message::error::ApiError;
use crate::request::routed_request::RoutedRequest;

/// Returns the name of the key that the key ID `id` refers to when `client` calls `call`.
pub(super) async fn resolve_for<'a>(
    api: &Api,
    client: &Identity,
    call: AwsOperation,
    id: &'a str,
) -> Result<Cow<'a, str>, KeyError> {
    if call == AwsOperation::DeleteAlias
        && let Some(alias) = alias_name(id)
    {
        return Ok(api.keys().confirmed_alias_target(alias).await?.name.into());
    }

    let only_reads = matches!(
        call.key_operation(),
        Some(
            Operation::Encrypt
                | Operation::Decrypt
                | Operation::Generate
                | Operation::Describe
                | Operation::Sign
                | Operation::Verify
        )
    );

    // This node may not know yet that the alias has moved. Its own copy is good enough if the
    // request changes nothing, and the client may use the key that the copy names.
    let accepts_local_result = |name: &str| {
        only_reads
            && api
                .authorizer
                .authorize(client, &[call.policy_path(), name].concat())
                .is_ok()
    };
    resolve(api, id, accepts_local_result).await
}

/// Returns the name of the key that the key ID `id` refers to. An alias is first looked up in this
/// node's own copy, which may be outdated. If `is_usable` rejects the resulting key name, the alias
/// is looked up again with the cluster's confirmation.
pub(super) async fn resolve<'a>(
    api: &Api,
    id: &'a str,
    is_usable: impl Fn(&str) -> bool,
) -> Result<Cow<'a, str>, KeyError> {
    match alias_name(id) {
        Some(alias) => api.keys().resolve_alias(alias, is_usable).await,
        None => Ok(key_name(id).into()),
    }
}

/// Returns whether the key ID `id` may decrypt a ciphertext of `key`.
pub(super) async fn may_decrypt(api: &Api, id: &str, key: &str) -> Result<bool, KeyError> {
    // An edge server forwards requests to a central server. If it can't resolve `alias/NAME` there,
    // it encrypts with the key `NAME`. That data must stay readable once the alias can be resolved.
    let is_edge_server = api.gateway.central().is_some();
    if is_edge_server && alias_name(id) == Some(key) {
        return Ok(true);
    }

    let resolved = resolve(api, id, |name| name == key).await?;
    Ok(resolved == key)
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
        .and_then(|alias| alias.strip_prefix(ALIAS_PREFIX))
        .ok_or(KeyError::InvalidAttribute(
            "AliasName must begin with 'alias/'",
        ))?;

    let permission = Permission::of(&request.common)?;
    let change = match call {
        AwsOperation::CreateAlias => AliasChange::Create,
        AwsOperation::UpdateAlias => match api.keys().confirmed_alias_target(alias).await {
            Err(error) if error.is_not_found() => {
                return Err(ApiError::AliasNotFound(alias.to_owned()));
            }
            Err(error) => return Err(error.into()),
            Ok(target) => AliasChange::MoveFrom(target.name),
        },
        _ => AliasChange::Delete,
    };

    let request = ChangeAlias {
        alias: alias.to_owned(),
        change,
    };
    match api.keys().change(permission, request).await {
        Err(KeyError::Store(_, error)) if matches!(*error, StoreError::Exists) => {
            Err(ApiError::AliasExists(alias.to_owned()))
        }
        Err(error) if error.is_not_found() && call != AwsOperation::CreateAlias => {
            // The error doesn't say whether the alias or the key is missing.
            match api.keys().find_alias(alias, Freshness::Confirmed).await? {
                Some(_) => Err(error.into()),
                None => Err(ApiError::AliasNotFound(alias.to_owned())),
            }
        }
        Err(error) => Err(error.into()),
        Ok(_) => Ok(()),
    }
}
