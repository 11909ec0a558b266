//! The labels that tie an encrypted record to its type and name, so that it can't take the place of
//! another record.

use keswick_base::secret::SecretBytes;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_state_machine::{Sealed, State, version_id};

use crate::root_key::seals::{RecordSealer, SealError};

/// Record type label used when encrypting keys.
pub(crate) const KEY_KIND: &str = "key";

/// Record type label used when encrypting the key value stored in a
/// [claim](keswick_state_machine::ClaimRecord).
pub(crate) const CLAIM_KIND: &str = "claim";

/// Record type label used when encrypting key versions other than the first. The version ID serves
/// as the record name.
const VERSION_KIND: &str = "key version";

/// Returns the record type and name used as associated data when encrypting a key version.
fn binding(name: &str, number: u32) -> (&'static str, String) {
    match number {
        FIRST_VERSION => (KEY_KIND, name.to_owned()),
        _ => (VERSION_KIND, version_id(name, number)),
    }
}

/// Encrypts version `number` of the key `name` with the root key.
pub(crate) fn seal_version(
    seals: &RecordSealer,
    state: &State,
    name: &str,
    number: u32,
    value: &SecretBytes,
) -> Result<Sealed, SealError> {
    let (kind, id) = binding(name, number);
    Ok(Sealed::from(seals.seal(
        state,
        kind,
        &id,
        value.expose(),
    )?))
}

/// Decrypts a key version that [`seal_version`] has encrypted.
pub(crate) fn open_version(
    seals: &RecordSealer,
    state: &State,
    name: &str,
    number: u32,
    sealed: &Sealed,
) -> Result<SecretBytes, SealError> {
    let (kind, id) = binding(name, number);
    seals.open(state, kind, &id, sealed)
}
