//! Tests keys that are imported from Vault or OpenBao.

mod command;
mod restore;
