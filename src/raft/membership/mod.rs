//! Founds a cluster and changes its members.

pub(crate) mod bootstrap;
pub(crate) mod changes;
pub(crate) mod joint_consensus;
pub(crate) mod majority;
pub(crate) mod wildcard_addresses;
