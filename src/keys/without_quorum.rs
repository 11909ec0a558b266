//! Uses keys on a cluster node that has lost its quorum. If `cluster.without_quorum` allows it, the
//! node enters the phase `decrypt only`: it decrypts with its own copies of the keys, and describes
//! them. [Essential keys](keswick_state_machine::EssentialMark) may also encrypt, and generate data
//! keys and HMACs.
//!
//! Such a node may have missed any change of a key, so a request that fails here could succeed on a
//! node with a quorum. Every failure therefore becomes a retryable error. The keys are not cached,
//! because the cache would also serve them for operations that need a quorum.

use std::sync::Arc;

use keswick_access::Request;
use keswick_access::audit::Detail;
use keswick_base::name::KeyName;
use keswick_keystore::unavailable::no_quorum_for;
use keswick_keystore::versions::StoredKey;

use crate::cache::{CachedKey, LoadError};
use crate::error::KeyError;
use crate::gateway::StoreCall;
use crate::handle::Keys;
use crate::operation::Operation;

impl Operation {
    /// Returns whether a node in the phase `decrypt only` serves this operation, at least for
    /// essential keys.
    pub const fn works_without_quorum(self) -> bool {
        matches!(
            self,
            Self::Decrypt | Self::Describe | Self::Encrypt | Self::Generate | Self::Hmac
        )
    }
}

impl Keys {
    /// Returns the key `name` for the `operation` of a client's `request`, and notes in its audit
    /// record that there was no quorum. Returns `None` unless this node is in the phase `decrypt
    /// only`. The result is a retryable error if the node can't serve `operation` with this key.
    pub(crate) fn key_without_quorum(
        &self,
        request: &Request<'_>,
        operation: Operation,
        name: KeyName<'_>,
    ) -> Option<Result<StoredKey, KeyError>> {
        let unconfirmed = self.gateway().store().get_without_quorum(name)?;
        request.add_detail("without_quorum", Detail::text("true"));

        let result = unconfirmed.and_then(|unconfirmed| match operation {
            // Don't describe the key as disabled: the cluster may have enabled it since.
            Operation::Describe if unconfirmed.key.is_disabled => {
                Err(no_quorum_for("the key may have been enabled"))
            }
            Operation::Decrypt | Operation::Describe => Ok(unconfirmed.key),
            _ if !operation.works_without_quorum() => {
                Err(no_quorum_for("this operation needs a quorum"))
            }
            // Only `Encrypt`, `Generate` and `Hmac` remain.
            _ if unconfirmed.is_essential => Ok(unconfirmed.key),
            _ => Err(no_quorum_for("the key is not essential")),
        });
        Some(result.map_err(|error| KeyError::store(StoreCall::Get, error)))
    }

    /// Returns the key `name` for the server's own use, or `None` unless this node is in the phase
    /// `decrypt only`.
    pub(crate) fn own_key_without_quorum(
        &self,
        name: KeyName<'_>,
    ) -> Option<Result<StoredKey, KeyError>> {
        let unconfirmed = self.gateway().store().get_without_quorum(name)?;
        Some(
            unconfirmed
                .map(|unconfirmed| unconfirmed.key)
                .map_err(|error| KeyError::store(StoreCall::Get, error)),
        )
    }

    /// Loads the key `name` for the server's own use, also in the phase `decrypt only`.
    pub(crate) async fn load_for_server(
        &self,
        name: KeyName<'_>,
    ) -> Result<Arc<CachedKey>, LoadError> {
        match self.gateway().store().get_without_quorum(name) {
            Some(unconfirmed) => CachedKey::uncached(&unconfirmed?.key),
            None => self.cache.load(name).await,
        }
    }
}

/// Replaces an error that a node without a quorum can't be sure of with a retryable one.
pub(crate) fn to_retryable_error(error: KeyError) -> KeyError {
    match error.status_and_message() {
        // Status 503 is retryable already.
        (503, _) => error,
        (_, message) => {
            let reason = format!("its copy of the key may be outdated ({message})");
            KeyError::store(StoreCall::Use, no_quorum_for(&reason))
        }
    }
}
