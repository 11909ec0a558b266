//! Authorization: policies, the policy set in effect, and the check of each request.

pub mod actor;
mod handle;
pub mod messages;
pub mod pattern;
pub mod policy;
pub mod policy_set;
pub mod replicated;
mod revoked;
mod shadowed;

pub use handle::{AccessDenied, Authorizer, ClusterPolicySource, Permit};
pub use shadowed::replaced_rights;
