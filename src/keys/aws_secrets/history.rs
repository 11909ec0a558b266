//! Reads the records of changes to the AWS secrets, and notices records that are damaged or lost.
//!
//! Each change of the salts is stored in an [AWS secret record](keswick_crypto::aws_secret_record).
//! If the [clients key](keswick_crypto::signing_secret) is `k`, the records are `k--aws-secrets-1`,
//! `k--aws-secrets-2` and so on. A record search reads these names in order. A record is *lost* if
//! it is absent although this server has seen it.

use std::sync::atomic::Ordering;

use keswick_base::name::KeyName;
use keswick_crypto::aws_secret_record::{RECORDS_MAX, Salts, name_of};
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_keystore::StoreError;

use crate::cache::LoadError;
use crate::error::KeyError;
use crate::gateway::StoreCall;
use crate::handle::Keys;

/// What the keystore has under the name of a record.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordEntry {
    Record(Salts),
    /// A key that a client has created.
    OrdinaryKey,
    /// An entry that can't be read, and may have been a record.
    Damaged,
    Absent,
}

/// The last record, which decides which secrets are valid.
#[derive(Clone, Copy)]
pub(super) struct LastRecord {
    /// Number of the record, or 0 if the secrets have never been changed.
    pub(super) number: u32,
    /// The salts, or `None` if the record is damaged or lost.
    pub(super) salts: Option<Salts>,
}

impl LastRecord {
    /// Finds the last record in `entries`, which begin with number 1.
    pub(super) fn of(entries: &[RecordEntry]) -> Self {
        let records = (1..).zip(entries).filter_map(|(number, entry)| {
            let salts = match entry {
                RecordEntry::Record(salts) => Some(*salts),
                RecordEntry::Damaged => None,
                RecordEntry::OrdinaryKey | RecordEntry::Absent => return None,
            };
            Some(Self { number, salts })
        });

        records.last().unwrap_or(Self {
            number: 0,
            salts: Some(Salts::INITIAL),
        })
    }

    /// Returns this record, or a lost one if `last_known_number` shows that this server has seen a
    /// record with a higher number.
    pub(super) fn or_lost(self, last_known_number: Option<u32>) -> Self {
        match last_known_number {
            Some(number) if number > self.number => Self {
                number,
                salts: None,
            },
            _ => self,
        }
    }
}

impl Keys {
    /// Searches for records, and adds the entry of each number to `entries`, starting at 1.
    /// Normally, the last entry is the unused number that the next record would get. After an
    /// error, `entries` keeps what was read until then.
    ///
    /// `last_known_number` is the number of the last record in this server's previous search, or
    /// `None` if there was no complete search.
    pub(super) async fn read_records(
        &self,
        clients_key: KeyName<'_>,
        last_known_number: Option<u32>,
        entries: &mut Vec<RecordEntry>,
    ) -> Result<(), KeyError> {
        let is_first_search = last_known_number.is_none();

        for number in 1..=RECORDS_MAX {
            let name = name_of(clients_key.as_str(), number);
            let is_past_known_records = last_known_number.is_none_or(|known| number > known);
            let entry = match self.read_entry(&name).await {
                // The keystore's credentials may be limited to certain keys, so a denial can mean
                // that there is no record. For a number that this server has read before, a denial
                // is an ordinary failure.
                Err(error) if is_past_known_records && error.is_denied_by_keystore() => {
                    self.read_denied_entry(clients_key, &name).await?
                }
                entry => entry?,
            };

            let is_absent = entry == RecordEntry::Absent;
            let is_second_absent_in_a_row =
                is_absent && entries.last() == Some(&RecordEntry::Absent);
            entries.push(entry);

            // A later search knows how many records there were. An absent entry among them is a
            // lost record, and one after them is the end.
            if !is_first_search && is_absent && is_past_known_records {
                break;
            }

            // The first search can't tell a lost record from the end, so it looks one number
            // further. If that is absent too, the previous number was the end.
            if is_first_search && is_second_absent_in_a_row {
                entries.pop();
                break;
            }
        }

        Ok(())
    }

    /// Reads what the keystore has under `name`. A name that it can't store counts as absent.
    pub(super) async fn read_entry(&self, name: &str) -> Result<RecordEntry, KeyError> {
        let Some(name) = KeyName::parse(name) else {
            return Ok(RecordEntry::Absent);
        };

        match self.load_for_server(name).await {
            Ok(key) => Ok(Salts::parse(key.key().first().created_by)
                .map_or(RecordEntry::OrdinaryKey, RecordEntry::Record)),
            Err(LoadError::NotFound) => Ok(RecordEntry::Absent),
            Err(LoadError::Corrupt(_)) => Ok(RecordEntry::Damaged),
            Err(LoadError::Store(error)) => match *error {
                StoreError::InvalidName { .. } => Ok(RecordEntry::Absent),
                // A soft-deleted entry still occupies the name, but can't be read.
                StoreError::NotAuthentic { .. } | StoreError::Deleted { .. } => {
                    Ok(RecordEntry::Damaged)
                }
                _ => Err(LoadError::Store(error).into()),
            },
        }
    }

    /// Repeats the read of `name`, which the keystore has denied.
    ///
    /// First reads `clients_key`, to test whether the credentials work at all. If they do, and
    /// `name` is denied again, the credentials are limited to certain keys. The entry then counts
    /// as absent.
    async fn read_denied_entry(
        &self,
        clients_key: KeyName<'_>,
        name: &str,
    ) -> Result<RecordEntry, KeyError> {
        let gateway = self.gateway();
        gateway
            .get_from(gateway.current(), clients_key, FIRST_VERSION)
            .await
            .map_err(|error| KeyError::store(StoreCall::Get, error))?;

        match self.read_entry(name).await {
            Err(error) if error.is_denied_by_keystore() => {
                let was_logged = self
                    .aws_secrets
                    .has_logged_denial
                    .swap(true, Ordering::Relaxed);
                if !was_logged {
                    tracing::warn!(
                        "the credentials of the keystore may not read '{name}', so this server \
                         would not notice 'kes identity aws --replace'"
                    );
                }
                Ok(RecordEntry::Absent)
            }
            entry => entry,
        }
    }
}
