//! Compares the evidence of another member with this node's keystore.
//!
//! A member sends a probe to find out whether all nodes use the same external keystore. The probe
//! can have three kinds of evidence:
//!
//! * the name of a probe file that the sender has just written, if its keystore is a directory;
//! * a temporary entry that the sender has just created, which comes first in the list of keys;
//! * the names of existing keys, each with a proof that the sender knows its value.
//!
//! The response is `Same` or `Other` if the evidence shows that the keystore is the same or another
//! one, `Unknown` if there is nothing to compare, and `Away` if this node can't read its keystore.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_base::tasks::task;
use keswick_keystore::StoreError;
use keswick_keystore::proof_entry::read_entry;
use keswick_keystore::replacement::{LookupResult, sample_names};
use keswick_raft::{KeystoreProbeResult, SharedKeystoreChallenge};

use super::proof::is_proof_of;
use super::verification::KEYSTORE_REVERIFY_INTERVAL;
use super::{MemberProber, SharedKeyStore};

/// Result of comparing a key in another node's probe with this node's keystore.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ProbedKey {
    Same,
    Differs,
    Absent,
}

impl<M: MemberProber> SharedKeyStore<M> {
    /// Responds to the probe of another node.
    pub async fn respond_to_probe(
        self: Arc<Self>,
        probe: SharedKeystoreChallenge,
    ) -> KeystoreProbeResult {
        let result = self.compare_probe(&probe).await;

        // One of the two nodes has the wrong keystore. It may be this one, so schedule a new
        // verification.
        if result == KeystoreProbeResult::Other {
            self.schedule_reverification();
        }
        result
    }

    /// Verifies this node's keystore again in the background, unless that is already scheduled.
    fn schedule_reverification(self: &Arc<Self>) {
        let was_scheduled = self
            .is_reverification_scheduled
            .swap(true, Ordering::AcqRel);
        if was_scheduled {
            return;
        }

        let probed_at = self.state().probed_at;
        // Hold a weak reference, so that a keystore that is replaced in the meantime can be
        // dropped.
        let keystore = Arc::downgrade(self);
        drop(task::spawn_unsupervised(async move {
            if let Some(at) = probed_at {
                tokio::time::sleep_until(at + KEYSTORE_REVERIFY_INTERVAL).await;
            }
            if let Some(keystore) = keystore.upgrade() {
                keystore
                    .is_reverification_scheduled
                    .store(false, Ordering::Release);
                keystore.reverify().await;
            }
        }));
    }

    /// Checks the evidence in `probe`: its probe file, then its temporary entry, then its keys.
    async fn compare_probe(&self, probe: &SharedKeystoreChallenge) -> KeystoreProbeResult {
        // An empty `probe_file` means that the sender has written no probe file. Otherwise a
        // missing file proves that the keystores differ. If the file is found, the keys are still
        // compared.
        let mut has_mark = false;
        if !probe.probe_file.is_empty() {
            let Some(files) = self.store.files() else {
                return KeystoreProbeResult::Other;
            };
            match files.has_probe_file(&probe.probe_file).await {
                Ok(true) => has_mark = true,
                Ok(false) => return KeystoreProbeResult::Other,
                Err(_) => return KeystoreProbeResult::Away,
            }
        }

        // `parse_proof` accepts only the name of a temporary entry. Such an entry decides alone.
        if let Some((name, proof)) = probe.keys.first()
            && let Some(name) = KeyName::parse_proof(name)
        {
            return match read_entry(&*self.store, name).await {
                Ok(value) if is_proof_of(&probe.nonce, name, &value, proof) => {
                    KeystoreProbeResult::Same
                }
                Ok(_) | Err(StoreError::NotFound | StoreError::NotAuthentic { .. }) => {
                    KeystoreProbeResult::Other
                }
                Err(_) => KeystoreProbeResult::Away,
            };
        }

        let comparisons = probe.keys.iter().map(|(name, proof)| async move {
            self.compare_key(&probe.nonce, KeyName::parse(name)?, proof)
                .await
        });
        let comparisons = join_all(comparisons).await;

        // The strongest evidence decides: a key with the same value, then a key with another value,
        // then the probe file, and last a key that is missing here.
        let has = |comparison| comparisons.contains(&Some(comparison));
        if has(ProbedKey::Same) {
            return KeystoreProbeResult::Same;
        }
        if has(ProbedKey::Differs) {
            return KeystoreProbeResult::Other;
        }
        if has_mark {
            return KeystoreProbeResult::Same;
        }
        if has(ProbedKey::Absent) {
            return KeystoreProbeResult::Other;
        }
        if !probe.is_empty {
            return KeystoreProbeResult::Unknown;
        }

        // The other node's keystore is empty, so check whether this one is too.
        match sample_names(&*self.store).await {
            // This keystore has keys. But its listings lag, so the other node may use it too, and
            // just not see the keys yet.
            LookupResult::There(_) if !self.store.properties().listing_lag.is_zero() => {
                KeystoreProbeResult::Unknown
            }
            LookupResult::There(_) => KeystoreProbeResult::Other,
            LookupResult::Absent => KeystoreProbeResult::Same,
            LookupResult::Unknown(_) => KeystoreProbeResult::Unknown,
        }
    }

    /// Compares the key `name` with the other node's proof `expected`. Returns `None` if the key
    /// can't be read.
    async fn compare_key(
        &self,
        nonce: &[u8],
        name: KeyName<'_>,
        expected: &[u8],
    ) -> Option<ProbedKey> {
        let is_same = |value: &SecretBytes| is_proof_of(nonce, name, value, expected);
        let result = match self.store.get(name).await {
            Ok(value) if is_same(&value) => return Some(ProbedKey::Same),
            // A replica may have an older key with this name, so query the primary.
            Ok(_) => self.store.get_newest(name).await,
            error => error,
        };

        match result {
            Ok(value) if is_same(&value) => Some(ProbedKey::Same),
            Ok(_) => Some(ProbedKey::Differs),
            Err(StoreError::NotAuthentic { .. }) => Some(ProbedKey::Differs),
            Err(StoreError::NotFound) => Some(ProbedKey::Absent),
            Err(_) => None,
        }
    }
}
