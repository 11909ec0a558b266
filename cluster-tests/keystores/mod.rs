//! Tests of key directories as external keystores, and of migrations.

mod live_migration;
mod migration;
mod outage;
mod same_keystore;
mod shared_keystore;
