//! Reads the log of each server of a MinIO, and finds the servers whose log is unreadable or too
//! long to show their start.
//!
//! The goal is to find a message about a failed start. MinIO sends only the last
//! [`LOG_ENTRIES_MAX`] entries of a server, so a longer log may hide that message. A response can
//! also include the entries of other servers.
//!
//! A [`Gap`] is the reason why something could not be checked.

use std::collections::HashSet;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use keswick_providers::aws::inspection::{Gap, InspectedStore, LOG_ENTRIES_MAX, LogView, Obstacle};
use tokio::time::timeout;

/// Number of logs that are read at a time. Each read makes MinIO log one more duplicate of every
/// later error, until it restarts. Concurrent reads add only one duplicate together, so read many
/// logs at once.
const PARALLEL_LOGS: usize = 32;

/// Timeout for the log of one server of a distributed MinIO, whose address may not be reachable.
const SERVER_TIMEOUT: Duration = Duration::from_secs(20);

/// What the logs of all servers have shown.
#[derive(Default)]
pub(super) struct Logs {
    /// The message with which a server has logged a start without its settings, users or tiers.
    pub(super) start_failure: Option<&'static str>,
    /// Why the log is unreadable at the store's address, or why the servers are unknown.
    pub(super) gap: Option<Gap>,
    /// URLs of the servers that have logged too much to show their start.
    pub(super) full_servers: Vec<String>,
    /// URLs of the servers that have not sent their log, each with the reason.
    pub(super) unread_servers: Vec<(String, Gap)>,
}

/// Reads the log at the store's address, and that of each server of a distributed store.
pub(super) async fn read(store: &InspectedStore) -> Logs {
    let servers = store.servers().await;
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
        Ok(view) => logs.start_failure = view.start_failure,
        Err(gap) => logs.gap = Some(gap),
    }
    for (url, view) in server_logs {
        match view {
            Ok(view) => views.push((url, view)),
            Err(gap) => logs.unread_servers.push((url, gap)),
        }
    }

    let start_failure = views.iter().find_map(|(_, view)| view.start_failure);
    logs.start_failure = logs.start_failure.or(start_failure);
    logs.full_servers = full_servers(&views);
    logs
}

async fn read_server(store: &InspectedStore, url: &str) -> Result<LogView, Gap> {
    let server = store.at_server(url)?;
    timeout(SERVER_TIMEOUT, server.log())
        .await
        .map_err(|_| Gap::new(Obstacle::Unreachable, "timed out"))?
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
