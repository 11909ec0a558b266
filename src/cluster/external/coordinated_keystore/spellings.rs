//! Key name locking for case-insensitive keystores.
//!
//! A [claim](keswick_state_machine::ClaimRecord) covers only one spelling of a name, such as `Key`
//! or `key`. Older releases support no other kind of claim, and a key must be created with the
//! client's spelling. To get exclusive access, a node therefore also checks for claims on the other
//! spellings. Case-sensitive keystores need no such check.

use keswick_base::name::KeyName;
use keswick_keystore::StoreError;
use keswick_keystore::migration::rounds::other_spellings;
use keswick_state_machine::{PendingKeyChange, State};
use tokio::time::Instant;

use super::CoordinatedKeyStore;
use crate::external::claims::HeldClaim;
use crate::replica::Replica;

impl<R: Replica> CoordinatedKeyStore<R> {
    /// Waits until no other capitalization of `name` is locked. Takes over abandoned locks and
    /// finishes their changes.
    pub(super) async fn wait_until_other_spellings_unclaimed(
        &self,
        name: KeyName<'_>,
        deadline: Instant,
    ) -> Result<(), StoreError> {
        while let Some(other) = self.other_claimed_spelling(name) {
            // Only valid key names are ever locked, so the parsing doesn't fail.
            let Some(other) = KeyName::parse(&other) else {
                return Ok(());
            };
            self.wait_until_unclaimed(other, deadline).await?;
        }
        Ok(())
    }

    /// Waits until no other capitalization of `name` is locked, and then returns `claim`, which is
    /// still held.
    ///
    /// If nodes lock different capitalizations concurrently, the first in byte order wins. If the
    /// caller loses, this releases `claim` and returns `None`, and the caller must lock the name
    /// again.
    pub(super) async fn resolve_spelling_race(
        &self,
        name: KeyName<'_>,
        claim: HeldClaim,
        deadline: Instant,
    ) -> Result<Option<HeldClaim>, StoreError> {
        let Some(other) = self.other_claimed_spelling(name) else {
            return Ok(Some(claim));
        };
        // If the other spelling sorts first, give way to it. One of the two requests must give way,
        // or each would wait for the other's lock.
        if other.as_str() < name.as_str() {
            self.release_best_effort(&claim).await;
            return Ok(None);
        }

        if let Err(error) = self
            .wait_until_other_spellings_unclaimed(name, deadline)
            .await
        {
            self.release_best_effort(&claim).await;
            return Err(error);
        }
        Ok(Some(claim))
    }

    /// Returns another capitalization of `name` that is currently locked. If there are several,
    /// returns the first in byte order.
    fn other_claimed_spelling(&self, name: KeyName<'_>) -> Option<String> {
        if !self.store.properties().ignores_case {
            return None;
        }

        let name = name.as_str();
        let find = |state: &State| {
            state
                .claims()
                .map(|(claimed, _)| claimed)
                .filter(|other| *other != name && other.eq_ignore_ascii_case(name))
                .min()
                .map(str::to_owned)
        };
        self.claims.replica().with_state(find)
    }

    /// Removes copies of a deleted key that a migration made under other capitalizations. Errors
    /// are ignored, because the migration's next comparison of all keys reports a leftover copy.
    pub(super) async fn delete_other_copies(&self, name: KeyName<'_>) {
        let Ok(Some(pair)) = self.migration_pair() else {
            return;
        };

        let others = other_spellings(pair.from.store(), pair.to.store(), name).await;
        for other in others.unwrap_or_default() {
            if let Some(other) = KeyName::parse(&other) {
                drop(self.reconcile(other, PendingKeyChange::Delete).await);
            }
        }
    }
}
