//! Key operations, independent of the API front end. This crate parses no requests. Its errors have
//! the status and message of the KES API, because the audit records of all APIs show those.
//!
//! Each operation is a type, such as [`Encrypt`], that holds the request's arguments. Running it
//! requires a [`Permission`] for that operation, which only an [authorized request](keswick_access)
//! can obtain. Policies match the path that [`Operation::path_of`] returns, and the audit record
//! shows that path.
//!
//! A front end takes these steps:
//!
//! 1. As soon as the operation and key name are known, call `Guard::receive`, `Guard::check` and
//!    [`Permission::of`].
//! 2. Parse the request body, using [`offload_if_large`] for large data. Call [`Keys::use_key`],
//!    [`Keys::change`] or a read-only method.
//! 3. Write the audit record with `Request::succeeded` or `Request::failed`, then respond.
//!    [`Keys::log_failure`] logs a failure, and [`KeyError`] provides the message for the client.
//!
//! Start with [`Keys`]. It reads keys from the [`cache`], and reaches the keystore through the
//! [`gateway`]. Each of the two has an actor.

mod aliases;
mod attributes;
mod audit_details;
mod aws_secrets;
mod by_size;
pub mod cache;
mod changes;
mod clients_key;
mod description;
mod encryption;
mod error;
mod existence;
pub mod gateway;
mod handle;
mod key_use;
mod limits;
mod listing;
mod name_reuse;
mod operation;
mod permission;
pub mod predefined_keys;
mod signing;
#[cfg(test)]
mod tests;
mod transit;
pub mod vault_import;
mod without_quorum;

pub use audit_details::add_removed_id;
pub use aws_secrets::{AwsSecretsChange, KNOWLEDGE_AGE_MAX};
pub use by_size::{offload_if_large, on_blocking_pool};
pub use clients_key::{HmacWithCreator, MacWithCreator};
pub use error::{DISK_FULL, KeyError, OVERLOADED, StatusAndMessage, cluster_error_response};
pub use handle::Keys;
pub use key_use::{USES, UseRequest};
#[cfg(test)]
pub use operation::Listing;
pub use operation::{
    AliasChange, ChangeAlias, Configure, Create, CreateSigning, CreateWith, DataKey, Decrypt,
    Delete, Deleted, Describe, Disable, Edit, Enable, Encrypt, Generate, Hmac, Import,
    ImportFromVault, KeyRequest, List, ListDeleted, Operation, Purge, PurgePrecondition, Remove,
    Restore, RestoreHow, Rewrap, Rotate, Schedule, Sign, Verify,
};
pub use permission::Permission;
pub use signing::signature_options;
pub use transit::{Transit, TransitHmac, combine_context};
