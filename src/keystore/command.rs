//! Commands that change a key. The crate `keswick_keys` builds them, and each layer between that
//! crate and the keystore forwards them through [`KeyStore::change`].
//!
//! Commands are never stored or sent over the network. Each keystore translates them to its own
//! requests or log entries.
//!
//! A *value* is the encoded key material of one key version.
//!
//! To add an operation that changes a key:
//!
//! 1. Add a variant to `Change`. The compiler then lists the keystores, the metric label and the
//!    audit message. If the cluster must store something new, see
//!    `state_machine/keys/whole_key.rs`.
//! 2. Define its request in `keys/operation.rs`, and implement `ChangeRequest` in
//!    `keys/changes.rs`.
//! 3. Give it a path, a route and a client method, as `keys/operation.rs` describes. Its handler
//!    belongs in `api/handlers/lifecycle.rs`, and its bodies in `wire/key.rs`.
//! 4. Add its command to `cli/key/args.rs`, with a file like `cli/key/rotate.rs`.

use futures_util::TryFutureExt as _;
use keswick_base::name::{KeyName, OwnedKeyName};
use keswick_base::secret::SecretBytes;
use keswick_crypto::signing::SigningKeyType;
use keswick_state_machine::KeyEdit;

use crate::signing;
use crate::versions::{
    StoredVersion, attributes_unsupported, import_unsupported, versions_unsupported,
};
use crate::{KeyStore, StoreError, StoreFuture};

/// A request to change one key.
pub struct KeyCommand {
    name: OwnedKeyName,
    /// The change to apply to the key.
    pub change: Change,
}

/// What a [`KeyCommand`] does. Match it without a wildcard, so that a new variant doesn't compile
/// until every keystore handles it.
pub enum Change {
    /// Stores a value as a new key. Fails with [`StoreError::Exists`] if the name is taken, and
    /// with [`StoreError::Deleted`] if a deleted key still occupies the name.
    Create(SecretBytes, KeyOrigin),
    /// Stores a generated value as a new key like [`Self::Create`], and edits that key in the same
    /// step.
    CreateWith(SecretBytes, KeyEdit),
    /// Creates a signing key like [`Self::CreateWith`]. Generating it can be slow, so the keystore
    /// does that after its checks.
    CreateSigning {
        /// Type of the key.
        key_type: SigningKeyType,
        /// Identity of the creator.
        creator: String,
        /// Attributes and rotation schedule.
        edit: KeyEdit,
    },
    /// Creates a key that was exported from Vault, with these versions, and edits it in the same
    /// step. The first version always has a value.
    Import(Vec<StoredVersion>, KeyEdit),
    /// Changes the description, the tags, the deletion protection or the rotation schedule.
    Edit(KeyEdit),
    /// Creates, moves or deletes an alias. The string is its name, without the prefix `alias/`.
    Alias(String, AliasChange),
    /// Adds a key version with the given value. The new version is used for encryption from then
    /// on. For a signing key, the keystore generates a version of the key's type instead, and takes
    /// only the creator's identity from the value.
    Rotate(SecretBytes),
    /// Deletes the key. Where possible, a cluster allows restoring the key for a limited time.
    Delete,
    /// Deletes the key only if it can be restored afterwards.
    DeleteRestorably,
    /// Sets the automatic rotation interval in hours. 0 disables automatic rotation.
    Schedule(u32),
    /// Disables a version, or the whole key if the version is `None`.
    Disable(Option<u32>),
    /// Enables a version or the whole key again after [`Self::Disable`].
    Enable(Option<u32>),
    /// Removes a disabled version. The keystore decides how long the version stays restorable.
    Remove(u32),
    /// Restores a removed version or key. The second field selects how a key is restored.
    Restore(Deleted, RestoreMode),
    /// Permanently deletes a removed version or key.
    Purge(Deleted, PurgePrecondition),
}

impl Change {
    /// Returns whether the change stores a new key.
    pub fn creates_key(&self) -> bool {
        matches!(
            self,
            Self::Create(..) | Self::CreateWith(..) | Self::CreateSigning { .. } | Self::Import(..)
        )
    }
}

/// What happens to an alias in [`Change::Alias`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AliasChange {
    /// The key gets a new alias.
    Create,
    /// The key takes the alias from the key with this name.
    MoveFrom(String),
    /// The key, which may be removed, loses the alias.
    Delete,
}

/// Where a new key's value came from.
///
/// A [central server](crate::kes::KesStore) can't store a supplied value unchanged. The origin
/// tells it which parts of the value it may generate itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyOrigin {
    /// This server generated the value randomly, so the keystore may substitute another random key.
    Generated,
    /// Like [`Self::Generated`], for a key that the configuration needs. A cluster stores it even
    /// if it is short of memory.
    Predefined,
    /// A client sent the secret key. The HMAC key is random.
    Imported,
    /// The value must be stored unchanged, for example in a migration.
    Copied,
}

/// A removed version or key that the keystore can still restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Deleted {
    /// A removed version, identified by its number.
    Version(u32),
    /// A [removed key](keswick_state_machine::RemovedKeyRecord), identified by the ID from
    /// [`crate::VersionedStore::list_deleted`].
    Key(u128),
    /// A version of a removed key that was merged into the current key of the same name (see
    /// [`RestoreMode::AddToKey`]). Holds the ID of the removed key, and the version number.
    AddedVersion(u128, u32),
}

/// How to restore a removed key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RestoreMode {
    /// Restore the key under its original name.
    OriginalName,
    /// Restore the key under its original name, and disable it if the keystore can do both in one
    /// step.
    Disabled,
    /// Restore the key under another name.
    As(String),
    /// Merge the removed key into the current key with the same name, so that old ciphertexts can
    /// be decrypted again.
    AddToKey {
        /// Whether HMACs are computed with the removed key from then on.
        gives_hmac: bool,
    },
}

/// Whether a purge requires all cluster members to have applied the removal first.
///
/// A lagging member can still encrypt with the removed key. A purge would make those ciphertexts
/// undecryptable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PurgePrecondition {
    /// Reject the purge unless every member has confirmed the removal.
    Required,
    /// Purge without the check. The operator accepts possible data loss.
    Skipped,
}

/// Result of a [`KeyCommand`]. Fields that don't apply to the command are zero or empty.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ChangeOutcome {
    /// Number of the version that [`Change::Rotate`] added.
    pub version: u32,
    /// Number of hours for which the key can be restored after [`Change::DeleteRestorably`].
    pub kept_hours: u32,
    /// Names of the nodes whose disks may still hold the purged key material after
    /// [`Change::Purge`].
    pub unwiped_nodes: Vec<String>,
    /// Warning for the operator if an external keystore keeps the key after [`Change::Delete`].
    pub warning: String,
}

impl From<()> for ChangeOutcome {
    fn from((): ()) -> Self {
        Self::default()
    }
}

impl KeyCommand {
    /// Creates the command that applies `change` to the key `name`.
    pub fn new(name: KeyName<'_>, change: Change) -> Self {
        let name = name.into();
        Self { name, change }
    }

    /// Returns the name of the key, as the client spelled it.
    pub fn name(&self) -> KeyName<'_> {
        self.name.borrowed()
    }

    /// Executes the command by calling `create` or `delete`, for a keystore without key versions.
    /// Every other change fails with [`StoreError::Unsupported`]. `store` only supplies the kind of
    /// keystore for that error.
    pub fn create_or_delete<'a, C, D, O: Into<ChangeOutcome> + 'a>(
        &'a self,
        store: &dyn KeyStore,
        create: impl FnOnce(KeyName<'a>, SecretBytes) -> C,
        delete: impl FnOnce(KeyName<'a>) -> D,
    ) -> StoreFuture<'a, ChangeOutcome>
    where
        C: Future<Output = Result<(), StoreError>> + Send + 'a,
        D: Future<Output = Result<O, StoreError>> + Send + 'a,
    {
        let reject = |error: fn(&'static str) -> StoreError| -> StoreFuture<'a, ChangeOutcome> {
            Box::pin(std::future::ready(Err(error(store.describe().kind))))
        };

        match &self.change {
            Change::Create(value, _) => {
                Box::pin(create(self.name(), value.clone()).map_ok(Into::into))
            }
            Change::Delete => Box::pin(delete(self.name()).map_ok(Into::into)),
            Change::CreateWith(..) | Change::Edit(_) | Change::Alias(..) => {
                reject(attributes_unsupported)
            }
            Change::CreateSigning { .. } => reject(signing::creation_unsupported),
            Change::Import(..) => reject(import_unsupported),
            Change::Rotate(_)
            | Change::DeleteRestorably
            | Change::Schedule(_)
            | Change::Disable(_)
            | Change::Enable(_)
            | Change::Remove(_)
            | Change::Restore(..)
            | Change::Purge(..) => reject(versions_unsupported),
        }
    }
}
