//! Applies the operations on [claims](crate::ClaimRecord).
//!
//! The holder is identified by the ID of the request that acquired the claim or took it over. The
//! claim also stores the pending change, which for a creation includes the encrypted key.

use crate::apply::Batch;
use crate::command::RequestId;
use crate::outcome::{Outcome, Rejection};
use crate::record::{ClaimRecord, Digest32, PendingKeyChange, Sealed};

impl Batch<'_> {
    /// Acquires the claim on `name` for the request `request_id`. An existing claim is not a
    /// rejection: the outcome reports whether this request holds it, as it does after a retry.
    pub(crate) fn acquire_claim(
        &mut self,
        request_id: RequestId,
        name: &str,
        claim_record: &ClaimRecord,
    ) -> Result<Outcome, Rejection> {
        if let Some(claim) = self.state.claim_record(name) {
            return Ok(Outcome::Claimed {
                own: claim.holder == request_id,
            });
        }

        // A migration that is starting or ending waits until no claims are left.
        if self.is_paused() {
            return Err(Rejection::Paused);
        }
        // The key of a pending creation must be encrypted with a root key that is still in use.
        if let Some(sealed) = claim_record.sealed() {
            self.check_sealed(sealed)?;
        }

        let claim_record = ClaimRecord {
            request_id,
            holder: request_id,
            ..claim_record.clone()
        };
        self.put(name, claim_record)?;
        Ok(Outcome::Claimed { own: true })
    }

    /// Releases the claim on `name`. Fails with `Changed` unless `holder` holds it.
    pub(crate) fn release(&mut self, name: &str, holder: RequestId) -> Result<Outcome, Rejection> {
        let claim = self.claim_record(name)?;
        if claim.holder != holder {
            return Err(Rejection::Changed);
        }

        self.remove::<ClaimRecord>(name)?;
        // Reject any retry of the request that acquired the claim, which would otherwise acquire it
        // again. The retry can't be reported as a success, because only the external keystore knows
        // whether the change took effect.
        self.remember_outcome(claim.request_id, Outcome::Rejected(Rejection::Changed));
        if claim.change == PendingKeyChange::Delete {
            // Make the nodes drop the key from their caches.
            self.count_deletion();
            // The earlier claim that created this key contained the encrypted key, and may still be
            // in the nodes' files.
            self.schedule_erasure();
        }

        // A migration may have been waiting for this claim. The state machine has no wall clock, so
        // the claim's creation time stands in for the current time.
        self.advance_migration_if_no_claims(claim.created_at);
        Ok(Outcome::Done)
    }

    /// Moves the claim on `name` from `holder` to the request `request_id`.
    pub(crate) fn take_over(
        &mut self,
        request_id: RequestId,
        name: &str,
        holder: RequestId,
    ) -> Result<Outcome, Rejection> {
        let claim = self.claim_record(name)?;
        let is_retry = claim.holder == request_id;
        if claim.holder == holder {
            let holder = request_id;
            self.put(name, ClaimRecord { holder, ..claim })?;
        } else if !is_retry {
            return Err(Rejection::Changed);
        }
        Ok(Outcome::Claimed { own: true })
    }

    /// Replaces the encrypted key in the claim on `name` with `sealed`, which is the same key
    /// encrypted with the current root key. `expected` is the digest of the ciphertext to replace.
    pub(crate) fn reseal_claim(
        &mut self,
        name: &str,
        expected: &Digest32,
        sealed: &Sealed,
    ) -> Result<Outcome, Rejection> {
        let claim = self.claim_record(name)?;
        let old = claim.sealed().ok_or(Rejection::NotFound)?;

        // An earlier attempt has already replaced the ciphertext.
        if old == sealed {
            return Ok(Outcome::Done);
        }
        if old.digest() != *expected {
            return Err(Rejection::Changed);
        }
        if sealed.epoch() != self.current_epoch() {
            return Err(Rejection::WrongEpoch);
        }

        let change = PendingKeyChange::Create(sealed.clone());
        self.put(name, ClaimRecord { change, ..claim })?;
        Ok(Outcome::Done)
    }

    fn claim_record(&self, name: &str) -> Result<ClaimRecord, Rejection> {
        self.state
            .claim_record(name)
            .cloned()
            .ok_or(Rejection::NotFound)
    }
}
