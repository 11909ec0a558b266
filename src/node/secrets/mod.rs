//! Loads and protects the secrets of a node: root keys and join secrets.

pub(crate) mod hardening;
pub(crate) mod join_secrets;
pub(crate) mod node_key;
pub(crate) mod protection;
pub(crate) mod root_key_file;
pub(crate) mod root_key_monitor;
pub(crate) mod root_keys;
pub(crate) mod unseal;
