//! Rotates the root key, and checks that records are encrypted with a root key that is in use.
//!
//! A root key seals the key material in the records, and is identified by its
//! [epoch](keswick_crypto::at_rest::Epoch). A rotation has three steps: it adds a root key with the
//! next epoch, *reseals* each record (encrypts it again with that key), and then retires the older
//! root keys. The state machine never has a root key itself, so the proposer supplies the new
//! ciphertexts.

use keswick_crypto::at_rest::{Epoch, FIRST_EPOCH};

use crate::apply::Batch;
use crate::outcome::{Outcome, Rejection};
use crate::record::{Digest32, Header, RootKeyInfo, Sealed};

/// Maximum number of root keys that a cluster uses at the same time.
pub(crate) const CLUSTER_ROOTS_MAX: usize = 8;

impl Batch<'_> {
    /// Makes `root` the current root key. The older root keys stay in use.
    pub(crate) fn begin_rotation(&mut self, root: &RootKeyInfo) -> Result<Outcome, Rejection> {
        let mut header = Header::clone(&self.state.header);
        let current = header.roots.last();
        // The proposal was repeated.
        if current == Some(root) {
            return Ok(Outcome::Done);
        }
        if current.and_then(|current| current.epoch.checked_add(1)) != Some(root.epoch) {
            return Err(Rejection::WrongEpoch);
        }
        if header.roots.len() >= CLUSTER_ROOTS_MAX {
            return Err(Rejection::TooMany);
        }

        header.roots.push(root.clone());
        self.set_header(header);
        Ok(Outcome::Done)
    }

    /// Replaces the ciphertext of a key version, whose digest must be `expected`, with `sealed`.
    pub(crate) fn reseal(
        &mut self,
        name: &str,
        version: u32,
        expected: &Digest32,
        sealed: &Sealed,
    ) -> Result<Outcome, Rejection> {
        let mut record = self.state.key(name).ok_or(Rejection::NotFound)?.clone();
        // The first version is stored in the key's record. Later versions have their own records.
        let in_key_record = record
            .versions
            .iter_mut()
            .find(|stored| stored.version == version);
        let Some(stored_version) = in_key_record else {
            return self.reseal_version(name, version, expected, sealed);
        };

        if self.check_resealed(&stored_version.sealed, expected, sealed)? {
            stored_version.sealed = sealed.clone();
            self.put(name, record)?;
        }
        Ok(Outcome::Done)
    }

    /// Validates a record's re-encryption. `expected` is the digest of the ciphertext that the
    /// proposer has re-encrypted. Returns true if the new ciphertext `sealed` must replace the
    /// stored one, `old`, and false if it already has.
    pub(crate) fn check_resealed(
        &self,
        old: &Sealed,
        expected: &Digest32,
        sealed: &Sealed,
    ) -> Result<bool, Rejection> {
        if old == sealed {
            return Ok(false);
        }
        if old.digest() != *expected {
            return Err(Rejection::Changed);
        }

        if sealed.epoch() == self.current_epoch() {
            Ok(true)
        } else {
            Err(Rejection::WrongEpoch)
        }
    }

    /// Retires all root keys but the current one, whose epoch must be `epoch`. Fails if a record
    /// still needs an older root key.
    pub(crate) fn end_rotation(&mut self, epoch: Epoch) -> Result<Outcome, Rejection> {
        let mut header = Header::clone(&self.state.header);
        if self.current_epoch() != Some(epoch) {
            return Err(Rejection::WrongEpoch);
        }
        // With only one root key, no record can have another epoch, so skip reading all records.
        if header.roots.len() > 1
            && self
                .state
                .sealed()
                .any(|sealed| sealed.epoch() != Some(epoch))
        {
            return Err(Rejection::RecordsOfOlderEpoch);
        }

        header.roots.retain(|root| root.epoch == epoch);
        self.set_header(header);
        Ok(Outcome::Done)
    }

    pub(crate) fn current_epoch(&self) -> Option<Epoch> {
        self.state.current_root().map(|root| root.epoch)
    }

    /// Checks that `sealed` is encrypted with a root key that is still in use. Otherwise the record
    /// could never be decrypted.
    pub(crate) fn check_sealed(&self, sealed: &Sealed) -> Result<(), Rejection> {
        let epoch = sealed.epoch().ok_or(Rejection::InvalidRecord)?;
        if self.state.roots().iter().any(|root| root.epoch == epoch) {
            Ok(())
        } else {
            Err(Rejection::WrongEpoch)
        }
    }
}

/// Checks that the root keys have consecutive epochs, and that there aren't too many of them.
pub(crate) fn check_roots(roots: &[RootKeyInfo]) -> Result<(), Rejection> {
    if roots.len() > CLUSTER_ROOTS_MAX {
        return Err(Rejection::TooMany);
    }

    let first_is_valid = roots.first().is_some_and(|root| root.epoch >= FIRST_EPOCH);
    let mut pairs = roots.windows(2);
    if first_is_valid && pairs.all(|pair| pair[0].epoch.checked_add(1) == Some(pair[1].epoch)) {
        Ok(())
    } else {
        Err(Rejection::WrongEpoch)
    }
}
