//! Background key maintenance. It advances the
//! [cluster clock](keswick_state_machine::State::hours), rotates keys that are due, purges expired
//! [removed keys](keswick_state_machine::RemovedKeyRecord), and records when keys were used.
//!
//! Each node times the current hour with its monotonic clock, starting when it saw that hour begin.
//! An incorrect system time or a leader change can therefore never shorten an hour.
//!
//! The times of last use are not on the cluster clock: they are hours since the Unix epoch.

use std::sync::Arc;
#[cfg(debug_assertions)]
use std::sync::OnceLock;
use std::time::Duration;

use crate::limits::RESEAL_BATCH;
use futures_util::future::join_all;
use keswick_access::audit::{OwnChange, OwnChangeRecorder};
use keswick_base::clock::Timestamp;
use keswick_base::stored_name::StoredName;
use keswick_crypto::key_version::KeyVersion;
use keswick_keystore::StoreError;
use keswick_keystore::recent_uses::UnreportedKeyUses;
use keswick_raft::MembersTime;
use keswick_state_machine::{
    KeyLocation, KeyUse, LastUse, Op, RECORDING_START, RemovedStage, RequestId, State, VersionStage,
};
use keswick_wire::routes;
use tokio::time::Instant;

use crate::error::failed;
use crate::keys::keystore::RaftKeyStore;
use crate::replica::Replica;

/// Real-time length of one hour on the cluster clock.
const CLUSTER_HOUR: Duration = Duration::from_secs(60 * 60);

/// Maximum number of last-use updates in one log entry.
const USES_BATCH: usize = 256;

/// Shortest time between two reports of keys that had not been used recently.
const IDLE_KEY_REPORT_PAUSE: Duration = Duration::from_secs(1);

/// Seconds within which a node normally reports a use.
const USE_REPORT_SECONDS_MAX: i64 = 5 * 60;

/// Number of hours without a recorded use after which a key version counts as idle. Its next use is
/// reported immediately.
const IDLE_HOURS: u32 = 24;

/// Real-time length of one hour on the cluster clock, which counts the cluster's running time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterHourDuration(pub Duration);

/// Shorter hour for tests.
#[cfg(debug_assertions)]
static HOUR_OVERRIDE: OnceLock<Duration> = OnceLock::new();

impl Default for ClusterHourDuration {
    fn default() -> Self {
        #[cfg(debug_assertions)]
        if let Some(hour) = HOUR_OVERRIDE.get() {
            return Self(*hour);
        }
        Self(CLUSTER_HOUR)
    }
}

impl ClusterHourDuration {
    /// Overrides the length of an hour in this process, for tests. Only the first call has an
    /// effect.
    #[cfg(debug_assertions)]
    pub fn override_for_tests(length: Duration) {
        let _ = HOUR_OVERRIDE.set(length);
    }
}

/// Rotations and purges that are due.
#[derive(PartialEq, Eq, Debug, Default)]
struct DueTasks {
    /// Names of the keys to rotate.
    rotations: Vec<String>,
    /// Name and ID of each removed key to purge.
    deleted: Vec<(String, RequestId)>,
    /// Key name, key ID and number of each removed version to purge.
    versions: Vec<(String, RequestId, u32)>,
}

impl DueTasks {
    /// Collects the rotations and purges that are due. Purges are postponed by `delay` hours.
    fn of(state: &State, delay: u64) -> Self {
        let now = state.hours();
        let is_over = |until: u64| until.saturating_add(delay) <= now;
        let is_expired = |stage: VersionStage| match stage {
            VersionStage::Removed { until } => is_over(until),
            _ => false,
        };
        let mut due = Self::default();

        for (name, id, removed) in state.removed_keys_from("") {
            if matches!(removed.stage, RemovedStage::Kept { until } if is_over(until)) {
                due.deleted.push((name.to_owned(), id));
            }
        }

        // Removed keys expire wherever the current keys are stored. All other tasks need the
        // current keys in the cluster.
        if state.key_location() != KeyLocation::InCluster {
            return due;
        }

        for (name, settings) in state.all_settings() {
            if settings.is_rotation_due(now) {
                due.rotations.push(name.to_owned());
            }
        }

        for (name, number, version) in state.versions_from("") {
            if is_expired(version.stage)
                && let Some(key) = state.key(name)
            {
                due.versions.push((name.to_owned(), key.request_id, number));
            }
        }

        // A removed key can be made part of the current key of its name, so that its ciphertexts
        // decrypt again. The versions of such an added key can be removed and expire too.
        for (name, key, number, version) in state.removed_versions_from("") {
            if is_expired(version.stage) && state.added_version(name, key, number).is_some() {
                due.versions.push((name.to_owned(), key, number));
            }
        }

        due
    }
}

/// Runs key maintenance forever. Every node records when keys were last used. The leader also
/// advances the cluster clock, and rotates and purges keys when due.
///
/// Calls `drop_from_cache` with the name of each rotated key, so that it can be dropped from the
/// cache. Rotations and purges wait while `recorder` can't write their required audit records.
pub async fn run_key_maintenance<R: Replica>(
    store: RaftKeyStore<R>,
    hour: ClusterHourDuration,
    uses: Arc<UnreportedKeyUses>,
    recorder: OwnChangeRecorder,
    drop_from_cache: impl Fn(&str) + Send + Sync,
) {
    let minute = hour.0 / 60;
    let ten_minutes = hour.0 / 6;

    let record_uses = async {
        loop {
            tokio::time::sleep(minute).await;
            // This is usually a no-op, because each version and operation is recorded only once per
            // hour.
            store.record_key_uses(&uses).await;
        }
    };

    let start_recording = async {
        // This can wait until the node has settled. A later recording start time is harmless: it
        // never makes a key look idle.
        tokio::time::sleep(ten_minutes).await;
        loop {
            store.start_use_recording().await;
            tokio::time::sleep(hour.0).await;
        }
    };

    tokio::join!(
        start_recording,
        store.record_uses_of_idle_keys(&uses),
        record_uses,
        run_clock(&store, hour.0, &recorder, &drop_from_cache)
    );
}

/// Times each hour of the cluster clock. On the leader, also advances the clock, and runs the
/// rotations and purges that are due. Never returns.
async fn run_clock<R: Replica>(
    store: &RaftKeyStore<R>,
    hour_length: Duration,
    recorder: &OwnChangeRecorder,
    drop_from_cache: &(impl Fn(&str) + Sync),
) {
    let now = || store.raft.with_state(State::hours);
    let mut current_hour = now();
    let mut hour_began_at = Instant::now();
    // The last hour whose due tasks have all run. They run once per hour, or until they succeed.
    let mut last_completed_hour = None;

    loop {
        // Wake up every minute, and also exactly at the end of the hour. Otherwise every hour would
        // be up to a minute too long, and these delays would add up.
        let minute = hour_length / 60;
        let remaining = hour_length.saturating_sub(hour_began_at.elapsed());
        let delay = if remaining.is_zero() {
            minute
        } else {
            remaining.min(minute)
        };
        tokio::time::sleep(delay).await;

        // Start timing the next hour if the leader has advanced the clock.
        if now() != current_hour {
            current_hour = now();
            hour_began_at = Instant::now();
        }

        if !store.raft.is_leader() || !store.raft.with_state(needs_clock) {
            continue;
        }

        if hour_began_at.elapsed() >= hour_length {
            // Ignore the error: the next iteration tries again.
            let _ = store
                .propose_change(Op::PassHour { hour: current_hour })
                .await;
            if now() != current_hour {
                current_hour = now();
                hour_began_at = Instant::now();
            }
        }

        if last_completed_hour != Some(now()) && !recorder.must_wait() {
            let hours = now();
            match store.run_due_tasks(recorder, drop_from_cache).await {
                Ok(()) => last_completed_hour = Some(hours),
                Err(error) => {
                    tracing::warn!(%error, "failed to rotate or to purge keys that are due; will \
                                            retry");
                }
            }
        }
    }
}

/// Returns whether the cluster clock has to run, because a rotation, a purge, or the erasure of
/// deleted data from the disks may be due later. The clock pauses during a snapshot restore, and
/// until the cluster serves clients.
fn needs_clock(state: &State) -> bool {
    !keswick_raft::is_below_served_level(state)
        && state.restore_in_progress().is_none()
        && state.has_deadlines()
}

impl<R: Replica> RaftKeyStore<R> {
    /// Commits the last-use times of recently used keys. Updates that can't be committed are kept
    /// for the next call.
    pub async fn record_key_uses(&self, unreported: &UnreportedKeyUses) {
        self.commit_uses(unreported.take(), unreported).await;
    }

    /// Commits the uses of key versions that were idle as soon as they occur, so that `kes key rm`
    /// doesn't mistake a key for unused. Never returns.
    async fn record_uses_of_idle_keys(&self, unreported: &UnreportedKeyUses) {
        loop {
            // Wait until a request has put a new use into the queue.
            unreported.until_queued().await;

            let (uses_of_idle_keys, other_uses): (Vec<_>, _) = self.raft.with_state(|state| {
                unreported.take().into_iter().partition(|key_use| {
                    let recorded = state.last_use(&key_use.name, key_use.number);
                    recorded.is_none_or(|recorded| {
                        key_use.last.hour.saturating_sub(recorded.hour) >= IDLE_HOURS
                    })
                })
            });
            unreported.put_back(other_uses);

            self.commit_uses(uses_of_idle_keys, unreported).await;
            tokio::time::sleep(IDLE_KEY_REPORT_PAUSE).await;
        }
    }

    /// On the leader, gives each key a *recording start time* unless it has one. That is the hour
    /// since which the key's uses are recorded.
    ///
    /// A key without a recorded use may have been used before the cluster began to record uses. The
    /// recording start time shows for how long such a key has certainly been idle.
    async fn start_use_recording(&self) {
        // The empty name precedes all keys.
        let mut next_name = Some(String::new());
        while let Some(first_name) = next_name.take()
            && self.raft.is_leader()
        {
            let now = LastUse {
                hour: u32::try_from(Timestamp::now().seconds / 3600).unwrap_or_default(),
                operations: 0,
            };

            let (batch, name_after_batch) = self
                .raft
                .with_state(|state| recording_start_batch(state, &first_name, now));
            next_name = name_after_batch;

            // Pass a throwaway queue, so that a batch that can't be committed is dropped. The next
            // call builds it again with a later hour.
            self.commit_uses(batch, &UnreportedKeyUses::default()).await;
            tokio::task::yield_now().await;
        }
    }

    /// Commits `uses`, and puts those back into `unreported` that can't be committed. Drops all of
    /// them if the cluster stores no uses, because the keys are in an external keystore.
    async fn commit_uses(&self, mut uses: Vec<KeyUse>, unreported: &UnreportedKeyUses) {
        let stores_uses = |state: &State| state.key_location() != KeyLocation::Elsewhere;
        if uses.is_empty() || !self.raft.with_state(stores_uses) {
            return;
        }

        // Wait for a leader before querying the members' clocks. Otherwise the query could fail
        // during an outage, and the proposal, which waits for a leader, could still commit
        // uncorrected times.
        if self.raft.read_barrier().await.is_err() {
            return unreported.put_back(uses);
        }

        if let Some(time) = self.raft.time_of_members().await {
            for key_use in &mut uses {
                key_use.last.hour = corrected_hour(key_use.last.hour, time);
            }
        }

        for uses in uses.chunks(USES_BATCH) {
            let op = Op::NoteUses {
                uses: uses.to_vec(),
            };
            if let Err(_unavailable) = self.propose_change(op).await {
                unreported.put_back(uses.to_vec());
            }
        }
    }

    /// Purges the expired keys and versions, and rotates the keys that are due.
    ///
    /// Unlike a purge that an operator requests, an expiry doesn't make the nodes wipe leftover
    /// data from their disks (`wipes`).
    pub(crate) async fn run_due_tasks(
        &self,
        recorder: &OwnChangeRecorder,
        drop_from_cache: &(impl Fn(&str) + Sync),
    ) -> Result<(), StoreError> {
        let due = self.due_tasks().await;

        // Purge first, because rotations take longer and may fail.
        for (name, key) in due.deleted {
            let purge = Op::PurgeKey {
                name: name.clone(),
                key,
                wipes: false,
            };
            if self.propose_unless_obsolete(purge).await? {
                recorder.record(expiry(&name, None)).await;
            }
        }

        for (name, key, number) in due.versions {
            let wipes = false;
            let erase = match self.version_purge_op(&name, key, number, wipes) {
                // The key was removed in the meantime.
                Err(StoreError::NotFound) => continue,
                erase => erase?,
            };
            if self.propose_unless_obsolete(erase).await? {
                recorder.record(expiry(&name, Some(number))).await;
            }
        }

        let (signing, others): (Vec<_>, Vec<_>) = self.raft.with_state(|state| {
            due.rotations.iter().partition(|name| {
                state
                    .key(name)
                    .is_some_and(|key| key.signing_type().is_some())
            })
        });
        // Rotate signing keys last and one by one, so that the queue for generating keys stays free
        // for clients.
        for names in others.chunks(RESEAL_BATCH).chain(signing.chunks(1)) {
            // Rotate concurrently, so that the waits for lagging members overlap.
            let rotations = names
                .iter()
                .map(|name| self.rotate_if_due(name, recorder, drop_from_cache));
            join_all(rotations)
                .await
                .into_iter()
                .collect::<Result<(), StoreError>>()?;
        }

        Ok(())
    }

    /// Returns the rotations and purges that are due.
    ///
    /// A member that hasn't confirmed a key's removal may keep encrypting with it until its cache
    /// expires. Purges are postponed accordingly.
    async fn due_tasks(&self) -> DueTasks {
        let due = self.raft.with_state(|state| DueTasks::of(state, 0));
        if due.deleted.is_empty() && due.versions.is_empty() {
            return due;
        }
        if self.raft.members_behind().await.is_empty() {
            return due;
        }

        let delay = self.raft.stale_reads_max().as_secs().div_ceil(3600);
        self.raft.with_state(|state| DueTasks::of(state, delay))
    }

    /// Rotates a key, unless another leader has already done so or its schedule was cancelled.
    async fn rotate_if_due(
        &self,
        name: &str,
        recorder: &OwnChangeRecorder,
        drop_from_cache: &(impl Fn(&str) + Sync),
    ) -> Result<(), StoreError> {
        let is_due = |state: &State| state.settings(name).is_rotation_due(state.hours());
        if !self.raft.is_leader() || !self.raft.with_state(is_due) {
            return Ok(());
        }

        // The creator is empty, because no client has requested this version.
        let value = KeyVersion::generate_encoded("").map_err(failed)?;
        match self.add_and_activate_version(name, &value).await {
            Ok(version) => {
                drop_from_cache(name);
                tracing::info!(key = %name, version, "key rotated as scheduled");
                let change = OwnChange {
                    route: routes::KEY_ROTATE,
                    key: name,
                    version: Some(version),
                    cause: "schedule",
                };
                recorder.record(change).await;
                Ok(())
            }
            // The key was deleted in the meantime.
            Err(StoreError::NotFound) => Ok(()),
            // The key has the maximum number of versions. That must not block the rotation of other
            // keys.
            Err(error @ StoreError::Unsupported { .. }) => {
                tracing::warn!(key = %name, %error, "failed to rotate a key as scheduled");
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Proposes `op`. Returns `false` if it is rejected because the change is obsolete.
    async fn propose_unless_obsolete(&self, op: Op) -> Result<bool, StoreError> {
        match self.propose_change(op).await {
            Err(StoreError::NotFound | StoreError::Refused(_)) => Ok(false),
            result => result.map(|()| true),
        }
    }
}

/// Examines a batch of keys from `first_name` on. Returns the updates that set the recording start
/// time to `now` for the keys that lack one, and the name at which the next batch begins, if any.
fn recording_start_batch(
    state: &State,
    first_name: &str,
    now: LastUse,
) -> (Vec<KeyUse>, Option<String>) {
    let names = || state.keys_from(first_name).map(|(name, _)| name);
    let next_name = names().nth(USES_BATCH).map(str::to_owned);

    // The time is stored like a use, under the reserved version number `RECORDING_START`.
    let batch = names()
        .take(USES_BATCH)
        .filter(|name| state.needs_recording_start(name))
        .map(|name| KeyUse {
            name: name.to_owned(),
            number: RECORDING_START,
            last: now,
        })
        .collect();
    (batch, next_name)
}

/// Corrects the `hour` of a recent use, which comes from this node's clock, with the `time` of the
/// members.
///
/// An hour that is too early is always corrected. An hour in the future is corrected only if a
/// majority agrees on the time, because a wrong clock must never make a key look unused.
fn corrected_hour(hour: u32, time: MembersTime) -> u32 {
    let hour_at = |seconds: i64| u32::try_from(seconds / 3600).unwrap_or_default();
    let now = hour_at(time.seconds);
    let earliest = hour_at(time.seconds - USE_REPORT_SECONDS_MAX);
    let is_too_early = hour < earliest;
    let is_certainly_in_future = hour > now && time.has_majority;
    if is_too_early || is_certainly_in_future {
        now
    } else {
        hour
    }
}

/// Describes the purge of a removed key or version whose retention period has ended, for the audit
/// log.
fn expiry(key: &str, version: Option<u32>) -> OwnChange<'_> {
    let name = StoredName::decode(key);
    OwnChange {
        route: match name {
            StoredName::Key(_) => routes::KEY_PURGE,
            StoredName::Secret(_) => routes::CLUSTER_KV_PURGE,
        },
        key: name.for_clients(),
        version,
        cause: "expiry",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_makes_a_use_earlier() {
        // By the clocks of the members, hour 100 has just begun.
        for (hour, has_majority, expected) in [
            (9000, true, 100),
            (9000, false, 9000),
            (3, true, 100),
            (3, false, 100),
            (99, true, 99),
        ] {
            assert_eq!(
                corrected_hour(
                    hour,
                    MembersTime {
                        seconds: 100 * 3600 + 30,
                        has_majority
                    }
                ),
                expected
            );
        }
    }
}
