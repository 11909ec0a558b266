//! JSON wire formats. The server and client share the KES formats. Those of Vault transit and AWS
//! KMS are mostly for the server.
//!
//! This crate only describes bodies, paths and error texts. It performs no I/O and no cryptography.
//!
//! Each module has the bodies of one group of routes, such as [`key::KeyDescription`]. Start with
//! [`request`] and [`response`], which have the bodies for encryption and decryption.
//!
//! A fact on which a client decides is a field of a response here.

pub mod audit_search;
pub mod aws_kms;
pub mod aws_secrets;
pub mod backup;
pub mod backup_job;
pub mod cluster;
pub mod diagnosis;
pub mod error;
pub mod go_json;
pub mod identity;
pub mod key;
pub mod kv;
pub mod log;
pub mod log_level;
pub mod message_texts;
pub mod migration;
pub mod policy;
pub mod policy_request;
pub mod reload;
pub mod request;
pub mod response;
pub mod routes;
pub mod signing;
pub mod status;
pub mod transit;

mod lenient;
