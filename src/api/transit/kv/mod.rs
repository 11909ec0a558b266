//! The part of Vault's KV API, version 2, with which storage systems keep their own keys.
//!
//! If such a client believes that its key is missing, it writes a new one. All of them conclude
//! that from a 404, and NooBaa also from any error text with "not found" or "does not exist". Only
//! `SecretError::Absent` and a deleted or destroyed version may therefore get such a response.

pub(super) mod route;

use std::collections::BTreeSet;

use bytes::Bytes;
use keswick_access::audit::Detail;
use keswick_base::limits::{KEY_VERSIONS_MAX, SMALL_BODY_BYTES_MAX};
use keswick_base::secret::SecretString;
use keswick_base::secret_path::{InvalidSecretPath, is_valid_folder};
use keswick_cluster::{SecretError, SecretVersionChange};
use keswick_keys::on_blocking_pool;
use keswick_wire::transit::kv::{
    VersionMetadata, list_response, metadata_response, parse_version, parse_versions, parse_write,
    read_response, write_response,
};
use serde_json::json;

use self::route::KvOperation;
use super::login::require_known_identity;
use super::{data_reply, invalid_request, listing_limit, no_content};
use crate::context::Api;
use crate::handlers::key::secret_reply;
use crate::handlers::secrets::{secret_path, secrets};
use crate::message::error::ApiError;
use crate::message::incoming::{Body, decoded_parameter, parameter};
use crate::message::reply::Reply;
use crate::request::audited::run_audited;
use crate::request::routed_request::RoutedRequest;

/// Returns the maximum body size of `operation`, or 0 if it ignores its body.
pub(super) fn body_bytes_max(operation: KvOperation) -> usize {
    use KvOperation::{Delete, Destroy, Undelete, Write};

    match operation {
        Write | Delete | Undelete | Destroy => SMALL_BODY_BYTES_MAX,
        _ => 0,
    }
}

/// Serves an authorized request.
pub(super) async fn serve(
    api: &Api,
    request: &RoutedRequest<'_>,
    operation: KvOperation,
    body: Body,
) -> Result<Reply, ApiError> {
    match operation {
        KvOperation::Read => read(api, request).await,
        KvOperation::ReadMetadata => read_metadata(api, request).await,
        KvOperation::List => list(api, request).await,
        KvOperation::Write => Box::pin(write(api, request, body.complete()?)).await,
        KvOperation::Remove => Box::pin(remove(api, request)).await,
        KvOperation::DeleteHighest => {
            Box::pin(change_versions(
                api,
                request,
                None,
                SecretVersionChange::Delete,
            ))
            .await
        }
        KvOperation::Delete => {
            change_listed_versions(api, request, body, SecretVersionChange::Delete).await
        }
        KvOperation::Undelete => {
            change_listed_versions(api, request, body, SecretVersionChange::Undelete).await
        }
        KvOperation::Destroy => {
            change_listed_versions(api, request, body, SecretVersionChange::Destroy).await
        }
    }
}

/// Handles `MOUNT/config`. Percona's MySQL recognizes KV version 2 by this response, and Percona's
/// MongoDB checks the limit of versions before it writes a key.
pub(super) async fn config(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    require_known_identity(api, request).await?;

    let config = json!({
        // No version is ever dropped, but 0 would mean Vault's default of 10.
        "max_versions": KEY_VERSIONS_MAX,
        "cas_required": false,
        "delete_version_after": "0s",
    });
    Ok(data_reply(request, &config))
}

async fn read(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let path = secret_path(request)?;
    let requested = parameter(request.head.query, "version");
    let number = parse_version(&requested.into()).map_err(invalid_request)?;

    let (version, json) = secrets(api)?.read(&path, number).await?;
    if request.common.is_audited() {
        let number = Detail::Text(version.number.to_string());
        request.common.add_detail("version", number);
    }

    let json = json.as_ref().map(SecretString::expose);
    let id = &request.common.info.trace.request;
    Ok(Reply {
        status: if json.is_some() { 200 } else { 404 },
        ..secret_reply(read_response(id, &version, json))
    })
}

async fn read_metadata(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let versions = secrets(api)?.versions(&secret_path(request)?).await?;
    let id = &request.common.info.trace.request;
    Ok(Reply::json(metadata_response(id, &versions)))
}

async fn list(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let query = request.head.query;
    let after = decoded_parameter(query, "after")
        .unwrap_or_default()
        .into_owned();
    let limit = listing_limit(query).unwrap_or(usize::MAX);

    let path = request.resource().strip_suffix('/');
    let path = path.filter(|path| is_valid_folder(path));
    let folder = secrets(api)?.folder(path.ok_or(InvalidSecretPath)?).await?;

    // The size of the folder is unknown, so always leave the connection's thread.
    let id = request.common.info.trace.request;
    let write_page = move || {
        let mut entries = folder.entries_after(&after).take(limit).peekable();
        entries.peek()?;
        Some(list_response(&id, entries))
    };

    // As in OpenBao, the page after the last entry gets 404.
    let body = on_blocking_pool(write_page)
        .await?
        .ok_or(SecretError::Absent)?;
    Ok(Reply::json(body.map_err(invalid_request)?))
}

async fn write(api: &Api, request: &RoutedRequest<'_>, body: Bytes) -> Result<Reply, ApiError> {
    let path = secret_path(request)?;
    let secrets = secrets(api)?.clone();
    let message = format!("KV secret '{path}' written");

    let work = async move {
        let write = parse_write(&body).map_err(invalid_request)?;
        Ok::<_, ApiError>(secrets.write(&path, &write).await?)
    };
    let number = |version: &VersionMetadata| Some(version.number.to_string());
    let version = api
        .guard()
        .run_audited_with_version(&request.common, |_| message, number, work)
        .await?;

    let id = &request.common.info.trace.request;
    Ok(Reply::json(write_response(id, &version)))
}

/// Applies `change` to the versions that `body` lists.
async fn change_listed_versions(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
    change: SecretVersionChange,
) -> Result<Reply, ApiError> {
    let numbers = parse_versions(&body.complete()?).map_err(invalid_request)?;
    Box::pin(change_versions(api, request, Some(numbers), change)).await
}

/// Applies `change` to the versions with these `numbers`, or to the highest version for `None`.
async fn change_versions(
    api: &Api,
    request: &RoutedRequest<'_>,
    numbers: Option<BTreeSet<u32>>,
    change: SecretVersionChange,
) -> Result<Reply, ApiError> {
    let path = secret_path(request)?;
    let secrets = secrets(api)?.clone();
    let effect = match change {
        SecretVersionChange::Delete => "deleted",
        SecretVersionChange::Undelete => "undeleted",
        SecretVersionChange::Destroy => "destroyed",
    };
    request.common.add_detail("effect", Detail::text(effect));
    if let Some(numbers) = &numbers {
        let requested = Detail::List(numbers.iter().map(u32::to_string).collect());
        request.common.add_detail("requested_versions", requested);
    }

    let subject = format!("KV secret '{path}'");
    let message = move |changed: &Vec<u32>| format!("versions {changed:?} of {subject} {effect}");
    let version_list = |changed: &Vec<u32>| {
        let numbers = changed.iter().map(u32::to_string).collect::<Vec<_>>();
        (!numbers.is_empty()).then(|| numbers.join(","))
    };

    let work =
        async move { Ok::<_, ApiError>(secrets.change_versions(&path, numbers, change).await?) };
    api.guard()
        .run_audited_with_version(&request.common, message, version_list, work)
        .await?;
    Ok(no_content())
}

async fn remove(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let path = secret_path(request)?;
    let secrets = secrets(api)?.clone();
    request.common.add_detail("effect", Detail::text("removed"));

    let message = format!("KV secret '{path}' removed");
    let work = async move { Ok(secrets.remove(&path).await?) };
    run_audited(api, request, message, work).await?;
    Ok(no_content())
}
