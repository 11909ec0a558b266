//! Replaces the secrets of all AWS KMS clients, and finds out which secrets are valid.
//!
//! Each change adds a [`record`] to the keystore, and the record with the highest number counts. Keystores can't report
//! a new record, so a server looks for one if its knowledge is older than [`KNOWLEDGE_AGE_MAX`].

mod record;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use self::record::Salts;
pub(super) use self::record::is_record_name;
use super::clients_key::is_transient;
use super::error::KeyError;
use super::handle::Keys;
use crate::base::clock::Timestamp;
use crate::base::identity::Identity;
use crate::base::name::{KeyName, OwnedKeyName};
use crate::base::published::Published;
use crate::base::task;
use crate::cache::LoadError;
use crate::crypto::key_version::KeyVersion;
use crate::crypto::random;
use crate::crypto::signing_secret::{SecretAge, message_for, old_message_for, salted_message_for};
use crate::gateway::StoreCall;
use crate::keystore::StoreError;
use crate::keystore::command::{Change, KeyCommand, KeyOrigin};
use crate::keystore::unavailable::CLUSTER_STORE;

/// Time after a change from which every server that can read the keystore knows the change.
pub const KNOWLEDGE_AGE_MAX: Duration = Duration::from_secs(5);

/// Age from which a server reads the records again in the background, so that frequent requests never wait.
const REFRESH_AGE: Duration = Duration::from_secs(3);

/// Longest time for which a request waits for the records if the server has read them before.
const REFRESH_WAIT_MAX: Duration = Duration::from_secs(1);

/// Maximum number of records. A server reads all of them at its first request.
const RECORDS_MAX: u32 = 1000;

/// What a server knows about the secrets of AWS KMS clients.
#[derive(Clone)]
pub struct AwsSecrets {
    /// The salts, or `None` if a central server applies them.
    salts: Option<Salts>,
    /// Number of the last record that was found, or 0.
    number: u32,
    /// The transient error that kept the server from looking for newer records.
    error: Option<KeyError>,
}

/// A requested change to the secrets of all AWS KMS clients.
#[derive(Clone, Copy)]
pub struct AwsSecretsChange {
    /// Whether all clients get new secrets. Otherwise only the end of the old secrets changes.
    pub replaces: bool,
    /// Number of seconds from now for which the old secrets still work.
    pub keep_old_seconds: u32,
}

/// The result of the last search for records, shared by all requests.
pub(super) struct KnownAwsSecrets {
    last: Published<Option<Search>>,
    is_refreshing: AtomicBool,
}

struct Search {
    clients_key: OwnedKeyName,
    started: Instant,
    found: AwsSecrets,
}

impl Default for KnownAwsSecrets {
    fn default() -> Self {
        Self {
            last: Published::new(None),
            is_refreshing: AtomicBool::new(false),
        }
    }
}

impl KnownAwsSecrets {
    /// Returns the last result for `clients_key`, and when its search started.
    fn get(&self, clients_key: KeyName<'_>) -> Option<(AwsSecrets, Instant)> {
        let last = self.last.load();
        let last = last.as_ref().as_ref()?;
        let is_same_key = last.clients_key.as_str() == clients_key.as_str();
        is_same_key.then(|| (last.found.clone(), last.started))
    }

    fn set(&self, clients_key: KeyName<'_>, started: Instant, found: AwsSecrets) {
        self.last.publish(Some(Search {
            clients_key: clients_key.into(),
            started,
            found,
        }));
    }
}

impl AwsSecrets {
    /// Returns the message whose HMAC is the secret of `client`, or `None` if the old secrets no longer work.
    pub fn message_for(&self, client: &Identity, age: SecretAge) -> Option<Vec<u8>> {
        let with_salt = |salt| match salt {
            0 => message_for(client.as_str()),
            salt => salted_message_for(client.as_str(), salt),
        };
        let message = match (self.salts, age) {
            (None, SecretAge::Current) => message_for(client.as_str()),
            (None, SecretAge::Old) => old_message_for(client.as_str()),
            (Some(salts), SecretAge::Current) => with_salt(salts.current),
            (Some(salts), SecretAge::Old) if salts.accepts_old_secrets() => with_salt(salts.old),
            (Some(_), SecretAge::Old) => return None,
        };
        Some(message.into_bytes())
    }

    /// Checks that there are no newer secrets.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the keystore has not responded to the last search for them.
    pub fn check_confirmed(&self) -> Result<(), KeyError> {
        self.error.clone().map_or(Ok(()), Err)
    }
}

impl Keys {
    /// Returns how to derive the secrets of AWS KMS clients from `clients_key`. While the keystore fails, the last
    /// result stays in use.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if an external keystore fails before the first result.
    pub async fn aws_secrets(&self, clients_key: KeyName<'_>) -> Result<AwsSecrets, KeyError> {
        if self.gateway().central().is_some() {
            return Ok(AwsSecrets {
                salts: None,
                number: 0,
                error: None,
            });
        }
        let Some((known, started)) = self.aws_secrets.get(clients_key) else {
            return self.refresh_aws_secrets(clients_key).await;
        };
        let age = started.elapsed();
        if age >= REFRESH_AGE {
            self.refresh_in_background(clients_key);
        }
        if age < KNOWLEDGE_AGE_MAX || known.error.is_some() {
            return Ok(known);
        }
        let refreshed = self.refresh_aws_secrets(clients_key);
        let refreshed = tokio::time::timeout(REFRESH_WAIT_MAX, refreshed).await;
        refreshed.unwrap_or_else(|_elapsed| {
            let error = Some(KeyError::Overloaded);
            let unconfirmed = AwsSecrets { error, ..known };
            // Later requests don't wait. The search in the background replaces this result.
            self.aws_secrets
                .set(clients_key, started, unconfirmed.clone());
            Ok(unconfirmed)
        })
    }

    fn refresh_in_background(&self, clients_key: KeyName<'_>) {
        let known = Arc::clone(&self.aws_secrets);
        if known.is_refreshing.swap(true, Ordering::Relaxed) {
            return;
        }
        let (keys, clients_key) = (self.clone(), OwnedKeyName::from(clients_key));
        drop(task::spawn_on(self.gateway().runtime(), async move {
            // Ignore the error: a later request searches again.
            let _ = keys.refresh_aws_secrets(clients_key.borrowed()).await;
            known.is_refreshing.store(false, Ordering::Relaxed);
        }));
    }

    async fn refresh_aws_secrets(&self, clients_key: KeyName<'_>) -> Result<AwsSecrets, KeyError> {
        let started = Instant::now();
        let (mut salts, mut number) = (Salts::INITIAL, 0);
        let read = self.read_records(clients_key, &mut salts, &mut number);
        let error = read.await.err();
        let known = self.aws_secrets.get(clients_key).map(|(known, _)| known);
        let mut found = AwsSecrets {
            salts: Some(salts),
            number,
            error: None,
        };
        if let Some(KeyError::Store(_, cause)) = &error {
            // A cluster in front of a keystore serves existing keys without a quorum, but can't prove their absence.
            let lacks_quorum =
                matches!(**cause, StoreError::Unavailable { store, .. } if store == CLUSTER_STORE);
            let transient = error.clone().filter(|_| is_transient(cause));
            match (known, &transient) {
                (None, Some(error)) if !lacks_quorum => return Err(error.clone()),
                (Some(known), _) if known.number > number => found = known,
                _ => {}
            }
            found.error = transient;
        }
        self.aws_secrets.set(clients_key, started, found.clone());
        Ok(found)
    }

    /// Reads all records. After an error, `salts` and `number` are those of the last record that was read.
    async fn read_records(
        &self,
        clients_key: KeyName<'_>,
        salts: &mut Salts,
        number: &mut u32,
    ) -> Result<(), KeyError> {
        while *number < RECORDS_MAX {
            let name = record::name_of(clients_key.as_str(), *number + 1);
            let Some(name) = KeyName::parse(&name) else {
                break;
            };
            match self.cache.load(name).await {
                // Skip a key that a client has created under this name with an older release.
                Ok(key) => *salts = Salts::parse(&key.key().first().created_by).unwrap_or(*salts),
                Err(LoadError::Corrupt(_)) => {}
                Err(LoadError::NotFound) => break,
                Err(error @ LoadError::Store(_)) => return Err(error.into()),
            }
            *number += 1;
        }
        Ok(())
    }

    /// Changes the secrets of all AWS KMS clients, and returns when the old secrets end. Servers notice the change
    /// within [`KNOWLEDGE_AGE_MAX`]. The caller must have checked that the client is the admin.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the keystore fails, or if the change would lock clients out or make ended secrets valid again.
    pub async fn change_aws_secrets(
        &self,
        clients_key: KeyName<'_>,
        change: AwsSecretsChange,
    ) -> Result<Timestamp, KeyError> {
        if self.gateway().central().is_some() {
            return Err(KeyError::refused(
                "the central server replaces AWS secrets: send the request there. Both servers need the same \
                 'aws_kms.clients_key'",
            ));
        }
        self.cache.load(clients_key).await?;
        let (mut salts, mut number) = (Salts::INITIAL, 0);
        self.read_records(clients_key, &mut salts, &mut number)
            .await?;
        let Some(next) = next_salts(salts, change)? else {
            return Ok(salts.old_until);
        };
        let name = record::name_of(clients_key.as_str(), number + 1);
        let Some(name) = KeyName::parse(&name).filter(|_| number < RECORDS_MAX) else {
            return Err(KeyError::refused(format!(
                "the key '{name}' cannot record the change, because its name is too long or its number above \
                 {RECORDS_MAX}; set another 'aws_kms.clients_key', which replaces all secrets at once"
            )));
        };
        let value = KeyVersion::generate_encoded(&next.to_creator());
        let value = value.map_err(|_| KeyError::CreateFailed)?;
        let command = KeyCommand::new(name, Change::Create(value, KeyOrigin::Generated));
        match self.gateway().change(&command).await {
            Ok(_) => Ok(next.old_until),
            Err(StoreError::Exists) => Err(KeyError::refused(
                "another request has changed the AWS secrets at the same time",
            )),
            Err(error) => Err(KeyError::store(StoreCall::Create, error)),
        }
    }
}

/// Returns the salts after `change`, or `None` if it changes nothing.
fn next_salts(salts: Salts, change: AwsSecretsChange) -> Result<Option<Salts>, KeyError> {
    let old_until = Timestamp {
        seconds: Timestamp::now().seconds + i64::from(change.keep_old_seconds),
        nanos: 0,
    };
    let keeps_old = change.keep_old_seconds > 0;
    match (change.replaces, salts.accepts_old_secrets()) {
        (true, true) if keeps_old => Err(KeyError::refused(format!(
            "the secrets have been replaced already, and the old ones work until {}. Another replacement would end \
             them now; to do that, first run 'kes identity aws --keep-old 0s'",
            salts.old_until.to_rfc3339()
        ))),
        (true, _) => Ok(Some(Salts {
            current: u128::from_be_bytes(random::array().map_err(|_| KeyError::CreateFailed)?),
            old: salts.current,
            old_until,
        })),
        (false, true) => Ok(Some(Salts { old_until, ..salts })),
        (false, false) if keeps_old => Err(KeyError::refused(
            "there are no old secrets that still work, and secrets that have ended stay invalid",
        )),
        (false, false) => Ok(None),
    }
}
