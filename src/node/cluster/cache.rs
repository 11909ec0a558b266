//! Keeps a node's key cache consistent with the cluster.
//!
//! Two background tasks do that. [`follow_changes`] drops the keys that a log entry has changed.
//! [`follow_staleness`] drops all keys when this node may be missing log entries. Both drop all
//! keys by starting a new [keystore generation](keswick_keys::gateway::KeystoreHandle::generation)
//! in the gateway, which makes the cache reload them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use keswick_access::audit::OwnChangeRecorder;
use keswick_base::limits::{SHUTDOWN_GRACE, STALENESS_INTERVAL};
use keswick_base::tasks::task;
use keswick_cluster::{ClusterHourDuration, run_key_maintenance};
use keswick_keys::cache::KeyCache;
use keswick_keys::gateway::KeystoreHandle;
use keswick_keystore::recent_uses::UnreportedKeyUses;
use keswick_raft::RaftHandle;
use keswick_state_machine::{KeyLocation, State};
use tokio::sync::watch;

use super::RunningCluster;

impl RunningCluster {
    /// Creates a key cache in front of `gateway`. The cache drops keys when any node deletes or
    /// rotates one. If this node has had no contact with a quorum for too long, keys stored in the
    /// cluster are reloaded on every use.
    ///
    /// Also starts key maintenance, which rotates and purges keys on schedule. `recorder` writes
    /// these changes to the audit log.
    pub(crate) fn cache(&self, gateway: KeystoreHandle, recorder: OwnChangeRecorder) -> KeyCache {
        let raft = self.node.handle().clone();
        let node = raft.clone();
        let is_outdated = move || is_cache_outdated(&node);
        let cache = KeyCache::with_outdated_check(gateway.clone(), is_outdated);

        let keystore = self.raft_keystore();
        let maintained_cache = cache.clone();
        let uses = Arc::clone(cache.uses());
        // Drop a rotated key from the cache immediately, so that this node doesn't lag behind the
        // others.
        let invalidate = move |name: &str| maintained_cache.invalidate(name);
        drop(task::spawn(run_key_maintenance(
            keystore,
            ClusterHourDuration::default(),
            uses,
            recorder,
            invalidate,
        )));

        let (progress_sender, progress_receiver) = watch::channel(0);
        raft.reads().register_key_cache_progress(progress_receiver);
        drop(task::spawn(follow_changes(
            raft.clone(),
            cache.clone(),
            progress_sender,
        )));
        drop(task::spawn(follow_keystore_use(
            raft.clone(),
            gateway.clone(),
        )));
        drop(task::spawn(follow_staleness(raft, gateway)));

        cache
    }

    /// Reports to the cluster when keys were last used on this node. Called at shutdown.
    pub(crate) async fn report_key_uses(&self, uses: &UnreportedKeyUses) {
        let keystore = self.raft_keystore();
        let report = keystore.record_key_uses(uses);
        // Ignore a timeout: the only consequence is that some uses are not recorded.
        let _ = tokio::time::timeout(SHUTDOWN_GRACE, report).await;
    }
}

/// Returns whether the cached keys must not be used, because this node may have missed changes.
fn is_cache_outdated(raft: &RaftHandle) -> bool {
    // A node that was removed from the cluster also counts as having lost contact.
    if !raft.reads().has_lost_contact() {
        return false;
    }
    if raft.recovery().is_removed() {
        return true;
    }

    // Keys from an external keystore need no quorum. Cache expiry limits how stale they can get.
    let needs_quorum = |state: &State| state.key_location() != KeyLocation::Elsewhere;
    raft.local().with_state(needs_quorum)
}

/// Drops changed keys from the cache, or all keys if their names are unknown. A key is dropped only
/// after its change has been applied, so the cache can't load the old value again.
///
/// `progress_sender` receives the index of the last log entry that the cache reflects.
async fn follow_changes(raft: RaftHandle, cache: KeyCache, progress_sender: watch::Sender<u64>) {
    // `index` is the last log entry that this task has seen. The node also keeps a limited history
    // of the changes to key versions, and `revision` is how far this task has read that history.
    let mut index = raft.local().applied_index();
    let mut deletions = raft.local().with_state(Deletions::of);
    let mut revision = raft.local().version_changes().revision();
    loop {
        progress_sender.send_replace(index);
        if !raft.local().wait_for_applied(index + 1).await {
            return;
        }

        index = raft.local().applied_index();
        let versions = raft.local().version_changes();
        let changed_keys = versions.keys_changed_since(revision);
        revision = versions.revision();
        let deletions_now = raft.local().with_state(Deletions::of);

        // Drop only the changed keys if possible: an external keystore may be unreachable, so that
        // the other keys couldn't be reloaded.
        match changed_keys {
            Some(names) if deletions_now.are_explained_by_changes(deletions, names.len()) => {
                names.iter().for_each(|name| cache.invalidate(name));
            }
            _ => cache.gateway().start_new_generation(),
        }
        deletions = deletions_now;
    }
}

/// Updates this node's note on its external keystore when other nodes create or delete keys.
async fn follow_keystore_use(raft: RaftHandle, gateway: KeystoreHandle) {
    let mut index = raft.local().applied_index();
    while raft.local().wait_for_applied(index + 1).await {
        index = raft.local().applied_index();
        // Without a note, each update lists the keystore, so limit their rate.
        if gateway.update_note().await {
            tokio::time::sleep(STALENESS_INTERVAL).await;
        }
    }
}

/// What one version of the cluster's state shows about deleted keys.
#[derive(Clone, Copy)]
struct Deletions {
    /// Counter in the replicated state that each deletion of a key increments.
    epoch: u64,
    /// Whether the keys are in an external keystore.
    is_external: bool,
}

impl Deletions {
    fn of(state: &State) -> Self {
        Self {
            epoch: state.delete_epoch(),
            is_external: state.key_location() == KeyLocation::Elsewhere,
        }
    }

    /// Returns whether the `changed_count` keys in the history of changes can account for all
    /// deletions since `earlier`. The state only counts deletions and doesn't name the keys, so
    /// only the numbers can be compared.
    fn are_explained_by_changes(self, earlier: Self, changed_count: usize) -> bool {
        let deleted_count = self.epoch.wrapping_sub(earlier.epoch);
        if deleted_count == 0 {
            return true;
        }

        // Only with an external keystore does every deletion show up in the history: it takes and
        // releases a cluster-wide lock on the name, which is recorded as a change of that key.
        earlier.is_external && self.is_external && deleted_count <= changed_count as u64
    }
}

/// Warns, once for each loss of the quorum, when this node will stop serving keys.
#[derive(Default)]
struct ReadDeadlineWarner {
    /// Number of consecutive checks that have found the quorum lost.
    failed_checks: u32,
}

impl ReadDeadlineWarner {
    /// A shorter loss of the quorum, such as during an election, is not logged.
    const LOGGED_AFTER: Duration = Duration::from_secs(5);

    /// One failed check can be a false alarm: when contact resumes, it only counts after a round of
    /// requests has confirmed it. The pause before the second check leaves time for that round.
    const CHECKS_UNTIL_WARNING: u32 = 2;

    fn check(&mut self, raft: &RaftHandle) {
        let Some(warning) = raft.reads().read_deadline_warning() else {
            self.failed_checks = 0;
            return;
        };
        let contact_age = raft.local().contact_age();
        if contact_age.is_none_or(|age| age <= Self::LOGGED_AFTER) {
            self.failed_checks = 0;
            return;
        }

        self.failed_checks = self.failed_checks.saturating_add(1);
        if self.failed_checks == Self::CHECKS_UNTIL_WARNING {
            tracing::warn!("{warning}; run 'kes cluster diagnose'");
        }
    }
}

/// How this node stands with its cluster at one check of [`follow_staleness`].
#[derive(Clone, Copy)]
struct Standing {
    /// Whether the node has had no contact with a quorum for longer than `cluster.stale_reads`, or
    /// refuses its leader.
    is_stale: bool,
    /// Whether the node refuses its leader, because their logs conflict or a recovery has excluded
    /// the node. Such a node loads no keys at all.
    refuses_leader: bool,
}

impl Standing {
    fn has_lost_quorum_since(self, previous: Self) -> bool {
        self.is_stale && !previous.is_stale && !self.refuses_leader
    }

    fn has_worsened_since(self, previous: Self) -> bool {
        (self.is_stale && !previous.is_stale) || (self.refuses_leader && !previous.refuses_leader)
    }
}

/// Invalidates the cache while this node can't reach a quorum, because it would miss key deletions.
///
/// Keys stored in the cluster can't be reloaded during that time. Keys from an external keystore
/// are reloaded periodically.
async fn follow_staleness(raft: RaftHandle, gateway: KeystoreHandle) {
    let reload_interval = raft
        .local()
        .settings()
        .stale_reads_max
        .max(STALENESS_INTERVAL);
    let mut previous = Standing {
        is_stale: raft.reads().is_stale(),
        refuses_leader: false,
    };
    let mut invalidated_at = Instant::now();
    let mut deadline_warner = ReadDeadlineWarner::default();

    loop {
        tokio::time::sleep(STALENESS_INTERVAL).await;
        deadline_warner.check(&raft);

        let current = Standing {
            is_stale: raft.reads().is_stale(),
            refuses_leader: raft.recovery().refuses_leader(),
        };
        if current.has_lost_quorum_since(previous)
            && !raft.local().settings().decrypts_without_quorum
        {
            tracing::error!(
                "quorum lost for longer than cluster.stale_reads; no longer serving cached keys"
            );
        }

        let has_external_keys = raft.local().with_state(State::keys_elsewhere);
        let is_reload_due = has_external_keys && invalidated_at.elapsed() >= reload_interval;
        if current.is_stale && (current.has_worsened_since(previous) || is_reload_due) {
            gateway.start_new_generation();
            invalidated_at = Instant::now();
        }

        previous = current;
    }
}
