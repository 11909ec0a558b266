//! Reads the records of changes to the AWS secrets, and notices records that are damaged or lost.
//!
//! A record is a key whose name is that of the clients key plus a number, starting at 1. Its
//! creator field holds the salts of the secrets. A *search* reads these names in order until it
//! finds an unused number. A record is *lost* if it is absent although this server has seen it.
//!
//! The *clients key* (`aws_kms.clients_key`) is the key from which the secrets of all AWS KMS
//! clients are derived.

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
    /// Adds the entries from number 1 on to `entries`, up to and including the first unused number
    /// after all records. After an error, `entries` keeps what was read until then.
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
            // An absent entry among the known records is a lost record, and doesn't end the search.
            let is_free = is_past_known_records && entry == RecordEntry::Absent;

            if is_first_search {
                // The server doesn't know yet how many records there are, so one absent entry may
                // be a lost record. Stop only at the second absent entry in a row.
                if is_free && entries.last() == Some(&RecordEntry::Absent) {
                    break;
                }
                entries.push(entry);
            } else {
                entries.push(entry);
                if is_free {
                    break;
                }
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
