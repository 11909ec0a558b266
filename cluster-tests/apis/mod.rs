//! Tests of the Vault transit, AWS KMS and Kubernetes KMS APIs.

mod aws_aliases;
mod aws_deletion;
mod aws_kms;
mod aws_listings;
mod aws_model;
mod aws_requests;
mod aws_secrets;
mod kubernetes_kms;
mod largest_inputs;
mod rejected_uses;
mod transit;
mod transit_digests;
mod transit_keys;
mod transit_paths;
mod transit_requests;
mod transit_tokens;
