//! Copies single keys between the two keystores of a migration, while their names are locked.
//!
//! A [claim](keswick_state_machine::ClaimRecord) must cover all *spellings* of the name, such as
//! `Key` and `key`, because a case-insensitive keystore treats them as one key.

use keswick_base::name::KeyName;
use keswick_keystore::StoreError;
use keswick_keystore::migration::conflict::{Conflict, ReconcileOutcome, is_refusal};
use keswick_state_machine::PendingKeyChange;
use tokio::time::Instant;

use super::{CLAIM_WAIT_MAX, CoordinatedKeyStore, with_deadline};
use crate::error::{KeyLocationMismatch, cluster_unavailable};
use crate::external::claims::HeldClaim;
use crate::external::migration_pair::{MigrationPair, WriteBack, WriteBackFinding};
use crate::replica::Replica;

impl<R: Replica> CoordinatedKeyStore<R> {
    /// Locks a key name and copies the key from the migration source to the target.
    pub(crate) async fn copy(&self, name: KeyName<'_>) -> Result<ReconcileOutcome, StoreError> {
        self.reconcile(name, PendingKeyChange::Copy).await
    }

    /// Locks a key name and brings the migration target in line with the source keystore for that
    /// key. `change` is either a copy or a deletion.
    pub(super) async fn reconcile(
        &self,
        name: KeyName<'_>,
        change: PendingKeyChange,
    ) -> Result<ReconcileOutcome, StoreError> {
        let may_remove = change == PendingKeyChange::Delete;
        let claim = self.wait_for_claim(name, change).await?;

        let pair = self.pair_for_holder(&claim)?;
        let result = pair.reconcile(&claim, name, may_remove).await;
        self.release_if_settled(&claim, result).await
    }

    /// Locks a key name, and returns whether only the migration target had that key. If `mode` says
    /// so, writes such a key back to the source keystore, so that a roll-back doesn't lose it.
    pub(crate) async fn write_back(
        &self,
        name: KeyName<'_>,
        mode: WriteBack,
    ) -> Result<WriteBackFinding, StoreError> {
        let claim = self.wait_for_claim(name, PendingKeyChange::Copy).await?;

        let pair = self.pair_for_holder(&claim)?;
        let result = pair.write_back(&claim, name, mode).await;
        self.release_if_settled(&claim, result).await
    }

    /// Locks all spellings of a key name for `change`. Waits while another request has the lock.
    async fn wait_for_claim(
        &self,
        name: KeyName<'_>,
        change: PendingKeyChange,
    ) -> Result<HeldClaim, StoreError> {
        let deadline = Instant::now() + CLAIM_WAIT_MAX;
        loop {
            self.wait_until_other_spellings_unclaimed(name, deadline)
                .await?;
            let claim_if_free = with_deadline(deadline, self.claim(name, change.clone())).await?;
            if let Some(claim) = claim_if_free
                && let Some(claim) = self.resolve_spelling_race(name, claim, deadline).await?
            {
                return Ok(claim);
            }

            // Another request has locked this name or another spelling of it. Wait, and try again.
            self.wait_until_unclaimed(name, deadline).await?;
        }
    }

    fn pair_for_holder(&self, claim: &HeldClaim) -> Result<MigrationPair<'_, R>, StoreError> {
        self.active_keystores_for_holder(claim)?
            .pair()
            .ok_or_else(|| cluster_unavailable(KeyLocationMismatch::Moved))
    }

    /// Releases the lock, and returns `result`. Keeps the lock if the outcome is unknown, because
    /// the keystore may still carry out the change.
    async fn release_if_settled<T>(
        &self,
        claim: &HeldClaim,
        result: Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let is_settled = match &result {
            Ok(_) => true,
            // After a refusal or a conflict between the two keystores, no change is in flight.
            Err(error) => is_refusal(error) || Conflict::of(error).is_some(),
        };
        if is_settled {
            self.release_best_effort(claim).await;
        }
        result
    }
}
