//! Request and response bodies of the route that replaces the secrets of AWS KMS clients.

use serde::{Deserialize, Serialize};

use crate::status::reader;

/// Start of the optional query that names the expected `aws_kms.clients_key`. Servers that don't
/// know the query ignore it.
pub const CLIENTS_KEY_QUERY: &str = "clients_key=";

/// Query with which `/v1/identity/self/describe` returns the client's own secret, as an HMAC.
pub const OWN_SECRET_QUERY: &str = "aws_secret";

/// Request body. Unknown fields are rejected, because a misspelled field could invalidate the
/// secrets of all clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct AwsSecretsRequest {
    /// Whether all clients get new secrets. Otherwise only the expiry of the old secrets changes.
    #[serde(default)]
    pub replace: bool,
    /// Number of seconds from now for which the old secrets still work.
    pub keep_old_seconds: u32,
}

/// Response body.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct AwsSecretsResponse {
    /// Time from which the old secrets are rejected, in RFC 3339 format.
    pub old_secrets_until: String,
}

reader!(parse_aws_secrets -> AwsSecretsResponse, "/v1/identity/aws-secrets");
