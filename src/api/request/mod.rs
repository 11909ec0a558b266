//! The steps that a request takes in every API. Start with [`dispatch`].

pub(crate) mod audited;
pub(crate) mod deadline;
pub(crate) mod dispatch;
pub(crate) mod key_problems;
mod object_store_start;
pub(crate) mod routed_request;
pub(crate) mod span;
