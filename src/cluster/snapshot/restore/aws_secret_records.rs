//! Decides whether a [merge](keswick_state_machine::MergedKey) may add an
//! [AWS secret record](keswick_crypto::aws_secret_record).
//!
//! A [clients key](keswick_crypto::signing_secret) and its records form a *record history*. Below,
//! "entry" means either of the two, or any other key in the keystore.
//!
//! The record with the highest number decides which secrets are valid. A record from another
//! history would invalidate the secrets that the clients have, and could make revoked secrets valid
//! again.

use keswick_crypto::aws_secret_record::{Salts, name_of, parse_name};
use keswick_state_machine::State;

use crate::keys::versions::decode_first_version;
use crate::root_key::seals::{RecordSealer, SealError};

/// Returns whether `name` is a record in `snapshot` that doesn't continue the history of `cluster`.
pub(super) fn is_record_of_other_history(
    snapshot: &State,
    cluster: &State,
    seals: &RecordSealer,
    name: &str,
) -> Result<bool, SealError> {
    let Some((clients_key_name, record_number)) = parse_name(name) else {
        return Ok(false);
    };
    let Some(entry) = snapshot.key(name) else {
        return Ok(false);
    };

    // An ordinary key may be named like a record, but has no salts.
    let first_version = decode_first_version(seals, snapshot, name, entry)?;
    let is_record = first_version.is_some_and(|first| Salts::parse(&first.created_by).is_some());
    if !is_record {
        return Ok(false);
    }
    // A record that the cluster already has is part of its history.
    if is_same_entry(snapshot, cluster, seals, name)? {
        return Ok(false);
    }

    // The histories differ if the cluster has another entry under the name of this record, of an
    // earlier record, or of the clients key.
    let record_names = (1..=record_number).map(|number| name_of(clients_key_name, number));
    for entry_name in record_names.chain([clients_key_name.to_owned()]) {
        let is_in_cluster = cluster.key(&entry_name).is_some();
        if is_in_cluster && !is_same_entry(snapshot, cluster, seals, &entry_name)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether `snapshot` and `cluster` both have an entry called `name`, and it is the same.
fn is_same_entry(
    snapshot: &State,
    cluster: &State,
    seals: &RecordSealer,
    name: &str,
) -> Result<bool, SealError> {
    let (Some(snapshot_entry), Some(cluster_entry)) = (snapshot.key(name), cluster.key(name))
    else {
        return Ok(false);
    };
    // The ID of the request that created an entry identifies it.
    if snapshot_entry.request_id == cluster_entry.request_id {
        return Ok(true);
    }

    // A migration changes that ID, but nothing changes the HMAC secret in the first version.
    let snapshot_hmac = decode_first_version(seals, snapshot, name, snapshot_entry)?
        .and_then(|version| version.hmac);
    let cluster_hmac =
        decode_first_version(seals, cluster, name, cluster_entry)?.and_then(|version| version.hmac);
    let (Some(snapshot_hmac), Some(cluster_hmac)) = (snapshot_hmac, cluster_hmac) else {
        return Ok(false);
    };
    Ok(snapshot_hmac.bytes() == cluster_hmac.bytes())
}
