//! Imports a key from the backup of a Vault transit key, and compares an imported key with a
//! backup.
//!
//! Vault numbers the versions of a key from 1. A version that Vault has trimmed is not in the
//! backup. A *retired version* is in the backup, but may no longer decrypt or verify.
//!
//! The backup has the versions in `VaultKey::kept`. Those below `VaultKey::first_usable` are
//! retired.

use keswick_base::clock::Timestamp;
use keswick_base::secret::SecretBytes;
use keswick_crypto::any_key::AnyVersion;
use keswick_crypto::key_version::{KeyGenerationError, KeyVersion};
use keswick_crypto::vault::VaultKey;
use keswick_crypto::version_mark::FIRST_VERSION;
use keswick_keystore::command::Change;
use keswick_keystore::versions::{StoredKey, StoredVersion, VersionState, import_unsupported};
use keswick_state_machine::KeyEdit;

use crate::changes::ChangeRequest;
use crate::error::KeyError;
use crate::gateway::StoreCall;
use crate::handle::Keys;
use crate::limits::NO_VERSION;
use crate::operation::{ImportFromVault, Operation};
use crate::permission::Permission;

impl Keys {
    /// Creates a key with the versions and settings of `key`. An encryption key also gets a newly
    /// generated version, which is used for all further encryption.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the name is taken or reserved, a `deny` rule forbids one of the settings, or
    /// the keystore can't store the key.
    pub async fn import_from_vault(
        &self,
        permission: Permission<'_, ImportFromVault>,
        key: VaultKey,
    ) -> Result<(), KeyError> {
        self.check_import(&permission, Some(&key))?;
        self.change(permission, ImportFromVault(key))
            .await
            .map(drop)
    }

    /// Checks that the named key was imported from Vault, and that it has all versions of `key`, if
    /// that is given.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the key is missing or differs, or if the client couldn't import it.
    pub async fn compare_with_vault(
        &self,
        permission: Permission<'_, ImportFromVault>,
        key: Option<&VaultKey>,
    ) -> Result<(), KeyError> {
        self.check_import(&permission, key)?;

        let gateway = self.gateway();
        // A keystore without versions can't have an imported key. Fail as the import itself would.
        if !gateway.has_versions() {
            return Err(KeyError::store(
                StoreCall::Create,
                import_unsupported("keystore"),
            ));
        }

        // Request a version that no key has, so that a lagging node catches up first.
        let stored = gateway
            .get_from(gateway.current(), permission.name(), NO_VERSION)
            .await
            .map_err(|error| KeyError::store(StoreCall::Get, error))?;
        compare(&stored, key).map_err(KeyError::refused)
    }

    /// Checks that the name is not reserved, and that no `deny` rule forbids a setting of `key`.
    fn check_import(
        &self,
        permission: &Permission<'_, ImportFromVault>,
        key: Option<&VaultKey>,
    ) -> Result<(), KeyError> {
        let name = permission.name().as_str();
        if self.guard.is_reserved(name) {
            return Err(KeyError::refused(
                "this name is reserved by 'aws_kms.clients_key'",
            ));
        }

        let Some(key) = key else { return Ok(()) };
        let has_retired_versions = *key.kept.start() < key.first_usable;
        self.check_imported_settings(permission, !key.deletion_allowed, has_retired_versions)?;
        // Also check the rotation schedule, which the call above doesn't cover.
        permission.check_deny_rules(&self.guard, &settings(key))
    }

    /// Checks that no `deny` rule forbids the deletion protection, or disabling the retired
    /// versions.
    ///
    /// This check needs no backup, so a client can run it before it makes the key exportable in
    /// Vault.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if a `deny` rule forbids either.
    pub fn check_imported_settings(
        &self,
        permission: &Permission<'_, ImportFromVault>,
        is_protected: bool,
        has_retired_versions: bool,
    ) -> Result<(), KeyError> {
        // The import disables the retired versions.
        if has_retired_versions {
            let path = Operation::Disable.path_of(permission.name().as_str());
            self.guard.check_deny_rules(permission.request, &path)?;
        }

        let protection = KeyEdit {
            is_protected: is_protected.then_some(true),
            ..KeyEdit::default()
        };
        permission.check_deny_rules(&self.guard, &protection)
    }
}

/// Returns the rotation schedule and the deletion protection that `key` has in Vault.
fn settings(key: &VaultKey) -> KeyEdit {
    KeyEdit {
        rotate_every: key.rotate_every,
        is_protected: (!key.deletion_allowed).then_some(true),
        ..KeyEdit::default()
    }
}

/// Compares `stored` with the backup `source`, including disabled versions. Without a backup,
/// checks only that `stored` is from Vault. The error describes the first difference.
fn compare(stored: &StoredKey, source: Option<&VaultKey>) -> Result<(), String> {
    let decode =
        |value: &SecretBytes| AnyVersion::decode(value.expose()).map_err(|error| error.to_string());

    // Find the highest version that can have come from Vault. Only an encryption key records it.
    let last_version = match decode(&stored.value)? {
        AnyVersion::Encryption(first) => {
            first
                .key
                .vault_format()
                .ok_or("a key that is not from Vault has this name")?
                .last_version
        }
        // A signing key doesn't record its origin, so only a comparison with the backup could show
        // that it is from Vault.
        AnyVersion::Signing(_) if source.is_none() => {
            return Err("another signing key has this name".to_owned());
        }
        AnyVersion::Signing(_) => stored
            .later
            .last()
            .map_or(FIRST_VERSION, |last| last.number),
    };

    let Some(source) = source else { return Ok(()) };
    for number in source.kept.clone() {
        if number > last_version {
            return Err(format!(
                "version {number} is missing, because the source has rotated the key after the \
                 import; see 'Conflicts' in deploy/from-vault.md"
            ));
        }

        let value = value_of_version(stored, number).ok_or_else(|| {
            format!("version {number} is missing, because it was removed from the cluster")
        })?;

        if is_version_of(source, number, value) {
            continue;
        }

        let cause = match decode(value)? {
            AnyVersion::Encryption(_) => "another imported key has this name",
            AnyVersion::Signing(_) => {
                "another signing key has this name, or both sides have rotated the key"
            }
        };
        return Err(format!("version {number} differs: {cause}"));
    }

    Ok(())
}

/// Returns whether the encoded key version `value` is version `number` of the backup `source`.
pub fn is_version_of(source: &VaultKey, number: u32, value: &SecretBytes) -> bool {
    match (AnyVersion::decode(value.expose()), source.version(number)) {
        (Ok(AnyVersion::Encryption(actual)), Some(AnyVersion::Encryption(expected))) => {
            has_same_secrets(&actual, &expected)
        }
        (Ok(AnyVersion::Signing(actual)), Some(AnyVersion::Signing(expected))) => {
            actual.public_key == expected.public_key
        }
        _ => false,
    }
}

/// Returns the encoded version `number` of `stored`, or `None` if it is missing, removed or erased.
fn value_of_version(stored: &StoredKey, number: u32) -> Option<&SecretBytes> {
    let later = &stored.later;
    let (value, state) = match later.binary_search_by_key(&number, |version| version.number) {
        Ok(index) => (later[index].value.as_ref(), later[index].state),
        Err(_) if number == FIRST_VERSION => (Some(&stored.value), stored.first),
        Err(_) => return None,
    };

    match state {
        VersionState::Removed { .. } | VersionState::Erased => None,
        VersionState::Added | VersionState::Enabled | VersionState::Disabled => value,
    }
}

fn has_same_secrets(left: &KeyVersion, right: &KeyVersion) -> bool {
    let [left, right] = [left, right].map(|version| {
        let format = version
            .key
            .vault_format()
            .map(|format| (format.cipher, format.derivation));
        (
            version.key.bytes(),
            version.hmac.as_ref().map(|hmac| hmac.bytes()),
            format,
        )
    });
    left == right
}

impl ChangeRequest for ImportFromVault {
    fn into_change(self, creator: &str) -> Result<Change, KeyError> {
        let first = self
            .0
            .first_version(creator)
            .ok_or(KeyError::CreateFailed)?;
        let versions = stored_versions(&self.0, &first).map_err(|_| KeyError::CreateFailed)?;
        Ok(Change::Import(versions, settings(&self.0)))
    }
}

/// Encodes all versions of `key`, and a new one for an encryption key. Trimmed versions become
/// erased, and retired ones disabled.
fn stored_versions(
    key: &VaultKey,
    first: &AnyVersion,
) -> Result<Vec<StoredVersion>, KeyGenerationError> {
    let new_version = match first {
        AnyVersion::Encryption(first) => Some(AnyVersion::Encryption(KeyVersion::generate(
            first.key.cipher(),
            Timestamp::now(),
            &first.created_by,
        )?)),
        AnyVersion::Signing(_) => None,
    };
    let last_number = key.kept.end() + u32::from(new_version.is_some());

    (FIRST_VERSION..=last_number)
        .map(|number| {
            let imported = key.version(number);
            let real_version = if imported.is_none() && number == last_number {
                new_version.as_ref()
            } else {
                imported.as_ref()
            };
            stored_version(key, number, real_version, first)
        })
        .collect()
}

/// Encodes the version `number` of `key`. `real_version` is `None` if that version was trimmed.
fn stored_version(
    key: &VaultKey,
    number: u32,
    real_version: Option<&AnyVersion>,
    first: &AnyVersion,
) -> Result<StoredVersion, KeyGenerationError> {
    let state = match real_version {
        None => VersionState::Erased,
        Some(_) if number < key.first_usable => VersionState::Disabled,
        Some(_) => VersionState::Enabled,
    };

    // Every stored key needs a value for its first version. If that version was trimmed, `first` is
    // a placeholder, and the state stays `Erased`.
    let version_to_store = if number == FIRST_VERSION {
        Some(first)
    } else {
        real_version
    };

    Ok(StoredVersion {
        number,
        value: version_to_store.map(AnyVersion::encode).transpose()?,
        state,
        created_at: version_to_store.unwrap_or(first).summary().created_at,
        last_use: None,
    })
}
