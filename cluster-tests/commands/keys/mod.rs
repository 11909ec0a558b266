//! Tests of the commands that use, list, copy and erase keys.

mod encrypted_files;
mod erasure;
mod many_keys;
mod migrate_command;
mod questions;
