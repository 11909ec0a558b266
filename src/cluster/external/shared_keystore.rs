//! Verifies that all nodes in a cluster use the same external keystore.
//!
//! A path may point to a local disk on each node, or a volume may be missing on one node. Each node would then have its
//! own keys under the same names, and all would look healthy. To detect this, a node writes a temporary entry to the
//! keystore or, if that is rejected, proves that it knows some keys. The other nodes check this evidence against their own
//! keystore ([`SharedKeystoreChallenge`]).
//!
//! Until a majority confirms the keystore, the node refuses to change keys or report them as missing, and
//! `reads` decides which keys it serves. If other nodes see a different keystore, it serves no keys at all. Once
//! confirmed, only a majority can overturn the result, so one misconfigured node doesn't stop the others.

mod reads;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use keswick_base::limits::KEYS_COMPARED_MAX;
use keswick_base::name::KeyName;
use keswick_base::secret::{Key256, SecretBytes};
use keswick_base::tasks::task;
use keswick_crypto::hmac::HmacKey;
use keswick_crypto::random;
use keswick_http_client::CircuitView;
use keswick_keystore::command::{ChangeOutcome, KeyCommand};
use keswick_keystore::fs::AsyncDirectory;
use keswick_keystore::proof_entry::{ProofEntry, read_entry};
use keswick_keystore::replacement::{LookupResult, sample_names};
use keswick_keystore::{
    Extension, KeyStore, KeystoreGuarantees, Page, StoreDescription, StoreError, StoreFuture,
};
use keswick_raft::{KeystoreProbeResult, RaftHandle, SharedKeystoreChallenge};
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;
use tokio::time::Instant;

use crate::error::cluster_unavailable;

/// Minimum time between two attempts to verify that all nodes see the same keystore.
const KEYSTORE_VERIFY_INTERVAL: Duration = Duration::from_secs(1);

/// How many times to probe the other nodes before reporting a failed verification to the operator.
const KEYSTORE_VERIFY_ATTEMPTS: u32 = 4;

/// Minimum delay before verifying the keystore again after another node's probe didn't match.
const KEYSTORE_REVERIFY_INTERVAL: Duration = Duration::from_secs(10);

/// How long a probe waits for the removal of its temporary entry. A slower removal continues in the background.
const ENTRY_REMOVAL_WAIT: Duration = Duration::from_secs(1);

/// Time without contact after which a node assumes that it has no quorum. It is longer than a usual election.
const QUORUM_CONTACT_AGE_MAX: Duration = Duration::from_secs(5);

/// Sends keystore probes to the other members of the cluster.
pub trait MemberProber: Send + Sync + 'static {
    /// Sends `probe` to the other members and returns their names and responses. See [`keswick_raft::Members::probe_members`].
    fn probe(
        &self,
        probe: &SharedKeystoreChallenge,
    ) -> impl Future<Output = Option<Vec<(String, KeystoreProbeResult)>>> + Send;

    /// Returns whether the cluster has ever deleted a key.
    fn has_removed_keys(&self) -> bool;

    /// Returns whether this node has had contact with a quorum in the last few seconds.
    fn has_quorum(&self) -> bool;
}

impl MemberProber for RaftHandle {
    async fn probe(
        &self,
        probe: &SharedKeystoreChallenge,
    ) -> Option<Vec<(String, KeystoreProbeResult)>> {
        self.members().probe_members(probe).await
    }

    fn has_removed_keys(&self) -> bool {
        self.local().with_state(|state| state.delete_epoch() > 0)
    }

    fn has_quorum(&self) -> bool {
        self.local()
            .contact_age()
            .is_some_and(|age| age < QUORUM_CONTACT_AGE_MAX)
    }
}

/// Wraps an external keystore, and tracks whether the other nodes are known to use the same one.
pub struct SharedKeyStore<M: MemberProber = RaftHandle> {
    store: Arc<dyn KeyStore>,
    members: M,
    /// Reference to this keystore for the task that verifies it.
    this: Weak<Self>,
    state: Mutex<State>,
    /// Allows one verification at a time.
    turn: Arc<tokio::sync::Mutex<()>>,
    /// Whether a new verification is scheduled because another node's probe didn't match this keystore.
    is_reverification_scheduled: AtomicBool,
}

struct State {
    standing: VerificationStatus,
    asked_at: Option<Instant>,
    /// Names of keys that probably exist. Probes use them to avoid listing the keystore.
    names: Vec<String>,
    /// When the last probe with a temporary entry failed, if other nodes have missed such an entry and not seen one since.
    entry_missed_at: Option<Instant>,
    /// Whether a keystore with the same settings was verified before a reload.
    was_proven_before_reload: bool,
}

/// Result of comparing this node's keystore with those of the other nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
enum VerificationStatus {
    /// Too few nodes have responded.
    Unproven,
    /// A majority sees the same keystore.
    Proven,
    /// These nodes see a different keystore.
    Apart(Vec<String>),
}

/// Reason why a node refuses to use its external keystore.
#[derive(Clone, Debug, thiserror::Error)]
pub enum NotShared {
    /// Too few nodes have responded to verify that they see the same keystore.
    #[error(
        "failed to verify that the other nodes see the same keystore: too few nodes are responding"
    )]
    Unproven,
    /// Other nodes see a different keystore.
    #[error(
        "this node does not see the same keystore as {}: {keystore}; check that its volume is \
         mounted here and that the settings of `keystore` are the same on all nodes, then restart \
         this node or run 'kes reload'",
        others.join(", ")
    )]
    Apart {
        /// Type and location of this node's keystore.
        keystore: String,
        /// Names of the nodes that see a different keystore.
        others: Vec<String>,
    },
}

impl<M: MemberProber> SharedKeyStore<M> {
    /// Wraps `store`. `names` lists keys that probably exist in it.
    pub fn new(store: Arc<dyn KeyStore>, members: M, mut names: Vec<String>) -> Arc<Self> {
        names.truncate(KEYS_COMPARED_MAX);
        let state = State {
            standing: VerificationStatus::Unproven,
            asked_at: None,
            names,
            entry_missed_at: None,
            was_proven_before_reload: false,
        };

        Arc::new_cyclic(|this| Self {
            store,
            members,
            this: Weak::clone(this),
            state: Mutex::new(state),
            turn: Arc::default(),
            is_reverification_scheduled: AtomicBool::new(false),
        })
    }

    /// Returns the wrapped keystore, which bypasses the verification.
    pub fn store(&self) -> &Arc<dyn KeyStore> {
        &self.store
    }

    /// Verifies that the other nodes see the same keystore. A very recent result is reused.
    ///
    /// # Errors
    ///
    /// [`NotShared`] if too few nodes respond, or if they see a different keystore.
    pub async fn verify_shared(&self) -> Result<(), NotShared> {
        self.reverify().await;
        self.verification_result()
    }

    /// Probes the other members and returns the names of those that don't confirm the same keystore.
    ///
    /// Returns `None` if this node can't run the probe, for example because its keystore is unreachable.
    pub async fn unconfirmed_members(&self) -> Option<Vec<String>> {
        self.probe_with_retries(|_, answer| answer != KeystoreProbeResult::Same)
            .await
    }

    /// Probes the other members and returns the names of those that see a different keystore. Without a confirming
    /// majority, the result also includes members that are unsure or unreachable.
    ///
    /// Returns `None` if this node can't run the probe, for example because its keystore is unreachable.
    pub(crate) async fn members_with_different_keystore(&self) -> Option<Vec<String>> {
        self.probe_with_retries(|answers, answer| {
            let same = answers
                .iter()
                .filter(|(_, answer)| *answer == KeystoreProbeResult::Same);
            let is_proven = same.count() + 1 >= majority(answers.len());
            match answer {
                KeystoreProbeResult::Same => false,
                KeystoreProbeResult::Other => true,
                KeystoreProbeResult::Unknown | KeystoreProbeResult::Away => !is_proven,
            }
        })
        .await
    }

    /// Probes the other members and returns the names of those whose response matches the predicate `counts`.
    ///
    /// Retries as long as any member matches. A member may just be busy, and concurrent key changes can make a keystore
    /// look different.
    async fn probe_with_retries(
        &self,
        counts: impl Fn(&[(String, KeystoreProbeResult)], KeystoreProbeResult) -> bool,
    ) -> Option<Vec<String>> {
        let mut names = None;
        for _ in 0..KEYSTORE_VERIFY_ATTEMPTS {
            names = self
                .send_probe(SharedKeystoreEvidence::Entry)
                .await
                .map(|answers| {
                    let counted = answers
                        .iter()
                        .filter(|(_, answer)| counts(&answers, *answer));
                    counted.map(|(name, _)| name.clone()).collect::<Vec<_>>()
                });
            if names.as_ref().is_some_and(Vec::is_empty) {
                break;
            }
        }

        names
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // A poisoned lock is harmless, because no update leaves the state inconsistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn verification_result(&self) -> Result<(), NotShared> {
        match &self.state().standing {
            VerificationStatus::Proven => Ok(()),
            VerificationStatus::Unproven => Err(NotShared::Unproven),
            VerificationStatus::Apart(others) => Err(NotShared::Apart {
                keystore: self.store.describe().to_string(),
                others: others.clone(),
            }),
        }
    }

    /// Checks that the other nodes see the same keystore. Probes them only if that is not verified yet.
    async fn ensure_shared(&self) -> Result<(), NotShared> {
        match self.verification_result() {
            Ok(()) => Ok(()),
            Err(_) => self.verify_shared().await,
        }
    }

    /// Probes the other nodes again, unless the last result is very recent. If too few nodes responded last time, waits
    /// and retries, because they may have been starting up.
    async fn reverify(&self) {
        let called_at = Instant::now();
        let turn = Arc::clone(&self.turn).lock_owned().await;

        let (asked_at, is_unproven) = {
            let state = self.state();
            (
                state.asked_at,
                matches!(state.standing, VerificationStatus::Unproven),
            )
        };
        if let Some(asked_at) = asked_at {
            let next = asked_at + KEYSTORE_VERIFY_INTERVAL;
            if asked_at >= called_at || (Instant::now() < next && !is_unproven) {
                return;
            }
            tokio::time::sleep_until(next).await;
        }

        let Some(this) = self.this.upgrade() else {
            return;
        };

        // Verify in a task, because a slow keystore needs more time than any caller waits.
        let verification = task::spawn_unsupervised(async move {
            this.record_verification(this.probe_keys_and_entry().await);
            drop(turn);
        });
        // Ignore the error: the runtime is shutting down, and the last result still applies.
        let _ = verification.await;
    }

    /// Records the result of a verification. `None` keeps the last result.
    fn record_verification(&self, standing: Option<VerificationStatus>) {
        let mut state = self.state();
        state.asked_at = Some(Instant::now());

        let Some(standing) = standing else { return };
        if state.standing == standing {
            return;
        }
        state.standing = standing;
        drop(state);

        if let Err(problem @ NotShared::Apart { .. }) = self.verification_result() {
            tracing::error!("{problem}");
        }
    }

    /// Compares some keys with the other nodes and, if they match, a temporary entry. Returns `None` if the last result
    /// still applies.
    async fn probe_keys_and_entry(&self) -> Option<VerificationStatus> {
        let (standing, others) = self.probe_twice(SharedKeystoreEvidence::Keys).await;
        // A directory has been tested with a marker file. Two services can both be empty, or have copies of the keys.
        if standing != VerificationStatus::Proven || others == 0 || self.store.files().is_some() {
            return Some(standing);
        }

        // Create entries less often, because they cost money or leave records in some keystores.
        let missed_at = self.state().entry_missed_at;
        if missed_at.is_some_and(|at| at.elapsed() < KEYSTORE_REVERIFY_INTERVAL) {
            return None;
        }

        let (standing, _) = self.probe_twice(SharedKeystoreEvidence::Entry).await;
        let is_unproven = standing == VerificationStatus::Unproven;
        let is_missed = matches!(standing, VerificationStatus::Apart(_))
            || (is_unproven && missed_at.is_some());
        self.state().entry_missed_at = is_missed.then(Instant::now);

        // A keystore that has been found to be a copy stays rejected until the other nodes see an entry.
        (!is_unproven || !is_missed).then_some(standing)
    }

    /// Probes the other nodes, and repeats that if they seem to have another keystore, because keys that are created or
    /// deleted during a probe have the same effect. Also returns the number of the other nodes.
    async fn probe_twice(&self, evidence: SharedKeystoreEvidence) -> (VerificationStatus, usize) {
        let was_proven = self.state().standing == VerificationStatus::Proven;
        let probe = async || match self.send_probe(evidence).await {
            Some(answers) => (evaluate_responses(&answers, was_proven), answers.len()),
            None if was_proven => (VerificationStatus::Proven, 0),
            None => (VerificationStatus::Unproven, 0),
        };

        match probe().await {
            (VerificationStatus::Apart(_), _) => probe().await,
            result => result,
        }
    }

    /// Asks the other members whether they see this node's keystore, and returns their responses. Returns `None` if the
    /// probe can't be built.
    async fn send_probe(
        &self,
        evidence: SharedKeystoreEvidence,
    ) -> Option<Vec<(String, KeystoreProbeResult)>> {
        // An unreachable keystore can't provide evidence.
        self.store.status().await.ok()?;

        let entry = match (evidence, self.store.files()) {
            (SharedKeystoreEvidence::Entry, None) => match ProofEntry::create(&self.store).await {
                Ok(entry) => Some(entry),
                Err(problem)
                    if problem.is_transient() || self.state().entry_missed_at.is_some() =>
                {
                    return None;
                }
                Err(problem) => {
                    tracing::warn!(
                        %problem,
                        "failed to create a temporary entry in the keystore; only some keys are compared \
                         to find out whether all nodes use the same keystore"
                    );
                    None
                }
            },
            _ => None,
        };

        let nonce = random::array::<16>().ok()?;
        let mark = match self.store.files() {
            Some(files) => files.create_marker().await,
            None => None,
        };

        let (keys, is_empty) = self.sample_keys().await;
        let entry_key = entry.iter().map(|entry| (&entry.name, &entry.value));
        let keys = entry_key.chain(keys.iter().map(|(name, value)| (name, value)));
        let keys = keys
            .take(KEYS_COMPARED_MAX)
            .map(|(name, value)| (name.clone(), proof(&nonce, name, value)));
        let probe = SharedKeystoreChallenge {
            mark: mark.clone().unwrap_or_default(),
            nonce: nonce.to_vec(),
            keys: keys.collect(),
            is_empty,
        };

        let mut answers = self.members.probe(&probe).await;
        // Sort by name for messages, because the responses are ordered by random node IDs.
        if let Some(answers) = &mut answers {
            answers.sort_by(|(one, _), (other, _)| one.cmp(other));
        }

        if let (Some(files), Some(mark)) = (self.store.files(), mark) {
            files.remove_marker(mark).await;
        }
        if let Some(entry) = entry {
            let _ =
                tokio::time::timeout(ENTRY_REMOVAL_WAIT, task::spawn_unsupervised(entry.remove()))
                    .await;
        }

        answers
    }

    /// Returns a sample of the keys in the keystore, and whether the keystore is known to be empty.
    async fn sample_keys(&self) -> (Vec<(String, SecretBytes)>, bool) {
        let expected = self.state().names.clone();
        let keys = self.values(expected).await;
        if !keys.is_empty() {
            return (keys, false);
        }

        match sample_names(&*self.store).await {
            LookupResult::There(names) => {
                self.state().names.clone_from(&names);
                (self.values(names).await, false)
            }
            LookupResult::Absent => (Vec::new(), true),
            LookupResult::Unknown(_) => (Vec::new(), false),
        }
    }

    async fn values(&self, names: Vec<String>) -> Vec<(String, SecretBytes)> {
        let values = names.into_iter().map(|name| async move {
            let value = LookupResult::of(self.store.get(KeyName::parse(&name)?)).await;
            match value {
                LookupResult::There(value) => Some((name, value)),
                LookupResult::Absent | LookupResult::Unknown(_) => None,
            }
        });
        join_all(values).await.into_iter().flatten().collect()
    }

    /// Responds to the probe of another node.
    pub async fn respond_to_probe(
        self: Arc<Self>,
        probe: SharedKeystoreChallenge,
    ) -> KeystoreProbeResult {
        let answer = self.compare_probe(&probe).await;

        // One of the two nodes has the wrong keystore. It may be this one, so schedule a new verification.
        if answer == KeystoreProbeResult::Other
            && !self
                .is_reverification_scheduled
                .swap(true, Ordering::AcqRel)
        {
            let asked_at = self.state().asked_at;
            // Hold a weak reference, so that a keystore that is replaced in the meantime can be dropped.
            let doubted = Arc::downgrade(&self);
            drop(task::spawn_unsupervised(async move {
                if let Some(at) = asked_at {
                    tokio::time::sleep_until(at + KEYSTORE_REVERIFY_INTERVAL).await;
                }
                if let Some(doubted) = doubted.upgrade() {
                    doubted
                        .is_reverification_scheduled
                        .store(false, Ordering::Release);
                    doubted.reverify().await;
                }
            }));
        }

        answer
    }

    async fn compare_probe(&self, probe: &SharedKeystoreChallenge) -> KeystoreProbeResult {
        let mut has_mark = false;
        if !probe.mark.is_empty() {
            let Some(files) = self.store.files() else {
                return KeystoreProbeResult::Other;
            };
            match files.has_marker(&probe.mark).await {
                Ok(true) => has_mark = true,
                Ok(false) => return KeystoreProbeResult::Other,
                Err(_) => return KeystoreProbeResult::Away,
            }
        }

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

        let found = probe.keys.iter().map(|(name, proof)| async move {
            self.compare_key(&probe.nonce, KeyName::parse(name)?, proof)
                .await
        });
        let found = join_all(found).await;

        let has = |answer| found.contains(&Some(answer));
        match () {
            () if has(ProbedKey::Same) => KeystoreProbeResult::Same,
            () if has(ProbedKey::Differs) => KeystoreProbeResult::Other,
            () if has_mark => KeystoreProbeResult::Same,
            () if has(ProbedKey::Absent) => KeystoreProbeResult::Other,
            () if !probe.is_empty => KeystoreProbeResult::Unknown,
            () => match sample_names(&*self.store).await {
                // The other node's key listing may not show these keys yet.
                LookupResult::There(_) if !self.store.properties().listing_lag.is_zero() => {
                    KeystoreProbeResult::Unknown
                }
                LookupResult::There(_) => KeystoreProbeResult::Other,
                LookupResult::Absent => KeystoreProbeResult::Same,
                LookupResult::Unknown(_) => KeystoreProbeResult::Unknown,
            },
        }
    }

    async fn compare_key(
        &self,
        nonce: &[u8],
        name: KeyName<'_>,
        expected: &[u8],
    ) -> Option<ProbedKey> {
        let is_same = |value: &SecretBytes| is_proof_of(nonce, name, value, expected);
        let found = match self.store.get(name).await {
            // A replica may have an older key with this name, so query the primary.
            Ok(value) if !is_same(&value) => self.store.get_newest(name).await,
            Ok(_) => return Some(ProbedKey::Same),
            absent => absent,
        };

        match found {
            Ok(value) if is_same(&value) => Some(ProbedKey::Same),
            Ok(_) => Some(ProbedKey::Differs),
            Err(StoreError::NotAuthentic { .. }) => Some(ProbedKey::Differs),
            Err(StoreError::NotFound) => Some(ProbedKey::Absent),
            Err(_) => None,
        }
    }
}

/// Evidence that a node sends to the other nodes to find out whether they use the same keystore.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SharedKeystoreEvidence {
    /// Proof that the node knows some existing keys. A copy of the keystore would also pass this check.
    Keys,
    /// Proof that the node knows an entry created just for this probe. A copy of the keystore would fail this check. Older
    /// releases ignore the entry, and compare the existing keys that are sent with it.
    Entry,
}

/// Result of comparing a key in another node's probe with this node's keystore.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ProbedKey {
    Same,
    Differs,
    Absent,
}

/// Returns an HMAC that proves knowledge of `value` without revealing it.
fn proof(nonce: &[u8], name: &str, value: &SecretBytes) -> Vec<u8> {
    let digest: [u8; 32] = Sha256::digest(value.expose()).into();
    let Some(key) = Key256::from_slice(&digest) else {
        return Vec::new();
    };

    let message = [nonce, name.as_bytes()].concat();
    HmacKey::new(key).sum(&message).to_vec()
}

/// Returns whether another node's proof `expected` was made with `value`.
fn is_proof_of(nonce: &[u8], name: KeyName<'_>, value: &SecretBytes, expected: &[u8]) -> bool {
    proof(nonce, name.as_str(), value).ct_eq(expected).into()
}

fn majority(others: usize) -> usize {
    others.div_ceil(2) + 1
}

fn evaluate_responses(
    answers: &[(String, KeystoreProbeResult)],
    was_proven: bool,
) -> VerificationStatus {
    let count = |wanted| {
        answers
            .iter()
            .filter(|(_, answer)| *answer == wanted)
            .count()
    };

    let others = answers
        .iter()
        .filter(|(_, answer)| *answer == KeystoreProbeResult::Other);
    let others: Vec<String> = others.map(|(name, _)| name.clone()).collect();

    let majority = majority(answers.len());
    let same = count(KeystoreProbeResult::Same) + 1;
    // Nodes of older releases can't evaluate a probe. Count them as agreeing, so that upgrades work.
    let not_against = same + count(KeystoreProbeResult::Unknown);

    match others.len() {
        _ if same >= majority => VerificationStatus::Proven,
        0 if not_against >= majority => VerificationStatus::Proven,
        against if was_proven && against < majority => VerificationStatus::Proven,
        0 => VerificationStatus::Unproven,
        _ => VerificationStatus::Apart(others),
    }
}

impl<M: MemberProber> KeyStore for SharedKeyStore<M> {
    fn describe(&self) -> StoreDescription {
        self.store.describe()
    }

    fn properties(&self) -> KeystoreGuarantees {
        self.store.properties()
    }

    fn files(&self) -> Option<&AsyncDirectory> {
        self.store.files()
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        Box::pin(async {
            let latency = self.store.status().await?;
            match self.ensure_shared().await {
                Err(problem @ NotShared::Apart { .. }) => Err(cluster_unavailable(problem)),
                Ok(()) | Err(NotShared::Unproven) => Ok(latency),
            }
        })
    }

    fn circuit(&self) -> Option<CircuitView> {
        self.store.circuit()
    }

    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        Box::pin(async move {
            self.ensure_shared().await.map_err(cluster_unavailable)?;
            self.store.change(command).await
        })
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(self.read(name))
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(self.read_newest(name))
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        Box::pin(async move {
            self.ensure_shared().await.map_err(cluster_unavailable)?;
            self.store.list(prefix, start, limit).await
        })
    }

    fn sample(&self, limit: usize) -> StoreFuture<'_, Vec<String>> {
        Box::pin(async move {
            self.ensure_shared().await.map_err(cluster_unavailable)?;
            self.store.sample(limit).await
        })
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        self.store.close()
    }

    fn extension(&self) -> Extension<'_> {
        Extension::None
    }
}

#[cfg(test)]
mod tests;
