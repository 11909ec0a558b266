//! Reads the log of each server of a MinIO, and finds the servers whose log is unreadable or too
//! long to show their start.
//!
//! The goal is to find a message about a failed start. MinIO sends only the last
//! [`LOG_ENTRIES_MAX`] entries of a server, so a longer log may hide that message. A response can
//! also include the entries of other servers.
//!
//! Each read makes MinIO log one more duplicate of every later error, until it restarts. A complete
//! result is therefore kept in the user's cache directory, and is repeated until a server restarts.

use std::collections::{BTreeSet, HashSet};
use std::path::PathBuf;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use keswick_base::clock::Timestamp;
use keswick_base::os::{cache, files};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::time::timeout;

use crate::inspection::{InspectedStore, LOG_ENTRIES_MAX, LogView, Obstacle, SkippedCheck};

/// Number of logs that are read at a time. Concurrent reads add only one duplicate together.
const PARALLEL_LOGS: usize = 32;

/// Timeout for the log of one server of a distributed MinIO, whose address may not be reachable.
const SERVER_TIMEOUT: Duration = Duration::from_secs(20);

/// Uptime below which a server may not have logged the result of its start yet.
const START_SECONDS: u64 = 3;

/// What the logs of all servers have shown.
#[derive(Default)]
pub(crate) struct Logs {
    /// The message with which a server has logged a start without its settings, users or tiers.
    pub(crate) start_failure: Option<String>,
    /// Why the log is unreadable at the store's address, or why the servers are unknown.
    pub(crate) gap: Option<SkippedCheck>,
    /// URLs of the servers that have logged too much to show their start.
    pub(crate) full_servers: Vec<String>,
    /// URLs of the servers that have not sent their log, each with the reason.
    pub(crate) unread_servers: Vec<(String, SkippedCheck)>,
}

/// The complete result of an earlier run.
#[derive(Serialize, Deserialize)]
struct CachedLogs {
    /// Unix time at which the logs were requested.
    read_at: i64,
    start_failure: Option<String>,
    full_servers: Vec<String>,
}

/// Returns what the logs have shown since the latest start of a server. Reads them unless an
/// earlier run has.
pub(crate) async fn read(store: &InspectedStore) -> Logs {
    let (servers, uptime) = tokio::join!(store.servers(), store.shortest_uptime());
    let now = Timestamp::now().seconds;
    let cache_file = servers
        .as_ref()
        .ok()
        .filter(|_| uptime.is_some_and(|uptime| uptime >= START_SECONDS))
        .and_then(|servers| cache_file(store.url(), servers));

    // The time is negative if the clock was set back.
    let is_since_start = |cached: &CachedLogs| {
        u64::try_from(now - cached.read_at).is_ok_and(|age| Some(age) < uptime)
    };
    let cached = cache_file
        .as_ref()
        .and_then(|file| serde_json::from_slice(&std::fs::read(file).ok()?).ok());
    if let Some(cached) = cached.filter(is_since_start) {
        return Logs {
            start_failure: cached.start_failure,
            full_servers: cached.full_servers,
            ..Logs::default()
        };
    }

    let logs = read_all(store, servers).await;
    let cached = CachedLogs {
        read_at: now,
        start_failure: logs.start_failure.clone(),
        full_servers: logs.full_servers.clone(),
    };
    if logs.gap.is_none()
        && logs.unread_servers.is_empty()
        && let (Some(file), Ok(text)) = (cache_file, serde_json::to_string(&cached))
    {
        // Ignore the errors: without the file, the next run reads the logs again.
        let _ = std::fs::create_dir_all(file.with_file_name(""));
        let _ = files::replace_or_create(&file, &text);
    }
    logs
}

/// Returns the path of the [`CachedLogs`] for the store at `url` with these running `servers`.
fn cache_file(url: &str, servers: &[String]) -> Option<PathBuf> {
    let servers = servers.iter().collect::<BTreeSet<_>>();
    let digest = Sha256::digest(format!("{url} {servers:?}"));
    let name = u128::from_be_bytes(*digest.first_chunk()?);
    Some(cache::directory()?.join(format!("store-logs/{name:032x}")))
}

/// Reads the log at the store's address, and that of each of the `servers` of a distributed store.
async fn read_all(store: &InspectedStore, servers: Result<Vec<String>, SkippedCheck>) -> Logs {
    let is_single = matches!(servers.as_deref(), Ok([only]) if only == store.url());
    // The log of a single server is the one at the store's address, so don't read it twice. If the
    // servers are unknown, only that address is left to read.
    let server_urls: &[String] = match &servers {
        Ok(urls) if !is_single => urls,
        _ => &[],
    };
    let server_reads = stream::iter(server_urls)
        .map(|url| async move { (url.clone(), read_server(store, url).await) })
        .buffered(PARALLEL_LOGS);
    let (store_log, server_logs) = tokio::join!(store.log(), server_reads.collect::<Vec<_>>());

    let mut logs = Logs {
        gap: servers.err(),
        ..Logs::default()
    };
    let mut views = Vec::new();
    match store_log {
        Ok(view) if is_single => views.push((store.url().to_owned(), view)),
        // It is unknown which server has responded at the store's address, so this view can't show
        // whose log is full.
        Ok(view) => logs.start_failure = view.start_failure.map(str::to_owned),
        Err(gap) => logs.gap = Some(gap),
    }
    for (url, view) in server_logs {
        match view {
            Ok(view) => views.push((url, view)),
            Err(gap) => logs.unread_servers.push((url, gap)),
        }
    }

    let start_failure = views.iter().find_map(|(_, view)| view.start_failure);
    logs.start_failure = logs.start_failure.or(start_failure.map(str::to_owned));
    logs.full_servers = full_servers(&views);
    logs
}

async fn read_server(store: &InspectedStore, url: &str) -> Result<LogView, SkippedCheck> {
    let server = store.at_server(url)?;
    timeout(SERVER_TIMEOUT, server.log())
        .await
        .map_err(|_| SkippedCheck::new(Obstacle::Unreachable, "timed out"))?
}

/// Returns the servers whose log is full: those that have sent at least [`LOG_ENTRIES_MAX`] entries
/// of their own. An entry that several servers have sent doesn't count for any of them.
fn full_servers(views: &[(String, LogView)]) -> Vec<String> {
    // A view has only the hashes of its entries.
    let mut seen_entries = HashSet::<u64>::new();
    let mut shared_entries = HashSet::<u64>::new();
    for (_, view) in views {
        let distinct: HashSet<u64> = view.entries.iter().copied().collect();
        shared_entries.extend(distinct.intersection(&seen_entries).copied());
        seen_entries.extend(distinct);
    }

    let is_full = |view: &LogView| {
        let own_entries = view
            .entries
            .iter()
            .filter(|entry| !shared_entries.contains(*entry));
        own_entries.count() >= LOG_ENTRIES_MAX
    };
    views
        .iter()
        .filter(|(_, view)| is_full(view))
        .map(|(url, _)| url.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_with_a_full_log_of_its_own_is_named() {
        // Each log has the entries `0..entries`, so two servers share those of the shorter log.
        let view = |url: &str, entries| {
            let view = LogView {
                entries: (0..entries).collect(),
                start_failure: None,
            };
            (url.to_owned(), view)
        };

        assert!(full_servers(&[view("a", 999)]).is_empty());
        assert_eq!(full_servers(&[view("a", 1000)]), ["a"]);
        assert!(full_servers(&[view("a", 1800), view("b", 1800)]).is_empty());
        assert_eq!(full_servers(&[view("a", 900), view("b", 1900)]), ["b"]);
    }
}
