//! Moves keys from one keystore to another. Migrations into or out of the cluster are in
//! `cluster::migration`.

pub mod conflict;
mod deferred_check;
mod live;
mod markers;
pub mod progress;
pub mod rounds;

pub use deferred_check::{checked_at_first_use, checked_for_use};
pub use live::{
    CutOverError, LiveMigration, MigrationStartError, MigrationView, can_serve_alone, check_pair,
    ensure_distinct, ensure_pair,
};
pub use markers::{KeystoreUnusable, check_usable, describe_store, mark_complete, mark_incomplete};
pub use progress::{CopyProgress, CopyState};
