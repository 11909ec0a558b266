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
    let work = async move { Ok(backups.begin().await?) };
    let message = |_: &SnapshotStream| "cluster snapshot taken".to_owned();
    let backup = run_audited_with(api, request, message, work).await?;
    Ok(snapshot_reply(backup))
}

/// Streams a snapshot file built from this node's local data, which may be stale. It includes all
/// changes up to the time in the `Last-Modified` header.
pub(crate) async fn save_local(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let backups = cluster(api)?.backups().clone();
    let work = async move { Ok(backups.begin_from_local_state()?) };
    let message =
        |_: &(SnapshotStream, Option<Timestamp>)| "snapshot of this node alone taken".to_owned();
    let (backup, complete_until) = run_audited_with(api, request, message, work).await?;

    let mut reply = snapshot_reply(backup);
    if let Some(time) = complete_until {
        reply.headers.push(("Last-Modified", time.to_http_date()));
    }
    Ok(reply)
}

fn snapshot_reply(backup: SnapshotStream) -> Reply {
    let chunks = stream::unfold(backup, |mut backup| async move {
        let chunk = backup.next().await?;
        Some((chunk.map_err(|_| StreamAborted), backup))
    });

    Reply {
        content_type: Some(SNAPSHOT_CONTENT_TYPE),
        body: ReplyBody::Stream(StreamBody::new(chunks)),
        ..Reply::empty()
    }
}

/// Describes a snapshot file, given its first bytes as the request body.
pub(crate) fn inspect(api: &Api, body: &Body) -> Result<Reply, ApiError> {
    let Body::Complete(head) = body else {
        return Err(ApiError::InvalidBody);
    };

    let backups = cluster(api)?.backups();
    let header = backups.inspect(head).map_err(RestoreError::Open)?;

    let count = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
    Ok(Reply::json(to_go_json(&SnapshotSummary {
        cluster_id: header.cluster_id.to_string(),
        root_key_id: header.root_key_id.to_string(),
        keys: count(header.counts.keys),
        policies: count(header.counts.policies),
        identities: count(header.counts.identities),
        keys_elsewhere: backups.uses_external_keystore(header.cluster_id),
        problem: backups
            .root_key_problem(header.root_key_id)
            .unwrap_or_default(),
    })))
}

pub(crate) async fn begin_restore(
    api: &Api,
    request: &RoutedRequest<'_>,
) -> Result<Reply, ApiError> {
    let restores = cluster(api)?.restores().clone();
    let work = async move { Ok(restores.begin().await?) };
    let message = |id: &RestoreId| format!("snapshot upload '{}' started", format_id(*id));
    let id = run_audited_with(api, request, message, work).await?;

    Ok(Reply::json(to_go_json(&RestoreBeginResponse {
        id: format_id(id),
    })))
}

pub(crate) async fn upload_chunk(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let Body::Complete(chunk) = body else {
        return Err(ApiError::InvalidBody);
    };

    let (id, offset) = request
        .resource()
        .split_once('/')
        .ok_or(ApiError::UnknownRestore)?;
    let id = parse_id(id).ok_or(ApiError::UnknownRestore)?;
    let offset = parse_offset(offset).ok_or(ApiError::InvalidOffset)?;

    cluster(api)?
        .restores()
        .write_chunk(id, offset, chunk)
        .await?;
    Ok(Reply::empty())
}

pub(crate) async fn commit_restore(
    api: &Api,
    request: &RoutedRequest<'_>,
) -> Result<Reply, ApiError> {
    let id = parse_id(request.resource()).ok_or(ApiError::UnknownRestore)?;
    let restores = cluster(api)?.restores().clone();

    let work = async move {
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

    let message = |summary: &RestoreSummary| {
        format!(
            "snapshot restored: {} keys, {} policies, {} identities",
            summary.keys, summary.policies, summary.identities
        )
    };

    let summary = run_audited_with(api, request, message, work).await?;
    Ok(Reply::json(to_go_json(&summary)))
}

pub(crate) async fn begin_merge(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let restores = cluster(api)?.restores().clone();
    let work = async move { Ok(restores.begin_merge().await?) };
    let id = run_recorded(api, request, work).await?;
    Ok(Reply::json(to_go_json(&RestoreBeginResponse {
        id: format_id(id),
    })))
}

pub(crate) async fn compare_merge(
    api: &Api,
    request: &RoutedRequest<'_>,
) -> Result<Reply, ApiError> {
    let id = parse_id(request.resource()).ok_or(ApiError::UnknownRestore)?;
    let restores = cluster(api)?.restores().clone();
    let work = async move { Ok(restores.compare(id).await?) };
    let report = run_recorded(api, request, work).await?;
    Ok(Reply::json(to_go_json(&summary_of(&report))))
}

pub(crate) async fn commit_merge(
    api: &Api,
    request: &RoutedRequest<'_>,
) -> Result<Reply, ApiError> {
    let id = parse_id(request.resource()).ok_or(ApiError::UnknownRestore)?;
    let restores = cluster(api)?.restores().clone();
    let recorder = api.audit.own_changes().clone();

    let work = async move {
        let report = restores
            .merge(id, &recorder)
            .await
            .inspect_err(|error| tracing::warn!(%error, "failed to merge the snapshot"))?;
        Ok(report)
    };

    let message =
        |report: &MergeReport| format!("snapshot merged: {} keys added", report.missing.len());
    let report = run_audited_with(api, request, message, work).await?;
    Ok(Reply::json(to_go_json(&summary_of(&report))))
}

fn summary_of(report: &MergeReport) -> MergeSummary {
    MergeSummary {
        missing: TruncatedKeyList::of(&report.missing),
        deleted: TruncatedKeyList::of(&report.deleted),
        conflicts: TruncatedKeyList::of(&report.conflicts),
        same: report.same as u64,
        removed: TruncatedKeyList::of(&report.removed),
        reasons: report.reasons.iter().map(ToString::to_string).collect(),
    }
}

fn format_id(id: RestoreId) -> String {
    format!("{id:032x}")
}

/// Parses a restore ID. Accepts only the exact format that [`format_id`] writes.
fn parse_id(text: &str) -> Option<RestoreId> {
    let id = RestoreId::from_str_radix(text, 16).ok()?;
    (format_id(id) == text).then_some(id)
}

fn parse_offset(text: &str) -> Option<u64> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if is_number { text.parse().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_offsets_must_be_in_canonical_form() {
        let id = format_id(7);
        assert_eq!(id.len(), 32);
        assert_eq!(parse_id(&id), Some(7));
        assert_eq!(parse_id(&format_id(u128::MAX)), Some(u128::MAX));
        for text in ["", "7", "+0000000000000000000000000000007", "x"] {
            assert_eq!(parse_id(text), None, "{text}");
        }
        assert_eq!(parse_id(&id.replace('7', "A")), None);
        assert_eq!(parse_offset("0"), Some(0));
        assert_eq!(parse_offset("524288"), Some(524_288));
        for text in ["", "+1", "-1", "1/2", "0x1", "18446744073709551616"] {
            assert_eq!(parse_offset(text), None, "{text}");
        }
    }
}
