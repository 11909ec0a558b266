//! Tests of key directories as external keystores, and of migrations.

pub(crate) mod live_migration;
pub(crate) mod migration;
pub(crate) mod outage;
pub(crate) mod same_keystore;
pub(crate) mod shared_keystore;
