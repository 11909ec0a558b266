//! A cluster in front of an external keystore. Start with [`coordinated_keystore`].

pub(crate) mod claims;
pub(crate) mod coordinated_keystore;
pub(crate) mod keystore_selector;
pub(crate) mod migration_pair;
pub(crate) mod pending_claims;
pub(crate) mod shared_keystore;
