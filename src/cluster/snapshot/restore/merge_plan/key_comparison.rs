//! Compares the material of an [`Entry`] of the snapshot with that of its counterpart.

use std::collections::BTreeSet;

use keswick_base::secret::SecretBytes;
use keswick_crypto::any_key::AnyVersion;

use super::sides::{Entry, Sides};
use crate::root_key::seals::SealError;

/// Returns whether two keys began as the same key. Their later versions may differ.
pub(super) fn is_same_key(
    sides: &Sides<'_>,
    source: &Entry,
    counterpart: &Entry,
) -> Result<bool, SealError> {
    let [first, other_first] = sides.open_first_versions(source, counterpart)?;
    if first == other_first {
        return Ok(true);
    }

    // The compared bytes also include the name of the key's creator. They can differ for one and
    // the same key in two cases. First, an erased version has lost its material.
    let is_erased = source.is_first_version_erased() || counterpart.is_first_version_erased();
    // Second, two imports from Vault can name different creators. Only encryption keys are marked
    // as imported, so any signing key may be an import.
    let record = &source.key.record;
    let may_be_imported = record.is_imported() || record.signing_type().is_some();
    if !is_erased && !may_be_imported {
        return Ok(false);
    }

    // Recognize such a key by its ID, or by its HMAC key or public key, which never change.
    Ok(source.id() == counterpart.id() || has_same_origin(&first, &other_first))
}

/// Returns whether two first versions are valid, and have the same HMAC key or public key.
fn has_same_origin(first: &SecretBytes, other: &SecretBytes) -> bool {
    let decode = |value: &SecretBytes| AnyVersion::decode(value.expose()).ok();
    decode(first)
        .zip(decode(other))
        .is_some_and(|(first, other)| first.has_same_origin(&other))
}

/// Returns the numbers under which the two keys have different versions, because both sides have
/// rotated the key. A version that the snapshot has erased doesn't count.
pub(super) fn diverged_versions(
    sides: &Sides<'_>,
    source: &Entry,
    counterpart: &Entry,
) -> Result<BTreeSet<u32>, SealError> {
    let mut diverged = BTreeSet::new();
    for (number, version) in source.later_versions() {
        let differs = match counterpart.key.version(number) {
            None => false,
            // An erased version has no ciphertext.
            Some(_) if version.sealed.is_empty() => false,
            // The cluster has erased its version, so compare the requests that created the two.
            Some(erased) if erased.sealed.is_empty() => erased.request_id != version.request_id,
            Some(other) => {
                let [material, other] = sides.open_both(number, &version.sealed, &other.sealed)?;
                material != other
            }
        };
        if differs {
            diverged.insert(number);
        }
    }

    Ok(diverged)
}
