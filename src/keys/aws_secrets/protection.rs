//! Protects the records of changes to the AWS secrets. Without a record, revoked secrets would work
//! again.
//!
//! A record is a key whose name is that of the clients key (`aws_kms.clients_key`) plus a number.
//! Clients could therefore reach it with ordinary key requests, which this module rejects.

use keswick_base::identity::Identity;
use keswick_base::name::KeyName;
use keswick_crypto::aws_secret_record::{name_of, parse_name};
use keswick_keystore::command::{Change, Deleted, RestoreMode};

use super::history::RecordEntry;
use crate::cache::LoadError;
use crate::error::KeyError;
use crate::handle::Keys;

impl Keys {
    /// Checks that `change`, which affects the name `name`, neither alters a record nor takes its
    /// place.
    pub(crate) async fn check_records_stay(
        &self,
        client: &Identity,
        name: &str,
        change: &Change,
    ) -> Result<(), KeyError> {
        let Some((clients_key, number)) = parse_name(name) else {
            return Ok(());
        };

        // `name` has the form of a record. It is reserved if the key that it refers to is the
        // clients key of this server.
        let is_reserved = self.guard.is_reserved(clients_key);
        let is_allowed = match change {
            // This is an edge server, whose keystore is a central KES server. That server has the
            // records, and makes the checks below itself.
            _ if self.gateway().central().is_some() => !is_reserved,
            // An interval of 0 ends a rotation schedule, which alters no record.
            Change::Schedule(0) => true,
            // The admin may bring back a removed record, unless that would undo a newer change.
            Change::Restore(Deleted::Key(id), RestoreMode::OriginalName) if is_reserved => {
                let previous = name_of(clients_key, number - 1);
                self.guard.is_admin(client) && !self.is_superseded(name, *id, &previous).await?
            }
            // A purge affects only a key that is already removed, and never the current record.
            Change::Purge(Deleted::Key(_), _) if is_reserved => self.guard.is_admin(client),
            _ => match (self.read_entry(name).await?, change) {
                // Protect a record even if its name is not reserved on this server: another server
                // may use a different clients key.
                (RecordEntry::Record(_) | RecordEntry::Damaged, _) => false,
                // Keep the name free for a future record.
                (RecordEntry::Absent, _) => !is_reserved,
                // Servers stop their search for records at a missing number, so deleting this key
                // would hide the records after it.
                (RecordEntry::OrdinaryKey, Change::Delete | Change::DeleteRestorably) => {
                    !self.has_record_after(clients_key, number).await?
                }
                (RecordEntry::OrdinaryKey, _) => true,
            },
        };

        if !is_allowed {
            return Err(KeyError::refused(format!(
                "the name '{name}' is reserved for a record of 'kes identity aws --replace', which \
                 cannot be changed"
            )));
        }
        Ok(())
    }

    /// Returns whether a record, possibly a damaged one, follows `number` before the next gap.
    async fn has_record_after(&self, clients_key: &str, number: u32) -> Result<bool, KeyError> {
        for later_number in number + 1..=super::RECORDS_MAX {
            match self.read_entry(&name_of(clients_key, later_number)).await? {
                RecordEntry::OrdinaryKey => {}
                RecordEntry::Record(_) | RecordEntry::Damaged => return Ok(true),
                RecordEntry::Absent => return Ok(false),
            }
        }
        Ok(false)
    }

    /// Returns whether restoring the removed record `id` under `name` would undo a newer change of
    /// the secrets.
    /// That is the case if the record `previous`, whose number is one lower, was written after the
    /// removal. The restored record would have the higher number and so take effect, although its
    /// salts are older.
    async fn is_superseded(&self, name: &str, id: u128, previous: &str) -> Result<bool, KeyError> {
        let Some(previous) = KeyName::parse(previous) else {
            return Ok(false);
        };
        let written_at = match self.cache.load(previous).await {
            Err(LoadError::NotFound) => return Ok(false),
            record => record?.key().first().created_at,
        };

        let removed = self.first_removed_keys(name).await?;
        Ok(removed
            .iter()
            .any(|key| key.id == id && key.deleted_at < written_at))
    }
}
