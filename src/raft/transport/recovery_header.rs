//! Recognizes Raft calls from the part of a cluster that a disaster recovery has left behind.
//!
//! A recovery excludes the members that it knows. The old cluster may add others, whose IDs are not
//! excluded. Each call therefore states how many nodes its sender has excluded, and that number is
//! lower in the old cluster.

use keswick_storage::{AppliedState, NodeId};
use tonic::Request;

const HEADER: &str = "kes-excluded-nodes";

/// Adds the header to a call of `node`. Leaves it out until the node has applied its own admission,
/// because only then is it certain to have applied all earlier recoveries.
pub(super) fn insert<T>(request: &mut Request<T>, node: NodeId, applied: &AppliedState) {
    if applied.membership.membership().get_node(&node).is_some() {
        request
            .metadata_mut()
            .insert(HEADER, applied.state.excluded_count().into());
    }
}

/// Returns the number of nodes that the caller has excluded, or `None` if the call doesn't state
/// it.
pub(crate) fn read<T>(request: &Request<T>) -> Option<usize> {
    request.metadata().get(HEADER)?.to_str().ok()?.parse().ok()
}
