//! Compares the material of a snapshot's key with that of a cluster's key.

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

    // Erasing the first version replaces its material but keeps its HMAC key or public key. Two
    // imports of one key from Vault can differ in their creator.
    let may_differ = source.is_first_version_erased()
        || counterpart.is_first_version_erased()
        || source.key.record.is_imported()
        || source.key.record.signing_type().is_some();
    Ok(may_differ && (source.id() == counterpart.id() || has_same_origin(&first, &other_first)))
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
            Some(_) if version.sealed.is_empty() => false,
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
