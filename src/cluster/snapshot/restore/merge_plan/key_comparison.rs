//! Compares the material (the confidential bytes) of a key in the snapshot, the *source*, with that
//! of a key in the cluster, its *counterpart*.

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

    // The first versions of one key can still differ. An erased version has lost its material, and
    // two imports of a key from Vault, which may be a signing key, can name different creators.
    let may_differ = source.is_first_version_erased()
        || counterpart.is_first_version_erased()
        || source.key.record.is_imported()
        || source.key.record.signing_type().is_some();
    if !may_differ {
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
