//! Decides when to probe the other members, and whether their responses confirm the keystore.
//!
//! A verification has up to two steps. It first compares some existing keys, which a copy of the
//! keystore would have too. To rule out a copy, it then creates a temporary entry, which the other
//! members must find. If the keystore is a directory, the first step already rules out a copy,
//! because each probe includes a probe file that the other members must find.
//!
//! A member responds `Same` or `Other` if it sees the same or another keystore, `Unknown` if it
//! can't tell, and `Away` if it or its keystore is unavailable.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::tasks::task;
use keswick_raft::KeystoreProbeResult;
use tokio::time::Instant;

use super::send_probe::SharedKeystoreEvidence;
use super::{MemberProber, NotShared, SharedKeyStore, VerificationStatus};

/// Minimum time between two attempts to verify that all nodes see the same keystore.
pub(super) const KEYSTORE_VERIFY_INTERVAL: Duration = Duration::from_secs(1);

/// How many times to probe the other nodes before reporting a failed verification to the operator.
pub(super) const KEYSTORE_VERIFY_ATTEMPTS: u32 = 4;

/// Minimum delay before verifying the keystore again after another node's probe didn't match.
pub(super) const KEYSTORE_REVERIFY_INTERVAL: Duration = Duration::from_secs(10);

impl<M: MemberProber> SharedKeyStore<M> {
    /// Verifies that the other nodes see the same keystore. A very recent result is reused.
    ///
    /// # Errors
    ///
    /// [`NotShared`] if too few nodes respond, or if they see a different keystore.
    pub async fn verify_shared(&self) -> Result<(), NotShared> {
        self.reverify().await;
        self.verification_result()
    }

    /// Probes the other members and returns the names of those that don't confirm the same
    /// keystore.
    ///
    /// Returns `None` if this node can't run the probe, for example because its keystore is
    /// unreachable.
    pub async fn unconfirmed_members(&self) -> Option<Vec<String>> {
        self.probe_with_retries(|_, response| response != KeystoreProbeResult::Same)
            .await
    }

    /// Probes the other members and returns the names of those that see a different keystore.
    /// Without a confirming majority, the result also includes members that are unsure or
    /// unreachable.
    ///
    /// Returns `None` if this node can't run the probe, for example because its keystore is
    /// unreachable.
    pub(crate) async fn members_with_different_keystore(&self) -> Option<Vec<String>> {
        self.probe_with_retries(|responses, response| {
            let same = responses
                .iter()
                .filter(|(_, response)| *response == KeystoreProbeResult::Same);
            // Add 1, because this node counts towards the majority too.
            let is_proven = same.count() + 1 >= majority(responses.len());
            match response {
                KeystoreProbeResult::Same => false,
                KeystoreProbeResult::Other => true,
                KeystoreProbeResult::Unknown | KeystoreProbeResult::Away => !is_proven,
            }
        })
        .await
    }

    /// Probes the other members and returns the names of those whose response matches the predicate
    /// `is_listed`.
    ///
    /// Retries as long as any member matches. A member may just be busy, and concurrent key changes
    /// can make a keystore look different.
    async fn probe_with_retries(
        &self,
        is_listed: impl Fn(&[(String, KeystoreProbeResult)], KeystoreProbeResult) -> bool,
    ) -> Option<Vec<String>> {
        let mut names = None;
        for _ in 0..KEYSTORE_VERIFY_ATTEMPTS {
            names = self
                .send_probe(SharedKeystoreEvidence::Entry)
                .await
                .map(|responses| {
                    responses
                        .iter()
                        .filter(|(_, response)| is_listed(&responses, *response))
                        .map(|(name, _)| name.clone())
                        .collect::<Vec<_>>()
                });
            if names.as_ref().is_some_and(Vec::is_empty) {
                break;
            }
        }

        names
    }

    /// Returns the result of the last verification, without probing.
    pub(super) fn verification_result(&self) -> Result<(), NotShared> {
        match &self.state().status {
            VerificationStatus::Proven => Ok(()),
            VerificationStatus::Unproven => Err(NotShared::Unproven),
            VerificationStatus::Apart(others) => Err(NotShared::Apart {
                keystore: self.store.describe().to_string(),
                others: others.clone(),
            }),
        }
    }

    /// Checks that the other nodes see the same keystore. Probes them only if that is not verified
    /// yet.
    pub(super) async fn ensure_shared(&self) -> Result<(), NotShared> {
        match self.verification_result() {
            Ok(()) => Ok(()),
            Err(_) => self.verify_shared().await,
        }
    }

    /// Probes the other nodes again, and records the result.
    ///
    /// A verdict that is younger than `KEYSTORE_VERIFY_INTERVAL` is reused. If too few nodes
    /// responded last time, there is no verdict: the call then waits for the rest of that interval
    /// and probes again, because the nodes may have been starting up.
    pub(super) async fn reverify(&self) {
        let called_at = Instant::now();
        let guard = Arc::clone(&self.verification_lock).lock_owned().await;

        let (probed_at, has_verdict) = {
            let state = self.state();
            (
                state.probed_at,
                state.status != VerificationStatus::Unproven,
            )
        };
        if let Some(probed_at) = probed_at {
            // Another verification has finished while this call waited for the lock.
            if probed_at >= called_at {
                return;
            }

            let next_probe_at = probed_at + KEYSTORE_VERIFY_INTERVAL;
            let is_recent = Instant::now() < next_probe_at;
            if is_recent && has_verdict {
                return;
            }
            tokio::time::sleep_until(next_probe_at).await;
        }

        let Some(this) = self.this.upgrade() else {
            return;
        };

        // Verify in a task, because a slow keystore needs more time than any caller waits.
        let verification = task::spawn_unsupervised(async move {
            this.record_verification(this.probe_keys_and_entry().await);
            drop(guard);
        });
        // Ignore the error: the runtime is shutting down, and the last result still applies.
        let _ = verification.await;
    }

    /// Records the result of a verification. `None` keeps the last result.
    fn record_verification(&self, status: Option<VerificationStatus>) {
        let mut state = self.state();
        state.probed_at = Some(Instant::now());

        let Some(status) = status else { return };
        if state.status == status {
            return;
        }
        state.status = status;
        drop(state);

        if let Err(problem @ NotShared::Apart { .. }) = self.verification_result() {
            tracing::error!("{problem}");
        }
    }

    /// Compares some keys with the other nodes and, if they match, a temporary entry. Returns
    /// `None` if the last result still applies.
    async fn probe_keys_and_entry(&self) -> Option<VerificationStatus> {
        let (status, other_count) = self.probe_twice(SharedKeystoreEvidence::Keys).await;
        // Go on to the temporary entry only if the keys match and there are nodes to look for it.
        if status != VerificationStatus::Proven || other_count == 0 {
            return Some(status);
        }

        // A directory needs no temporary entry, because the probe has tested it with a probe file.
        // A keystore service needs one: two services can both be empty, or have copies of the same
        // keys.
        let is_directory = self.store.files().is_some();
        if is_directory {
            return Some(status);
        }

        // If the other nodes have missed an entry, wait before creating the next one, because
        // entries cost money or leave records in some keystores.
        let missed_at = self.state().entry_missed_at;
        if missed_at.is_some_and(|at| at.elapsed() < KEYSTORE_REVERIFY_INTERVAL) {
            return None;
        }

        // A missed entry means that this keystore is a copy of the one that the other nodes use.
        let was_found_to_be_copy = missed_at.is_some();
        let (status, _) = self.probe_twice(SharedKeystoreEvidence::Entry).await;
        match status {
            VerificationStatus::Apart(_) => {
                self.state().entry_missed_at = Some(Instant::now());
                Some(status)
            }
            // Too few nodes have responded. A copy stays rejected until the other nodes see an
            // entry, so keep the last result, and restart the wait before the next entry.
            VerificationStatus::Unproven if was_found_to_be_copy => {
                self.state().entry_missed_at = Some(Instant::now());
                None
            }
            VerificationStatus::Unproven | VerificationStatus::Proven => {
                self.state().entry_missed_at = None;
                Some(status)
            }
        }
    }

    /// Probes the other nodes, and repeats that once if they seem to have another keystore. A key
    /// that is created or deleted during a probe can make the same keystore look different.
    ///
    /// Also returns the number of nodes that were probed, which is 0 if no probe could be sent.
    async fn probe_twice(&self, evidence: SharedKeystoreEvidence) -> (VerificationStatus, usize) {
        let was_proven = self.state().status == VerificationStatus::Proven;
        let probe = async || match self.send_probe(evidence).await {
            Some(responses) => (evaluate_responses(&responses, was_proven), responses.len()),
            // A probe that can't be sent doesn't overturn an earlier confirmation.
            None if was_proven => (VerificationStatus::Proven, 0),
            None => (VerificationStatus::Unproven, 0),
        };

        match probe().await {
            (VerificationStatus::Apart(_), _) => probe().await,
            result => result,
        }
    }
}

/// Returns the size of a majority in a cluster of this node and `other_nodes` more.
pub(super) fn majority(other_nodes: usize) -> usize {
    other_nodes.div_ceil(2) + 1
}

/// Decides from the other nodes' responses whether they share this node's keystore. If that
/// `was_proven` before, only a majority can overturn it.
pub(super) fn evaluate_responses(
    responses: &[(String, KeystoreProbeResult)],
    was_proven: bool,
) -> VerificationStatus {
    let count = |wanted| {
        responses
            .iter()
            .filter(|(_, response)| *response == wanted)
            .count()
    };

    let dissenters: Vec<String> = responses
        .iter()
        .filter(|(_, response)| *response == KeystoreProbeResult::Other)
        .map(|(name, _)| name.clone())
        .collect();

    let majority_size = majority(responses.len());
    // This node counts towards the majority too.
    let same = count(KeystoreProbeResult::Same) + 1;
    // A node responds `Unknown` if it has nothing to compare. Count it as
    // agreeing, so that upgrades work, but only if no node dissents.
    let not_dissenting = same + count(KeystoreProbeResult::Unknown);

    let is_confirmed =
        same >= majority_size || (dissenters.is_empty() && not_dissenting >= majority_size);
    let stays_confirmed = was_proven && dissenters.len() < majority_size;

    if is_confirmed || stays_confirmed {
        VerificationStatus::Proven
    } else if dissenters.is_empty() {
        VerificationStatus::Unproven
    } else {
        VerificationStatus::Apart(dissenters)
    }
}
