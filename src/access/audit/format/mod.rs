//! The lines of the audit log and their hash chain.

pub(super) mod chain;
pub(super) mod envelope;
pub(super) mod line;
