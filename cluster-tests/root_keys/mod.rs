//! Tests of root keys, the ways to unseal them, and join secrets.

pub(crate) mod auto_unseal;
pub(crate) mod hsm;
pub(crate) mod join_secrets;
pub(crate) mod key_shares;
pub(crate) mod protection;
pub(crate) mod root_rotation;
