//! The key operations with their request and result types.
//!
//! Each new operation also needs:
//!
//! * a path in `wire/routes.rs`, a route in `api/route/table.rs`, and a call of its handler in
//!   `api/kes.rs`;
//! * an entry in `EXPLICIT_ONLY_OPERATIONS` in `access/authz/policy.rs`, so that existing wildcard
//!   rules don't grant it;
//! * a method in `client/keys.rs`, and entries in the lists of operations in `client/transport.rs`.

use keswick_base::name::{KeyName, ListPattern};
use keswick_base::secret::SecretBytes;
use keswick_crypto::cipher::Cipher;
use keswick_crypto::signing::SigningKeyType;
use keswick_crypto::vault::VaultKey;
pub use keswick_keystore::command::{
    AliasChange, Deleted, PurgePrecondition, RestoreMode as RestoreHow,
};
use keswick_keystore::versions::RemovedKeySummary;
use keswick_state_machine::KeyEdit;
use keswick_wire::routes;
use keswick_wire::signing::SignatureRequest;
use zeroize::Zeroizing;

use crate::error::KeyError;

/// Kind of key operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Creates a key ([`Create`]).
    Create,
    /// Imports a key ([`Import`]).
    Import,
    /// Describes a key ([`Describe`]).
    Describe,
    /// Lists key names ([`List`]).
    List,
    /// Deletes a key ([`Delete`]).
    Delete,
    /// Generates a data key ([`Generate`]).
    Generate,
    /// Encrypts a plaintext ([`Encrypt`]).
    Encrypt,
    /// Decrypts a ciphertext ([`Decrypt`]).
    Decrypt,
    /// Computes an HMAC ([`Hmac`]).
    Hmac,
    /// Adds a key version ([`Rotate`]).
    Rotate,
    /// Re-encrypts a ciphertext ([`Rewrap`]).
    Rewrap,
    /// Sets the rotation interval ([`Schedule`]).
    Schedule,
    /// Disables a key or version ([`Disable`]).
    Disable,
    /// Enables a key or version ([`Enable`]).
    Enable,
    /// Removes a key version ([`Remove`]).
    Remove,
    /// Restores a [removed key](keswick_state_machine::RemovedKeyRecord) or version ([`Restore`]).
    Restore,
    /// Permanently deletes a removed key or version ([`Purge`]).
    Purge,
    /// Lists removed keys ([`ListDeleted`]).
    ListDeleted,
    /// Changes the attributes of a key ([`Edit`], [`ChangeAlias`]).
    Edit,
    /// Signs a message ([`Sign`]).
    Sign,
    /// Verifies a signature ([`Verify`]).
    Verify,
}

impl Operation {
    /// Returns the operation's path without the key name. Policies and audit records always use
    /// this KES API path, regardless of the front end.
    pub const fn path(self) -> &'static str {
        match self {
            Self::Create => routes::KEY_CREATE,
            Self::Import => routes::KEY_IMPORT,
            Self::Describe => routes::KEY_DESCRIBE,
            Self::List => routes::KEY_LIST,
            Self::Delete => routes::KEY_DELETE,
            Self::Generate => routes::KEY_GENERATE,
            Self::Encrypt => routes::KEY_ENCRYPT,
            Self::Decrypt => routes::KEY_DECRYPT,
            Self::Hmac => routes::KEY_HMAC,
            Self::Rotate => routes::KEY_ROTATE,
            Self::Rewrap => routes::KEY_REWRAP,
            Self::Schedule => routes::KEY_SCHEDULE,
            Self::Disable => routes::KEY_DISABLE,
            Self::Enable => routes::KEY_ENABLE,
            Self::Remove => routes::KEY_REMOVE,
            Self::Restore => routes::KEY_RESTORE,
            Self::Purge => routes::KEY_PURGE,
            Self::ListDeleted => routes::KEY_DELETED,
            Self::Edit => routes::KEY_EDIT,
            Self::Sign => routes::KEY_SIGN,
            Self::Verify => routes::KEY_VERIFY,
        }
    }

    /// Returns the name of the operation, as it appears in its path.
    pub fn name(self) -> &'static str {
        let path = self.path().trim_end_matches('/');
        path.rsplit('/').next().unwrap_or(path)
    }

    /// Builds this operation's API path for the given key name or listing pattern.
    pub fn path_of(self, name: &str) -> String {
        format!("{}{name}", self.path())
    }

    /// Returns the offset of the key name in `path`, which must be a path of this operation.
    /// Returns `None` for listings and for an empty name.
    pub fn key_name_offset(self, path: &str) -> Option<usize> {
        let name_at = self.path().len();
        let is_pattern = matches!(self, Self::List | Self::ListDeleted);
        (!is_pattern && path.len() > name_at).then_some(name_at)
    }
}

/// The arguments of a key operation. The implementing type identifies the operation.
pub trait KeyRequest {
    /// The operation that this request performs.
    const OPERATION: Operation;

    /// Target of the operation: a key name or a listing pattern.
    type Target<'a>;

    /// Parses the part of the path that follows [`Operation::path`].
    ///
    /// # Errors
    ///
    /// [`KeyError`] if `name` is not a valid key name or pattern.
    fn target(name: &str) -> Result<Self::Target<'_>, KeyError>;
}

/// Creates a key, using the cipher that best suits this server's CPU.
pub struct Create;

/// Creates a key from key material that the client supplies.
pub struct Import {
    /// Name of the cipher, in any supported spelling.
    pub algorithm: String,
    /// The key material. Its length is not validated yet.
    pub key: SecretBytes,
}

/// Creates a key from the backup of a Vault transit key. It needs the same permission as
/// [`Import`].
pub struct ImportFromVault(pub(crate) VaultKey);

/// Returns the metadata of a key.
pub struct Describe;

/// Lists key names.
pub struct List;

/// Deletes a key. The deletion is permanent unless the keystore can [restore](Restore) keys.
pub struct Delete {
    /// Whether to refuse the deletion if the keystore can't restore the key later.
    pub only_if_restorable: bool,
}

/// Generates a data key.
pub struct Generate {
    /// Associated data, which is bound to the data key's ciphertext but not stored in it.
    pub context: Vec<u8>,
}

/// Encrypts a plaintext.
pub struct Encrypt {
    /// Data to encrypt. May be empty.
    pub plaintext: SecretBytes,
    /// Associated data, which is bound to the ciphertext but not stored in it.
    pub context: Vec<u8>,
}

/// Decrypts a ciphertext.
pub struct Decrypt {
    /// Data to decrypt.
    pub ciphertext: Vec<u8>,
    /// Associated data that was used for encryption.
    pub context: Vec<u8>,
}

/// Computes an HMAC-SHA-256.
pub struct Hmac {
    /// Message to authenticate.
    pub message: Vec<u8>,
}

/// Adds a version to a key. The new version is used for encryption from then on.
pub struct Rotate;

/// Re-encrypts a ciphertext with the latest version of the key.
pub struct Rewrap {
    /// Ciphertext to re-encrypt.
    pub ciphertext: Vec<u8>,
    /// Associated data of both the old and the new ciphertext.
    pub context: Vec<u8>,
}

/// Schedules periodic rotation of a key.
pub struct Schedule {
    /// Hours between rotations. 0 disables scheduled rotation.
    pub every: u32,
}

/// Disables a key or one of its versions.
pub struct Disable {
    /// Version to disable, or `None` for the whole key.
    pub version: Option<u32>,
}

/// Enables a key or version again after [`Disable`].
pub struct Enable {
    /// Version to enable, or `None` for the whole key.
    pub version: Option<u32>,
}

/// Removes a disabled version of a key. It can be restored for some time.
pub struct Remove {
    /// Version to remove.
    pub version: u32,
}

/// Restores a removed key or version.
pub struct Restore {
    /// The key or version to restore.
    pub deleted: Deleted,
    /// How to restore a removed key. Ignored when restoring a single version.
    pub how: RestoreHow,
}

/// Permanently deletes a removed key or version.
pub struct Purge {
    /// The key or version to purge.
    pub deleted: Deleted,
    /// Whether the purge requires that all cluster members have already applied the removal.
    pub check: PurgePrecondition,
}

/// Lists removed keys that can still be restored.
pub struct ListDeleted;

/// Creates a key like [`Create`], with additional settings. The first field holds the description,
/// the tags, the deletion protection and the rotation schedule. The second field is the cipher of
/// the first version, which is ignored if the keystore is a
/// [central server](keswick_keystore::kes::KesStore).
pub struct CreateWith(pub KeyEdit, pub Cipher);

/// Creates a signing key like [`CreateWith`].
pub struct CreateSigning(pub KeyEdit, pub SigningKeyType);

/// Signs a message or a digest.
pub struct Sign(pub SignatureRequest);

/// Verifies a signature.
pub struct Verify(pub SignatureRequest);

/// Changes the description, the tags or the deletion protection of a key.
pub struct Edit(pub KeyEdit);

/// Creates, moves or deletes an alias of a key.
pub struct ChangeAlias {
    /// The alias, without the prefix `alias/`.
    pub alias: String,
    /// What happens to the alias.
    pub change: AliasChange,
}

/// Changes the settings that Vault configures in one request. It needs the same permission as
/// [`Schedule`].
#[derive(Clone, Copy)]
pub struct Configure {
    /// Hours between rotations, or `None` to keep the schedule. 0 disables scheduled rotation.
    pub every: Option<u32>,
    /// Whether requests to delete the key are rejected, or `None` to keep the setting.
    pub is_protected: Option<bool>,
}

/// Implements [`KeyRequest`] for requests that name one key. `Request: Operation` names the
/// operation if it differs from the name of the type.
macro_rules! impl_key_request {
    ($($request:ident),*) => { impl_key_request!($($request: $request),*); };
    ($($request:ident: $operation:ident),*) => {$(
        impl KeyRequest for $request {
            const OPERATION: Operation = Operation::$operation;

            type Target<'a> = KeyName<'a>;

            fn target(name: &str) -> Result<KeyName<'_>, KeyError> {
                KeyName::parse(name).ok_or_else(|| KeyError::InvalidName(name.to_owned()))
            }
        }
    )*};
}

impl_key_request!(
    Create, Import, Describe, Delete, Generate, Encrypt, Decrypt, Hmac, Rotate, Rewrap, Schedule,
    Disable, Enable, Remove, Restore, Purge, Edit, Sign, Verify
);
impl_key_request!(
    CreateWith: Create,
    CreateSigning: Create,
    ChangeAlias: Edit,
    Configure: Schedule,
    ImportFromVault: Import
);

/// Implements [`KeyRequest`] for requests whose target is a listing pattern.
macro_rules! impl_listing_request {
    ($($request:ident),*) => {$(
        impl KeyRequest for $request {
            const OPERATION: Operation = Operation::$request;

            type Target<'a> = ListPattern<'a>;

            fn target(pattern: &str) -> Result<ListPattern<'_>, KeyError> {
                ListPattern::parse(pattern)
                    .ok_or_else(|| KeyError::InvalidPattern(pattern.to_owned()))
            }
        }
    )*};
}

impl_listing_request!(List, ListDeleted);

/// A page of removed keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RemovedKeyPage {
    /// The keys, sorted by name.
    pub keys: Vec<RemovedKeySummary>,
    /// Number of hours for which a key that is removed now can be restored. `None` if a central
    /// server doesn't report it.
    pub retention_hours: Option<u32>,
    /// Pattern to request for the next page. Empty on the last page.
    pub continue_at: String,
}

/// A page of key names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listing {
    /// The names, sorted bytewise.
    pub names: Vec<String>,
    /// Pattern to request for the next page. Empty on the last page.
    pub continue_at: String,
}

/// A generated data key.
pub struct DataKey {
    /// The plaintext key, which must never be stored.
    pub plaintext: Zeroizing<[u8; 32]>,
    /// The encrypted key, which the client stores.
    pub ciphertext: Vec<u8>,
}

/// Result of [`Encrypt`] and [`Rewrap`].
pub struct Encrypted {
    /// The ciphertext.
    pub ciphertext: Vec<u8>,
}

/// Result of [`Decrypt`].
pub struct Decrypted {
    /// The plaintext.
    pub plaintext: SecretBytes,
}

/// Result of [`Hmac`].
pub struct Mac {
    /// The HMAC.
    pub sum: [u8; 32],
}
