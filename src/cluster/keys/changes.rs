//! Proposes changes to keys.

use keswick_keystore::StoreError;
use keswick_raft::{ProposeError, request_id};
use keswick_state_machine::{Op, Rejection, RequestId, State};

use crate::error::{propose_error, unavailable};
use crate::keys::keystore::RaftKeyStore;
use crate::replica::Replica;

impl<R: Replica> RaftKeyStore<R> {
    /// Catches up with the leader.
    ///
    /// Call this before building a change from the state. The state machine could reject a change
    /// that is built from an outdated state, and the client would take that rejection as final.
    pub(crate) async fn catch_up(&self) -> Result<(), StoreError> {
        self.raft.read_barrier().await.map_err(unavailable)
    }

    /// Returns the ID of the current key with the given name. Changes refer to this ID, so that
    /// they can't affect a later key with the same name.
    pub(crate) async fn current_key_id(&self, name: &str) -> Result<RequestId, StoreError> {
        self.catch_up().await?;
        let find_id = |state: &State| Ok(state.key(name).map(|key| key.request_id));
        self.load_or_not_found(find_id).await
    }

    /// Looks up the current key's ID, builds an operation for it with `op`, and proposes that
    /// operation.
    pub(crate) async fn change_key(
        &self,
        name: &str,
        op: impl FnOnce(String, RequestId) -> Op,
    ) -> Result<(), StoreError> {
        let key = self.current_key_id(name).await?;
        self.propose_change(op(name.to_owned(), key)).await?;
        // Wait for the other members, because clients don't retry if a lagging member reports the
        // key as disabled.
        self.raft.until_applied_by_all().await;
        Ok(())
    }

    /// Proposes `op` and converts a rejection to a keystore error.
    pub(crate) async fn propose_change(&self, op: Op) -> Result<(), StoreError> {
        let request_id = request_id().map_err(propose_error)?;
        self.raft
            .propose(request_id, op)
            .await
            .map(drop)
            .map_err(refusal)
    }
}

/// Converts a proposal error to a keystore error. If the key's current state forbids the change,
/// the result is `Refused` with a reason for the client.
pub(crate) fn refusal(error: ProposeError) -> StoreError {
    match error {
        ProposeError::Rejected(
            rejection @ (Rejection::Encrypts
            | Rejection::NotDisabled
            | Rejection::NotRemoved
            | Rejection::HasAddedKeys),
        ) => StoreError::Refused(rejection.to_string()),
        ProposeError::Rejected(Rejection::TooMany) => StoreError::Refused(
            "the limit of keys, of their versions, or of keys added to one key is reached"
                .to_owned(),
        ),
        // The key was deleted, and another key may now have its name.
        ProposeError::Rejected(Rejection::Changed) => StoreError::NotFound,
        error => propose_error(error),
    }
}
