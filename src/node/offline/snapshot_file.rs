//! Opens a snapshot file without a running server.

use std::io::{BufReader, Read};
use std::path::Path;

use keswick_base::os::{input_file, os_error};
use keswick_cluster::{OpenSnapshotError, read_snapshot};
use keswick_crypto::at_rest::Keyring;
use keswick_state_machine::State;

/// Verifies the snapshot file at `path`, and returns its content. Blocks.
///
/// # Errors
///
/// A message for the operator if the file cannot be read, decrypted or restored.
pub fn open_snapshot_file(path: &Path, keyring: Keyring) -> Result<State, String> {
    let file = input_file::open(path).map_err(|error| os_error::reason(&error))?;
    open_snapshot(&mut BufReader::new(file), keyring)
}

/// Verifies the snapshot in `input`, and returns its content. Blocks.
///
/// # Errors
///
/// A message for the operator if the snapshot cannot be read, decrypted or restored.
pub fn open_snapshot(input: &mut dyn Read, keyring: Keyring) -> Result<State, String> {
    read_snapshot(input, keyring).map_err(|error| match error {
        OpenSnapshotError::UnknownRootKey { key_id, .. } => {
            format!("it needs root key {key_id}; name a file with that key in '--key'")
        }
        error => error.to_string(),
    })
}
