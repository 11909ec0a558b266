//! Refuses changes that make the state grow when a member has no memory for more.
//!
//! The node that receives a request decides before it proposes the change. Changes that free
//! memory, or that bring back data, never come here.
//!
//! `keystore.rs`, `import.rs` and `migration/migratable_keystore.rs` check new keys here.
//! `docs/reference/limits.md` lists the limits.

use keswick_base::memory::needed_bytes;
use keswick_keystore::command::{Change, KeyCommand, KeyOrigin};
use keswick_keystore::{KeyStore, StoreError};
use keswick_state_machine::State;
use keswick_wire::message_texts::CLUSTER_FULL;

use crate::error::unavailable;
use crate::keys::create::is_aws_secret_record;
use crate::replica::Replica;

/// Describes why the state must not grow, or returns `None` if all members have enough memory.
pub(crate) fn memory_shortage(replica: &impl Replica) -> Option<String> {
    let limit = replica.smallest_memory_limit()?;
    let needed = needed_bytes(replica.with_state(State::peak_memory_bytes));

    (needed > limit.bytes).then(|| {
        format!(
            "{CLUSTER_FULL}: a node needs {} MiB of memory for a start or a snapshot, and \
             '{}' may use {} MiB; give the nodes more memory, or keep a snapshot, and purge \
             removed keys and secrets",
            needed.div_ceil(1 << 20),
            limit.member,
            limit.bytes >> 20
        )
    })
}

/// Checks that the state may grow, judging by this node's copy of the state.
pub(crate) fn check_local_memory(replica: &impl Replica) -> Result<(), StoreError> {
    match memory_shortage(replica) {
        Some(reason) => Err(StoreError::LimitReached(reason)),
        None => Ok(()),
    }
}

/// Checks that the state may grow. Catches up with the leader before a refusal, because a purge
/// may have freed memory.
pub(crate) async fn check_memory(replica: &impl Replica) -> Result<(), StoreError> {
    if memory_shortage(replica).is_none() {
        return Ok(());
    }

    replica.read_barrier().await.map_err(unavailable)?;
    check_local_memory(replica)
}

/// Checks that the state may grow, if `command` creates a client's key that `store` lacks.
pub(crate) async fn check_memory_for_new_key(
    replica: &impl Replica,
    store: &impl KeyStore,
    command: &KeyCommand,
) -> Result<(), StoreError> {
    if memory_shortage(replica).is_none() || !creates_key_of_client(command) {
        return Ok(());
    }

    match store.get(command.name()).await {
        Err(StoreError::NotFound) => check_local_memory(replica),
        // The create fails by itself, with its usual response.
        _ => Ok(()),
    }
}

fn creates_key_of_client(command: &KeyCommand) -> bool {
    match &command.change {
        Change::Create(_, KeyOrigin::Predefined) => false,
        Change::Create(value, _) => !is_aws_secret_record(command.name().as_str(), value),
        Change::CreateWith(..) | Change::CreateSigning { .. } | Change::Import(..) => true,
        Change::Edit(_)
        | Change::Alias(..)
        | Change::Rotate(_)
        | Change::Delete
        | Change::DeleteRestorably
        | Change::Schedule(_)
        | Change::Disable(_)
        | Change::Enable(_)
        | Change::Remove(_)
        | Change::Restore(..)
        | Change::Purge(..) => false,
    }
}
