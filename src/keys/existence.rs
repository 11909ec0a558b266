//! Finds out whether a name is in use, for front ends that must know this before they can interpret
//! a request.
//!
//! These functions take no permission, so the front end must not reveal their results to an
//! unauthorized client.

use keswick_base::name::KeyName;
use keswick_keystore::versions::RemovedKeySummary;

use crate::error::KeyError;
use crate::gateway::StoreCall;
use crate::handle::Keys;

impl Keys {
    /// Returns whether a current key is called `name`. A key that can't be decoded counts, so that
    /// it can be deleted.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the keystore fails.
    pub async fn exists(&self, name: KeyName<'_>) -> Result<bool, KeyError> {
        if self.cache.with_cached(name, |_| ()).is_some() {
            return Ok(true);
        }

        // An edge server can't load keys. It requests their description instead.
        let lookup = match self.gateway().central() {
            Some(central) => self
                .describe_on_central(central, name, /* with_versions */ false)
                .await
                .map(drop),
            None => self
                .load_for_server(name)
                .await
                .map(drop)
                .map_err(KeyError::from),
        };

        match lookup {
            Ok(()) | Err(KeyError::Corrupt(_)) => Ok(true),
            Err(error) if error.is_not_found() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns whether a removed key is called `name`.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the keystore fails.
    pub async fn has_removed(&self, name: KeyName<'_>) -> Result<bool, KeyError> {
        let removed = self.first_page_of_removed_keys(name.as_str()).await?;
        Ok(removed.iter().any(|key| key.name == name.as_str()))
    }

    /// Returns whether the name of a current or removed key starts with `prefix`.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the keystore fails.
    pub async fn has_name_with_prefix(&self, prefix: &str) -> Result<bool, KeyError> {
        let current = self
            .gateway()
            .list(prefix, None, 1)
            .await
            .map_err(|error| KeyError::store(StoreCall::List, error))?;
        if !current.names.is_empty() {
            return Ok(true);
        }

        match self.first_page_of_removed_keys(prefix).await {
            // A sidecar forwards requests to a cluster with its client's identity. If that client
            // lacks the right to list removed keys, treat that as if there were none.
            Err(error) if error.is_forwarded_denial() => Ok(false),
            removed => Ok(!removed?.is_empty()),
        }
    }

    /// Returns the first page of the removed keys whose names start with `prefix`. The name
    /// `prefix` itself sorts first, so the page has all removed keys with exactly that name. It is
    /// empty if the keystore doesn't keep removed keys.
    pub(crate) async fn first_page_of_removed_keys(
        &self,
        prefix: &str,
    ) -> Result<Vec<RemovedKeySummary>, KeyError> {
        match self.list_deleted_with_prefix(prefix).await {
            Err(KeyError::Store(_, error)) if error.is_unsupported() => Ok(Vec::new()),
            result => result,
        }
    }
}
