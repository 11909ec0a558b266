//! Lets a restore replace the key `aws_kms.clients_key`, which a new cluster creates by itself.
//!
//! That key only derives the secrets of AWS KMS clients. While the cluster has nothing else, no
//! data depends on it.

use keswick_crypto::signing_secret::CLIENTS_KEY_CREATOR;
use keswick_raft::{ProposeError, new_proposals};
use keswick_state_machine::{KeyAttributes, KeyEdit, KeyRecord, Op, Proposal, RecordCounts, State};

use crate::keys::versions::decode_first_version;
use crate::root_key::seals::RecordSealer;

/// The key for the secrets of AWS KMS clients, in a cluster that stores nothing else.
pub(super) struct UnusedClientsKey {
    name: String,
    record: KeyRecord,
    is_protected: bool,
}

impl UnusedClientsKey {
    /// Returns `None` if `cluster` stores anything else, or if the key has been used, rotated or
    /// edited. The server itself protects the key.
    pub(super) fn find(cluster: &State, seals: &RecordSealer) -> Option<Self> {
        let (name, _) = cluster.keys_from("").next()?;
        let key = cluster.named_keys(name).current?;

        let one_key = RecordCounts {
            keys: 1,
            ..RecordCounts::default()
        };
        let attributes = key.attributes.unwrap_or_default();
        let is_unedited =
            attributes.clone().edited(&KeyEdit::protection(false)) == KeyAttributes::default();
        let is_unused = cluster.counts() == one_key && key.last_uses.is_empty() && is_unedited;

        let Ok(Some(first_version)) = decode_first_version(seals, cluster, name, &key.record)
        else {
            return None;
        };
        (is_unused && first_version.created_by == CLIENTS_KEY_CREATOR).then(|| Self {
            name: name.to_owned(),
            record: key.record,
            is_protected: attributes.is_protected,
        })
    }

    /// Returns whether `snapshot` has a key with the same name.
    pub(super) fn is_replaced_by(&self, snapshot: &State) -> bool {
        snapshot.key(&self.name).is_some()
    }

    /// Returns the proposals of one log entry that deletes the key and begins the restore. If the
    /// cluster rejects `begin`, the last proposals put the key back. Otherwise they have no
    /// effect, because the cluster creates no keys during a restore.
    pub(super) fn replacement(self, begin: Op) -> Result<Vec<Proposal>, ProposeError> {
        let Self {
            name,
            record,
            is_protected,
        } = self;
        let protection = |is_protected| Op::EditKey {
            name: name.clone(),
            key: record.request_id,
            edit: KeyEdit::protection(is_protected),
        };
        let former_protection = protection(is_protected);

        let mut proposals = new_proposals([protection(false)])?;
        proposals.push(Proposal {
            // Derive the request ID from the key's ID, by inverting its bits. A concurrent restore
            // then uses the same request ID, so its deletion counts as a repetition, and can't
            // delete the restored key with the same name.
            request_id: !record.request_id,
            op: Op::DeleteKey { name: name.clone() },
        });
        let creation = Op::CreateKey { name, record };
        proposals.extend(new_proposals([begin, creation, former_protection])?);
        Ok(proposals)
    }
}
