//! The root key, which encrypts all records: its use, its rotation and its key shares.

pub(crate) mod availability;
pub(crate) mod key_holders;
pub(crate) mod rotation;
pub(crate) mod seals;
