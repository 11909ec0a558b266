//! Reads keys on a node without a quorum, and manages the
//! [essential keys](keswick_state_machine::EssentialMark).
//!
//! Without a quorum, a node uses ordinary keys only to decrypt. An essential key also encrypts, so
//! it must not be removed while any node may still consider it essential. Its essential mark blocks
//! the removal. An ended mark is deleted once all current members have confirmed that they have
//! applied its end.
//!
//! A former member gets no more log entries, so it can't confirm that. Instead, it blocks the
//! deletion of the mark through its [member record](keswick_state_machine::MemberRecord), which
//! stays in the state after its removal from the cluster. That record ends in one of two ways:
//!
//! - The former member reports to the leader that it has stopped serving. It then blocks nothing.
//! - Its `cluster.stale_reads` passes without such a report. Its name is then copied to
//!   `former_members` of every existing mark, and stays there. Only `--skip-member-check` deletes
//!   such a mark.

use keswick_keystore::StoreError;
use keswick_keystore::command::PurgePrecondition;
use keswick_keystore::unavailable::no_quorum_for;
use keswick_keystore::versions::UnconfirmedKey;
use keswick_raft::{ProposeError, request_id};
use keswick_state_machine::{
    ESSENTIAL_KEYS_MAX, EssentialChange, Op, Rejection, RequestId, State, UnconfirmedState,
};

use crate::error::{propose_error, unavailable};
use crate::keys::changes::refusal;
use crate::keys::keystore::RaftKeyStore;
use crate::replica::Replica;

impl<R: Replica> RaftKeyStore<R> {
    /// Decrypts the key `name` from the state of a node that has no quorum.
    ///
    /// The node's log may end with entries that it has not applied. A key that they remove or
    /// restrict counts as withdrawn, because the cluster may have committed them.
    pub(crate) fn open_unconfirmed(
        &self,
        state: &UnconfirmedState,
        name: &str,
    ) -> Result<UnconfirmedKey, StoreError> {
        if !state.has_key(name) {
            return Err(no_quorum_for(
                "it does not have the key, or the key may have been withdrawn",
            ));
        }

        let key = self.open_all_versions(state.applied(), name).ok().flatten();
        Ok(UnconfirmedKey {
            key: key.ok_or_else(|| no_quorum_for("it cannot read the key"))?,
            // Encrypt only if this node has a member record. Without one, the cluster would forget
            // this node on removing it, and could destroy the key while the node still uses it.
            is_essential: state.is_essential(name) && self.raft.has_member_record(),
        })
    }

    /// Makes the key `name` essential.
    ///
    /// # Errors
    ///
    /// [`StoreError`] if the key doesn't exist or is in an external keystore, or if the change
    /// can't be committed.
    pub async fn add_essential_key(&self, name: &str) -> Result<(), StoreError> {
        let key = self.key_to_mark(name).await?;
        if self
            .raft
            .with_state(|state| state.key(name)?.signing_type())
            .is_some()
        {
            return Err(StoreError::Refused(
                "a signing key cannot be essential, because signing always needs a quorum"
                    .to_owned(),
            ));
        }

        self.change_essential(name, EssentialChange::Mark(key))
            .await?;
        self.raft.until_applied_by_all().await;
        Ok(())
    }

    /// Makes the essential key `name` an ordinary key. Unless `check` is skipped, first checks that
    /// no node can still encrypt with the key without a quorum. No timeout replaces that check,
    /// because a node without a quorum uses an essential key indefinitely.
    ///
    /// # Errors
    ///
    /// [`StoreError::Refused`] if a current member has not confirmed the change, or a former member
    /// may still be serving. The key then still can't be removed, and the call can be repeated.
    pub async fn remove_essential_key(
        &self,
        name: &str,
        check: PurgePrecondition,
    ) -> Result<(), StoreError> {
        // Only the checks of `key_to_mark` are needed here, not the ID that it returns.
        self.key_to_mark(name).await?;
        self.change_essential(name, EssentialChange::End).await?;

        let Some(mark) = self
            .raft
            .with_state(|state| state.essential_mark(name).cloned())
        else {
            // The key is already an ordinary key.
            return Ok(());
        };
        // The essential mark was ended above, so only a concurrent request can have made it valid
        // again.
        let ended_by = mark.ended_by.ok_or_else(marked_again_error)?;

        if check == PurgePrecondition::Required {
            self.check_no_node_relies_on_mark(name).await?;
        }

        self.change_essential(name, EssentialChange::Delete(ended_by))
            .await
    }

    /// Checks that no current or former member may still consider the key `name` essential.
    async fn check_no_node_relies_on_mark(&self, name: &str) -> Result<(), StoreError> {
        // Catch up with the leader first, because this node may not know of a member that has just
        // joined.
        self.raft.read_barrier().await.map_err(unavailable)?;

        let (objection, mut unconfirmed) = tokio::join!(
            // A member objects if the cluster's history is in doubt, for example because the member
            // has log entries that the leader lacks.
            self.raft.check_objections(),
            // The current members that may not have applied the entry that ended the essential
            // mark, and the former members whose member record has not ended.
            self.raft.members_behind()
        );
        objection.map_err(|objection| StoreError::Refused(objection.to_string()))?;

        // Add the former members whose record has ended without a report that they have stopped.
        let mark = self
            .raft
            .with_state(|state| state.essential_mark(name).cloned());
        for member in mark.unwrap_or_default().former_members {
            unconfirmed.push(format!("{member} (a former member)"));
        }
        unconfirmed.sort();
        unconfirmed.dedup();

        if unconfirmed.is_empty() {
            return Ok(());
        }
        Err(StoreError::Refused(format!(
            "no confirmation from {}. Such a member may still encrypt with the key, so the \
             key cannot be removed yet. Start each current member in this list, and repeat \
             this command. A former member cannot confirm, even if its host has joined \
             again. If the listed ones will never run with their data again, use \
             --skip-member-check",
            unconfirmed.join(", ")
        )))
    }

    /// Checks that the cluster supports essential keys, and returns the ID of the key `name`.
    async fn key_to_mark(&self, name: &str) -> Result<RequestId, StoreError> {
        self.catch_up().await?;
        if self.raft.with_state(State::keys_elsewhere) {
            let reason = "only keys that the cluster stores itself can be essential; keys in an \
                          external keystore need no quorum";
            return Err(StoreError::Refused(reason.to_owned()));
        }

        self.current_key_id(name).await
    }

    async fn change_essential(
        &self,
        name: &str,
        change: EssentialChange,
    ) -> Result<(), StoreError> {
        let name = name.to_owned();
        let request_id = request_id().map_err(propose_error)?;

        match self
            .raft
            .propose(request_id, Op::ChangeEssentialKey { name, change })
            .await
        {
            Ok(_) => Ok(()),
            Err(ProposeError::Rejected(Rejection::Essential)) => Err(marked_again_error()),
            Err(ProposeError::Rejected(Rejection::TooMany)) => Err(StoreError::Refused(format!(
                "a cluster can have at most {ESSENTIAL_KEYS_MAX} essential keys"
            ))),
            Err(error) => Err(refusal(error)),
        }
    }
}

fn marked_again_error() -> StoreError {
    StoreError::Refused("another request has made the key essential again".to_owned())
}
