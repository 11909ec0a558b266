//! Fallback after a migration from a keystore whose listings may omit keys. A key that the new
//! keystore lacks is looked up in the old keystore and copied. The fallback lasts until the process
//! exits or reloads its configuration.
//!
//! A listing omits keys if it shows new keys late, or if the keystore ignores case and lists only
//! one spelling of each name.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::limits::LIVE_COPY_TIMEOUT;
use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_crypto::key_version::KeyVersion;
use keswick_http_client::CircuitView;
use tokio::time::timeout;

use super::uses::KeyUseTracker;
use crate::command::{ChangeOutcome, KeyCommand};
use crate::fs::AsyncDirectory;
use crate::{
    Extension, KeyStore, KeystoreGuarantees, Page, StoreDescription, StoreError, StoreFuture,
};

/// The new keystore, with the old one as a fallback for missing keys.
pub(super) struct FallbackKeyStore {
    new: Arc<dyn KeyStore>,
    old: Arc<dyn KeyStore>,
    /// Tracks which names no longer need a lookup in the old keystore.
    uses: Arc<KeyUseTracker>,
}

impl FallbackKeyStore {
    pub(super) fn new(
        new: Arc<dyn KeyStore>,
        old: Arc<dyn KeyStore>,
        uses: Arc<KeyUseTracker>,
    ) -> Self {
        Self { new, old, uses }
    }

    /// Copies the key `name` from the old keystore if the listings omitted it. Fails if the old
    /// keystore can't report whether it has the key.
    async fn copy_if_unlisted(&self, name: KeyName<'_>) -> Result<(), StoreError> {
        if self.uses.is_compared(name) {
            return Ok(());
        }

        let Ok(result) = timeout(LIVE_COPY_TIMEOUT, self.old.get_newest(name)).await else {
            return Err(old_keystore_error("timed out"));
        };
        match result {
            Ok(value) if KeyVersion::decode(value.expose()).is_ok() => {
                match self.new.create(name, value).await {
                    Ok(()) => {
                        tracing::warn!(
                            key = %name,
                            "key missing from all listings copied after the migration"
                        );
                    }
                    // The new keystore is authoritative, so its key stays.
                    Err(StoreError::Exists) => {}
                    Err(error) => return Err(error),
                }
            }
            // The old keystore has no valid key with this name, so there is nothing to copy.
            Ok(_)
            | Err(
                StoreError::NotFound | StoreError::Deleted { .. } | StoreError::InvalidName { .. },
            ) => {}
            Err(error) => return Err(old_keystore_error(error)),
        }

        self.uses.record_compared(name);
        Ok(())
    }
}

fn old_keystore_error(cause: impl Display) -> StoreError {
    let message = format!(
        "failed to look for the key in the old keystore of the migration: {cause}; if that \
         keystore has been shut down, run 'kes reload'"
    );
    StoreError::Unavailable {
        store: "keystore",
        source: message.into(),
    }
}

impl KeyStore for FallbackKeyStore {
    fn describe(&self) -> StoreDescription {
        self.new.describe()
    }

    fn properties(&self) -> KeystoreGuarantees {
        KeystoreGuarantees {
            // A name that the new keystore lacks is looked up in the old one.
            ignores_case: self.new.properties().ignores_case || self.old.properties().ignores_case,
            ..self.new.properties()
        }
    }

    fn files(&self) -> Option<&AsyncDirectory> {
        self.new.files()
    }

    fn status(&self) -> StoreFuture<'_, Duration> {
        self.new.status()
    }

    fn circuit(&self) -> Option<CircuitView> {
        self.new.circuit()
    }

    fn change<'a>(&'a self, command: &'a KeyCommand) -> StoreFuture<'a, ChangeOutcome> {
        // Copy an unlisted key before a change. A create then fails because the key exists, instead
        // of hiding the old key, and a delete finds the key.
        let create = |name, value| async move {
            self.copy_if_unlisted(name).await?;
            self.new.create(name, value).await
        };
        let delete = |name| async move {
            self.copy_if_unlisted(name).await?;
            // The old keystore keeps the key, so prevent a later read from copying it again.
            self.uses.record_deleted(name);
            self.new.delete(name).await
        };

        command.create_or_delete(self, create, delete)
    }

    fn get<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        Box::pin(async move {
            match self.new.get(name).await {
                Err(StoreError::NotFound) if !self.uses.is_compared(name) => {
                    self.copy_if_unlisted(name).await?;
                    self.new.get(name).await
                }
                result => result,
            }
        })
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        start: Option<&'a str>,
        limit: usize,
    ) -> StoreFuture<'a, Page> {
        self.new.list(prefix, start, limit)
    }

    fn sample(&self, limit: usize) -> StoreFuture<'_, Vec<String>> {
        self.new.sample(limit)
    }

    fn close(&self) -> StoreFuture<'_, ()> {
        Box::pin(async {
            let (new, old) = tokio::join!(self.new.close(), self.old.close());
            new.and(old)
        })
    }

    fn extension(&self) -> Extension<'_> {
        Extension::None
    }

    fn get_newest<'a>(&'a self, name: KeyName<'a>) -> StoreFuture<'a, SecretBytes> {
        // This doesn't force a read from the primary server. Client requests only need `get`, and
        // `copy_if_unlisted` calls `get_newest` directly on the old keystore.
        self.get(name)
    }
}
