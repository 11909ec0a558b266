//! Replaces the secrets of all AWS KMS clients, and finds out which secrets are valid.
//!
//! The secret of a client is derived from the [clients key](keswick_crypto::signing_secret) and a
//! salt. Replacing the salt thus replaces all secrets. The secrets with the previous salt can stay
//! valid for a while.
//!
//! Each change stores the salts in a new, numbered [record](keswick_crypto::aws_secret_record) in
//! the keystore, and the record with the highest number is in effect. Keystores can't notify a
//! server of a new record, so the server runs a *record search*: it reads the records in order,
//! past any holes that lost records have left, until a number after the last record is unused.
//! Requests share the result of a search for up to [`KNOWLEDGE_AGE_MAX`].
//!
//! An [edge server](keswick_keystore::kes::KesStore) reads no records. It requests each HMAC from
//! the central server, which applies the salt.

mod history;
mod protection;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::name::{KeyName, OwnedKeyName};
use keswick_base::tasks::published::Published;
use keswick_base::tasks::task;
use keswick_crypto::aws_secret_record::{RECORDS_MAX, Salts, name_of};
use keswick_crypto::key_version::KeyVersion;
use keswick_crypto::random;
use keswick_crypto::signing_secret::{
    SecretAge, old_message_for, salted_message_for, unsalted_message_for,
};
use keswick_keystore::StoreError;
use keswick_keystore::command::{Change, KeyCommand, KeyOrigin};
use keswick_keystore::unavailable::is_cluster_outage;
use tokio::time::Instant;

use self::history::{LastRecord, RecordEntry};
use crate::error::KeyError;
use crate::gateway::StoreCall;
use crate::handle::Keys;

/// Time within which every server that can read the keystore learns of a change.
pub const KNOWLEDGE_AGE_MAX: Duration = Duration::from_secs(5);

/// Age of the last search at which a server reads the records again in the background, so that
/// frequent requests never wait.
const REFRESH_AGE: Duration = Duration::from_secs(3);

/// Longest time for which a request waits for the records if the server has read them before.
const REFRESH_WAIT_MAX: Duration = Duration::from_secs(1);

/// Time after a failed search during which requests use the last known record, instead of waiting
/// for a keystore that is probably still failing.
const FAILED_SEARCH_AGE_MAX: Duration = Duration::from_secs(30);

/// What a server knows about the secrets of AWS KMS clients.
#[derive(Clone)]
pub struct AwsSecrets {
    /// The salts, or `None` if a central server applies them.
    salts: Option<Salts>,
    /// The error that kept the server from looking for newer records.
    error: Option<KeyError>,
}

/// A requested change to the secrets of all AWS KMS clients.
#[derive(Clone, Copy)]
pub struct AwsSecretsChange {
    /// Whether all clients get new secrets. Otherwise only the expiry time of the old secrets
    /// changes.
    pub replaces: bool,
    /// Number of seconds from now for which the old secrets still work.
    pub keep_old_seconds: u32,
}

/// The result of the last search for records, shared by all requests.
pub(crate) struct KnownAwsSecrets {
    /// The last search, with the name of the clients key whose records it has read.
    last: Published<Option<(OwnedKeyName, Search)>>,
    /// Whether a search is running in the background.
    is_refreshing: AtomicBool,
    /// Whether this server has warned that the keystore denies access to the records.
    has_logged_denial: AtomicBool,
}

/// The result of one search for records.
#[derive(Clone)]
struct Search {
    started_at: Instant,
    /// The record that is in effect, as far as this server knows.
    record: LastRecord,
    /// Whether this search or an earlier one has reached the end of the records.
    has_completed: bool,
    /// The error that kept the server from looking for newer records.
    error: Option<KeyError>,
}

impl Default for KnownAwsSecrets {
    fn default() -> Self {
        Self {
            last: Published::new(None),
            is_refreshing: AtomicBool::new(false),
            has_logged_denial: AtomicBool::new(false),
        }
    }
}

impl KnownAwsSecrets {
    /// Returns the last search for the records of `clients_key`, or `None` if there was none.
    fn get(&self, clients_key: KeyName<'_>) -> Option<Search> {
        let last = self.last.load();
        let (name, search) = last.as_ref().as_ref()?;
        (name.as_str() == clients_key.as_str()).then(|| search.clone())
    }

    /// Stores `search`, unless a search that started later has already succeeded. Returns the
    /// stored search.
    fn set(&self, clients_key: KeyName<'_>, search: Search) -> Search {
        if let Some(last_search) = self.get(clients_key)
            && last_search.started_at > search.started_at
            && last_search.error.is_none()
        {
            return last_search;
        }

        self.last
            .publish(Some((clients_key.into(), search.clone())));
        search
    }

    /// Stores that a search has timed out, so that later requests use the record of `last_search`
    /// without waiting. Returns the stored search.
    ///
    /// `started_at` must precede the start of the background search. [`Self::set`] then prefers the
    /// result of that search, if it has already succeeded.
    fn set_timed_out(
        &self,
        clients_key: KeyName<'_>,
        last_search: &Search,
        started_at: Instant,
    ) -> Search {
        let search = Search {
            started_at,
            record: last_search.record,
            has_completed: last_search.has_completed,
            error: Some(KeyError::Overloaded),
        };
        self.set(clients_key, search)
    }

    /// Returns the number of the last known record, or `None` if no search has been completed.
    fn last_record_number(&self, clients_key: KeyName<'_>) -> Option<u32> {
        let search = self.get(clients_key)?;
        search.has_completed.then_some(search.record.number)
    }
}

impl AwsSecrets {
    /// Returns the message whose HMAC is the secret of `client`, or `None` if the old secrets no
    /// longer work.
    pub fn message_for(&self, client: &Identity, age: SecretAge) -> Option<Vec<u8>> {
        let with_salt = |salt| match salt {
            // The secrets from before the first replacement have no salt.
            0 => unsalted_message_for(client.as_str()),
            salt => salted_message_for(client.as_str(), salt),
        };
        let message = match (self.salts, age) {
            // This is an edge server. The central server recognizes these messages, and applies the
            // current or the old salt.
            (None, SecretAge::Current) => unsalted_message_for(client.as_str()),
            (None, SecretAge::Old) => old_message_for(client.as_str()),
            (Some(salts), SecretAge::Current) => with_salt(salts.current),
            (Some(salts), SecretAge::Old) if salts.accepts_old_secrets() => with_salt(salts.old),
            (Some(_), SecretAge::Old) => return None,
        };
        Some(message.into_bytes())
    }

    /// Checks that the last search has succeeded, so that this server can't have missed newer
    /// secrets. Call this before rejecting a signature, because clients don't retry after that.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the keystore has not responded to the last search for records.
    pub fn check_confirmed(&self) -> Result<(), KeyError> {
        match &self.error {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }
}

impl Keys {
    /// Returns how to derive the secrets of AWS KMS clients from `clients_key`. While the keystore
    /// fails, the last result stays in use.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the last record is damaged or lost, or if the keystore fails before the
    /// first result.
    pub async fn aws_secrets(&self, clients_key: KeyName<'_>) -> Result<AwsSecrets, KeyError> {
        if self.gateway().central().is_some() {
            return Ok(AwsSecrets {
                salts: None,
                error: None,
            });
        }

        let Search { record, error, .. } = self.recent_search(clients_key).await?;
        let Some(salts) = record.salts else {
            return Err(lost_record_error(clients_key, record));
        };
        Ok(AwsSecrets {
            salts: Some(salts),
            error,
        })
    }

    /// Returns the last search if it is recent enough, and searches again otherwise.
    async fn recent_search(&self, clients_key: KeyName<'_>) -> Result<Search, KeyError> {
        let Some(last_search) = self.aws_secrets.get(clients_key) else {
            // This is the first search. Read the clients key first: a node that can't read any key
            // must not conclude that there are no records.
            self.load_for_server(clients_key).await?;
            return self.refresh_aws_secrets(clients_key).await;
        };

        let age = last_search.started_at.elapsed();
        let now = Instant::now();

        // Refresh the result before it expires, so that requests rarely have to wait.
        if age >= REFRESH_AGE {
            self.refresh_in_background(clients_key);
        }

        let is_fresh = age < KNOWLEDGE_AGE_MAX;
        let has_failed_recently = last_search.error.is_some() && age < FAILED_SEARCH_AGE_MAX;
        if is_fresh || has_failed_recently {
            return Ok(last_search);
        }

        // The last result is too old to use. The background search has no handle to await, so run
        // a second search in this request.
        let refresh = self.refresh_aws_secrets(clients_key);
        match tokio::time::timeout(REFRESH_WAIT_MAX, refresh).await {
            Ok(result) => result,
            Err(_elapsed) => Ok(self
                .aws_secrets
                .set_timed_out(clients_key, &last_search, now)),
        }
    }

    fn refresh_in_background(&self, clients_key: KeyName<'_>) {
        let shared = Arc::clone(&self.aws_secrets);
        if shared.is_refreshing.swap(true, Ordering::Relaxed) {
            return;
        }

        let keys = self.clone();
        let clients_key = OwnedKeyName::from(clients_key);
        // Dropping the handle leaves the task running.
        drop(task::spawn_on(self.gateway().runtime(), async move {
            // Ignore the error: a later request searches again.
            let _ = keys.refresh_aws_secrets(clients_key.borrowed()).await;
            shared.is_refreshing.store(false, Ordering::Relaxed);
        }));
    }

    /// Searches for records, and stores the result for other requests. If the keystore fails, the
    /// result has the error and the newest record that this server knows.
    async fn refresh_aws_secrets(&self, clients_key: KeyName<'_>) -> Result<Search, KeyError> {
        let started_at = Instant::now();
        let last_known_number = self.aws_secrets.last_record_number(clients_key);
        let mut entries = Vec::new();
        let error = self
            .read_records(clients_key, last_known_number, &mut entries)
            .await
            .err();

        let last_read = LastRecord::of(&entries);
        let record = match &error {
            // If a complete search hasn't found the last known record again, that record is lost.
            None => last_read.or_lost(last_known_number),
            Some(error) => fallback_record(error, last_read, self.aws_secrets.get(clients_key))?,
        };

        let had_completed_before = last_known_number.is_some();
        let has_completed = had_completed_before || error.is_none();
        Ok(self.aws_secrets.set(
            clients_key,
            Search {
                started_at,
                record,
                has_completed,
                error,
            },
        ))
    }

    /// Changes the secrets of all AWS KMS clients, and returns the time at which the old secrets
    /// expire. Servers notice the change within [`KNOWLEDGE_AGE_MAX`]. The caller must have checked
    /// that the client is the admin.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the keystore fails, or if the change would lock clients out or make expired
    /// secrets valid again.
    pub async fn change_aws_secrets(
        &self,
        clients_key: KeyName<'_>,
        change: AwsSecretsChange,
    ) -> Result<Timestamp, KeyError> {
        if self.gateway().central().is_some() {
            return Err(KeyError::refused(
                "the central server replaces AWS secrets: send the request there. Both servers \
                 need the same 'aws_kms.clients_key'",
            ));
        }

        // Fail if the clients key can't be read. Then search again, because the change must build
        // on the newest record.
        self.cache.load(clients_key).await?;
        let last_known_number = self.aws_secrets.last_record_number(clients_key);
        let mut entries = Vec::new();
        self.read_records(clients_key, last_known_number, &mut entries)
            .await?;
        let last = LastRecord::of(&entries).or_lost(last_known_number);

        let next = match last.salts {
            Some(salts) => match next_salts(salts, change)? {
                Some(next) => next,
                // The change has no effect, so no record is needed.
                None => return Ok(salts.old_until),
            },
            // The last record is damaged or lost. It is unknown which secrets were valid, so none
            // of them stays valid.
            None if change.replaces => Salts {
                current: random_salt()?,
                old: random_salt()?,
                old_until: seconds_from_now(0),
            },
            None => return Err(lost_record_error(clients_key, last)),
        };

        // `entries` normally ends with the first unused number after the last record.
        let has_unused_number = entries.last() == Some(&RecordEntry::Absent);

        // Write the new record at that number. Also write it into each hole that a lost record has
        // left, because a starting server could otherwise end its search at the hole and accept
        // revoked secrets.
        for (number, entry) in (1..).zip(entries) {
            if entry == RecordEntry::Absent {
                self.write_record(clients_key, number, next).await?;
            }
        }

        // The search has reached `RECORDS_MAX`, so the loop above could only fill holes, and could
        // not append the new record.
        if !has_unused_number {
            let name = name_of(clients_key.as_str(), RECORDS_MAX + 1);
            return Err(unusable_name_error(&name));
        }
        Ok(next.old_until)
    }

    async fn write_record(
        &self,
        clients_key: KeyName<'_>,
        number: u32,
        salts: Salts,
    ) -> Result<(), KeyError> {
        let name = name_of(clients_key.as_str(), number);
        let Some(name) = KeyName::parse(&name) else {
            return Err(unusable_name_error(&name));
        };

        // A record is an ordinary key whose creator field holds the salts.
        let value = KeyVersion::generate_encoded(&salts.to_creator())
            .map_err(|_| KeyError::CreateFailed)?;
        let command = KeyCommand::new(name, Change::Create(value, KeyOrigin::Generated));

        match self.gateway().change(&command).await {
            Ok(_) => Ok(()),
            Err(StoreError::Exists) => Err(KeyError::refused(
                "another request has changed the AWS secrets at the same time",
            )),
            Err(error) => Err(KeyError::store(StoreCall::Create, error)),
        }
    }
}

/// Returns the record to use after a search has failed with `error`. `last_read` is the last record
/// that the search has read until then. Returns `error` if there is no record to rely on.
fn fallback_record(
    error: &KeyError,
    last_read: LastRecord,
    previous_search: Option<Search>,
) -> Result<LastRecord, KeyError> {
    if let Some(previous) = previous_search {
        let is_previous_newer = previous.record.number > last_read.number;
        return Ok(if is_previous_newer {
            previous.record
        } else {
            last_read
        });
    }

    match error {
        // A cluster without a quorum serves the records that it has, and fails only at the first
        // unused number, because it can't prove that a key is absent.
        KeyError::Store(_, cause) if is_cluster_outage(cause) => Ok(last_read),
        _ => Err(error.clone()),
    }
}

fn unusable_name_error(name: &str) -> KeyError {
    KeyError::refused(format!(
        "the key '{name}' cannot record the change, because its name is too long or its number \
         above {RECORDS_MAX}; set another 'aws_kms.clients_key', which replaces all secrets at once"
    ))
}

fn lost_record_error(clients_key: KeyName<'_>, record: LastRecord) -> KeyError {
    KeyError::AwsSecretsUnknown(name_of(clients_key.as_str(), record.number))
}

fn random_salt() -> Result<u128, KeyError> {
    random::array()
        .map(u128::from_be_bytes)
        .map_err(|_| KeyError::CreateFailed)
}

fn seconds_from_now(seconds: u32) -> Timestamp {
    Timestamp::from_seconds(Timestamp::now().seconds + i64::from(seconds))
}

/// Returns the salts after `change`, or `None` if it changes nothing.
fn next_salts(salts: Salts, change: AwsSecretsChange) -> Result<Option<Salts>, KeyError> {
    let old_until = seconds_from_now(change.keep_old_seconds);
    let keeps_old = change.keep_old_seconds > 0;
    let has_valid_old = salts.accepts_old_secrets();

    if change.replaces {
        // A record holds only one old salt. A second replacement would drop it, and lock out the
        // clients that still use the old secrets.
        if has_valid_old && keeps_old {
            return Err(KeyError::refused(format!(
                "the secrets have been replaced already, and the old ones work until {}. Another \
                 replacement would end them now; to do that, first run 'kes identity aws \
                 --keep-old 0s'",
                salts.old_until.to_rfc3339()
            )));
        }
        return Ok(Some(Salts {
            current: random_salt()?,
            old: salts.current,
            old_until,
        }));
    }

    // Only the expiry time of the old secrets changes.
    if has_valid_old {
        Ok(Some(Salts { old_until, ..salts }))
    } else if keeps_old {
        Err(KeyError::refused(
            "there are no old secrets that still work, and secrets that have ended stay invalid",
        ))
    } else {
        Ok(None)
    }
}
