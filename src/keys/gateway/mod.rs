//! Provides access to the current keystore and tracks whether it is online.
//!
//! Other modules use [`KeystoreHandle`], which adds a timeout, metrics and a span to every keystore
//! call. The gateway actor replaces the keystore and probes its status.

pub mod actor;
mod calls;
mod failure_log;
mod handle;
mod health;
mod keystore_note;
pub mod messages;
mod pending_keys;

pub(crate) use handle::CurrentStore;
pub use handle::{KeystoreHandle, KeystoreStatusSnapshot, StoreStatus};
pub use health::StoreCall;
pub use health::{CallOutcome, Failure, HealthView};
pub use keystore_note::{KeysMissing, KeystoreNote};
pub use pending_keys::KeyIsPending;
