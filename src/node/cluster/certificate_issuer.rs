//! Selects the certificate authority (CA) that issues this node's certificate for the other nodes,
//! after a reload.
//!
//! Every node derives the CAs from the [seeds](crate::secrets::join_secrets) of the join secrets or
//! of the root keys. A node trusts all its CAs, and the first one, the *preferred CA*, issues its
//! certificate.
//!
//! Without a join secret, the preferred CA is derived from the first root key. If a reload puts a
//! new root key first, a member that lacks this key would reject the certificate. The node
//! therefore keeps its previous CA until those members have loaded the key.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::secret::Key256;
use keswick_base::tasks::task;
use keswick_crypto::at_rest::{Keyring, RootKeyId};
use keswick_raft::{MemberRootKeys, NodeAuthorities, RaftHandle, StartError};
use keswick_state_machine::State;
use parking_lot::Mutex;

use crate::secrets::join_secrets::JoinSecrets;

/// How often the members that lack the first root key are asked again.
const QUERY_INTERVAL: Duration = Duration::from_secs(1);

/// The CAs of a new configuration.
pub(super) struct AuthorityPlan {
    /// Seeds of the CAs, with the preferred one first.
    seeds: Vec<Key256>,
    /// The first root key.
    root_key: RootKeyId,
    /// Names of the members that would reject the preferred CA, because they lack `root_key`.
    members_lacking_key: Vec<String>,
}

/// Replaces the CAs of a running node.
pub(super) struct CertificateIssuer {
    raft: RaftHandle,
    authorities: NodeAuthorities,
    current: Mutex<IssuerState>,
}

struct IssuerState {
    /// Seed of the CA that has issued this node's certificate.
    seed: Option<Key256>,
    /// The plan whose preferred CA is not used yet.
    postponed: Option<Arc<AuthorityPlan>>,
}

impl CertificateIssuer {
    /// Creates the issuer for a node that was started with the CA of `seed`.
    pub(super) fn new(
        raft: RaftHandle,
        authorities: NodeAuthorities,
        seed: Option<Key256>,
    ) -> Arc<Self> {
        Arc::new(Self {
            raft,
            authorities,
            current: Mutex::new(IssuerState {
                seed,
                postponed: None,
            }),
        })
    }

    /// Returns the CAs for these secrets. Asks the members for their root keys if the first root
    /// key has changed.
    pub(super) async fn plan(
        &self,
        join_secrets: &JoinSecrets,
        keyring: &Keyring,
    ) -> AuthorityPlan {
        let seeds = join_secrets.authority_seeds(keyring);
        let root_key = keyring.preferred().id();

        let is_changed = self.current.lock().seed.as_ref() != seeds.first();
        let members_lacking_key = if is_changed && join_secrets.prefers_root_key() {
            self.members_without(root_key, &[]).await
        } else {
            Vec::new()
        };

        AuthorityPlan {
            seeds,
            root_key,
            members_lacking_key,
        }
    }

    /// Trusts the CAs of `plan`. Uses its preferred CA now, or as soon as all members accept it.
    ///
    /// # Errors
    ///
    /// [`StartError::Tls`] if a certificate can't be created. Nothing is changed in that case.
    pub(super) fn apply(self: &Arc<Self>, plan: &Arc<AuthorityPlan>) -> Result<(), StartError> {
        let mut current = self.current.lock();
        let mut seeds = plan.seeds.clone();
        let position_of_current = seeds
            .iter()
            .position(|seed| Some(seed) == current.seed.as_ref());
        let is_accepted_by_all = plan.members_lacking_key.is_empty();
        match position_of_current {
            // The plan prefers a CA that some member would reject, but still has the current one.
            // The first CA issues the certificate, so move the current one to the front for now.
            Some(position) if position > 0 && !is_accepted_by_all => seeds.swap(0, position),
            // Nothing is gained by waiting: all members accept the preferred CA, or it is in use
            // already, or the plan no longer has the current one.
            _ => return self.use_preferred(&mut current, plan),
        }

        self.authorities.replace(&seeds)?;
        tracing::warn!(
            "root key {} is not loaded on: {}; this node keeps authenticating with its previous \
             key until it is. Add the key there, enter its key shares if it has any, and reload \
             these nodes",
            plan.root_key,
            plan.members_lacking_key.join(", ")
        );

        current.postponed = Some(Arc::clone(plan));
        drop(task::spawn(
            Arc::clone(self).switch_when_accepted(Arc::clone(plan)),
        ));
        Ok(())
    }

    /// Switches to the preferred CA of `plan` once all members have its root key. Ends early after
    /// another reload.
    async fn switch_when_accepted(self: Arc<Self>, plan: Arc<AuthorityPlan>) {
        let is_current_root_key = |state: &State| {
            state
                .current_root()
                .is_some_and(|root| root.key_id == plan.root_key.0)
        };

        let mut members_lacking_key = plan.members_lacking_key.clone();
        loop {
            tokio::time::sleep(QUERY_INTERVAL).await;
            // A root key rotation begins only if all members have the new key. Once the cluster
            // uses the key, there is therefore no need to query them.
            members_lacking_key = if self.raft.local().with_state(is_current_root_key) {
                Vec::new()
            } else {
                self.members_without(plan.root_key, &members_lacking_key)
                    .await
            };

            let mut current = self.current.lock();
            let is_still_postponed = current
                .postponed
                .as_ref()
                .is_some_and(|postponed| Arc::ptr_eq(postponed, &plan));
            if !is_still_postponed {
                return;
            }

            // A successful switch clears `postponed`, which ends the loop in its next round.
            if members_lacking_key.is_empty()
                && let Err(error) = self.use_preferred(&mut current, &plan)
            {
                tracing::error!("{error}; reload this node");
                return;
            }
        }
    }

    fn use_preferred(
        &self,
        current: &mut IssuerState,
        plan: &AuthorityPlan,
    ) -> Result<(), StartError> {
        self.authorities.replace(&plan.seeds)?;
        *current = IssuerState {
            seed: plan.seeds.first().cloned(),
            postponed: None,
        };
        Ok(())
    }

    /// Returns the names of the other members that lack `root_key`.
    ///
    /// A member that doesn't respond counts only if it is in `known_to_lack`. Any other member may
    /// be silent because it rejects this node's current certificate. Waiting for it would then
    /// postpone the very switch that restores the connection.
    async fn members_without(&self, root_key: RootKeyId, known_to_lack: &[String]) -> Vec<String> {
        let lacks_key = |member: &MemberRootKeys| match &member.loaded {
            Some(loaded) => !loaded.contains(&root_key),
            None => known_to_lack.contains(&member.name),
        };

        // The first entry is this node, which is skipped.
        self.raft
            .root_keys()
            .root_keys_of_members()
            .await
            .into_iter()
            .skip(1)
            .filter(lacks_key)
            .map(|member| member.name)
            .collect()
    }
}
