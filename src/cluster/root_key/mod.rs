//! The [root key](keswick_crypto::at_rest::RootKey): its use, its rotation and its key shares.

pub(crate) mod availability;
pub(crate) mod records;
pub(crate) mod rotation;
pub(crate) mod seals;
pub(crate) mod share_collector;
pub(crate) mod unseal_progress;
pub(crate) mod unusable_share;
