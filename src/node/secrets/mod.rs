//! Loads and protects the secrets of a node: root keys and join secrets.

pub(super) mod hardening;
pub(super) mod join_secrets;
pub(super) mod node_key;
pub(super) mod protection;
pub(super) mod root_key_file;
pub(super) mod root_key_monitor;
pub(super) mod root_keys;
pub(super) mod unseal;
