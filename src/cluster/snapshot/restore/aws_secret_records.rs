//! Decides whether a merge may add a record of a change to the secrets of AWS KMS clients.
//!
//! The secrets are derived from one key, the *clients key*. Each change to them is stored as a
//! *record*: an ordinary key whose name consists of the clients key's name and a sequence number,
//! and whose creator field holds salts. A clients key and its records form a *history*.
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
    let (Some((clients_key, number)), Some(key)) = (parse_name(name), snapshot.key(name)) else {
        return Ok(false);
    };

    let first = decode_first_version(seals, snapshot, name, key)?;
    let is_record = first.is_some_and(|first| Salts::parse(&first.created_by).is_some());
    if !is_record || is_same_key(snapshot, cluster, seals, name)? {
        return Ok(false);
    }

    // The histories differ if the cluster has another key in the place of this record, of an
    // earlier record, or of the clients key.
    let records = (1..=number).map(|number| name_of(clients_key, number));
    for name in records.chain([clients_key.to_owned()]) {
        if cluster.key(&name).is_some() && !is_same_key(snapshot, cluster, seals, &name)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether both sides have a key called `name`, and it is the same key.
fn is_same_key(
    snapshot: &State,
    cluster: &State,
    seals: &RecordSealer,
    name: &str,
) -> Result<bool, SealError> {
    let (Some(key), Some(cluster_key)) = (snapshot.key(name), cluster.key(name)) else {
        return Ok(false);
    };
    if key.request_id == cluster_key.request_id {
        return Ok(true);
    }

    // A migration changes the ID of a key, but nothing changes its HMAC key.
    let hmac_key =
        |state, key| decode_first_version(seals, state, name, key).map(|first| first?.hmac);
    let keys = hmac_key(snapshot, key)?.zip(hmac_key(cluster, cluster_key)?);
    Ok(keys.is_some_and(|(key, cluster_key)| key.bytes() == cluster_key.bytes()))
}
