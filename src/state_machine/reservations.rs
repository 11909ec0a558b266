//! Applies the operations on claims. A claim is an exclusive lock on a key name in an external keystore: only its
//! holder may change the key.

use crate::apply::Batch;
use crate::command::RequestId;
use crate::outcome::{Outcome, Rejection};
use crate::record::{Digest32, PendingKeyChange, Reservation, Sealed};

impl Batch<'_> {
    pub(crate) fn reserve(
        &mut self,
        request_id: RequestId,
        name: &str,
        reservation: &Reservation,
    ) -> Result<Outcome, Rejection> {
        if let Some(known) = self.state.reservation(name) {
            return Ok(Outcome::Reserved {
                own: known.holder == request_id,
            });
        }
        if self.is_paused() {
            return Err(Rejection::Paused);
        }
        if let Some(sealed) = reservation.sealed() {
            self.check_sealed(sealed)?;
        }
        let reservation = Reservation {
            request_id,
            holder: request_id,
            ..reservation.clone()
        };
        self.put(name, reservation)?;
        Ok(Outcome::Reserved { own: true })
    }

    pub(crate) fn release(&mut self, name: &str, holder: RequestId) -> Result<Outcome, Rejection> {
        let known = self.reservation(name)?;
        if known.holder != holder {
            return Err(Rejection::Changed);
        }
        self.remove::<Reservation>(name)?;
        // Reject any retry of the request that acquired the lock. Only the external keystore knows whether the
        // requested change took effect.
        self.remember_outcome(known.request_id, Outcome::Rejected(Rejection::Changed));
        if known.change == PendingKeyChange::Delete {
            self.count_deletion();
        }
        self.advance_migration_if_no_claims(known.created_at);
        Ok(Outcome::Done)
    }

    pub(crate) fn take_over(
        &mut self,
        request_id: RequestId,
        name: &str,
        holder: RequestId,
    ) -> Result<Outcome, Rejection> {
        let known = self.reservation(name)?;
        if known.holder == holder {
            let holder = request_id;
            self.put(name, Reservation { holder, ..known })?;
        } else if known.holder != request_id {
            return Err(Rejection::Changed);
        }
        Ok(Outcome::Reserved { own: true })
    }

    pub(crate) fn reseal_reservation(
        &mut self,
        name: &str,
        expected: &Digest32,
        sealed: &Sealed,
    ) -> Result<Outcome, Rejection> {
        let known = self.reservation(name)?;
        let old = known.sealed().ok_or(Rejection::NotFound)?;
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
        self.put(name, Reservation { change, ..known })?;
        Ok(Outcome::Done)
    }

    fn reservation(&self, name: &str) -> Result<Reservation, Rejection> {
        let known = self.state.reservation(name).cloned();
        known.ok_or(Rejection::NotFound)
    }
}
