//! Tests of root keys, the ways to unseal them, and join secrets.

mod auto_unseal;
mod hsm;
mod join_secrets;
mod key_shares;
mod protection;
mod root_rotation;
