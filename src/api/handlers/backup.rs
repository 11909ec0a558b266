//! Handlers of `/v1/cluster/backup/`, with which a job copies the scheduled snapshots of all
//! members.

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use keswick_cluster::setting_digest;
use keswick_wire::cluster::SNAPSHOT_CONTENT_TYPE;
use keswick_wire::go_json::to_go_json;
use tokio::sync::Semaphore;

use crate::context::Api;
use crate::handlers::cluster::cluster;
use crate::message::error::ApiError;
use crate::message::incoming::parameter;
use crate::message::path;
use crate::message::reply::{Reply, ReplyBody, StreamAborted, StreamBody};
use crate::request::audited::run_audited_with;
use crate::request::routed_request::RoutedRequest;

/// Limits the number of downloads, each of which holds a chunk in memory.
static DOWNLOADS: Semaphore = Semaphore::const_new(8);

/// Maximum length of the name of a member or a file.
const NAME_BYTES_MAX: usize = 255;

/// Lists the scheduled snapshots of all members, and records which copy the job holds.
pub(crate) async fn list(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let newer_than = parameter(request.head.query, "newer_than")
        .map(|text| text.parse().map_err(|_| invalid("newer_than")))
        .transpose()?;

    let cluster = cluster(api)?;
    let mut listing = cluster.backup_listing(newer_than).await;
    let config = api.config.load();
    let settings = config.shared.iter();
    listing.settings = settings
        .map(|(name, value)| (name.clone(), setting_digest(value)))
        .collect();

    let is_admin = api
        .authorizer
        .policies()
        .is_any_admin(request.common.identity());
    cluster.record_backup_job(&listing, parameter(request.head.query, "holds"), is_admin);
    Ok(Reply::json(to_go_json(&listing)))
}

/// Streams the snapshot file `name` of `member`, which the query names, one chunk at a time.
pub(crate) async fn fetch(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let text = |name| {
        parameter(request.head.query, name)
            .filter(|text| text.len() <= NAME_BYTES_MAX)
            .and_then(path::decode)
            .map(String::from)
            .ok_or_else(|| invalid(name))
    };
    let member = text("member")?;
    let name = text("name")?;
    let cluster = cluster(api)?.clone();
    let permit = DOWNLOADS.try_acquire().map_err(|_| ApiError::Overloaded)?;

    let message = format!("snapshot '{name}' of member '{member}' fetched");
    let read = move |offset| {
        let (cluster, member, name) = (cluster.clone(), member.clone(), name.clone());
        async move { cluster.read_backup_chunk(&member, &name, offset).await }
    };

    // Read the first chunk now, while a failure can still get its own status.
    let first_read = read(0);
    let work = Box::pin(async move { first_read.await.map_err(ApiError::SnapshotNotRead) });
    let first = run_audited_with(api, request, |_: &Bytes| message, work).await?;

    // The state of the stream is the offset of the next chunk. It also holds the permit, which is
    // thus released when the download ends.
    let rest = stream::try_unfold((first.len() as u64, permit), move |(offset, permit)| {
        let chunk_read = read(offset);
        async move {
            let chunk = chunk_read.await.map_err(|_| StreamAborted)?;
            // An empty chunk marks the end of the file.
            if chunk.is_empty() {
                return Ok(None);
            }

            let next_offset = offset + chunk.len() as u64;
            Ok(Some((chunk, (next_offset, permit))))
        }
    });
    Ok(Reply {
        content_type: Some(SNAPSHOT_CONTENT_TYPE),
        body: ReplyBody::Stream(StreamBody::new(stream::iter([Ok(first)]).chain(rest))),
        ..Reply::empty()
    })
}

fn invalid(name: &str) -> ApiError {
    ApiError::Unusable(format!("invalid query parameter '{name}'").into())
}
