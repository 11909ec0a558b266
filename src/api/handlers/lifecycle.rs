//! Handlers of the key lifecycle routes under `/v1/key/`: schedule rotation, disable, enable,
//! remove, restore, purge, edit, and list removed keys.

use keswick_access::audit::Detail;
use keswick_base::name::is_valid_name;
use keswick_keys::{
    Deleted, Disable, Edit, Enable, ListDeleted, Permission, Purge, PurgePrecondition, Remove,
    Restore, RestoreHow, Schedule,
};
use keswick_state_machine::KeyEdit;
use keswick_wire::go_json::to_go_json;
use keswick_wire::key::{
    DeletedKeyDescription, DeletedKeyList, KeyEditRequest, KeyPurgeResponse,
    KeyVersionChangeRequest, RestorableVersion, RestoreOrPurgeRequest, RotationScheduleRequest,
};

use crate::context::Api;
use crate::message::error::ApiError;
use crate::message::incoming::Body;
use crate::message::reply::Reply;
use crate::request::routed_request::RoutedRequest;

/// Responds to a request for a key lifecycle operation.
pub(crate) async fn handle_operation(
    api: &Api,
    request: &RoutedRequest<'_>,
    operation: keswick_keys::Operation,
    body: Body,
) -> Result<Reply, ApiError> {
    let keys = api.keys();
    let request = &request.common;
    // Adds the version to the audit record, and passes it through.
    let record_version = |version: Option<u32>| {
        version.inspect(|number| request.add_detail("version", Detail::Text(number.to_string())))
    };

    match operation {
        keswick_keys::Operation::Schedule => {
            let permission = Permission::of(request)?;
            let every = parse_body::<RotationScheduleRequest>(body)?.every_hours;
            keys.change(permission, Schedule { every }).await?;
        }
        keswick_keys::Operation::Disable => {
            let permission = Permission::of(request)?;
            let version = record_version(parse_body::<KeyVersionChangeRequest>(body)?.version);
            keys.change(permission, Disable { version }).await?;
        }
        keswick_keys::Operation::Enable => {
            let permission = Permission::of(request)?;
            let version = record_version(parse_body::<KeyVersionChangeRequest>(body)?.version);
            keys.change(permission, Enable { version }).await?;
        }
        keswick_keys::Operation::Remove => {
            let permission = Permission::of(request)?;
            let version = record_version(parse_body::<KeyVersionChangeRequest>(body)?.version)
                .ok_or(ApiError::InvalidBody)?;
            keys.change(permission, Remove { version }).await?;
        }
        keswick_keys::Operation::Restore => {
            let permission = Permission::of(request)?;
            let body: RestoreOrPurgeRequest = parse_body(body)?;
            record_version(body.version);
            let restore = parse_restore(body)?;
            keys.change(permission, restore).await?;
        }
        keswick_keys::Operation::Purge => {
            let permission = Permission::of(request)?;
            let body: RestoreOrPurgeRequest = parse_body(body)?;
            record_version(body.version);

            let purge = Purge {
                deleted: parse_deleted_target(body.version, body.id.as_deref())?,
                check: if body.skip_member_check {
                    PurgePrecondition::Skipped
                } else {
                    PurgePrecondition::Required
                },
            };
            let pending = keys.change(permission, purge).await?.unwiped_nodes;
            return Ok(Reply::json(to_go_json(&KeyPurgeResponse { pending })));
        }
        keswick_keys::Operation::Edit => {
            let permission = Permission::of(request)?;
            let body: KeyEditRequest = parse_body(body)?;
            let edit = KeyEdit {
                description: body.description,
                removed_tags: body.remove_tags,
                tags: body.tags,
                is_protected: body.deletion_allowed.map(|is_allowed| !is_allowed),
                rotate_every: None,
            };
            keys.change(permission, Edit(edit)).await?;
        }
        // The only other lifecycle operation is `ListDeleted`.
        _ => return list(api, request).await,
    }

    Ok(Reply::empty())
}

async fn list(api: &Api, request: &keswick_access::Request<'_>) -> Result<Reply, ApiError> {
    let permission = Permission::<ListDeleted>::of(request)?;
    let listing = api.keys().list_deleted(permission).await?;

    let keys = listing
        .keys
        .into_iter()
        .map(|deleted| DeletedKeyDescription {
            name: deleted.name,
            id: format!("{:032x}", deleted.id),
            deleted_at: deleted.deleted_at.to_rfc3339(),
            purge_in_hours: deleted.hours,
            restorable_versions: deleted
                .restorable_versions
                .iter()
                .map(|&(version, purge_in_hours)| RestorableVersion {
                    version,
                    purge_in_hours,
                })
                .collect(),
        });

    Ok(Reply::json(to_go_json(&DeletedKeyList {
        keys: keys.collect(),
        keep_hours: listing.retention_hours,
        continue_at: listing.continue_at,
    })))
}

/// Parses a JSON body. An empty body is treated as `{}`.
pub(super) fn parse_body<T: serde::de::DeserializeOwned>(body: Body) -> Result<T, ApiError> {
    let body = body.complete()?;
    let body: &[u8] = if body.is_empty() { b"{}" } else { &body };
    serde_json::from_slice(body).map_err(|_| ApiError::InvalidBody)
}

/// Returns the removed key or version that a request names. `id` is the hexadecimal ID of a removed
/// key.
pub(super) fn parse_deleted_target(
    version: Option<u32>,
    id: Option<&str>,
) -> Result<Deleted, ApiError> {
    let id = id
        .map(|id| u128::from_str_radix(id, 16))
        .transpose()
        .map_err(|_| ApiError::InvalidBody)?;

    match (version, id) {
        (Some(version), None) => Ok(Deleted::Version(version)),
        (None, Some(id)) => Ok(Deleted::Key(id)),
        (Some(version), Some(id)) => Ok(Deleted::AddedVersion(id, version)),
        (None, None) => Err(ApiError::InvalidBody),
    }
}

fn parse_restore(request: RestoreOrPurgeRequest) -> Result<Restore, ApiError> {
    let deleted = parse_deleted_target(request.version, request.id.as_deref())?;
    let how = match (request.to, request.add, request.hmac) {
        (None, false, false) => RestoreHow::OriginalName,
        (None, true, gives_hmac) => RestoreHow::AddToKey { gives_hmac },
        (Some(to), false, false) if is_valid_name(&to) => RestoreHow::As(to),
        (Some(to), false, false) => return Err(keswick_keys::KeyError::InvalidName(to).into()),
        _ => return Err(ApiError::InvalidBody),
    };

    // A single version can only return to its own key.
    match (deleted, &how) {
        (
            Deleted::Version(_) | Deleted::AddedVersion(..),
            RestoreHow::As(_) | RestoreHow::AddToKey { .. },
        ) => Err(ApiError::InvalidBody),
        _ => Ok(Restore { deleted, how }),
    }
}
