//! Disaster recovery, and the checks that stop a node which no longer belongs to its cluster.

pub(crate) mod detect_own_removal;
pub(crate) mod duplicate;
pub(crate) mod log_divergence;
pub(crate) mod single_node;
