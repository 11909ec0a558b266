//! Requests that change the description, the tags, the aliases or the deletion protection of a key.

use keswick_base::name::KeyName;
use keswick_crypto::key_version::KeyVersion;
use keswick_crypto::signing_secret::CLIENTS_KEY_CREATOR;
use keswick_keystore::StoreError;
use keswick_keystore::command::{Change, KeyOrigin};
use keswick_state_machine::KeyEdit;

use crate::changes::ChangeRequest;
use crate::error::KeyError;
use crate::handle::Keys;
use crate::operation::{ChangeAlias, Configure, CreateSigning, CreateWith, Edit, Operation};
use crate::permission::Permission;

impl Keys {
    /// Returns whether the cluster stores the new key itself, and the client could lift a
    /// protection of that key through the transit API.
    pub fn may_protect_by_default(&self, permission: &Permission<'_, CreateWith>) -> bool {
        let edit = Operation::Edit.path_of(permission.name().as_str());
        self.gateway().store().describe().is_cluster()
            && permission
                .additional_if_allowed::<Configure>(&self.guard)
                .is_some()
            && self
                .guard
                .denial_by_rule(permission.request, &edit)
                .is_none()
    }

    /// Changes the description or the tags of a key. If the keystore can't store them, logs a
    /// warning and succeeds, so that tools that tag every resource work with every keystore.
    ///
    /// # Errors
    ///
    /// [`KeyError`] if the key doesn't exist, or if the change is invalid or fails.
    pub async fn edit_if_supported(
        &self,
        permission: Permission<'_, Edit>,
        edit: Edit,
    ) -> Result<(), KeyError> {
        let name = permission.target;
        match self.change(permission, edit).await {
            Err(KeyError::Store(call, error)) if error.is_unsupported() => {
                // The keystore has rejected the edit without looking for the key.
                if !self.exists(name).await? {
                    return Err(KeyError::store(call, StoreError::NotFound));
                }
                log_ignored_attributes(name, &error);
                Ok(())
            }
            result => result.map(drop),
        }
    }
}

impl ChangeRequest for CreateWith {
    fn into_change(self, creator: &str) -> Result<Change, KeyError> {
        let Self(edit, cipher) = self;
        let value = KeyVersion::generate_encoded_for(cipher, creator)
            .map_err(|_| KeyError::CreateFailed)?;
        // Without attributes, use the plain creation, which every keystore supports.
        Ok(if edit == KeyEdit::default() {
            Change::Create(value, KeyOrigin::Generated)
        } else {
            Change::CreateWith(value, validate_lengths(edit)?)
        })
    }
}

impl ChangeRequest for CreateSigning {
    fn into_change(self, creator: &str) -> Result<Change, KeyError> {
        // `Keys::change` passes this creator if the name is that of the key from which the secrets
        // of AWS KMS clients are derived. Those secrets are HMACs, which a signing key can't
        // compute.
        if creator == CLIENTS_KEY_CREATOR {
            return Err(KeyError::refused(
                "the key of 'aws_kms.clients_key' cannot be a signing key",
            ));
        }

        let Self(edit, key_type) = self;
        Ok(Change::CreateSigning {
            key_type,
            creator: creator.to_owned(),
            edit: validate_lengths(edit)?,
        })
    }
}

impl ChangeRequest for Edit {
    fn into_change(self, _creator: &str) -> Result<Change, KeyError> {
        validate_lengths(self.0).map(Change::Edit)
    }
}

impl ChangeRequest for Configure {
    fn into_change(self, _creator: &str) -> Result<Change, KeyError> {
        Ok(match (self.every, self.is_protected) {
            // Only the rotation schedule changes.
            (Some(every), None) => Change::Schedule(every),
            (rotate_every, is_protected) => Change::Edit(KeyEdit {
                is_protected,
                rotate_every,
                ..KeyEdit::default()
            }),
        })
    }
}

impl ChangeRequest for ChangeAlias {
    fn into_change(self, _creator: &str) -> Result<Change, KeyError> {
        // These are the rules of AWS KMS, which reserves `aws/` for its own aliases.
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/_-".contains(&byte);
        let alias = self.alias;
        let is_valid = (1..=250).contains(&alias.len())
            && alias.bytes().all(is_allowed)
            && !alias.starts_with("aws/");
        if !is_valid {
            return Err(KeyError::InvalidAttribute(
                "an alias has 1 to 250 letters, digits, '/', '_' and '-' after 'alias/', and does \
                 not begin with 'alias/aws/'",
            ));
        }
        Ok(Change::Alias(alias, self.change))
    }
}

/// Checks the lengths in `edit` against the limits of AWS KMS.
fn validate_lengths(edit: KeyEdit) -> Result<KeyEdit, KeyError> {
    let length = |text: &String| text.chars().count();
    let description_length = edit.description.as_ref().map_or(0, length);
    let mut tag_names = edit.tags.keys().chain(&edit.removed_tags);

    let problem = if description_length > 8192 {
        "a description can have at most 8192 characters"
    } else if !tag_names.all(|name| (1..=128).contains(&length(name))) {
        "the name of a tag must have 1 to 128 characters"
    } else if edit.tags.values().any(|value| length(value) > 256) {
        "the value of a tag can have at most 256 characters"
    } else if edit.tags.len().max(edit.removed_tags.len()) > 50 {
        "a request can change at most 50 tags"
    } else {
        return Ok(edit);
    };
    Err(KeyError::InvalidAttribute(problem))
}

/// Warns that a request has succeeded although the keystore can't store its description or tags.
pub(crate) fn log_ignored_attributes(name: KeyName<'_>, reason: &StoreError) {
    tracing::warn!(key = %name, %reason, "the key is stored without the description and the tags \
                                          of the request");
}
