//! Lists the settings of a configuration file without secrets, for support bundles.
//!
//! A text is shown only if its setting is known to be harmless, so a new setting is hidden until it
//! is added here. Comments and unknown keys are never listed.

use std::fmt::Display;

use keswick_base::text::printable::escape_for_display;
use keswick_base::text::redaction::redact_keys;

/// Sections in which no setting is secret.
const PUBLIC_SECTIONS: [&str; 5] = ["admin.", "keys.", "log.", "policy.", "transit."];

/// Path suffixes of the string settings that are not secret. Durations and booleans need no entry.
const PUBLIC_SETTINGS: [&str; 27] = [
    "address",
    "advertise",
    "aws_kms.account",
    "aws_kms.clients_key",
    "aws_kms.hosts",
    "aws_kms.region",
    "cluster.api",
    "cluster.id",
    "cluster.name",
    "cluster.snapshots.directory",
    "cluster.snapshots.keep",
    "cluster.snapshots.s3.url",
    "compress",
    "endpoint",
    "engine",
    "identities",
    "mode",
    "namespace",
    "path",
    "prefix",
    "protocol",
    "region",
    "sampling",
    "size",
    "sync",
    "tls.auth",
    "version",
];

/// Maximum size of the listing of the policies, and of the listing of all other settings.
const PART_BYTES_MAX: usize = 128 << 10;

/// The settings that have been read, as lines of the form `path: value`.
#[derive(Default)]
pub(crate) struct SettingsListing {
    policies: String,
    others: String,
}

impl SettingsListing {
    /// Adds a setting whose `text` may be secret.
    pub(crate) fn add_text(&mut self, path: &str, text: &str) {
        // In a URL, these characters indicate credentials or a query.
        if is_public(path) && !text.contains(['@', '?', '#']) {
            self.add_public(path, &text);
        } else {
            self.add_public(path, &"(hidden)");
        }
    }

    /// Adds a setting whose `value` can't be secret, such as a duration.
    pub(crate) fn add_public(&mut self, path: &str, value: &dyn Display) {
        let part = if path.starts_with("policy.") {
            &mut self.policies
        } else {
            &mut self.others
        };
        if part.len() >= PART_BYTES_MAX {
            return;
        }

        part.push_str(&escape_for_display(&redact_keys(&format!(
            "{path}: {value}"
        ))));
        part.push('\n');
        if part.len() >= PART_BYTES_MAX {
            part.push_str("(truncated)\n");
        }
    }

    pub(crate) fn into_text(self) -> String {
        self.others + &self.policies
    }
}

fn is_public(path: &str) -> bool {
    let ends_with = |end: &&str| {
        path.strip_suffix(end)
            .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    PUBLIC_SECTIONS
        .iter()
        .any(|section| path.starts_with(section))
        || PUBLIC_SETTINGS.iter().any(ends_with)
}

#[cfg(test)]
mod tests {
    #[test]
    fn secrets_comments_and_unknown_keys_are_left_out() {
        let yaml = "# SECRET
admin: { identity: disabled }
tls: { key: k, cert: c, password: SECRET, SECRET: SECRET }
cluster: { snapshots: { s3: { credentials: { accesskey: SECRET, secretkey: SECRET } } } }
cache: { expiry: { any: 5m } }
policy: { app: { allow: [ /v1/status, '/v1/identity/describe/kes:v1:SECRET' ] } }
telemetry: { traces: { endpoint: 'https://otel:4317', headers: { path: SECRET } } }
keystore:
  vault:
    endpoint: https://user:SECRET@vault:8200
    prefix: kes
    approle: { id: SECRET, secret: '${VARIABLE}' }
";
        let env = |name: &str| (name == "VARIABLE").then(|| "SECRET".to_owned());

        let listing = crate::file::File::parse(yaml, &env).expect("valid").listing;
        assert!(!listing.contains("SECRET"), "{listing}");
        for line in [
            "cache.expiry.any: 5m0s",
            "keystore.vault.prefix: kes",
            "keystore.vault.approle.secret: (hidden)",
            "policy.app.allow: /v1/status",
        ] {
            assert!(listing.contains(line), "{line}: {listing}");
        }
    }
}
