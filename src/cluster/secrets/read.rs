//! Reads the values, metadata and folders of secrets.

use keswick_base::secret::SecretString;
use keswick_base::secret_path::SecretPath;
use keswick_base::stored_name::StoredName;
use keswick_crypto::secret_value::SecretValue;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_keystore::unavailable::Unconfirmed;
use keswick_state_machine::{State, VersionStage};
use keswick_wire::transit::kv::{VersionMetadata, VersionStatus};

use super::{SecretError, SecretStore};
use crate::error::{cluster_unavailable, failed};
use crate::replica::Replica;
use crate::root_key::records::open_version;

/// A folder with at least one secret, as it was when it was looked up.
pub struct SecretFolder {
    state: State,
    /// Start of the stored names in the folder. It ends with a slash.
    prefix: String,
}

impl SecretFolder {
    /// Returns the sorted names of the secrets and subfolders that follow `after`, which may be
    /// empty. A subfolder ends with a slash, and costs one lookup whatever its size. Call this on a
    /// thread that may block.
    pub fn entries_after<'a>(&'a self, after: &'a str) -> impl Iterator<Item = &'a str> {
        let mut names = self.state.key_names_from([&self.prefix, after].concat());
        let entries = std::iter::from_fn(move || {
            let relative_path = names.next()?.strip_prefix(&self.prefix)?;
            let Some((folder, _)) = relative_path.split_once('/') else {
                return Some(relative_path);
            };

            // Skip the rest of the subfolder. `0` follows `/` in ASCII, so `FOLDER0` sorts after
            // all names that start with `FOLDER/`.
            names = self
                .state
                .key_names_from(format!("{}{folder}0", self.prefix));
            relative_path.get(..=folder.len())
        });
        entries.skip_while(move |entry| *entry <= after)
    }
}

impl<R: Replica> SecretStore<R> {
    /// Reads version `number` of a secret, or its highest version if `number` is 0. The value is
    /// `None` if that version is deleted or destroyed.
    ///
    /// # Errors
    ///
    /// [`SecretError`] if the version is absent, or if the cluster is unavailable.
    pub async fn read(
        &self,
        path: &SecretPath,
        number: u32,
    ) -> Result<(VersionMetadata, Option<SecretString>), SecretError> {
        let name = path.stored_name();
        self.with_current_state(|state| {
            let number = match state.latest_version(name) {
                Some(highest) if number == 0 => highest,
                Some(highest) if number <= highest => number,
                _ => return Err(self.absence_error(state)),
            };

            let version = metadata_of(state, name, number)?;
            match version.status {
                VersionStatus::Readable => Ok((version, Some(self.open(state, name, number)?))),
                // The client treats a deleted version like an absent one. So report the deletion
                // only if no other site or cluster can have newer changes.
                _ => self.check_has_all_changes(state).map(|()| (version, None)),
            }
        })
        .await
    }

    /// Returns the metadata of all versions of a secret, in ascending order.
    ///
    /// # Errors
    ///
    /// [`SecretError`] if the secret is absent, or if the cluster is unavailable.
    pub async fn versions(&self, path: &SecretPath) -> Result<Vec<VersionMetadata>, SecretError> {
        let name = path.stored_name();
        self.with_current_state(|state| {
            let highest = state.latest_version(name);
            let numbers = FIRST_VERSION..=highest.ok_or_else(|| self.absence_error(state))?;
            numbers
                .map(|number| metadata_of(state, name, number))
                .collect()
        })
        .await
    }

    /// Looks up a mount or a folder. `path` has no final slash.
    ///
    /// # Errors
    ///
    /// [`SecretError`] if the folder has no secret, or if the cluster is unavailable.
    pub async fn folder(&self, path: &str) -> Result<SecretFolder, SecretError> {
        let prefix = StoredName::Secret(path).encode() + "/";
        self.with_current_state(|state| {
            let first = state.key_names_from(prefix.clone()).next();
            if !first.is_some_and(|name| name.starts_with(&prefix)) {
                return Err(self.absence_error(state));
            }

            let state = state.clone();
            Ok(SecretFolder { state, prefix })
        })
        .await
    }

    /// Decrypts a version that exists and is not erased.
    pub(super) fn open(
        &self,
        state: &State,
        name: &str,
        number: u32,
    ) -> Result<SecretString, SecretError> {
        let invalid = || failed("the stored version of a secret is not valid");
        // The secret's own record holds only the first version, so that is what `latest` returns.
        // Each later version has a record of its own.
        let sealed = match number {
            FIRST_VERSION => state.key(name).and_then(|key| Some(&key.latest()?.sealed)),
            _ => state.version(name, number).map(|version| &version.sealed),
        };

        let sealed = sealed.ok_or_else(invalid)?;
        let plaintext = open_version(&self.0.seals, state, name, number, sealed)?;
        let value = SecretValue::decode(plaintext.expose()).ok_or_else(invalid)?;
        Ok(SecretString::new(value.json.to_owned()))
    }
}

/// Describes a version whose `number` is not above the highest one of the secret `name`.
pub(super) fn metadata_of(
    state: &State,
    name: &str,
    number: u32,
) -> Result<VersionMetadata, SecretError> {
    let created_at = match number {
        FIRST_VERSION => state.key(name).map(|key| key.created_at),
        _ => state
            .version(name, number)
            .map(|version| version.created_at),
    };

    Ok(VersionMetadata {
        number,
        created_at: created_at.ok_or_else(|| unmerged_version(number))?,
        status: status_of(stage_of(state, name, number)?),
    })
}

/// Returns what the `stage` of a version means for a secret.
pub(crate) fn status_of(stage: VersionStage) -> VersionStatus {
    match stage {
        VersionStage::Added | VersionStage::Used => VersionStatus::Readable,
        VersionStage::Disabled => VersionStatus::Deleted,
        VersionStage::Removed { .. } | VersionStage::Erased => VersionStatus::Destroyed,
    }
}

/// Returns the stage of a version whose `number` is not above the highest one of the secret `name`.
pub(super) fn stage_of(
    state: &State,
    name: &str,
    number: u32,
) -> Result<VersionStage, SecretError> {
    state
        .stage(name, number)
        .ok_or_else(|| unmerged_version(number))
}

/// Returns the retryable error for a hole in the versions of a secret. Only an unfinished snapshot
/// merge leaves holes, because it adds the highest version first.
fn unmerged_version(number: u32) -> SecretError {
    let reason = format!(
        "version {number} of the secret awaits a merge; if 'kes cluster snapshot merge' was \
         interrupted, repeat it"
    );
    cluster_unavailable(Unconfirmed(reason)).into()
}
