//! Creates request IDs, by which the state machine recognizes a repeated proposal.

use std::sync::Arc;

use keswick_base::cluster_error::LocalFailure;
use keswick_crypto::random;
use keswick_state_machine::{Op, Proposal, RequestId};

use crate::error::{ClusterError, ProposeError};

/// Wraps each operation in a proposal with a new request ID.
///
/// # Errors
///
/// If [`request_id`] fails to get random numbers.
pub fn new_proposals(ops: impl IntoIterator<Item = Op>) -> Result<Vec<Proposal>, ProposeError> {
    ops.into_iter()
        .map(|op| request_id().map(|request_id| Proposal { request_id, op }))
        .collect()
}

/// Generates a random request ID.
///
/// # Errors
///
/// If the random number generator fails.
pub fn request_id() -> Result<RequestId, ProposeError> {
    let bytes = random::array::<16>()
        .map_err(|error| ClusterError::Local(LocalFailure::RequestId(Arc::new(error))))?;
    // `bytes` has exactly 16 bytes, so the fallback is never used.
    Ok(RequestId::from_be_bytes(
        *bytes.first_chunk().unwrap_or(&[0; 16]),
    ))
}
