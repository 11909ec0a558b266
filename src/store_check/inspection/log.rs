//! Reads the log of MinIO, which shows whether a server has failed to decrypt its settings when it
//! started. Also finds the servers of a distributed MinIO.
//!
//! A server's response merges its own latest entries with the entries of the other servers, and
//! doesn't say which server an entry is from. It silently omits every other server that has more
//! than [`LOG_ENTRIES_MAX`] entries. The caller therefore has to query each server.
//!
//! The error type [`SkippedCheck`] gives the reason why something could not be checked.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use http::{HeaderName, Method};
use keswick_base::limits::REMOTE_LISTING_BYTES_MAX;
use keswick_http_client::Request;
use keswick_providers::aws::s3::header;
use serde::Deserialize;

use super::{InspectedStore, SkippedCheck, StoreError};

/// Number of log entries that are requested from a server. MinIO blocks if it has to send more.
pub(crate) const LOG_ENTRIES_MAX: usize = 1000;

/// How long the log is read. MinIO sends its stored entries at once, and then a space twice a
/// second.
const LOG_READ_TIME: Duration = Duration::from_secs(2);

/// Maximum size of the log that is read.
const LOG_BYTES_MAX: usize = 16 << 20;

/// Prefixes of the messages that MinIO logs if it can't decrypt its configuration, or its users.
const START_FAILURES: [&str; 2] = ["Unable to initialize config", "Unable to initialize IAM"];

/// Prefix of the message that MinIO logs during its start if it can't decrypt its list of tiers.
pub(crate) const TIERS_FAILURE: &str = "failed to decrypt ciphertext";

/// Header of MinIO's health check with the number of drives that a write needs.
const WRITE_QUORUM: HeaderName = HeaderName::from_static("x-minio-write-quorum");

/// The log as one server has sent it.
#[derive(Debug)]
pub(crate) struct LogView {
    /// A hash of each entry.
    pub(crate) entries: Vec<u64>,
    /// The message with which a server has logged a start without its settings, users or tiers.
    pub(crate) start_failure: Option<&'static str>,
}

#[derive(Deserialize)]
struct InfoResponse {
    servers: Vec<ServerInfo>,
}

#[derive(Deserialize)]
struct ServerInfo {
    endpoint: String,
    #[serde(default)]
    state: String,
    #[serde(default)]
    scheme: String,
    /// Seconds since the server's start.
    #[serde(default)]
    uptime: u64,
}

impl InspectedStore {
    /// Returns the URLs of the running servers of a distributed MinIO, or the store's own URL if it
    /// has a single server.
    ///
    /// # Errors
    ///
    /// [`SkippedCheck`] if MinIO doesn't list its servers.
    pub(crate) async fn servers(&self) -> Result<Vec<String>, SkippedCheck> {
        // A write quorum of 1 means a single server. This check needs no permission. If it fails,
        // request the list of servers instead.
        let health = self.get("/minio/health/cluster".to_owned()).await;
        if health.is_ok_and(|health| header(&health, &WRITE_QUORUM) == Some("1")) {
            return Ok(vec![self.url().to_owned()]);
        }

        let servers = self.server_list().await?;
        if servers.len() == 1 {
            return Ok(vec![self.url().to_owned()]);
        }

        let running = servers.iter().filter(|server| server.state != "offline");
        let urls: Vec<_> = running.map(|server| self.url_of(server)).collect();
        if urls.is_empty() {
            return Err(SkippedCheck::malformed("names no running server"));
        }
        Ok(urls)
    }

    /// Returns the seconds since the latest start of a running server. Returns `None` if the store
    /// doesn't report that.
    pub(crate) async fn shortest_uptime(&self) -> Option<u64> {
        let servers = self.server_list().await.ok()?;
        let running = servers.iter().filter(|server| server.state != "offline");
        running.map(|server| server.uptime).min()
    }

    async fn server_list(&self) -> Result<Vec<ServerInfo>, SkippedCheck> {
        let request = Request::new(Method::GET, "/minio/admin/v3/info?metrics=false")
            .response_bytes_max(REMOTE_LISTING_BYTES_MAX);
        let response = self.send(&Method::GET, request).await?;
        if response.status != 200 {
            return Err(StoreError::refusal(&response, "list the servers"));
        }
        Ok(response.json::<InfoResponse>()?.servers)
    }

    fn url_of(&self, server: &ServerInfo) -> String {
        // The servers may use plain HTTP behind a proxy that terminates TLS. Plain HTTP is safe for
        // the signature of this client's requests, but would reveal its session token. With such a
        // token, keep the scheme of the configured endpoint.
        let scheme = match &*server.scheme {
            "https" => "https",
            "http" if !self.has_session_token => "http",
            _ => self.endpoint.scheme(),
        };
        format!("{scheme}://{}", server.endpoint)
    }

    /// Reads the log.
    ///
    /// Call this sparingly, because it has a side effect: each call makes MinIO log one more copy
    /// of every later error, until MinIO restarts.
    ///
    /// # Errors
    ///
    /// [`SkippedCheck`] if the log can't be read to its end.
    pub(crate) async fn log(&self) -> Result<LogView, SkippedCheck> {
        let path = format!("/minio/admin/v3/log?limit={LOG_ENTRIES_MAX}&logType=ALL&node=");
        let request = Request::new(Method::GET, path)
            .response_bytes_max(LOG_BYTES_MAX)
            .with_partial_read(LOG_READ_TIME);

        let response = self.send(&Method::GET, request).await?;
        if response.status != 200 {
            return Err(StoreError::refusal(&response, "read the log"));
        }

        log_view(&String::from_utf8_lossy(&response.body))
            .ok_or_else(|| SkippedCheck::malformed("is not a complete log"))
    }
}

/// Parses a log, which has one JSON object per line. Returns `None` if `text` is something else, or
/// if it ends early and shows no start failure so far.
fn log_view(text: &str) -> Option<LogView> {
    // Check only the start of each line, because the last line may be cut off.
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let is_log = lines.clone().all(|line| line.starts_with('{'));

    // MinIO sends a space whenever it has no entry to send. A line that starts with a space thus
    // shows that all stored entries have arrived.
    let has_caught_up = text.lines().any(|line| line.starts_with(' '));
    let start_failure = find_start_failure(text);
    let is_conclusive = has_caught_up || start_failure.is_some();
    if !is_log || !is_conclusive {
        return None;
    }

    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    Some(LogView {
        entries: lines.map(|line| hasher.hash_one(line)).collect(),
        start_failure,
    })
}

/// Returns the message in `log` that reports a failed decryption during a start, if there is one.
fn find_start_failure(log: &str) -> Option<&'static str> {
    let has_message = |text: &str, prefix: &str| text.contains(&format!("\"message\":\"{prefix}"));
    for prefix in START_FAILURES {
        if has_message(log, prefix) {
            return Some(prefix);
        }
    }

    // The read of an object can also fail with `TIERS_FAILURE`, so only entries of the start count.
    log.lines()
        .filter(|line| line.contains("\"name\":\"SYSTEM.bootstrap\""))
        .any(|line| has_message(line, TIERS_FAILURE))
        .then_some(TIERS_FAILURE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_decryption_counts_only_during_the_start() {
        let failure = |api: &str| {
            let error = r#""error":{"message":"failed to decrypt ciphertext (kms.Error)"}"#;
            let log = format!("{{\"api\":{{\"name\":\"{api}\"}},{error}}}\n ");
            log_view(&log).unwrap().start_failure
        };

        assert_eq!(failure("SYSTEM.bootstrap"), Some(TIERS_FAILURE));
        assert_eq!(failure("GetObject"), None);
    }

    #[test]
    fn a_log_counts_only_if_minio_has_reached_its_end() {
        let entries = |text| log_view(text).map(|view| view.entries.len());

        assert_eq!(entries("   "), Some(0));
        assert_eq!(entries("{}\n{}\n  {\"cut"), Some(3));
        for incomplete in ["", "{}\n{}\n", "{}\n{\"cut", "<html>\n <body>"] {
            assert_eq!(entries(incomplete), None, "{incomplete}");
        }
    }
}
