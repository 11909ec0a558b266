//! What this node knows about the other members, and how it asks them.

pub(crate) mod keystore_probe;
pub(crate) mod probes;
pub(crate) mod reports;
pub(crate) mod settings;
pub(crate) mod snapshot_status;
pub(crate) mod survey;
pub(crate) mod wait_applied;
pub(crate) mod withdrawals;
