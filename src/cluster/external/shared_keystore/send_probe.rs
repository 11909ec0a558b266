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
    /// fail this check. Older releases ignore the entry, and compare the existing keys that are
    /// sent with it.
    Entry,
}

impl<M: MemberProber> SharedKeyStore<M> {
    /// Asks the other members whether they see this node's keystore, and returns their responses.
    /// Returns `None` if the probe can't be built, or if this node is not a member.
    pub(super) async fn send_probe(
        &self,
        evidence: SharedKeystoreEvidence,
    ) -> Option<Vec<(String, KeystoreProbeResult)>> {
        // An unreachable keystore can't provide evidence.
        self.store.status().await.ok()?;

        let is_directory = self.store.files().is_some();
        let entry = if evidence == SharedKeystoreEvidence::Entry && !is_directory {
            match ProofEntry::create(&self.store).await {
                Ok(entry) => Some(entry),
                // A later probe may be able to create the entry.
                Err(problem) if problem.is_transient() => return None,
                // The other nodes have missed an earlier entry, so this keystore may be a copy of
                // theirs. Don't fall back to the keys alone, because a copy would pass that check.
                Err(_) if self.state().entry_missed_at.is_some() => return None,
                Err(problem) => {
                    tracing::warn!(
                        %problem,
                        "failed to create a temporary entry in the keystore; only some keys are \
                         compared to find out whether all nodes use the same keystore"
                    );
                    None
                }
            }
        } else {
            None
        };

        let nonce = random::array::<16>().ok()?;
        let mark = match self.store.files() {
            Some(files) => files.create_probe_file().await,
            None => None,
        };

        let (keys, is_empty) = self.sample_keys().await;
        // The temporary entry must be the first key, because the other nodes look for it there.
        let entry_key = entry.iter().map(|entry| (&entry.name, &entry.value));
        let keys = entry_key
            .chain(keys.iter().map(|(name, value)| (name, value)))
            .take(KEYS_COMPARED_MAX)
            .map(|(name, value)| (name.clone(), proof(&nonce, name, value)));
        let probe = SharedKeystoreChallenge {
            // An empty name means that there is no probe file.
            mark: mark.clone().unwrap_or_default(),
            nonce: nonce.to_vec(),
            keys: keys.collect(),
            is_empty,
        };

        let mut responses = self.members.probe(&probe).await;
        // Sort by name for messages, because the responses are ordered by random node IDs.
        if let Some(responses) = &mut responses {
            responses.sort_by(|(left, _), (right, _)| left.cmp(right));
        }

        if let (Some(files), Some(mark)) = (self.store.files(), mark) {
            files.remove_probe_file(mark).await;
        }
        if let Some(entry) = entry {
            let _ =
                tokio::time::timeout(ENTRY_REMOVAL_WAIT, task::spawn_unsupervised(entry.remove()))
                    .await;
        }

        responses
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
