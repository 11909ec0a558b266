//! What `/v1/diagnose` reports about the server's configuration.

use std::collections::BTreeMap;

/// The parts of a configuration that a diagnosis may reveal.
#[derive(Clone, Default)]
pub struct ConfigSummary {
    /// Value of `cluster.name`. Empty for a single server.
    pub node: String,
    /// Values of the settings that should be the same on all members.
    pub shared: BTreeMap<String, String>,
    /// The configured settings without secrets, one per line.
    pub listing: String,
}
