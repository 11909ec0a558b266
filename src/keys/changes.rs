//! The code path for all key changes: checks the permission and the name of a new key, sends the
//! command to the keystore, updates the cache and writes the audit record.
//!
//! Some keys are protected, because the server derives the secrets of AWS KMS clients from them.
//! Only the admin may change the [clients key](keswick_crypto::signing_secret). The
//! [AWS secret records](keswick_crypto::aws_secret_record) are stored like ordinary keys, but must
//! not be changed.

use keswick_base::clock::Timestamp;
use keswick_base::name::KeyName;
use keswick_base::secret::Key256;
use keswick_crypto::cipher::Cipher;
use keswick_crypto::key_version::KeyVersion;
use keswick_crypto::signing_secret::CLIENTS_KEY_CREATOR;
use keswick_keystore::StoreError;
use keswick_keystore::command::{
    AliasChange, Change, ChangeOutcome, Deleted, KeyCommand, KeyOrigin,
};

use crate::attributes::log_ignored_attributes;
use crate::audit_details::add_details;
use crate::cache::KeyCache;
use crate::error::KeyError;
use crate::gateway::StoreCall;
use crate::handle::Keys;
use crate::name_reuse::{Creator, check_name_is_free};
use crate::operation::{
    Create, Delete, Disable, Enable, Import, KeyRequest, Operation, Purge, Remove, Restore,
    RestoreHow, Rotate, Schedule,
};
use crate::permission::Permission;

/// A request that changes one key.
pub trait ChangeRequest: KeyRequest {
    /// Converts this request into a keystore change. `creator` is recorded for any new key
    /// material.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the request is invalid or no key material can be generated.
    fn into_change(self, creator: &str) -> Result<Change, KeyError>;
}

impl Keys {
    /// Changes a key. The change completes and is audited even if the client disconnects.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the change is rejected or fails. If the keystore didn't respond, the key may
    /// have changed anyway.
    pub async fn change<'r, R: ChangeRequest<Target<'r> = KeyName<'r>>>(
        &self,
        permission: Permission<'r, R>,
        request: R,
    ) -> Result<ChangeOutcome, KeyError> {
        let name = permission.target;
        let client = permission.identity();

        let is_new = matches!(R::OPERATION, Operation::Create | Operation::Import);
        // Give the clients key a fixed creator. Every server then recognizes the key, regardless of
        // its own configuration.
        let creates_clients_key = is_new && self.guard.is_reserved(name.as_str());
        let creator = if creates_clients_key {
            CLIENTS_KEY_CREATOR
        } else {
            client.as_str()
        };
        let mut command = KeyCommand::new(name, request.into_change(creator)?);
        // The kind of keystore call selects the error message if the keystore fails.
        let (call, _span_name) = StoreCall::of(&command.change);
        if permission.request.is_audited() {
            add_details(permission.request, &command.change);
        }

        self.check_aws_records_untouched(client, name.as_str(), &command.change)
            .await?;
        if !is_new {
            self.check_admin_if_clients_key(client, name, call).await?;
        }

        for other in other_names(&command.change) {
            self.check_aws_records_untouched(client, other, &command.change)
                .await?;
            self.guard
                .check_second_key(permission.request, R::OPERATION.path(), other)
                .await?;
        }

        if let Change::Alias(_, AliasChange::MoveFrom(former)) = &command.change
            && let Some(former) = KeyName::parse(former)
        {
            self.check_alias_move(former, name).await?;
        }

        // `run_audited` completes the work even if the client disconnects, and passes its result to
        // `event_message`. That function needs the command too, so the work returns both.
        let cache = self.cache.clone();
        let may_delete = permission
            .additional_if_allowed::<Delete>(&self.guard)
            .is_some();
        let work = async move {
            if command.change.creates_key() {
                let creator = Creator::Client {
                    cache: &cache,
                    may_delete,
                };
                check_name_is_free(&*cache.gateway().store(), command.name(), creator)
                    .await
                    .map_err(|error| KeyError::store(call, error))?;
            }

            match execute_with_fallback(&cache, &mut command).await {
                Ok(outcome) => Ok((command, outcome)),
                Err(error) => Err(KeyError::store(call, error)),
            }
        };
        let (_command, outcome) = self
            .guard
            .run_audited(permission.request, event_message, work)
            .await?;
        Ok(outcome)
    }

    /// Checks that an alias doesn't move between a signing key and an encryption key. The check
    /// passes if the type of either key is unknown.
    async fn check_alias_move(&self, from: KeyName<'_>, to: KeyName<'_>) -> Result<(), KeyError> {
        let to_is_signing = self.is_signing_key(to).await?;
        let from_is_signing = self.is_signing_key(from).await?;

        match (from_is_signing, to_is_signing) {
            (Some(true), Some(false)) | (Some(false), Some(true)) => {
                Err(KeyError::InvalidAttribute(
                    "an alias cannot move between a signing key and an encryption key",
                ))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the names that `change` affects in addition to the name of its key. The client needs the
/// same permission for them.
fn other_names(change: &Change) -> Vec<&str> {
    match change {
        Change::Alias(alias, AliasChange::MoveFrom(former_key)) => vec![former_key, alias],
        Change::Restore(_, RestoreHow::As(other)) | Change::Alias(other, _) => vec![other],
        _ => Vec::new(),
    }
}

/// Executes `command`. If the keystore can't store the description and the tags of a new key,
/// replaces `command` with a plain creation and executes that. A deletion protection or a rotation
/// schedule is never left out: such a request fails instead.
async fn execute_with_fallback(
    cache: &KeyCache,
    command: &mut KeyCommand,
) -> Result<ChangeOutcome, StoreError> {
    match (execute(cache, command).await, &command.change) {
        (Err(error), Change::CreateWith(value, edit))
            if error.is_unsupported()
                && edit.is_protected.is_none()
                && edit.rotate_every.is_none() =>
        {
            command.change = Change::Create(value.clone(), KeyOrigin::Generated);
            let outcome = execute(cache, command).await?;
            log_ignored_attributes(command.name(), &error);
            Ok(outcome)
        }
        (result, _) => result,
    }
}

/// Sends `command` to the keystore and updates the cache.
async fn execute(cache: &KeyCache, command: &KeyCommand) -> Result<ChangeOutcome, StoreError> {
    let result = cache.gateway().change(command).await;
    cache.invalidate_after(command, &result);
    result
}

/// Returns the message of the audit event for a command that succeeded.
fn event_message((command, outcome): &(KeyCommand, ChangeOutcome)) -> String {
    let key = format!("secret key '{}'", command.name());
    let subject = |version: &Option<u32>| match version {
        Some(version) => format!("version {version} of {key}"),
        None => key.clone(),
    };

    match &command.change {
        Change::Create(..) | Change::CreateWith(..) => format!("{key} created"),
        Change::CreateSigning { key_type, .. } => {
            format!("{key} created with the type {}", key_type.as_str())
        }
        Change::Import(..) => format!("{key} imported from Vault"),
        Change::Edit(edit) => match edit.is_protected {
            Some(true) => format!("{key} edited; its deletion is not allowed"),
            Some(false) => format!("{key} edited; its deletion is allowed"),
            None => format!("{key} edited"),
        },
        Change::Alias(alias, AliasChange::Delete) => format!("alias '{alias}' of {key} deleted"),
        Change::Alias(alias, _) => format!("alias '{alias}' refers to {key}"),
        Change::Rotate(_) => format!("{key} rotated to version {}", outcome.version),
        Change::Delete | Change::DeleteRestorably => format!("{key} deleted"),
        Change::Schedule(0) => format!("scheduled rotation of {key} ended"),
        Change::Schedule(every) => format!("{key} is rotated every {every} hours"),
        Change::Disable(version) => format!("{} disabled", subject(version)),
        Change::Enable(version) => format!("{} enabled", subject(version)),
        Change::Remove(version) => format!("version {version} of {key} removed"),
        Change::Restore(Deleted::Version(version), _) => {
            format!("version {version} of {key} restored")
        }
        // An added version belongs to the removed key `id`, which was merged into this key.
        Change::Restore(Deleted::AddedVersion(id, version), _) => {
            format!("version {version} of the key {id:032x} in {key} restored")
        }
        Change::Purge(Deleted::AddedVersion(id, version), _) => {
            format!("version {version} of the key {id:032x} in {key} purged")
        }
        Change::Restore(_, RestoreHow::OriginalName | RestoreHow::Disabled) => {
            format!("{key} restored")
        }
        Change::Restore(_, RestoreHow::As(other)) => format!("{key} restored as '{other}'"),
        Change::Restore(_, RestoreHow::AddToKey { .. }) => {
            format!("deleted {key} added to the current one")
        }
        Change::Purge(Deleted::Version(version), _) => format!("version {version} of {key} purged"),
        Change::Purge(Deleted::Key(_), _) => format!("deleted {key} purged"),
    }
}

impl ChangeRequest for Create {
    fn into_change(self, creator: &str) -> Result<Change, KeyError> {
        let value = KeyVersion::generate_encoded(creator).map_err(|_| KeyError::CreateFailed)?;
        Ok(Change::Create(value, KeyOrigin::Generated))
    }
}

impl ChangeRequest for Import {
    /// Imports the secret key but generates a random HMAC key, so that the importer can't compute
    /// AWS KMS client secrets.
    fn into_change(self, creator: &str) -> Result<Change, KeyError> {
        let Some(cipher) = Cipher::parse(&self.algorithm) else {
            return Err(KeyError::UnsupportedAlgorithm(self.algorithm));
        };
        let Some(key) = Key256::from_slice(self.key.expose()) else {
            return Err(KeyError::InvalidKeySize(self.algorithm));
        };

        let value = KeyVersion::import(cipher, key, Timestamp::now(), creator)
            .ok()
            .and_then(|key| key.encode().ok())
            .ok_or(KeyError::CreateFailed)?;
        Ok(Change::Create(value, KeyOrigin::Imported))
    }
}

impl ChangeRequest for Rotate {
    fn into_change(self, creator: &str) -> Result<Change, KeyError> {
        let value = KeyVersion::generate_encoded(creator).map_err(|_| KeyError::RotateFailed)?;
        Ok(Change::Rotate(value))
    }
}

impl ChangeRequest for Delete {
    fn into_change(self, _creator: &str) -> Result<Change, KeyError> {
        Ok(if self.only_if_restorable {
            Change::DeleteRestorably
        } else {
            Change::Delete
        })
    }
}

impl ChangeRequest for Schedule {
    fn into_change(self, _creator: &str) -> Result<Change, KeyError> {
        Ok(Change::Schedule(self.every))
    }
}

impl ChangeRequest for Disable {
    fn into_change(self, _creator: &str) -> Result<Change, KeyError> {
        Ok(Change::Disable(self.version))
    }
}

impl ChangeRequest for Enable {
    fn into_change(self, _creator: &str) -> Result<Change, KeyError> {
        Ok(Change::Enable(self.version))
    }
}

impl ChangeRequest for Remove {
    fn into_change(self, _creator: &str) -> Result<Change, KeyError> {
        Ok(Change::Remove(self.version))
    }
}

impl ChangeRequest for Restore {
    fn into_change(self, _creator: &str) -> Result<Change, KeyError> {
        Ok(Change::Restore(self.deleted, self.how))
    }
}

impl ChangeRequest for Purge {
    fn into_change(self, _creator: &str) -> Result<Change, KeyError> {
        Ok(Change::Purge(self.deleted, self.check))
    }
}
