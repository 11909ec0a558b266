//! Handler of `/v1/log/search`. The search runs in a thread of low priority, and shares no lock
//! with the log's writer.
//!
//! The response is a stream of [`SearchPart`]s, one per line. The first part describes this server.
//! A part's `gaps` are the reasons why the result may be incomplete.

use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use keswick_access::audit::AuditLog;
use keswick_access::audit::search::search;
use keswick_base::clock::Timestamp;
use keswick_base::tasks::background;
use keswick_wire::audit_search::{AuditQuery, RecordPeriod, SearchPart, SearchedServer};
use keswick_wire::go_json::to_go_json;
use tokio::sync::{Semaphore, mpsc};

use super::log::STREAM_TYPE;
use super::reload::node_and_members;
use crate::context::Api;
use crate::message::error::ApiError;
use crate::message::incoming::Body;
use crate::message::reply::{Reply, ReplyBody, StreamBody};
use crate::request::routed_request::RoutedRequest;

/// Limits the number of searches that run at the same time.
static SEARCHES: Semaphore = Semaphore::const_new(2);

/// Time after which a search ends without its last part.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(15 * 60);

pub(crate) async fn search_log(
    api: &Api,
    request: &RoutedRequest<'_>,
    body: Body,
) -> Result<Reply, ApiError> {
    let query: AuditQuery =
        serde_json::from_slice(&body.complete()?).map_err(|_| ApiError::InvalidBody)?;
    let permit = SEARCHES.acquire().await.map_err(|_| ApiError::Overloaded)?;

    let log = api.audit.audit_log().cloned();
    let mut gaps = Vec::new();

    // Write this request's own record now, and wait for it. All earlier records are then in the
    // file too, where the search finds them. Don't wait for a log that is known to fail.
    let is_failing = log.as_ref().is_some_and(|log| log.facts().error.is_some());
    let is_log_current = !is_failing && request.common.succeeded_and_written().await.is_ok();
    if !is_log_current {
        gaps.push("the log is not writable, so the latest records may be missing".to_owned());
    }

    let now = Timestamp::now().seconds;
    if query.since.is_some_and(|since| since > now) {
        gaps.push("by its clock, the period has not begun; check both clocks".to_owned());
    }

    let server = describe_server(api);

    let (sender, mut parts) = mpsc::channel(2);
    let deadline = Instant::now() + SEARCH_TIMEOUT;
    // Returns `false` if the search must end, because the client has left or the time is over.
    let send = move |part: SearchPart| {
        // Poll for space in the channel. A blocking send has no timeout, so a client that stops
        // reading would keep the search thread and its permit forever.
        while sender.capacity() == 0 && !sender.is_closed() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(2));
        }

        let line = [to_go_json(&part).trim_ascii_end(), b"\n"].concat();
        Instant::now() < deadline && sender.try_send(Ok(line.into())).is_ok()
    };

    let work = move || {
        let _permit = permit;
        run_search(log.as_ref(), &query, server, gaps, send);
    };
    background::spawn("audit-search", work).map_err(|_| ApiError::Overloaded)?;

    let client = request.common.identity().clone();
    let lines = stream::poll_fn(move |context| parts.poll_recv(context))
        .take_until(api.guard().clone().until_denied(client, request.route.path))
        .take_until(api.draining.clone().wait_until_begun());
    Ok(Reply {
        content_type: Some(STREAM_TYPE),
        body: ReplyBody::Stream(StreamBody::new(lines)),
        ..Reply::empty()
    })
}

/// Describes this node and the members that it knows.
fn describe_server(api: &Api) -> SearchedServer {
    let mut server = SearchedServer {
        node: api.config.load().node.clone(),
        history: api
            .member_history
            .as_ref()
            .map(|history| (**history.load()).clone()),
        ..SearchedServer::default()
    };

    if let Some(cluster) = &api.cluster {
        let (_, view) = cluster.own_view();
        (server.node_id, server.members) = node_and_members(&view);
    }
    server
}

/// Sends a part with `server` and `gaps`, followed by the result of the search. Blocks.
fn run_search(
    log: Option<&AuditLog>,
    query: &AuditQuery,
    mut server: SearchedServer,
    mut gaps: Vec<String>,
    send: impl Fn(SearchPart) -> bool,
) {
    let Some(location) = log
        .filter(|log| !log.is_hung())
        .and_then(AuditLog::location)
    else {
        gaps.push(match log {
            Some(_) => "cannot read its audit log, because the folder is unavailable".to_owned(),
            None => "has no audit log; see 'Turn it on' in operate/audit.md".to_owned(),
        });
        send(SearchPart {
            server: Some(server),
            gaps,
            covered: Some(RecordPeriod::default()),
            ..SearchPart::default()
        });
        return;
    };

    server.log_id = format!("{:016x}", location.id);
    server.file = location.path.display().to_string();
    server.other_files = location
        .other_logs(query.since)
        .iter()
        .map(|log| log.display().to_string())
        .collect();

    let first_part = SearchPart {
        server: Some(server),
        gaps,
        ..SearchPart::default()
    };
    if send(first_part) {
        search(&location.path, query, send);
    }
}
