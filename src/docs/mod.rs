//! The project's documents, as part of its API documentation.
//!
#![doc = include_str!("README.md")]

#[doc = include_str!("alerts.md")]
pub mod alerts {}

#[doc = include_str!("architecture.md")]
pub mod architecture {}

#[doc = include_str!("audit.md")]
pub mod audit {}

#[doc = include_str!("audit-format.md")]
pub mod audit_format {}

#[doc = include_str!("auto-unseal.md")]
pub mod auto_unseal {}

#[doc = include_str!("aws-kms.md")]
pub mod aws_kms {}

#[doc = include_str!("cluster.md")]
pub mod cluster {}

#[doc = include_str!("cluster-policies.md")]
pub mod cluster_policies {}

#[doc = include_str!("cluster-secrets.md")]
pub mod cluster_secrets {}

#[doc = include_str!("cluster-with-keystore.md")]
pub mod cluster_with_keystore {}

#[doc = include_str!("commands.md")]
pub mod commands {}

#[doc = include_str!("configuration.md")]
pub mod configuration {}

#[doc = include_str!("diagnosis.md")]
pub mod diagnosis {}

#[doc = include_str!("differences-from-kes.md")]
pub mod differences_from_kes {}

#[doc = include_str!("getting-started.md")]
pub mod getting_started {}

#[doc = include_str!("glossary.md")]
pub mod glossary {}

#[doc = include_str!("installation.md")]
pub mod installation {}

#[doc = include_str!("key-files.md")]
pub mod key_files {}

#[doc = include_str!("key-migration.md")]
pub mod key_migration {}

#[doc = include_str!("key-rotation.md")]
pub mod key_rotation {}

#[doc = include_str!("key-shares.md")]
pub mod key_shares {}

#[doc = include_str!("keys-at-risk.md")]
pub mod keys_at_risk {}

#[doc = include_str!("keystores.md")]
pub mod keystores {}

#[doc = include_str!("kubernetes.md")]
pub mod kubernetes {}

#[doc = include_str!("kubernetes-secrets.md")]
pub mod kubernetes_secrets {}

#[doc = include_str!("logs.md")]
pub mod logs {}

#[doc = include_str!("metrics.md")]
pub mod metrics {}

#[doc = include_str!("migrating-from-kes.md")]
pub mod migrating_from_kes {}

#[doc = include_str!("object-storage.md")]
pub mod object_storage {}

#[doc = include_str!("operations.md")]
pub mod operations {}

#[doc = include_str!("other-apis.md")]
pub mod other_apis {}

#[doc = include_str!("performance.md")]
pub mod performance {}

#[doc = include_str!("removed-keys.md")]
pub mod removed_keys {}

#[doc = include_str!("security.md")]
pub mod security {}

#[doc = include_str!("simulation.md")]
pub mod simulation {}

#[doc = include_str!("snapshots.md")]
pub mod snapshots {}

#[doc = include_str!("testing.md")]
pub mod testing {}

#[doc = include_str!("traces.md")]
pub mod traces {}

#[doc = include_str!("vault-transit.md")]
pub mod vault_transit {}
