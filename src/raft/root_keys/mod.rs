//! The root keys of this node and of the other members.

pub(crate) mod old_records;
pub(crate) mod request;
pub(crate) mod used;
