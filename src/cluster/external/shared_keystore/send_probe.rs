//! Collects evidence from this node's keystore, and sends it to the other members.
//!
//! The members check the evidence against their own keystores, which shows whether all nodes use
//! the same one. A probe always has proofs for a sample of the existing keys. If the keystore is a
//! directory, the probe also names a new probe file in it. Any other keystore can get a temporary
//! entry instead.

use std::time::Duration;

use futures_util::future::join_all;
use keswick_base::limits::KEYS_COMPARED_MAX;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_base::tasks::task;
use keswick_crypto::random;
use keswick_keystore::proof_entry::ProofEntry;
use keswick_keystore::replacement::{LookupResult, sample_names};
use keswick_raft::{KeystoreProbeResult, SharedKeystoreChallenge};

use super::proof::proof;
use super::{MemberProber, SharedKeyStore};

/// How long a probe waits for the removal of its temporary entry. A slower removal continues in the
/// background.
const ENTRY_REMOVAL_WAIT: Duration = Duration::from_secs(1);

/// Evidence that a node sends to the other nodes to find out whether they use the same keystore.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SharedKeystoreEvidence {
    /// Proof that the node knows some existing keys. A copy of the keystore would also pass this
    /// check.
    Keys,
    /// Proof that the node knows an entry created just for this probe. A copy of the keystore would
    /// fail this check.
    Entry,
}

impl<M: MemberProber> SharedKeyStore<M> {
    /// Asks the other members whether they see this node's keystore, and returns their responses.
    /// Returns `None` if the probe can't be built, or if this node is not a member.
    pub(super) async fn send_probe(
        &self,
        evidence: SharedKeystoreEvidence,
    ) -> Option<Vec<(String, KeystoreProbeResult)>> {
        let nonce = random::array::<16>().ok()?;
        // An unreachable keystore can't provide evidence.
        self.store.status().await.ok()?;

        let (probe_file, entry) = match self.store.files() {
            Some(files) => (files.create_probe_file().await, None),
            None if evidence == SharedKeystoreEvidence::Entry => {
                (None, self.create_entry().await.ok()?)
            }
            None => (None, None),
        };
        let probe = self
            .build_probe(&nonce, probe_file.clone(), entry.as_ref())
            .await;

        let mut responses = self.members.probe(&probe).await;
        // Sort by name for messages, because the responses are ordered by random node IDs.
        if let Some(responses) = &mut responses {
            responses.sort_by(|(left, _), (right, _)| left.cmp(right));
        }

        if let (Some(files), Some(name)) = (self.store.files(), probe_file) {
            files.remove_probe_file(name).await;
        }
        if let Some(entry) = entry {
            let _ =
                tokio::time::timeout(ENTRY_REMOVAL_WAIT, task::spawn_unsupervised(entry.remove()))
                    .await;
        }

        responses
    }

    /// Creates a temporary entry. Returns `None` if the keystore refuses it and the keys alone are
    /// enough evidence. Fails if no probe should be sent now.
    async fn create_entry(&self) -> Result<Option<ProofEntry>, ()> {
        match ProofEntry::create(&self.store).await {
            Ok(entry) => Ok(Some(entry)),
            // A later probe may be able to create the entry.
            Err(problem) if problem.is_transient() => Err(()),
            // The other nodes have missed an earlier entry, so this keystore may be a copy of
            // theirs. Don't fall back to the keys alone, because a copy would pass that check.
            Err(_) if self.state().entry_missed_at.is_some() => Err(()),
            Err(problem) => {
                tracing::warn!(
                    %problem,
                    "failed to create a temporary entry in the keystore; only some keys are \
                     compared to find out whether all nodes use the same keystore"
                );
                Ok(None)
            }
        }
    }

    /// Builds the probe from the probe file, the temporary `entry` and a sample of the keys.
    async fn build_probe(
        &self,
        nonce: &[u8],
        probe_file: Option<String>,
        entry: Option<&ProofEntry>,
    ) -> SharedKeystoreChallenge {
        let (keys, is_empty) = self.sample_keys().await;
        // The temporary entry must be the first key, because the other nodes look for it there.
        let entry_key = entry.iter().map(|entry| (&entry.name, &entry.value));
        let keys = entry_key
            .chain(keys.iter().map(|(name, value)| (name, value)))
            .take(KEYS_COMPARED_MAX)
            .map(|(name, value)| (name.clone(), proof(nonce, name, value)));

        SharedKeystoreChallenge {
            // An empty name means that there is no probe file.
            probe_file: probe_file.unwrap_or_default(),
            nonce: nonce.to_vec(),
            keys: keys.collect(),
            is_empty,
        }
    }

    /// Returns a sample of the keys in the keystore, and whether the keystore is known to be empty.
    /// If it has to list the keystore, it remembers the names for the next probe.
    async fn sample_keys(&self) -> (Vec<(String, SecretBytes)>, bool) {
        // Try the names that are already known, and list the keystore only if none can be read.
        let known_names = self.state().names.clone();
        let keys = self.read_existing_keys(known_names).await;
        if !keys.is_empty() {
            return (keys, false);
        }

        match sample_names(&*self.store).await {
            LookupResult::There(names) => {
                self.state().names.clone_from(&names);
                (self.read_existing_keys(names).await, false)
            }
            LookupResult::Absent => (Vec::new(), true),
            LookupResult::Unknown(_) => (Vec::new(), false),
        }
    }

    async fn read_existing_keys(&self, names: Vec<String>) -> Vec<(String, SecretBytes)> {
        let reads = names.into_iter().map(|name| async move {
            let value = LookupResult::of(self.store.get(KeyName::parse(&name)?)).await;
            match value {
                LookupResult::There(value) => Some((name, value)),
                LookupResult::Absent | LookupResult::Unknown(_) => None,
            }
        });
        join_all(reads).await.into_iter().flatten().collect()
    }
}
