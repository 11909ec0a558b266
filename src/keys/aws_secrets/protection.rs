//! Protects the records of changes to the AWS secrets. Without a record, revoked secrets would work
//! again.
//!
//! Of the [AWS secret records](keswick_crypto::aws_secret_record), the one with the highest number
//! applies.
//!
//! A record is a key whose name is that of the [clients key](keswick_crypto::signing_secret) plus
//! the number. Clients could therefore reach it with ordinary key requests, which this module
//! rejects.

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
    pub(crate) async fn check_aws_records_untouched(
        &self,
        client: &Identity,
        name: &str,
        change: &Change,
    ) -> Result<(), KeyError> {
        let Some((clients_key, number)) = parse_name(name) else {
            return Ok(());
        };

        if self
            .may_change_record_name(client, name, clients_key, number, change)
            .await?
        {
            return Ok(());
        }
        Err(KeyError::refused(format!(
            "the name '{name}' is reserved for a record of 'kes identity aws --replace', which \
             cannot be changed"
        )))
    }

    /// Returns whether `client` may apply `change` to `name`, which is the name that the record
    /// `number` of the key `clients_key` would have.
    async fn may_change_record_name(
        &self,
        client: &Identity,
        name: &str,
        clients_key: &str,
        number: u32,
        change: &Change,
    ) -> Result<bool, KeyError> {
        // The name is reserved only if `clients_key` is the clients key of this server.
        let is_reserved = self.guard.is_reserved(clients_key);

        // If the keystore is a central KES server, that server has the records, and makes the
        // checks below itself.
        if self.gateway().central().is_some() {
            return Ok(!is_reserved);
        }

        match change {
            // An interval of 0 ends a rotation schedule, which alters no record.
            Change::Schedule(0) => return Ok(true),
            // The admin may bring back a removed record, unless that would undo a newer change.
            Change::Restore(Deleted::Key(id), RestoreMode::OriginalName) if is_reserved => {
                let previous = name_of(clients_key, number - 1);
                return Ok(self.guard.is_admin(client)
                    && !self.is_superseded(name, *id, &previous).await?);
            }
            // A purge affects only a key that is already removed, and never the current record.
            Change::Purge(Deleted::Key(_), _) if is_reserved => {
                return Ok(self.guard.is_admin(client));
            }
            // Any other change depends on what the keystore has under the name.
            _ => {}
        }

        let is_deletion = matches!(change, Change::Delete | Change::DeleteRestorably);
        let entry = self.read_entry(name).await?;
        match entry {
            // Protect a record even if its name is not reserved on this server: another server may
            // use a different clients key.
            RecordEntry::Record(_) | RecordEntry::Damaged => Ok(false),
            // Keep a reserved name free for a future record.
            RecordEntry::Absent => Ok(!is_reserved),
            // Servers stop their search for records at a missing number, so deleting this key would
            // hide the records after it.
            RecordEntry::OrdinaryKey if is_deletion => {
                Ok(!self.has_record_after(clients_key, number).await?)
            }
            RecordEntry::OrdinaryKey => Ok(true),
        }
    }

    /// Returns whether a record, possibly a damaged one, follows `number` before the next hole.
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
    ///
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

        let removed = self.first_page_of_removed_keys(name).await?;
        Ok(removed
            .iter()
            .any(|key| key.id == id && key.deleted_at < written_at))
    }
}
