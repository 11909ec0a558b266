//! Handlers of `/v1/cluster/snapshot` and `/v1/cluster/restore/`. They require a cluster and are
//! restricted to the admin.

use futures_util::stream;
use keswick_base::clock::Timestamp;
use keswick_cluster::{MergeReport, RestoreError, SnapshotStream};
use keswick_state_machine::RestoreId;
use keswick_wire::cluster::{
    MergeSummary, RestoreBeginResponse, RestoreSummary, SNAPSHOT_CONTENT_TYPE, SnapshotSummary,
    TruncatedKeyList,
};
use keswick_wire::go_json::to_go_json;

use crate::context::Api;
use crate::handlers::cluster::cluster;
use crate::message::error::ApiError;
use crate::message::incoming::Body;
use crate::message::reply::{Reply, ReplyBody, StreamAborted, StreamBody};
use crate::request::audited::{run_audited_with, run_recorded};
use crate::request::routed_request::RoutedRequest;

pub(crate) async fn save(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let backups = cluster(api)?.backups().clone();
    let begun = async move { Ok(backups.begin().await?) };
    let message = |_: &SnapshotStream| "cluster snapshot taken".to_owned();
    let backup = run_audited_with(api, request, message, begun).await?;
    Ok(snapshot_reply(backup))
}

/// Streams a snapshot file built from this node's local data, which may be stale. It includes all
/// changes up to the time in the `Last-Modified` header.
pub(crate) async fn save_local(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let backups = cluster(api)?.backups().clone();
    let begun = async move { Ok(backups.begin_from_local_state()?) };
    let message =
        |_: &(SnapshotStream, Option<Timestamp>)| "snapshot of this node alone taken".to_owned();
    let (backup, complete_until) = run_audited_with(api, request, message, begun).await?;

    let mut reply = snapshot_reply(backup);
    if let Some(time) = complete_until {
        reply.headers.push(("Last-Modified", time.to_http_date()));
    }
    Ok(reply)
}

fn snapshot_reply(backup: SnapshotStream) -> Reply {
    let pieces = stream::unfold(backup, |mut backup| async move {
        let piece = backup.next().await?;
        Some((piece.map_err(|_broken_off| StreamAborted), backup))
    });

    Reply {
        content_type: Some(SNAPSHOT_CONTENT_TYPE),
        body: ReplyBody::Stream(StreamBody::new(pieces)),
        ..Reply::empty()
    }
}

/// Describes a snapshot file, given its first bytes as the request body.
pub(crate) fn inspect(api: &Api, body: &Body) -> Result<Reply, ApiError> {
    let Body::Complete(head) = body else {
        return Err(ApiError::InvalidBody);
    };

    let backups = cluster(api)?.backups();
    let found = backups.inspect(head).map_err(RestoreError::Open)?;

    let count = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
    Ok(Reply::json(to_go_json(&SnapshotSummary {
        cluster_id: found.cluster_id.to_string(),
        root_key_id: found.root_key_id.to_string(),
        keys: count(found.counts.keys),
        policies: count(found.counts.policies),
        identities: count(found.counts.identities),
        keys_elsewhere: backups.uses_external_keystore(found.cluster_id),
        problem: backups
            .root_key_problem(found.root_key_id)
            .unwrap_or_default(),
    })))
}

pub(crate) async fn begin_restore(
    api: &Api,
    request: &RoutedRequest<'_>,
) -> Result<Reply, ApiError> {
    let restores = cluster(api)?.restores().clone();
    let begun = async move { Ok(restores.begin().await?) };
    let message = |id: &RestoreId| format!("snapshot upload '{}' started", to_text(*id));
    let id = run_audited_with(api, request, message, begun).await?;

    Ok(Reply::json(to_go_json(&RestoreBeginResponse {
        id: to_text(id),
    })))
}

pub(crate) async fn upload_chunk(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let Body::Complete(piece) = body else {
        return Err(ApiError::InvalidBody);
    };

    let (id, offset) = request
        .resource()
        .split_once('/')
        .ok_or(ApiError::UnknownRestore)?;
    let id = parse(id).ok_or(ApiError::UnknownRestore)?;
    let offset = parse_offset(offset).ok_or(ApiError::InvalidOffset)?;

    cluster(api)?
        .restores()
        .write_chunk(id, offset, piece)
        .await?;
    Ok(Reply::empty())
}

pub(crate) async fn commit_restore(
    api: &Api,
    request: &RoutedRequest<'_>,
) -> Result<Reply, ApiError> {
    let id = parse(request.resource()).ok_or(ApiError::UnknownRestore)?;
    let restores = cluster(api)?.restores().clone();

    let restored = async move {
        let counts = restores.commit(id).await.inspect_err(|error| {
            tracing::warn!(%error, "failed to restore the snapshot");
        })?;

        let count = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
        Ok(RestoreSummary {
            keys: count(counts.keys),
            policies: count(counts.policies),
            identities: count(counts.identities),
        })
    };

    let message = |restored: &RestoreSummary| {
        format!(
            "snapshot restored: {} keys, {} policies, {} identities",
            restored.keys, restored.policies, restored.identities
        )
    };

    let restored = run_audited_with(api, request, message, restored).await?;
    Ok(Reply::json(to_go_json(&restored)))
}

pub(crate) async fn begin_merge(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let restores = cluster(api)?.restores().clone();
    let begun = async move { Ok(restores.begin_merge().await?) };
    let id = run_recorded(api, request, begun).await?;
    Ok(Reply::json(to_go_json(&RestoreBeginResponse {
        id: to_text(id),
    })))
}

pub(crate) async fn compare_merge(
    api: &Api,
    request: &RoutedRequest<'_>,
) -> Result<Reply, ApiError> {
    let id = parse(request.resource()).ok_or(ApiError::UnknownRestore)?;
    let restores = cluster(api)?.restores().clone();
    let compared = async move { Ok(restores.compare(id).await?) };
    let merged = run_recorded(api, request, compared).await?;
    Ok(Reply::json(to_go_json(&summary_of(&merged))))
}

pub(crate) async fn commit_merge(
    api: &Api,
    request: &RoutedRequest<'_>,
) -> Result<Reply, ApiError> {
    let id = parse(request.resource()).ok_or(ApiError::UnknownRestore)?;
    let restores = cluster(api)?.restores().clone();
    let recorder = api.audit.own_changes().clone();

    let merged = async move {
        let summary = restores
            .merge(id, &recorder)
            .await
            .inspect_err(|error| tracing::warn!(%error, "failed to merge the snapshot"))?;
        Ok(summary)
    };

    let message =
        |merged: &MergeReport| format!("snapshot merged: {} keys added", merged.missing.len());
    let merged = run_audited_with(api, request, message, merged).await?;
    Ok(Reply::json(to_go_json(&summary_of(&merged))))
}

fn summary_of(merged: &MergeReport) -> MergeSummary {
    MergeSummary {
        missing: TruncatedKeyList::of(&merged.missing),
        deleted: TruncatedKeyList::of(&merged.deleted),
        conflicts: TruncatedKeyList::of(&merged.conflicts),
        same: merged.same as u64,
        lost: merged.has_lost_keys,
        needed: merged.may_be_needed,
        removed: TruncatedKeyList::of(&merged.removed),
        reasons: merged.reasons.iter().map(ToString::to_string).collect(),
    }
}

fn to_text(id: RestoreId) -> String {
    format!("{id:032x}")
}

/// Parses a restore ID. Accepts only the exact format that [`to_text`] writes.
fn parse(text: &str) -> Option<RestoreId> {
    let id = RestoreId::from_str_radix(text, 16).ok()?;
    (to_text(id) == text).then_some(id)
}

fn parse_offset(text: &str) -> Option<u64> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| text.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_offsets_must_be_in_canonical_form() {
        let id = to_text(7);
        assert_eq!(id.len(), 32);
        assert_eq!(parse(&id), Some(7));
        assert_eq!(parse(&to_text(u128::MAX)), Some(u128::MAX));
        for text in ["", "7", "+0000000000000000000000000000007", "x"] {
            assert_eq!(parse(text), None, "{text}");
        }
        assert_eq!(parse(&id.replace('7', "A")), None);
        assert_eq!(parse_offset("0"), Some(0));
        assert_eq!(parse_offset("524288"), Some(524_288));
        for text in ["", "+1", "-1", "1/2", "0x1", "18446744073709551616"] {
            assert_eq!(parse_offset(text), None, "{text}");
        }
    }
}
