//! Checks periodically that a running node could open its root keys at a restart, with the root key
//! file as it is now.
//!
//! Two checks run side by side. One rereads the file, to find root keys that the cluster uses but
//! the file lacks. The other tests the unseal services, which must decrypt a
//! [wrapped](keswick_crypto::at_rest::WrappedRootKey) root key at each start.
//!
//! A [`KeyProtection`] describes one line of the root key file: the ID of a root key, and the ways
//! to open it. A key can have several lines.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use keswick_base::limits::ROOT_KEY_CHECK_INTERVAL;
use keswick_base::os::system;
use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_cluster::{KeyShareCollector, RecordSealer, RootKeyAvailability};
use keswick_config::{ConfigError, KeySource};
use keswick_crypto::at_rest::RootKeyId;
use keswick_raft::RaftHandle;
use keswick_wire::diagnosis::WRAP_OR_REMOVE_SERVICE;
use tokio::time::{Instant, sleep};

use super::protection::KeyProtection;
use super::root_key_file::read_protections;
use super::unseal::UnsealServices;
use crate::error::NodeError;

/// How often a running node test-unwraps its root keys, to check that it could restart.
const UNSEAL_TEST_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// Delay before the next test-unwrap after one has failed.
const UNSEAL_TEST_INTERVAL_AFTER_FAILURE: Duration = Duration::from_secs(60);

/// Where a running node would get its root keys from at a restart.
pub(crate) struct RootKeySource {
    /// File with the root keys. `None` if they are in the configuration itself.
    pub(super) file: Option<PathBuf>,
    /// The lines that were read at the start or at the last reload.
    pub(super) lines: Vec<KeyProtection>,
    pub(super) services: UnsealServices,
}

/// The result of reading the root key file.
struct FileReading<'a> {
    path: &'a Path,
    /// The lines of the file, or the reason why it is unreadable or invalid.
    lines: Result<Vec<KeyProtection>, String>,
}

impl RootKeySource {
    /// Reads the root key file again. Returns `None` if none is configured, if it is a pipe, whose
    /// read could block forever, or if the runtime shuts down.
    async fn read_file(&self) -> Option<FileReading<'_>> {
        let path = self.file.as_deref()?;
        let source = KeySource::root_keys_from_file(path);
        let is_pipe = |path: &Path| {
            path.metadata()
                .is_ok_and(|file| system::is_named_pipe(&file))
        };
        let read_unless_pipe = move || {
            if source.file().is_some_and(is_pipe) {
                return None;
            }
            Some(read_protections(&source))
        };
        let Ok(Some(result)) = task::spawn_blocking(read_unless_pipe).await else {
            return None;
        };

        // Remove the path from the message, because the caller gets it separately.
        let lines = result.map_err(|error| match error {
            NodeError::Config(ConfigError::Cluster { problem, .. }) => {
                let prefix = format!("{}: ", path.display());
                problem.trim_prefix(&prefix).to_owned()
            }
            error => error.to_string(),
        });
        Some(FileReading { path, lines })
    }
}

/// What the last test of the unseal services has covered, and when to repeat it.
struct LastTest {
    source: Arc<RootKeySource>,
    lines: Vec<KeyProtection>,
    repeat_at: Instant,
}

/// The periodic checks of a node's root keys.
pub(crate) struct RootKeyMonitor {
    pub(crate) raft: RaftHandle,
    pub(crate) source: Published<RootKeySource>,
    /// Has the root keys that this node has loaded.
    pub(crate) sealer: Arc<RecordSealer>,
    /// Receives the key shares that operators enter with `kes cluster unseal`.
    pub(crate) share_collector: KeyShareCollector,
    pub(crate) results: Arc<RootKeyAvailability>,
}

impl RootKeyMonitor {
    /// Runs the checks. Never returns.
    pub(crate) async fn run(self) {
        tokio::join!(self.watch_file(), self.watch_services());
    }

    /// Rereads the root key file periodically, and records which root keys it has. Also updates
    /// which key shares this node accepts.
    async fn watch_file(&self) {
        loop {
            sleep(ROOT_KEY_CHECK_INTERVAL).await;
            let source = self.source.load_full();
            let Some(FileReading { path, lines }) = source.read_file().await else {
                continue;
            };

            // If a reload has replaced the source during the read, the lines may be outdated, and
            // must not change which shares are accepted.
            if let Ok(lines) = &lines
                && Arc::ptr_eq(&source, &self.source.load_full())
            {
                self.accept_only_shares_of(lines);
            }

            let place = path.display().to_string();
            let stored_ids = lines.map(|lines| ids(&lines));
            self.raft
                .local()
                .with_state(|state| self.results.record_stored_keys(state, &place, &stored_ids));
        }
    }

    /// Makes this node accept exactly the key shares that a restart with `lines` would accept.
    /// Holders of key shares can run `kes cluster unseal` on a running node, to practise and to
    /// check their share.
    fn accept_only_shares_of(&self, lines: &[KeyProtection]) {
        for key in self.sealer.keyring().keys() {
            let lines_of_key = lines.iter().filter(|line| line.id() == key.id());
            // If a key has several lines with key shares, a start accepts only the last set.
            match lines_of_key.rev().find_map(KeyProtection::shares) {
                Some(set) => {
                    self.share_collector.accept_shares_of(key.id(), set);
                    // The node has this key already, so it doesn't wait for the shares.
                    self.share_collector.mark_available(key);
                }
                None => self.share_collector.retain(|id| id != key.id()),
            }
        }
    }

    /// Tests the services periodically, after each reload, and when the root key file has changed.
    async fn watch_services(&self) {
        let mut last_test = None::<LastTest>;
        loop {
            let source = self.source.load_full();
            // Without a readable file, test the lines of the start or of the last reload.
            let lines = source
                .read_file()
                .await
                .and_then(|reading| reading.lines.ok())
                .unwrap_or_else(|| source.lines.clone());

            let is_due = last_test.as_ref().is_none_or(|last| {
                !Arc::ptr_eq(&last.source, &source)
                    || last.lines != lines
                    || Instant::now() >= last.repeat_at
            });
            if is_due {
                let pause = self.test_services(&source.services, &lines).await;
                last_test = Some(LastTest {
                    source,
                    lines,
                    repeat_at: Instant::now() + pause,
                });
            }

            sleep(ROOT_KEY_CHECK_INTERVAL).await;
        }
    }

    /// Lets each service unwrap the keys in `lines`, logs warnings and records the results. Returns
    /// the time until the next test.
    async fn test_services(&self, services: &UnsealServices, lines: &[KeyProtection]) -> Duration {
        let mut can_start = true;
        let mut problems = Vec::new();
        // A service can itself be a Keswick cluster, which needs its own root keys to start.
        let mut required = BTreeSet::new();
        for wrapped in lines.iter().filter_map(KeyProtection::wrapped) {
            let (can_open, key_problems) = services.test(wrapped).await;
            can_start &= can_open;
            problems.extend(key_problems);
            required.extend(services.required_root_keys(wrapped));
        }

        let own_ids = ids(lines);
        for warning in services.cycle_warnings(&own_ids) {
            tracing::warn!("{warning}");
        }

        // Warn of a configured service that has not wrapped the key, and so can't unwrap it. Skip
        // that if there are several lines, because the operator may be in the middle of replacing a
        // service.
        if let [line] = lines
            && let Some(problem) = line.unused_services_warning(&services.names())
        {
            tracing::warn!("{problem}; {WRAP_OR_REMOVE_SERVICE}");
        }

        // Record only the keys of other clusters. A service that needs one of this cluster's own
        // keys was reported above as a cycle.
        required.retain(|id| !own_ids.contains(id));
        self.results
            .record_required_by_services(Vec::from_iter(required));
        self.results.record_unwrap_result(can_start, &problems);

        if problems.is_empty() {
            UNSEAL_TEST_INTERVAL
        } else {
            UNSEAL_TEST_INTERVAL_AFTER_FAILURE
        }
    }
}

fn ids(lines: &[KeyProtection]) -> Vec<RootKeyId> {
    lines.iter().map(KeyProtection::id).collect()
}
