//! Starts the searches of local logs and of servers, and receives their results.
//!
//! A result arrives as a stream of parts. A failure doesn't end the command, but becomes a gap
//! (`keswick_access::audit::search::continuity`) of that log.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{self, LocalBoxStream, StreamExt as _};
use keswick_access::audit::search::{logs_at, search};
use keswick_base::os::os_error;
use keswick_client::{Client, ClientError};
use keswick_wire::audit_search::{
    ActivityCount, AuditQuery, RecordPeriod, SearchPart, SearchedServer,
};
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Time for which a server may send nothing. A running search sends a part every second.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// One log, and what is known of its result.
#[derive(Default)]
pub(super) struct SearchedLog {
    /// Path of the file, or name or address of the server.
    pub(super) name: String,
    /// The remaining parts, or `None` after the last one.
    parts: Option<LocalBoxStream<'static, Result<SearchPart, String>>>,
    /// The server that has searched the log. Its fields are empty for a local file.
    pub(super) server: SearchedServer,
    /// ID of the log's hash chain, which a copy of the log shares.
    pub(super) chain: String,
    /// Names of the cluster members whose removal the log records.
    pub(super) removed_members: Vec<String>,
    /// Matching records that were received, but not printed yet.
    pub(super) records: VecDeque<String>,
    /// Reasons why matching requests may be missing. They make the command fail.
    pub(super) gaps: Vec<String>,
    /// Index in `gaps` of the gap that deleted older files have left, if there is one.
    pub(super) retention_gap: Option<usize>,
    /// Remarks that are printed, but don't make the command fail.
    pub(super) notes: Vec<String>,
    /// Period from the first to the last record of the whole log.
    pub(super) covered: RecordPeriod,
}

impl SearchedLog {
    /// Returns an entry for a log that can't be searched, for the reason `gap`.
    pub(super) fn missing(name: &str, gap: &str) -> Self {
        Self {
            name: name.to_owned(),
            gaps: vec![gap.to_owned()],
            ..Self::default()
        }
    }

    /// Receives the next part, and returns its counts of matches. Stores the rest of the part, such
    /// as records, gaps and notes, in `self`. Returns `None` after the last part, or after a
    /// failure, which it adds to `gaps`.
    pub(super) async fn receive(&mut self) -> Option<Vec<ActivityCount>> {
        let mut parts = self.parts.take()?;
        let part = match parts.next().await {
            Some(Ok(part)) => part,
            Some(Err(gap)) => {
                self.gaps.push(gap);
                return None;
            }
            None => {
                // The stream is dropped after its last part, so an end here is premature.
                let gap = "the search has reached its time limit, or the server has stopped";
                self.gaps.push(gap.to_owned());
                return None;
            }
        };

        if let Some(index) = part.retention_gap() {
            self.retention_gap = Some(self.gaps.len() + index);
        }
        if let Some(server) = part.server {
            self.server = server;
        }
        self.records.extend(part.records);
        self.gaps.extend(part.gaps);
        self.chain = part.chain;
        self.removed_members.extend(part.removed_members);
        self.notes.extend(part.notes);

        // Only the last part has the covered period. After any other part, put the stream back for
        // the next call.
        match part.covered {
            Some(covered) => self.covered = covered,
            None => self.parts = Some(parts),
        }
        Some(part.counts)
    }

    /// Receives the next part, and appends its records to `records`. Returns `false` if the log has
    /// no more parts.
    pub(super) async fn receive_records(&mut self) -> bool {
        self.receive().await.is_some()
    }
}

/// Starts a thread that searches each log at `paths`. A path without a readable log yields an entry
/// with a gap.
pub(super) fn search_files(paths: &[PathBuf], query: &AuditQuery) -> Vec<SearchedLog> {
    let mut logs = Vec::new();
    let mut files = BTreeSet::new();
    for path in paths {
        let name = path.to_string_lossy();
        match path.canonicalize().and_then(|path| logs_at(&path)) {
            Ok(found) if found.is_empty() => logs.push(SearchedLog::missing(
                &name,
                "has no audit log; subdirectories are not searched",
            )),
            Ok(found) => files.extend(found),
            Err(error) => logs.push(SearchedLog::missing(&name, &os_error::reason(&error))),
        }
    }

    for file in files {
        let name = file.display().to_string();
        let query = query.clone();
        let (sender, mut parts) = mpsc::channel(2);
        std::thread::spawn(move || {
            search(&file, &query, |part| sender.blocking_send(Ok(part)).is_ok());
        });

        let parts = Some(stream::poll_fn(move |context| parts.poll_recv(context)).boxed_local());
        logs.push(SearchedLog {
            name,
            parts,
            ..SearchedLog::default()
        });
    }

    logs
}

/// Starts a search at each of the client's `endpoints`. Also adds an entry with a gap for each log
/// that the servers know of, but that is not searched.
pub(super) async fn search_servers(
    client: &Client,
    endpoints: &[String],
    query: &AuditQuery,
) -> Vec<SearchedLog> {
    let mut logs = join_all(
        endpoints
            .iter()
            .enumerate()
            .map(|(index, endpoint)| search_server(client, index, endpoint, query)),
    )
    .await;

    // Several addresses may lead to one server. Keep only the first search of each log. An entry
    // without a log ID, such as that of a failed search, can't be compared, and is always kept.
    let mut ids = BTreeSet::new();
    logs.retain(|log| log.server.log_id.is_empty() || ids.insert(log.server.log_id.clone()));

    let servers = logs
        .iter()
        .map(|log| log.server.clone())
        .collect::<Vec<_>>();
    let mut members = servers
        .iter()
        .flat_map(|server| &server.members)
        .collect::<BTreeMap<_, _>>();
    // A server with a node name is part of a cluster, so it should have reported members.
    if members.is_empty()
        && let Some(log) = logs.iter_mut().find(|log| !log.server.node.is_empty())
    {
        log.gaps.push(
            "does not know the members of its cluster yet, so their logs may be missing".to_owned(),
        );
    }

    // Add a gap for each member that has not responded. A node that is starting reports no ID yet,
    // so it is recognized by its name.
    members.retain(|id, name| {
        let is_this_member = |server: &SearchedServer| {
            server.node_id == **id || (server.node_id.is_empty() && server.node == **name)
        };
        !servers.iter().any(is_this_member)
    });
    for name in members.into_values().collect::<BTreeSet<_>>() {
        logs.push(SearchedLog::missing(
            name,
            "no result came from this member; if it runs, include its own address in --server",
        ));
    }

    // Add a gap for each log that a server has found beside its own, and that no server searches.
    let other_files = servers
        .iter()
        .flat_map(|server| &server.other_files)
        .collect::<BTreeSet<_>>();
    for file in other_files {
        if servers.iter().all(|server| server.file != *file) {
            logs.push(SearchedLog::missing(
                file,
                "none of these servers writes this log; search its directory",
            ));
        }
    }

    logs
}

/// Starts the search at `endpoint`, which has the position `index` among the endpoints of `client`.
async fn search_server(
    client: &Client,
    index: usize,
    endpoint: &str,
    query: &AuditQuery,
) -> SearchedLog {
    let parts = match await_response(client.search_audit_log(index, query)).await {
        Ok(parts) => parts,
        Err(gap) => return SearchedLog::missing(endpoint, &gap),
    };

    let parts = stream::unfold(parts, async |mut parts| {
        let response = await_response(async { parts.next().await.transpose() }).await;
        match response {
            Ok(Some(part)) => Some((Ok(part), parts)),
            // The server has closed the stream.
            Ok(None) => None,
            // The server has failed or timed out.
            Err(gap) => Some((Err(gap), parts)),
        }
    });
    let mut log = SearchedLog {
        name: endpoint.to_owned(),
        parts: Some(parts.boxed_local()),
        ..SearchedLog::default()
    };

    // Receive the first part, which describes the server. It has no counts that could get lost.
    log.receive().await;
    if !log.server.node.is_empty() {
        log.name.clone_from(&log.server.node);
    }
    log
}

/// Waits for a server, and describes its failure as a gap.
async fn await_response<T>(
    response: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, String> {
    let response = timeout(SILENCE_MAX, response)
        .await
        .map_err(|_| format!("no response within {SILENCE_MAX:?}"))?;
    response.map_err(|error| match error {
        ClientError::Api { status: 404, .. } => {
            "runs a release without a search; search its directory".to_owned()
        }
        ClientError::Api { status: 400, .. } => {
            "runs a release without repeated filters; search for one value at a time".to_owned()
        }
        ClientError::Api { status: 403, .. } => {
            "only admins and auditors may search; load 'admin.env'".to_owned()
        }
        ClientError::Connection { cause, .. } => format!("is unreachable: {cause}"),
        error => error.to_string(),
    })
}
