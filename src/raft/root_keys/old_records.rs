//! Erases [old records](keswick_storage::OldRecordLocation) from this node's disk. Erasing them
//! ensures that an old root key decrypts nothing, and that a purged key can't be recovered.
//!
//! The node deletes old log entries and Raft snapshots, and rewrites its database in a renewal
//! (`storage::renewal`). This briefly blocks disk writes, so nodes take turns, and a node takes its
//! turn only while the other voters form a majority. The leader goes last, and transfers leadership
//! before its turn.
//!
//! A node also rewrites its database when that makes it much smaller.

use std::mem::DropGuard;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keswick_base::tasks::backoff::{next_pause, random_up_to};
use keswick_base::tasks::published::Published;
use keswick_crypto::at_rest::Epoch;
use keswick_state_machine::State;
use keswick_storage::growth::is_worth_shrinking;
use keswick_storage::{DbError, OldRecordLocation, RenewalError, StorageHandle, next_index};
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::Instant;

use crate::election::Elections;
use crate::election::leadership_transfer::transfer_leadership;
use crate::limits::{PROPOSE_TIMEOUT, VIEW_INTERVAL};
use crate::local_node::LocalNode;
use crate::messages::NodeDescription;
use crate::peers::Peers;
use crate::recovery::Recovery;
use crate::view::{MemberView, OtherCopies};

/// How often a node checks whether its disk needs cleaning after a root key rotation or key purge.
const OLD_RECORDS_INTERVAL: Duration = Duration::from_secs(1);

/// Initial delay before a failed disk cleanup is retried.
const OLD_RECORDS_PAUSE: Duration = Duration::from_secs(10);

/// Maximum pause before a retry. The pause doubles with each failed attempt.
const OLD_RECORDS_PAUSE_MAX: Duration = Duration::from_secs(60 * 60);

/// Timeout for removing old log entries during a disk cleanup.
const OLD_RECORDS_TIMEOUT: Duration = Duration::from_secs(60);

/// How many times the leader postpones its disk cleanup to let other nodes go first. Going last
/// means that leadership is transferred only once.
const LEADER_DEFERRALS_MAX: u32 = 30;

/// Ratio of the pause after a rewrite to the duration of that rewrite. The pause only delays a
/// rewrite that shrinks the database, not one that erases old records.
const SHRINKING_PAUSE_PER_WORK: u32 = 5;

/// Why the database is rewritten.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Erase,
    Shrink,
}

/// Decides when the database is rewritten only to make it smaller.
struct Shrinking {
    /// Bytes by which the last new database was larger than its estimate. Another rewrite would not
    /// free them.
    estimate_error: u64,
    not_before: Instant,
}

impl Shrinking {
    /// Returns whether a rewrite would free enough space, and the pause after the last one is over.
    /// Also lowers `estimate_error` if the database is now closer to its estimate.
    fn is_due(&mut self, storage: &StorageHandle) -> bool {
        let (current, estimated) = storage.database_sizes();
        let excess = current.saturating_sub(estimated);
        self.estimate_error = self.estimate_error.min(excess);
        is_worth_shrinking(current, excess, self.estimate_error)
            && Instant::now() >= self.not_before
    }

    /// Returns the state after a rewrite that began at `started`.
    fn after_rewrite(storage: &StorageHandle, started: Instant) -> Self {
        let (current, estimated) = storage.database_sizes();
        Self {
            estimate_error: current.saturating_sub(estimated),
            not_before: Instant::now() + started.elapsed() * SHRINKING_PAUSE_PER_WORK,
        }
    }
}

/// Reason why the disk couldn't be cleaned after a root key rotation or key purge.
#[derive(Debug, thiserror::Error)]
enum CleanupError {
    /// Old records remain in these files, which are kept because an operator may need them.
    #[error("they are in {}: move that off the host; delete it only to erase a key", list(.0))]
    Leftovers(Vec<PathBuf>),
    /// The database couldn't be rewritten.
    #[error(transparent)]
    Renewal(#[from] RenewalError),
    /// Pausing this node would leave the cluster without a majority.
    #[error("too few other members answer")]
    NoMajority,
    /// The old log entries were not purged in time.
    #[error("the log was not removed within {} s", OLD_RECORDS_TIMEOUT.as_secs())]
    PurgeTimedOut,
    /// This node is stopping.
    #[error("consensus has ended")]
    Stopping,
}

impl CleanupError {
    /// Returns whether the attempt has ended before it wrote a copy of the database.
    fn is_cheap_to_retry(&self) -> bool {
        matches!(
            self,
            Self::Leftovers(_) | Self::Renewal(RenewalError::InsufficientSpace { .. })
        )
    }
}

fn list(paths: &[PathBuf]) -> String {
    paths
        .iter()
        .map(|path| path.display().to_string())
        .collect::<Vec<_>>()
        .join(", ")
}

/// Erases purged keys and records of former root keys from this node's disk.
pub struct OldRecords {
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    elections: Arc<Elections>,
    recovery: Arc<Recovery>,
    /// Whether this node is rewriting its database. Reported to other nodes.
    pub(crate) renews_database: AtomicBool,
    other_copies: Published<OtherCopies>,
}

impl OldRecords {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        peers: &Arc<Peers>,
        elections: &Arc<Elections>,
        recovery: &Arc<Recovery>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: Arc::clone(local),
            peers: Arc::clone(peers),
            elections: Arc::clone(elections),
            recovery: Arc::clone(recovery),
            renews_database: AtomicBool::new(false),
            other_copies: Published::new(OtherCopies::default()),
        })
    }

    /// Returns the paths at which this node has copies of keys outside its database, such as former
    /// data directories. This module doesn't erase those copies.
    pub fn other_copies(&self) -> OtherCopies {
        OtherCopies::clone(&self.other_copies.load())
    }

    /// Sets the result of [`Self::other_copies`].
    pub fn set_other_copies(&self, copies: OtherCopies) {
        self.other_copies.publish(copies);
    }

    /// Returns the current root key epoch, which each rotation increases, if this node's disk is
    /// clean. Otherwise returns 0, which is no valid epoch. A clean disk holds no purged keys and
    /// nothing encrypted with an old root key.
    pub fn clean_epoch(&self) -> Epoch {
        self.local.with_state(|state| {
            match (state.current_root(), self.local.storage.old_records(state)) {
                (Some(root), OldRecordLocation::Nowhere) => root.epoch,
                _ => 0,
            }
        })
    }

    /// Returns whether this node can clean its disk now. It must be a healthy member and know a
    /// leader. No root key rotation or restore may be in progress.
    fn can_remove_old_records(&self) -> bool {
        // The state has more than one root key only during a rotation.
        let is_state_settled =
            |state: &State| state.roots().len() == 1 && state.restore_in_progress().is_none();
        let view = self.local.view();
        self.local.with_state(is_state_settled)
            && view.is_member()
            && view.leader.is_some()
            && !self.recovery.refuses_leader()
            && !self.local.is_outdated()
            && !self.local.is_directory_lost()
    }
}

/// What the cleanup task remembers between its rounds.
struct CleanupProgress {
    /// How many more times this node, as the leader, lets other nodes go first.
    deferrals_left: u32,
    /// The last warning that was logged, without its digits.
    last_warning: String,
    /// Set once this node has worked on old records, so that a disk that was always clean logs
    /// nothing.
    logs_success_when_clean: bool,
    pause_after_failure: Duration,
    shrinking: Shrinking,
}

impl CleanupProgress {
    fn new() -> Self {
        Self {
            deferrals_left: LEADER_DEFERRALS_MAX,
            last_warning: String::new(),
            logs_success_when_clean: false,
            pause_after_failure: OLD_RECORDS_PAUSE,
            shrinking: Shrinking {
                estimate_error: 0,
                not_before: Instant::now(),
            },
        }
    }

    /// Does the cleanup that is due. Returns the pause before the next round, or `None` if this
    /// node is stopping.
    async fn run_round(&mut self, old_records: &OldRecords) -> Option<Duration> {
        let storage = &old_records.local.storage;
        let location = old_records
            .local
            .with_state(|state| storage.old_records(state));
        if location == OldRecordLocation::Nowhere && self.logs_success_when_clean {
            self.logs_success_when_clean = false;
            tracing::info!("old records have been removed from the disk of this node");
        }

        let purpose = match location {
            OldRecordLocation::InDatabase => Purpose::Erase,
            _ if self.shrinking.is_due(storage) => Purpose::Shrink,
            OldRecordLocation::InOtherFiles(paths) => {
                // Only the operator can remove these files, so warn about them.
                self.logs_success_when_clean = true;
                prune_leftovers(old_records).await;
                return Some(self.record_failure(Purpose::Erase, &CleanupError::Leftovers(paths)));
            }
            OldRecordLocation::Nowhere => {
                self.reset_retries();
                return Some(OLD_RECORDS_INTERVAL);
            }
        };

        match self.rewrite_if_possible(old_records, purpose).await {
            Ok(()) => Some(OLD_RECORDS_INTERVAL),
            Err(
                CleanupError::Stopping | CleanupError::Renewal(RenewalError::Db(DbError::Closed)),
            ) => None,
            Err(error) => Some(self.record_failure(purpose, &error)),
        }
    }

    /// Rewrites the database, unless this node can't do so now or has to wait for its turn.
    async fn rewrite_if_possible(
        &mut self,
        old_records: &OldRecords,
        purpose: Purpose,
    ) -> Result<(), CleanupError> {
        if !old_records.can_remove_old_records() {
            return Ok(());
        }

        let started = Instant::now();
        let is_rewritten = rewrite_in_turn(old_records, purpose, &mut self.deferrals_left).await?;
        if is_rewritten {
            self.logs_success_when_clean |= purpose == Purpose::Erase;
            self.shrinking = Shrinking::after_rewrite(&old_records.local.storage, started);
        }
        Ok(())
    }

    /// Forgets earlier deferrals and failures, because no work is left.
    fn reset_retries(&mut self) {
        self.deferrals_left = LEADER_DEFERRALS_MAX;
        self.pause_after_failure = OLD_RECORDS_PAUSE;
        self.last_warning.clear();
    }

    /// Logs `error` unless it repeats the last one, and returns the pause before the next attempt.
    fn record_failure(&mut self, purpose: Purpose, error: &CleanupError) -> Duration {
        let warning = describe_failure(purpose, error);
        // Compare without digits, because a warning may state the free space, which keeps changing.
        let without_digits = warning.replace(|letter: char| letter.is_ascii_digit(), "");
        if without_digits != self.last_warning {
            tracing::warn!("{warning}");
            self.last_warning = without_digits;
        }

        if error.is_cheap_to_retry() {
            return OLD_RECORDS_PAUSE;
        }
        let pause = self.pause_after_failure;
        self.pause_after_failure = next_pause(pause, OLD_RECORDS_PAUSE_MAX);
        pause
    }
}

/// Background task that erases obsolete records from the disk after each root key rotation or key
/// purge, and shrinks the database. Exits when the storage is closed.
pub(crate) async fn remove_old_records(old_records: Arc<OldRecords>) {
    let mut progress = CleanupProgress::new();
    while let Some(pause) = progress.run_round(&old_records).await {
        // Add jitter, so that two nodes that started at the same time don't collide again.
        tokio::time::sleep(pause + random_up_to(pause)).await;
    }
}

/// Deletes what an unfinished rewrite has left, and updates the storage's list of leftover files.
async fn prune_leftovers(old_records: &OldRecords) {
    let storage = old_records.local.storage.clone();
    let prune = move || {
        // Ignore the error: the next start retries the removal.
        let _ = storage.remove_unfinished_renewal();
        storage.prune_leftover_paths();
    };
    run_blocking(old_records, prune).await;
}

fn describe_failure(purpose: Purpose, error: &CleanupError) -> String {
    if purpose == Purpose::Shrink {
        format!("failed to shrink the database of this node; will retry: {error}")
    } else {
        format!(
            "old records, of a previous root key or of purged keys, are still on the disk of this \
             node: {error}"
        )
    }
}

/// Rewrites the database. Returns `false` if this node has to wait for its turn.
async fn rewrite_in_turn(
    old_records: &OldRecords,
    purpose: Purpose,
    deferrals_left: &mut u32,
) -> Result<bool, CleanupError> {
    // Announce the rewrite before querying the other nodes. If two nodes start at the same time, at
    // least one then sees the other.
    old_records.renews_database.store(true, Ordering::SeqCst);
    let _guard = DropGuard::new(&old_records.renews_database, |flag| {
        flag.store(false, Ordering::SeqCst);
    });
    let others = query_peers(old_records).await;
    if !can_pause_safely(&others) || others.iter().any(|other| other.renews_database) {
        return Ok(false);
    }

    // Members don't report that they will shrink their databases. All databases are similar, so if
    // this one is worth shrinking, assume that the other voters wait for their turn too.
    let may_shrink = |other: &PeerRewriteStatus| purpose == Purpose::Shrink && other.is_voter;
    let has_others_waiting = others
        .iter()
        .any(|other| other.has_old_records || may_shrink(other));
    // The leader lets the others go first, but only a limited number of times.
    if old_records.local.view().is_leader() && has_others_waiting && *deferrals_left > 0 {
        *deferrals_left -= 1;
        return Ok(false);
    }

    let result = rewrite_database(old_records).await;
    if result.is_err() {
        let storage = old_records.local.storage.clone();
        // Ignore the error: the next start or the next attempt cleans up.
        run_blocking(old_records, move || {
            drop(storage.remove_unfinished_renewal());
        })
        .await;
    }
    result.map(|()| true)
}

/// Runs `work`, which removes leftovers of a database rewrite, on a thread that may block.
async fn run_blocking(old_records: &OldRecords, work: impl FnOnce() + Send + 'static) {
    let jobs = old_records.local.storage.blocking();
    let job = jobs.run("remove a copy of the database", move || {
        work();
        Ok(())
    });
    // Ignore the error: the runtime is shutting down.
    let _ = job.await;
}

/// Status of another member, used to decide which node may rewrite its database next.
#[derive(Clone, Copy, Debug)]
struct PeerRewriteStatus {
    is_voter: bool,
    responds: bool,
    renews_database: bool,
    /// Whether the member still has to clean its disk after a root key rotation or key purge.
    has_old_records: bool,
}

impl PeerRewriteStatus {
    fn new(
        member: &MemberView,
        status: Option<&NodeDescription>,
        current_epoch: Option<Epoch>,
    ) -> Self {
        // A member with a clean disk reports the current epoch, and any other member 0 or an
        // earlier epoch.
        let clean_epoch = status.and_then(|status| status.clean_epoch);
        Self {
            is_voter: member.is_voter,
            responds: status.is_some(),
            renews_database: status.is_some_and(|status| status.renews_database),
            has_old_records: clean_epoch.is_some() && clean_epoch != current_epoch,
        }
    }
}

async fn query_peers(old_records: &OldRecords) -> Vec<PeerRewriteStatus> {
    let current_epoch = old_records
        .local
        .with_state(|state| state.current_root().map(|root| root.epoch));
    let statuses = old_records.peers.query_members().await;
    statuses
        .iter()
        .map(|(member, status)| PeerRewriteStatus::new(member, status.as_ref(), current_epoch))
        .collect()
}

/// Returns whether this node can safely pause for a moment. That is the case if the other voters
/// form a majority, or if all of them are available. The second rule is for a cluster with two
/// voters, where the other voter is never a majority. Its writes wait until the pause is over.
fn can_pause_safely(others: &[PeerRewriteStatus]) -> bool {
    let voters = others.iter().filter(|other| other.is_voter);
    let responding = voters.clone().filter(|voter| voter.responds).count();
    let total = voters.count();
    // `total + 1` counts this node too.
    responding == total || 2 * responding > total + 1
}

/// Copies the state into a new database, compacts the log, and then replaces the old database. The
/// replacement is refused while the log or the newest Raft snapshot still has old records, so the
/// last two steps repeat.
async fn rewrite_database(old_records: &OldRecords) -> Result<(), CleanupError> {
    let mut renewal = old_records.local.storage.begin_renewal().await?;
    let deadline = Instant::now() + OLD_RECORDS_TIMEOUT;
    // Try to keep the last entry. With it, the node can still detect a leader whose log diverges.
    let mut entries_to_keep = 1;

    loop {
        if let Err(error) = prepare_replacement(old_records, entries_to_keep, deadline).await {
            // Drop it on a blocking thread, because this closes a database.
            run_blocking(old_records, move || drop(renewal)).await;
            return Err(error);
        }

        // `finish` hands the renewal back only if it couldn't replace the database yet.
        let Some(unfinished) = renewal.finish().await? else {
            return Ok(());
        };
        renewal = unfinished;

        // Even the last entry may contain an old record, if this node was unreachable for a while.
        entries_to_keep = 0;
        tokio::time::sleep(VIEW_INTERVAL).await;
    }
}

/// Makes this node ready for the replacement of its database, which briefly blocks its writes.
async fn prepare_replacement(
    old_records: &OldRecords,
    entries_to_keep: u64,
    deadline: Instant,
) -> Result<(), CleanupError> {
    // Check again, because members may have failed since this node's turn began.
    wait_until_pause_is_safe(old_records, deadline).await?;
    yield_leadership(old_records).await;
    compact_log(old_records, entries_to_keep, deadline).await
}

/// Waits until enough other voters respond for this node to pause.
async fn wait_until_pause_is_safe(
    old_records: &OldRecords,
    deadline: Instant,
) -> Result<(), CleanupError> {
    while !can_pause_safely(&query_peers(old_records).await) {
        if Instant::now() >= deadline {
            return Err(CleanupError::NoMajority);
        }
        tokio::time::sleep(VIEW_INTERVAL).await;
    }
    Ok(())
}

/// Builds a Raft snapshot, and purges the applied log entries except the last `entries_to_keep`.
async fn compact_log(
    old_records: &OldRecords,
    entries_to_keep: u64,
    deadline: Instant,
) -> Result<(), CleanupError> {
    let raft = &old_records.local.raft;
    let mut metrics = raft.metrics();
    let applied = metrics.borrow_watched().last_applied;
    let first_kept = next_index(applied).saturating_sub(entries_to_keep);

    while Instant::now() < deadline {
        let (snapshot, purged) = {
            let metrics = metrics.borrow_and_update();
            (metrics.snapshot, metrics.purged)
        };

        // Triggering again is harmless, because openraft ignores it while the operation is in
        // progress.
        let is_snapshot_behind = snapshot < applied;
        let result = if is_snapshot_behind {
            raft.trigger().snapshot().await
        } else if next_index(purged) < first_kept {
            raft.trigger().purge_log(first_kept - 1).await
        } else {
            return Ok(());
        };
        result.map_err(|_| CleanupError::Stopping)?;

        // Don't wait for just any update of the metrics, because the trigger itself causes one.
        let progress = metrics.wait_until(|now| (now.snapshot, now.purged) != (snapshot, purged));
        if let Ok(Err(_ended)) = tokio::time::timeout(VIEW_INTERVAL, progress).await {
            return Err(CleanupError::Stopping);
        }
    }

    Err(CleanupError::PurgeTimedOut)
}

/// Transfers leadership if this node is the leader and there is another voter, and waits a limited
/// time for the new leader.
async fn yield_leadership(old_records: &OldRecords) {
    let view = old_records.local.view();
    if !view.is_leader() || view.voters().count() < 2 {
        return;
    }

    transfer_leadership(&old_records.elections).await;
    // Re-enable heartbeats in case the transfer failed and this node is still the leader.
    old_records.local.raft.runtime_config().heartbeat(true);

    let mut views = old_records.local.watch_view();
    let is_follower = views.wait_for(|view| view.leader.is_some() && !view.is_leader());
    // Ignore a timeout: the other nodes elect a new leader if this one is silent for too long.
    let _ = tokio::time::timeout(PROPOSE_TIMEOUT, is_follower).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    const AVAILABLE: PeerRewriteStatus = PeerRewriteStatus {
        is_voter: true,
        responds: true,
        renews_database: false,
        has_old_records: true,
    };
    const UNAVAILABLE: PeerRewriteStatus = PeerRewriteStatus {
        responds: false,
        ..AVAILABLE
    };
    const LEARNER: PeerRewriteStatus = PeerRewriteStatus {
        is_voter: false,
        ..UNAVAILABLE
    };

    #[test]
    fn a_node_can_pause_if_the_other_voters_are_a_majority() {
        let cases: [(&[PeerRewriteStatus], bool); 8] = [
            (&[], true),
            (&[AVAILABLE], true),
            (&[UNAVAILABLE], false),
            (&[AVAILABLE, AVAILABLE], true),
            (&[AVAILABLE, UNAVAILABLE], false),
            (&[AVAILABLE, AVAILABLE, LEARNER], true),
            (&[AVAILABLE, AVAILABLE, AVAILABLE, UNAVAILABLE], true),
            (&[AVAILABLE, AVAILABLE, UNAVAILABLE, UNAVAILABLE], false),
        ];
        for (others, expected) in cases {
            assert_eq!(can_pause_safely(others), expected, "{others:?}");
        }
    }
}
