//! Keeps a node's key cache consistent with the cluster.
//!
//! Two background tasks do that. [`follow_changes`] drops the keys that a log entry has changed.
//! [`follow_staleness`] drops all keys when this node may be missing log entries. Both drop all
//! keys by starting a new *generation* of the keystore gateway, which makes the cache reload them.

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
        // Keys from an external keystore need no quorum. Cache expiry limits how stale they can
        // get. A node that was removed from the cluster must not use its cached keys either way.
        let is_external = |state: &State| state.key_location() == KeyLocation::Elsewhere;
        let is_outdated = move || {
            node.reads().has_lost_contact()
                && (node.recovery().is_removed() || !node.local().with_state(is_external))
        };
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

/// Drops changed keys from the cache, or all keys if their names are unknown. A change is applied
/// before this task sees it, so later loads include the change.
///
/// `progress_sender` receives the index of the last log entry that the cache reflects.
async fn follow_changes(raft: RaftHandle, cache: KeyCache, progress_sender: watch::Sender<u64>) {
    // `index` counts all log entries. `revision` is the position in a separate list of the keys
    // that have changed.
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
            Some(names) if deletions_now.are_all_among_changed_keys(deletions, names.len()) => {
                names.iter().for_each(|name| cache.invalidate(name));
            }
            _ => cache.gateway().start_new_generation(),
        }
        deletions = deletions_now;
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

    /// Returns whether every key that was deleted since `earlier` is among the `changed_count` keys
    /// that are known to have changed in that time.
    fn are_all_among_changed_keys(self, earlier: Self, changed_count: usize) -> bool {
        let deleted_count = self.epoch.wrapping_sub(earlier.epoch);
        if deleted_count == 0 {
            return true;
        }

        // In an external keystore, a deletion takes and releases a cluster-wide lock on the name,
        // which counts as a change of that key. If the cluster stores the keys itself, or there are
        // more deletions than changed keys, the names of the deleted keys are treated as unknown.
        earlier.is_external && self.is_external && deleted_count <= changed_count as u64
    }
}

/// Logs when this node will stop serving keys, once for each loss of the quorum that outlasts an
/// election. `checks` counts the consecutive calls that have found the quorum lost for that long.
fn announce_read_deadline(raft: &RaftHandle, checks: &mut u32) {
    const LOGGED_AFTER: Duration = Duration::from_secs(5);

    let Some(warning) = raft.reads().read_deadline_warning() else {
        *checks = 0;
        return;
    };
    let contact_age = raft.local().contact_age();
    if contact_age.is_none_or(|age| age <= LOGGED_AFTER) {
        *checks = 0;
        return;
    }

    // Log at the second check, because the first can be a false alarm. A leader knows of its quorum
    // only after a read barrier, a round of requests to the members, has confirmed it. Until then,
    // the age of its last contact is counted from its start.
    *checks = checks.saturating_add(1);
    if *checks == 2 {
        tracing::warn!("{warning}; run 'kes cluster diagnose'");
    }
}

/// Invalidates the cache while this node can't reach a quorum, because it would miss key deletions.
///
/// A node is *stale* once it has had no contact with a quorum for longer than
/// `cluster.stale_reads`. Keys stored in the cluster can't be reloaded during that time. Keys from
/// an external keystore are reloaded periodically. A node *refuses* its leader if their logs
/// conflict, or if a recovery has excluded the node. Such a node loads no keys at all.
async fn follow_staleness(raft: RaftHandle, gateway: KeystoreHandle) {
    let reload_interval = raft
        .local()
        .settings()
        .stale_reads_max
        .max(STALENESS_INTERVAL);
    let mut was_stale = raft.reads().is_stale();
    let mut was_refusing = false;
    let mut invalidated_at = Instant::now();
    let mut checks_without_quorum = 0;

    loop {
        tokio::time::sleep(STALENESS_INTERVAL).await;
        announce_read_deadline(&raft, &mut checks_without_quorum);

        let is_stale = raft.reads().is_stale();
        let is_refusing = raft.recovery().refuses_leader();
        let has_become_stale = is_stale && !was_stale;
        // A node that refuses its leader becomes stale too, but not because the quorum is lost.
        let has_just_lost_quorum = has_become_stale && !is_refusing;
        if has_just_lost_quorum && !raft.local().settings().decrypts_without_quorum {
            tracing::error!(
                "quorum lost for longer than cluster.stale_reads; no longer serving cached keys"
            );
        }

        let keys_elsewhere = raft.local().with_state(State::keys_elsewhere);
        let is_reload_due = keys_elsewhere && invalidated_at.elapsed() >= reload_interval;
        let has_begun_refusing = is_refusing && !was_refusing;
        if is_stale && (has_become_stale || has_begun_refusing || is_reload_due) {
            gateway.start_new_generation();
            invalidated_at = Instant::now();
        }

        was_stale = is_stale;
        was_refusing = is_refusing;
    }
}
