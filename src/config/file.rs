//! Reads the configuration file into raw values, checking only their types. An absent or null
//! setting becomes empty, zero or `false`.

use std::rc::Rc;

use keswick_access::authz::pattern::Pattern;
use keswick_base::secret::SecretString;
use keswick_base::text::duration::GoDuration;
use keswick_base::text::printable::{escape_for_display, is_deceptive};

use crate::audit::RawAuditConfig;
use crate::aws_kms::RawAwsKmsConfig;
use crate::cache::RawCacheConfig;
use crate::cluster::RawClusterConfig;
use crate::env::Lookup;
use crate::error::ConfigError;
use crate::ineffective::GivenSettings;
use crate::keystore::RawKeystoreConfig;
use crate::node::{Document, Kind, Node, YamlSubtreeFingerprint, parse_document};
use crate::reader::{Reader, ReaderWarnings};
use crate::section::Section;
use crate::telemetry::RawTelemetryConfig;
use crate::transit::RawTransitConfig;

/// Unvalidated values of a configuration file.
#[derive(Default)]
pub(crate) struct File {
    pub(crate) address: String,
    pub(crate) admin: String,
    pub(crate) tls: RawTlsConfig,
    pub(crate) policies: Vec<RawPolicyConfig>,
    pub(crate) cache: RawCacheConfig,
    pub(crate) apis: Vec<RawRouteConfig>,
    pub(crate) transit: RawTransitConfig,
    pub(crate) aws_kms: RawAwsKmsConfig,
    pub(crate) log_error: String,
    pub(crate) log_audit: String,
    pub(crate) log_format: String,
    pub(crate) log_levels: Vec<(String, String)>,
    pub(crate) keys: Vec<String>,
    pub(crate) keystore: RawKeystoreConfig,
    pub(crate) keystore_fingerprint: Option<YamlSubtreeFingerprint>,
    pub(crate) migrate: Option<RawMigrateConfig>,
    pub(crate) cluster: Option<RawClusterConfig>,
    pub(crate) telemetry: RawTelemetryConfig,
    pub(crate) audit: Option<RawAuditConfig>,
    /// One warning for each setting that is ignored or is probably a mistake.
    pub(crate) warnings: Vec<String>,
    /// Warnings that may explain a configuration error, and are shown with it.
    pub(crate) hints: Vec<String>,
    /// The configured settings without secrets, one per line.
    pub(crate) listing: String,
    /// The settings that are not empty, for the warnings about ineffective ones.
    pub(crate) given: GivenSettings,
    /// The name of each setting with a certificate file, such as `tls.cert`, and that file's path.
    pub(crate) certificate_files: Vec<(String, std::path::PathBuf)>,
}

#[derive(Default)]
pub(crate) struct RawTlsConfig {
    pub(crate) key: String,
    pub(crate) cert: String,
    pub(crate) password: SecretString,
    /// Whether `tls.auth` is on.
    pub(crate) verifies_clients: bool,
    /// Text of `tls.auth`, if it is neither on nor off.
    pub(crate) invalid_auth: Option<String>,
    pub(crate) ca: String,
    pub(crate) proxy_identities: Vec<String>,
    pub(crate) proxy_cert_header: String,
    pub(crate) ignores_forwarded_for: bool,
}

pub(crate) struct RawPolicyConfig {
    pub(crate) name: String,
    pub(crate) allow: Vec<String>,
    pub(crate) deny: Vec<String>,
    pub(crate) identities: Vec<String>,
}

pub(crate) struct RawMigrateConfig {
    pub(crate) from: RawKeystoreConfig,
    pub(crate) from_fingerprint: Option<YamlSubtreeFingerprint>,
}

pub(crate) struct RawRouteConfig {
    pub(crate) path: String,
    pub(crate) skip_auth: bool,
    pub(crate) timeout: GoDuration,
}

/// Routes that may be opened to clients without a certificate, because they reveal no key.
const OPEN_ROUTES: [&str; 5] = [
    "/v1/live",
    "/v1/ready",
    "/v1/status",
    "/v1/metrics",
    "/v1/api",
];

impl File {
    /// Parses a configuration document.
    ///
    /// # Errors
    ///
    /// In order of precedence: a syntax error, an invalid version, a missing environment variable,
    /// or all type errors together.
    pub(crate) fn parse(text: &str, env: Lookup<'_>) -> Result<Self, ConfigError> {
        let Document { root, ignored_from } = parse_document(text)?;
        let mut reader = Reader::new(env);
        if let Some((at, reason)) = ignored_from {
            reader.hint(at, format!("ignored from here on: {reason}"));
        }

        let mut file = Self::default();
        let section = reader.section(&root, /* path */ "", /* kind */ "configuration");
        if let Some(mut root) = section {
            check_version(&mut root)?;
            file = Self::read(&mut reader, &mut root);
            reader.close(&root);
        } else {
            check_version_of_invalid(&root)?;
        }

        file.certificate_files = std::mem::take(&mut reader.certificate_files);
        file.given = std::mem::take(&mut reader.given);
        file.listing = std::mem::take(&mut reader.listing).into_text();
        let ReaderWarnings { warnings, hints } = reader.finish()?;
        file.warnings = warnings;
        file.hints = hints;
        Ok(file)
    }

    fn read(reader: &mut Reader<'_>, root: &mut Section) -> Self {
        let address = reader.string(root, "address");
        let tls = read_tls(reader, root);
        let verifies_clients = tls.verifies_clients;
        let mut file = Self {
            address,
            tls,
            policies: read_policies(reader, root),
            apis: read_apis(reader, root),
            transit: RawTransitConfig::read(reader, root, verifies_clients),
            aws_kms: RawAwsKmsConfig::read(reader, root, verifies_clients),
            keys: read_keys(reader, root),
            keystore: RawKeystoreConfig::read(reader, root, "keystore"),
            keystore_fingerprint: root.peek("keystore").and_then(Node::fingerprint),
            migrate: read_migrate(reader, root),
            cluster: RawClusterConfig::read(reader, root),
            telemetry: RawTelemetryConfig::read(reader, root),
            audit: RawAuditConfig::read(reader, root),
            ..Self::default()
        };

        if let Some(mut admin) = reader.subsection(root, "admin") {
            file.admin = reader.string(&mut admin, "identity");
            reader.close(&admin);
        }

        file.cache = RawCacheConfig::read(reader, root);
        if let Some(mut log) = reader.subsection(root, "log") {
            file.log_error = reader.string(&mut log, "error");
            file.log_audit = reader.string(&mut log, "audit");
            file.log_format = reader.string(&mut log, "format");
            if let Some(levels) = reader.subsection(&mut log, "levels") {
                file.log_levels = levels
                    .into_entries()
                    .map(|(name, node)| (name, reader.text(&node)))
                    .collect();
            }
            reader.close(&log);
        }

        file
    }
}

/// Returns the errors of the configuration `text` that are about restrictions without an effect.
/// Needs neither the server's environment nor its files, and ignores all other errors.
pub fn void_restrictions(text: &str) -> Vec<String> {
    let mut reader = Reader::new(&|_| None);
    if let Ok(Document { root, .. }) = parse_document(text)
        && let Some(mut root) =
            reader.section(&root, /* path */ "", /* kind */ "configuration")
    {
        File::read(&mut reader, &mut root);
    }
    reader.void_restrictions
}

/// Checks the `version` setting. It is checked before all other settings, and can't refer to an
/// environment variable.
fn check_version(root: &mut Section) -> Result<(), ConfigError> {
    match root.take("version") {
        Some(node) => check_version_node(&node),
        None => Ok(()),
    }
}

/// Checks `version` in a document whose root can't be read as a section, for example because of
/// duplicate keys.
fn check_version_of_invalid(root: &Node) -> Result<(), ConfigError> {
    match root.first_value_of("version") {
        Some(node) => check_version_node(node),
        None => Ok(()),
    }
}

fn check_version_node(node: &Rc<Node>) -> Result<(), ConfigError> {
    let Some(scalar) = node.scalar() else {
        return Err(ConfigError::VersionType { line: node.at.line });
    };

    match scalar.text.as_str() {
        "" | "v1" => Ok(()),
        _ if node.is_null() => Ok(()),
        other => Err(ConfigError::Version(other.to_owned())),
    }
}

/// Parses a setting that is on or off, or returns `None` for another text. Tools that write YAML
/// turn `on` into `true`.
pub fn parse_switch(text: &str) -> Option<bool> {
    match text.trim().to_lowercase().as_str() {
        "on" | "true" | "yes" | "y" => Some(true),
        "off" | "false" | "no" | "n" | "" => Some(false),
        _ => None,
    }
}

fn read_tls(reader: &mut Reader<'_>, root: &mut Section) -> RawTlsConfig {
    let mut raw = RawTlsConfig::default();
    let Some(mut tls) = reader.subsection(root, "tls") else {
        return raw;
    };

    raw.key = reader.string(&mut tls, "key");
    raw.cert = reader.certificate_file(&mut tls, "cert");
    // Don't trim the password: the private key may have been encrypted with a trailing line break.
    raw.password = SecretString::new(reader.string(&mut tls, "password"));
    let auth = reader.string(&mut tls, "auth");
    match parse_switch(&auth) {
        Some(is_on) => raw.verifies_clients = is_on,
        None => raw.invalid_auth = Some(auth),
    }
    raw.ca = reader.certificate_file(&mut tls, "ca");

    if let Some(mut proxy) = reader.subsection(&mut tls, "proxy") {
        raw.proxy_identities = reader.strings(&mut proxy, "identities");
        raw.ignores_forwarded_for = reader.boolean(&mut proxy, "ignore_forwarded_for");
        if let Some(mut header) = reader.subsection(&mut proxy, "header") {
            raw.proxy_cert_header = reader.string(&mut header, "cert");
            reader.close(&header);
        }
        reader.close(&proxy);
    }

    reader.close(&tls);
    raw
}

fn read_policies(reader: &mut Reader<'_>, root: &mut Section) -> Vec<RawPolicyConfig> {
    let Some(policies) = reader.subsection(root, "policy") else {
        return Vec::new();
    };

    let mut raw_policies = Vec::new();
    for (name, node) in policies.into_entries() {
        let path = format!("policy.{name}");
        let mut raw = RawPolicyConfig {
            name,
            allow: Vec::new(),
            deny: Vec::new(),
            identities: Vec::new(),
        };

        if let Some(mut policy) = reader.section_at(&node, &path) {
            raw.allow = read_patterns(reader, &mut policy, "allow");
            raw.deny = read_patterns(reader, &mut policy, "deny");
            raw.identities = reader.strings(&mut policy, "identities");
            // An unknown key may be a misspelled `deny`.
            for (at, text) in policy.unknown_key_errors() {
                reader.record_void_restriction(at, text);
            }
            // Closing the section would also report those keys as ignored.
            if policy.unknown_key_errors().next().is_none() {
                reader.close(&policy);
            } else {
                reader.record_misplaced_sections(&policy);
            }
        }
        raw_policies.push(raw);
    }

    raw_policies
}

fn read_patterns(reader: &mut Reader<'_>, policy: &mut Section, key: &'static str) -> Vec<String> {
    let literals = reader.literals(policy, key);
    let mut patterns = Vec::new();
    for (at, pattern) in literals {
        let rule = Pattern::from(pattern.as_str());
        if rule.looks_like_glob() {
            let path = policy.path_of(key);
            let text = format!(
                "'{path}': in '{pattern}' only a '*' at the end is a wildcard; all other \
                 characters are matched literally"
            );
            if key == "deny" {
                reader.record_void_restriction(at, format!("{text}. {}", rule.deny_advice()));
            } else {
                reader.warn(at, text);
            }
        }

        if pattern.contains(is_deceptive) {
            let path = policy.path_of(key);
            let pattern = escape_for_display(&pattern);
            reader.warn(
                at,
                format!(
                    "'{path}': '{pattern}' contains control characters or invisible characters"
                ),
            );
        }

        patterns.push(pattern);
    }

    patterns
}

fn read_apis(reader: &mut Reader<'_>, root: &mut Section) -> Vec<RawRouteConfig> {
    let Some(apis) = reader.subsection(root, "api") else {
        return Vec::new();
    };

    let mut routes = Vec::new();
    for (path, node) in apis.into_entries() {
        let key_path = format!("api.{path}");
        let Some(mut api) = reader.section_at(&node, &key_path) else {
            continue;
        };

        let mut skip_auth = reader.boolean(&mut api, "skip_auth");
        if skip_auth && !OPEN_ROUTES.contains(&path.as_str()) {
            skip_auth = false;
            let list = OPEN_ROUTES.join(", ");
            reader.warn(
                node.at,
                format!(
                    "'{key_path}.skip_auth' ignored: authentication can be skipped only for {list}"
                ),
            );
        }

        let timeout = reader.duration(&mut api, "timeout");
        reader.close(&api);
        routes.push(RawRouteConfig {
            path,
            skip_auth,
            timeout,
        });
    }

    routes
}

fn read_migrate(reader: &mut Reader<'_>, root: &mut Section) -> Option<RawMigrateConfig> {
    let mut section = reader.subsection(root, "migrate")?;
    let from_fingerprint = section.peek("from").and_then(Node::fingerprint);
    let from = RawKeystoreConfig::read(reader, &mut section, "from");
    reader.close(&section);

    Some(RawMigrateConfig {
        from,
        from_fingerprint,
    })
}

fn read_keys(reader: &mut Reader<'_>, root: &mut Section) -> Vec<String> {
    let mut names = Vec::new();
    let is_keystore = |node: &&Node| matches!(node.kind, Kind::Mapping(_));
    if let Some(at) = root.peek("keys").filter(is_keystore).map(|node| node.at) {
        let text = "cannot unmarshal !!map into []keys: in older versions 'keys' was the keystore; \
                    rename it to 'keystore'";
        reader.record_error(at, text.to_owned());
        root.take("keys");
        return names;
    }

    for item in reader.list(root, "keys", /* kind */ "[]keys") {
        if let Some(mut key) = reader.section_at(&item, "keys") {
            names.push(reader.string(&mut key, "name"));
            reader.close(&key);
        }
    }

    names
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A deceptive pattern only causes a warning, so that existing configuration files keep
    /// working.
    #[test]
    fn misleading_patterns_cause_a_warning() {
        let text = "policy:\n  p:\n    deny: [ \"/v1/a\\ec\" ]\n";
        let file = File::parse(text, &|_| None).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(file.policies[0].deny, ["/v1/a\u{1b}c"]);
        let expected = "line 3: 'policy.p.deny': '/v1/a\\u{1b}c' contains control characters or \
                        invisible characters";
        assert_eq!(file.warnings, [expected]);
    }
}
