//! The KES HTTP API (routes, order of checks, handlers and responses), and the Vault transit and AWS KMS APIs that
//! build on it. Only [`ingress`] has sockets: it passes requests in and sends the responses.
//!
//! Start with [`Api::respond`], then read `dispatch.rs`. The actor of the HTTPS server is in [`ingress`].

mod announce;
mod audited;
mod aws;
mod aws_secrets;
mod backup;
mod cluster;
mod cluster_id;
mod config_summary;
mod context;
mod deadline;
mod diagnosis;
mod dispatch;
mod dotted_names;
mod drain;
mod error;
mod error_reply;
mod front_ends;
mod identity;
mod implied;
mod incoming;
mod ineffective_rules;
pub mod ingress;
mod kes;
mod key;
mod key_problems;
mod lifecycle;
mod log;
mod log_level;
mod path;
mod phase;
mod policy;
mod reply;
mod route;
mod route_list;
mod routed_request;
mod settings;
mod span;
mod status;
mod store_view;
#[cfg(test)]
mod tests;
mod transit;
mod unseal;

pub use config_summary::{ConfigHealth, ConfigSummary};
pub use context::{Api, Context};
pub use drain::{DrainSignal, Draining, drain_signal};
pub use error::ApiError;
pub use front_ends::all_routes;
pub use implied::implied_permissions;
pub use incoming::{Body, BodyReceiver, Client, Headers, RequestHead, TokenIdentityCache};
pub use ineffective_rules::ineffective_rules;
pub use reply::{Reply, ReplyBody, StreamAborted, StreamBody};
pub use route::{RouteOverride, RouteSettingsTable, measured_routes};
pub use route_list::{FrontEnd, ListedRoute};
pub use settings::{AwsSettings, PortApis, TransitSettings};
