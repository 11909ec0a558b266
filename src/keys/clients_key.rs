//! Restricts access to the keys used to derive AWS KMS client secrets.
//!
//! A client that can use such a key can sign requests as any client, so only the admin may use or
//! change it. Servers recognize the key by its creator, regardless of its name and their
//! configuration.
//!
//! An [edge server](keswick_keystore::kes::KesStore) has no keys, so it requests the creator from
//! the central server.

use keswick_base::identity::Identity;
use keswick_base::name::KeyName;
use keswick_crypto::any_key::AnyKey;
use keswick_crypto::signing_secret::CLIENTS_KEY_CREATOR;
use keswick_crypto::versioned_key::VersionedKey;
use keswick_keystore::kes::KesStore;
use keswick_keystore::{Freshness, StoreError};

use crate::cache::LoadError;
use crate::error::KeyError;
use crate::gateway::StoreCall;
use crate::handle::Keys;
use crate::key_use::{UseRequest, encryption_key};
use crate::operation::{Hmac, Mac};

/// An HMAC request whose result also includes the key's creator. The AWS front end uses the creator
/// to decide whether an ordinary client may know the secrets that are derived from the key.
pub struct HmacWithCreator(pub Hmac);

/// An HMAC together with the creator of the key that computed it.
pub struct MacWithCreator {
    /// The HMAC.
    pub mac: Mac,
    /// Identity of the creator; empty if it is not known.
    pub created_by: String,
}

impl Keys {
    /// Returns `key` if it is an encryption key that `client` may use. A `client` of `None` stands
    /// for this server itself.
    ///
    /// Hot path: one comparison for most keys.
    ///
    /// # Errors
    ///
    /// [`KeyError::ClientsKey`] if only the admin may use the key; [`KeyError::Disabled`] if the
    /// key is disabled; [`KeyError::WrongPurpose`] for a signing key.
    pub(crate) fn check_use<'k>(
        &self,
        key: &'k AnyKey,
        client: Option<&Identity>,
    ) -> Result<&'k VersionedKey, KeyError> {
        let key = encryption_key(key)?;
        match client {
            Some(client) if key.is_clients_key() && !self.guard.is_admin(client) => {
                Err(KeyError::ClientsKey)
            }
            _ if key.is_disabled() => Err(KeyError::Disabled),
            _ => Ok(key),
        }
    }

    /// Checks that this server can derive secrets from the key `name`. The check doesn't count as a
    /// use of the key.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the key is missing, disabled or of another type, or can't be read.
    pub async fn check_clients_key(&self, name: KeyName<'_>) -> Result<(), KeyError> {
        let cached = self.load_for_server(name).await?;
        self.check_use(cached.key(), /* client */ None)?;
        Ok(())
    }

    /// Checks that `client` is the admin if AWS KMS client secrets are derived from the key `name`.
    /// Reads the key if it is not cached. A keystore failure is reported as a failure of `call`.
    ///
    /// # Errors
    ///
    /// [`KeyError::ClientsKey`] if only the admin may change the key; [`KeyError::Store`] if the
    /// keystore doesn't respond. A key that is unreadable for any other reason passes the check, so
    /// that it can be deleted.
    pub(crate) async fn check_admin_if_clients_key(
        &self,
        client: &Identity,
        name: KeyName<'_>,
        call: StoreCall,
    ) -> Result<(), KeyError> {
        if self.guard.is_admin(client) {
            return Ok(());
        }

        // Return as soon as the creator of the key is known, or the key is known to be absent. The
        // creator is part of the short description, so `false` omits the key's versions.
        let read_error = match self.gateway().central() {
            Some(central) => match self.describe_on_central(central, name, false).await {
                Ok(description) => return self.check_creator(&description.created_by, client),
                Err(error) => error,
            },
            None => match self.is_clients_key(name).await {
                Ok(true) => return Err(KeyError::ClientsKey),
                Ok(false) | Err(LoadError::NotFound) => return Ok(()),
                Err(error) => error.into(),
            },
        };

        // The key is unreadable. Reject the change only if a later read may show its creator.
        match read_error {
            KeyError::Store(_, error) if is_transient(&error) => Err(KeyError::Store(call, error)),
            _ => Ok(()),
        }
    }

    async fn is_clients_key(&self, name: KeyName<'_>) -> Result<bool, LoadError> {
        let is_it = |key: &AnyKey| matches!(key, AnyKey::Encryption(key) if key.is_clients_key());
        Ok(match self.first_version(name, Freshness::Local).await? {
            Some(key) => is_it(&key),
            None => is_it(self.cache.load(name).await?.key()),
        })
    }

    /// Checks that `client` may describe a key whose creator is `created_by`.
    ///
    /// # Errors
    ///
    /// [`KeyError::ClientsKey`] if the key is restricted to the admin.
    pub(crate) fn check_creator(
        &self,
        created_by: &str,
        client: &Identity,
    ) -> Result<(), KeyError> {
        if created_by == CLIENTS_KEY_CREATOR && !self.guard.is_admin(client) {
            Err(KeyError::ClientsKey)
        } else {
            Ok(())
        }
    }
}

impl UseRequest for HmacWithCreator {
    type Output = MacWithCreator;

    fn bytes(&self) -> usize {
        self.0.bytes()
    }

    fn run(&self, key: &VersionedKey) -> Result<MacWithCreator, KeyError> {
        let mac = self.0.run(key)?;
        let created_by = key.hmac_created_by().to_owned();
        Ok(MacWithCreator { mac, created_by })
    }

    async fn run_on_central(
        &self,
        central: &KesStore,
        name: &str,
    ) -> Result<MacWithCreator, StoreError> {
        let mac = self.0.run_on_central(central, name).await?;
        let created_by = match central.describe_key(name, false).await {
            // The central server may allow HMACs but reject the description. The creator is then
            // unknown.
            Err(StoreError::RejectedByCentral { .. }) => String::new(),
            result => result?.created_by,
        };
        Ok(MacWithCreator { mac, created_by })
    }
}

/// Returns whether `error` is transient, so that the key may be readable later.
fn is_transient(error: &StoreError) -> bool {
    matches!(
        error,
        StoreError::Unreachable { .. }
            | StoreError::Unavailable { .. }
            | StoreError::Overloaded { .. }
    )
}
