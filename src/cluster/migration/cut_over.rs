//! Switches a migration to the new keystore after a final comparison of all keys.
//!
//! After a migration out of the cluster, the cluster keeps its former keys for a while as
//! [removed keys](keswick_state_machine::RemovedKeyRecord).
//!
//! The comparison can outlast the request timeout, so it runs in the background on the node that
//! received the request. The request waits for the result as long as it can.

use std::sync::Arc;

use keswick_base::clock::Timestamp;
use keswick_base::tasks::task;
use keswick_keystore::StoreError;
use keswick_keystore::migration::rounds::{
    Conflicts, KeyCopier as _, compare_all, compare_some, log_skipped,
};
use keswick_raft::request_id;
use keswick_state_machine::{KeyLocation, Migration, MigrationStep, Op, RequestId, State};
use keswick_wire::migration::SkippedEntries;
use tokio::sync::watch;

use super::copier::ClusterKeyCopier;
use super::progress::MigrationProgress;
use crate::error::{cluster_unavailable, propose_error};
use crate::external::coordinated_keystore::CoordinatedKeyStore;
use crate::external::migration_pair::MigrationPair;
use crate::replica::Replica;

/// Maximum number of key names in an error message.
pub(crate) const KEY_NAMES_REPORTED_MAX: usize = 20;

/// Advice for keys that keep a migration from ending.
pub(super) const CONFLICT_ADVICE: &str = "the log has the reasons. If a key is denied or damaged \
    in the old location, repair it, and cut over again once the migration is complete. Otherwise \
    run 'kes cluster migrate roll-back', which keeps every key, and begin again; a migration to a \
    keystore then needs an empty directory or prefix";

/// State of the cut-over that an operator has requested on this node.
#[derive(Default)]
pub(crate) struct CutOverRequests {
    state: watch::Sender<CutOverState>,
    /// Entries that the comparison for the last request has left out, because they hold no usable
    /// key.
    skipped: watch::Sender<SkippedEntries>,
}

#[derive(Clone, Default)]
enum CutOverState {
    #[default]
    None,
    Requested(CutOverRequest),
    /// The cut-over was rejected. Holds the migration ID and the reason.
    Rejected(RequestId, CutOverError),
}

#[derive(Clone, Copy)]
struct CutOverRequest {
    /// ID of the migration.
    migration: RequestId,
    /// Whether to cut over in spite of a risk. Into the cluster, the risk is that the external
    /// keystore is unreachable. Out of it, the risk is that the cluster can't keep its former keys.
    force: bool,
}

/// Reason why a cut-over was rejected. The cluster still uses the old keystore.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CutOverError {
    /// These nodes use a different external keystore than this node.
    #[error("other nodes use a different keystore: {}", .0.join(", "))]
    NotShared(Vec<String>),
    /// These keys differ between the two keystores.
    #[error(
        "these keys are not the same in both locations, or only exist in the new one: {}; \
         {CONFLICT_ADVICE}",
        join_truncated(.0)
    )]
    Differs(Vec<String>),
    /// During the comparison, the cluster has run out of space for removed keys.
    #[error(
        "the cluster no longer has space to keep its keys for 30 days after the cut-over. Save a \
         snapshot, and then purge removed keys or use --force"
    )]
    KeysNotKept,
    /// A keystore or the cluster did not respond.
    #[error("failed to compare all keys: {0}; cut over again, or roll back")]
    NotCompared(String),
    /// The source keystore did not respond.
    #[error(
        "failed to compare all keys: {0}; cut over again when the old keystore responds. If it is \
         lost, use 'kes cluster migrate cut-over --force'"
    )]
    SourceUnreachable(Arc<StoreError>),
}

/// Joins `names` with commas, truncating the list after `KEY_NAMES_REPORTED_MAX` names.
pub(crate) fn join_truncated(names: &[String]) -> String {
    let shown = names
        .get(..KEY_NAMES_REPORTED_MAX)
        .unwrap_or(names)
        .join(", ");
    if names.len() > KEY_NAMES_REPORTED_MAX {
        format!("{shown} ...")
    } else {
        shown
    }
}

impl CutOverRequests {
    pub(super) fn request(&self, migration: RequestId, force: bool) {
        let request = CutOverRequest { migration, force };
        self.state.send_replace(CutOverState::Requested(request));
    }

    /// Drops the result of an earlier cut-over, and stops one that has not ended the migration.
    pub(super) fn cancel(&self) {
        self.state.send_replace(CutOverState::None);
    }

    fn pending(&self) -> Option<CutOverRequest> {
        match &*self.state.borrow() {
            CutOverState::Requested(request) => Some(*request),
            CutOverState::None | CutOverState::Rejected(..) => None,
        }
    }

    /// Returns the entries that the last comparison has left out.
    pub(crate) fn skipped(&self) -> SkippedEntries {
        self.skipped.borrow().clone()
    }

    /// Waits until the migration's cut-over is rejected, and returns the reason.
    pub(crate) async fn wait_for_rejection(&self, migration: RequestId) -> CutOverError {
        let mut states = self.state.subscribe();
        loop {
            if let CutOverState::Rejected(id, reason) = &*states.borrow_and_update()
                && *id == migration
            {
                return reason.clone();
            }

            // This error can't occur, because `self` holds the sender.
            if states.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Returns whether the cut-over of `migration` was rejected. If so, the progress report shows
    /// the reason.
    pub(super) fn is_rejected(&self, migration: RequestId) -> bool {
        matches!(*self.state.borrow(), CutOverState::Rejected(id, _) if id == migration)
    }
}

/// Attempts a cut-over if an operator has requested one on this node. Returns whether it was
/// attempted.
pub(super) async fn cut_over_if_requested<R: Replica>(
    store: &CoordinatedKeyStore<R>,
    progress: &MigrationProgress,
) -> bool {
    let replica = store.claims().replica();
    let (Some(request), KeyLocation::Migrating(migration)) = (
        progress.cut_over.pending(),
        replica.with_state(State::key_location),
    ) else {
        return false;
    };
    if request.migration != migration.id || migration.step != MigrationStep::Complete {
        return false;
    }

    let comparison = compare(store, progress, migration).await;
    // The operator may have rolled back, or repeated the request with `--force`, in the meantime.
    let Some(request) = progress.cut_over.pending() else {
        return true;
    };

    let skipped = progress.copying.get().unwrap_or_default().skipped;
    log_skipped(&skipped);
    progress.cut_over.skipped.send_replace(skipped);

    let result = match comparison {
        Err(problem @ CutOverError::SourceUnreachable(_)) if request.force => {
            tracing::warn!(%problem, "cutting over without a comparison, as requested");
            propose_cut_over(replica, migration, request.force).await
        }
        Ok(()) => propose_cut_over(replica, migration, request.force).await,
        Err(problem) => Err(problem),
    };

    match result {
        Ok(()) => tracing::info!("the key migration is being cut over"),
        // A reload has replaced this keystore object, and the new one takes over the request.
        Err(_) if store.is_closed() => {}
        Err(reason) => {
            tracing::warn!(%reason, "the key migration was not cut over");
            progress.copying.record_problem(reason.to_string());
            let rejected = CutOverState::Rejected(migration.id, reason);
            progress.cut_over.state.send_replace(rejected);
        }
    }
    true
}

async fn propose_cut_over(
    replica: &impl Replica,
    migration: Migration,
    force: bool,
) -> Result<(), CutOverError> {
    let op = replica.with_state(|state| cut_over_op(state, migration, force))?;

    let proposal = async { replica.propose(request_id()?, op).await };
    match proposal.await {
        Ok(_) => Ok(()),
        Err(error) => Err(CutOverError::NotCompared(propose_error(error).to_string())),
    }
}

/// Chooses the operation that ends `migration`:
///
/// * `CutOver`, if the cluster has the space to keep its former keys.
/// * Otherwise `EndMigration` for a migration into the cluster, which deletes no keys.
/// * Otherwise `EndMigration` only with `force`, because it deletes the cluster's keys for good.
fn cut_over_op(state: &State, migration: Migration, force: bool) -> Result<Op, CutOverError> {
    let id = migration.id;
    if state.can_keep_keys_after_migration() {
        let at = Timestamp::now();
        Ok(Op::CutOver { id, at })
    } else if migration.into_cluster || force {
        Ok(Op::EndMigration { id, cut_over: true })
    } else {
        Err(CutOverError::KeysNotKept)
    }
}

/// Checks that both keystores have the same keys, and that all nodes use these keystores. Copies
/// missing keys.
async fn compare<R: Replica>(
    store: &CoordinatedKeyStore<R>,
    progress: &MigrationProgress,
    migration: Migration,
) -> Result<(), CutOverError> {
    let to_cut_over_error = |error: StoreError| match Conflicts::of(&error) {
        Some(Conflicts(names)) => CutOverError::Differs(names.clone()),
        None => CutOverError::NotCompared(error.to_string()),
    };

    progress.copying.begin(migration.id);
    let Some(pair) = store.migration_pair().map_err(to_cut_over_error)? else {
        return Err(to_cut_over_error(cluster_unavailable(
            "the migration has ended",
        )));
    };
    check_source(&pair, migration).await?;
    check_nodes(store).await?;

    let replica = store.claims().replica();
    let before = replica.with_state(State::clone);

    tracing::info!("comparing all keys before the cut-over");
    let copier = ClusterKeyCopier {
        store,
        pair,
        migration,
    };
    let comparison = compare_all(&copier, &progress.copying).await;
    if let Err(error) = comparison {
        // Report an unreachable source keystore as such, because `--force` overrides only that
        // error.
        check_source(&copier.pair, migration).await?;
        return Err(to_cut_over_error(error));
    }

    // A node may have been writing to a different external keystore during the comparison. Check
    // the nodes again, and compare the keys that changed in the cluster in the meantime.
    check_nodes(store).await?;
    replica
        .read_barrier()
        .await
        .map_err(|error| CutOverError::NotCompared(error.to_string()))?;

    let after = replica.with_state(State::clone);
    let changed_names = task::spawn_blocking(move || changed_keys(&before, &after))
        .await
        .map_err(|error| CutOverError::NotCompared(error.to_string()))?;
    let comparison = compare_some(&copier, &progress.copying, changed_names).await;

    // A reload may have replaced the keystore that was compared.
    comparison
        .and_then(|()| copier.ensure_in_progress())
        .map_err(to_cut_over_error)
}

/// Fails if the source keystore is the external keystore and it does not respond. A failure of the
/// cluster as the source is ignored here, because `--force` must not override it.
async fn check_source<R: Replica>(
    pair: &MigrationPair<'_, R>,
    migration: Migration,
) -> Result<(), CutOverError> {
    match pair.from.store().status().await {
        Err(error) if migration.into_cluster => {
            Err(CutOverError::SourceUnreachable(Arc::new(error)))
        }
        _ => Ok(()),
    }
}

/// Fails if another node uses a different external keystore.
async fn check_nodes<R: Replica>(store: &CoordinatedKeyStore<R>) -> Result<(), CutOverError> {
    let Some(shared) = store.shared_keystore() else {
        return Ok(());
    };

    match shared.members_with_different_keystore().await {
        Some(nodes) if nodes.is_empty() => Ok(()),
        Some(nodes) => Err(CutOverError::NotShared(nodes)),
        None => Err(CutOverError::NotCompared(
            "the external keystore does not respond".to_owned(),
        )),
    }
}

/// Returns the names of keys that were created, deleted or replaced between two cluster states.
fn changed_keys(before: &State, after: &State) -> Vec<String> {
    let keys_only_in = |from: &State, other: &State| {
        let keys = from.keys_from("").filter(|(name, key)| {
            let found = other.key(name);
            found.is_none_or(|found| found.request_id != key.request_id)
        });
        keys.map(|(name, _)| name.to_owned()).collect::<Vec<_>>()
    };

    let mut names = keys_only_in(before, after);
    names.extend(keys_only_in(after, before));
    names.sort_unstable();
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_samples;

    /// Returns a cluster with `key_count` keys, named `key-0`, `key-1` and so on.
    fn cluster_with_keys(key_count: u32) -> State {
        let (root_key_byte, key_bytes) = (1, 1);
        test_samples::cluster(
            &test_samples::record_sealer(&[root_key_byte]),
            key_count,
            key_bytes,
        )
    }

    #[test]
    fn only_a_forced_cut_over_deletes_keys_that_the_cluster_cannot_keep() {
        let state = cluster_with_keys(3);
        assert!(!state.can_keep_keys_after_migration());
        let outward = Migration {
            id: 7,
            into_cluster: false,
            step: MigrationStep::Complete,
        };
        let inward = Migration {
            into_cluster: true,
            ..outward
        };

        let unforced = cut_over_op(&state, outward, /* force */ false);
        assert!(matches!(unforced, Err(CutOverError::KeysNotKept)));

        for (migration, force) in [(outward, true), (inward, false)] {
            let op = cut_over_op(&state, migration, force);
            assert!(matches!(op, Ok(Op::EndMigration { .. })));
        }
    }

    #[test]
    fn created_deleted_and_replaced_keys_have_changed() {
        // `key-3` is created.
        let before = cluster_with_keys(3);
        let mut after = cluster_with_keys(4);

        // `key-0` is deleted, and `key-1` is deleted and created again.
        for (request_id, number) in [(900, 0), (901, 1)] {
            let name = format!("key-{number}");
            test_samples::apply(&mut after, request_id, Op::DeleteKey { name });
        }
        let record = before.key("key-1").expect("a key").clone();
        let name = "key-1".to_owned();
        test_samples::apply(&mut after, 902, Op::CreateKey { name, record });

        let expected = ["key-0", "key-1", "key-3"];
        assert_eq!(changed_keys(&before, &after), expected);
        assert_eq!(changed_keys(&after, &before), expected);
        assert_eq!(changed_keys(&after, &after), [""; 0]);
    }
}
