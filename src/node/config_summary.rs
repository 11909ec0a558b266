//! Extracts the parts of a configuration that a diagnosis reports and compares between members.
//!
//! This file names every field of the configuration's structs, so that a new setting doesn't
//! compile until it is classified here. Don't add `..` to these patterns, but decide:
//!
//! * If members with different values would treat the same client or key differently, add the
//!   setting to the returned list, and to `settings_differ` in `docs/repair/diagnosis.md`. The
//!   diagnosis shows the value, so use a digest or an ID for a secret or a long value.
//! * If members may differ, as in their addresses and paths, ignore the field with `_`.

use std::collections::BTreeSet;

use keswick_api::ConfigSummary;
use keswick_api::resources::Folder;
use keswick_base::os::host_name::host_name;
use keswick_base::text::redaction::redact_keys;
use keswick_config::{AwsKmsConfig, ClusterConfig, Config, PolicyConfig, TlsConfig, TransitConfig};
use keswick_login::Logins;
use keswick_wire::diagnosis::FolderFacts;
use sha2::{Digest as _, Sha256};

/// Names and values of settings.
type Settings = Vec<(&'static str, String)>;

/// Returns the summary of `config`, for a node that starts with it.
pub(crate) fn summarize(config: &Config, logins: &Logins) -> ConfigSummary {
    let cluster = config.cluster.as_ref();
    let shared = match cluster {
        Some(cluster) => [
            access_settings(config),
            login_settings(logins),
            startup_settings(cluster),
        ]
        .concat(),
        // A single server has nothing to compare, but commands need to know which APIs it serves.
        None => access_settings(config)
            .into_iter()
            .filter(|(name, _)| ["transit.mount", "aws_kms"].contains(name))
            .collect(),
    };

    ConfigSummary {
        node: cluster
            .map(|cluster| cluster.name.clone())
            .unwrap_or_default(),
        host: host_name(),
        shared: shared
            .into_iter()
            .map(|(name, value)| (name.to_owned(), redact_keys(&value).into_owned()))
            .collect(),
        tls_proxies: (config.tls.proxy_identities.iter())
            .map(|proxy| redact_keys(proxy.as_str()).into_owned())
            .collect(),
        listing: config.listing.clone(),
        resources: super::resources::from_config(config),
        ..ConfigSummary::default()
    }
}

/// Returns the summary of a node that has reloaded its configuration. Settings that need a restart
/// keep their values.
pub(crate) fn after_reload(running: &ConfigSummary, mut next: ConfigSummary) -> ConfigSummary {
    // Append the running values of the settings that need a restart. They come last, and so replace
    // the new values of the same names.
    let startup_values = running
        .shared
        .clone()
        .into_iter()
        .filter(|(name, _)| name.starts_with("cluster.") || name == "audit");
    next.shared.extend(startup_values);

    // The audit log also stays in its folder until a restart.
    let is_audit = |folder: &Folder| folder.kind == FolderFacts::AUDIT;
    next.resources.folders.retain(|folder| !is_audit(folder));
    next.resources.folders.extend(
        running
            .resources
            .folders
            .iter()
            .filter(|folder| is_audit(folder))
            .cloned(),
    );

    next.node.clone_from(&running.node);
    next
}

/// Returns the settings that decide whether a client is served and recorded.
pub(crate) fn access_settings(config: &Config) -> Settings {
    // The comment at the top of this file explains how to classify a new field.
    let Config {
        admin,
        policies,
        tls,
        audit,
        transit,
        aws_kms,
        // `startup_settings` covers this section.
        cluster: _,
        // Not compared.
        address: _,
        cache: _,
        api: _,
        log: _,
        keys: _,
        keystore: _,
        keystore_fingerprint: _,
        allow_missing_keys: _,
        migrate: _,
        telemetry: _,
        warnings: _,
        listing: _,
        certificate_files: _,
    } = config;
    let TlsConfig {
        verify_clients,
        key: _,
        cert: _,
        password: _,
        ca: _,
        proxy_identities: _,
        proxy_cert_header: _,
        ignores_forwarded_for: _,
    } = tls;
    let AwsKmsConfig {
        is_enabled: serves_aws_kms,
        clients_key,
        address: _,
        requires_certificate: _,
        hosts: _,
        region: _,
        account: _,
    } = aws_kms;
    let (mounts, kv_mounts) = transit_mounts(transit.as_ref());

    vec![
        ("admin.identity", admin.to_string()),
        ("policy", policy_digest(policies)),
        ("tls.auth", on_or_off(*verify_clients)),
        ("audit", on_or_off(audit.is_some())),
        ("transit.mount", mounts),
        ("transit.kv_mount", kv_mounts),
        ("aws_kms", on_or_off(*serves_aws_kms)),
        ("aws_kms.clients_key", clients_key.clone()),
    ]
}

/// Returns the values of `transit.mount` and `transit.kv_mount`.
fn transit_mounts(transit: Option<&TransitConfig>) -> (String, String) {
    let Some(TransitConfig {
        mounts,
        kv_mounts,
        // `login_settings` covers these two.
        login: _,
        token_secrets: _,
        // Not compared.
        address: _,
        requires_certificate: _,
    }) = transit
    else {
        return (on_or_off(false), on_or_off(false));
    };

    let kv_mounts = if kv_mounts.is_empty() {
        on_or_off(false)
    } else {
        kv_mounts.join(",")
    };
    (mounts.join(","), kv_mounts)
}

fn on_or_off(is_on: bool) -> String {
    String::from(if is_on { "on" } else { "off" })
}

/// Returns the settings that decide whether a node accepts the login tokens of another node.
pub(crate) fn login_settings(logins: &Logins) -> Settings {
    let ids = logins
        .secret_ids()
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>();
    let roles = match logins.mounts() {
        [] => "off".to_owned(),
        _ => format!("digest {:016x}", logins.roles_digest()),
    };

    vec![
        ("transit.login", roles),
        ("transit.token_secrets", format!("IDs [{}]", ids.join(" "))),
    ]
}

/// Returns the settings of the `cluster` section that should be equal on all members.
/// [`after_reload`] assumes that each of them needs a restart.
pub(crate) fn startup_settings(cluster: &ClusterConfig) -> Settings {
    // The comment at the top of this file explains how to classify a new field.
    let ClusterConfig {
        stale_reads,
        heartbeat,
        election,
        keep_deleted_hours,
        rotate_every_hours,
        // Other findings of the diagnosis compare these.
        id: _,
        root_keys: _,
        join_secrets: _,
        // Not compared.
        name: _,
        address: _,
        advertise: _,
        api: _,
        path: _,
        unseal: _,
        members: _,
        routes: _,
        decrypts_without_quorum: _,
        enforces_memory_limit: _,
        site: _,
        migrate: _,
        raise_level_after: _,
        snapshots: _,
    } = cluster;

    vec![
        ("cluster.stale_reads", format!("{stale_reads:?}")),
        ("cluster.timing.heartbeat", format!("{heartbeat:?}")),
        ("cluster.timing.election", format!("{election:?}")),
        ("cluster.keep_deleted", format!("{keep_deleted_hours}h")),
        ("cluster.rotate_keys", format!("{rotate_every_hours}h")),
    ]
}

/// Returns each rule and identity of `policies`: the name of its policy, its kind, and its text.
pub(crate) fn policy_entries(policies: &[PolicyConfig]) -> BTreeSet<[&str; 3]> {
    let mut entries = BTreeSet::new();
    for policy in policies {
        let name = policy.name.as_str();
        entries.extend(policy.allow.iter().map(|rule| [name, "allow", rule]));
        entries.extend(policy.deny.iter().map(|rule| [name, "deny", rule]));
        entries.extend(
            policy
                .identities
                .iter()
                .map(|id| [name, "identity", id.as_str()]),
        );
    }
    entries
}

/// Returns a short digest of `policies` that doesn't depend on the order of policies, rules or
/// identities.
fn policy_digest(policies: &[PolicyConfig]) -> String {
    let mut hash = Sha256::new();
    for text in policy_entries(policies).into_iter().flatten() {
        hash.update(text);
        // Separate the texts, so that "ab", "c" and "a", "bc" have different digests.
        hash.update([0]);
    }
    let [a, b, c, d, ..]: [u8; 32] = hash.finalize().into();
    format!("digest {:08x}", u32::from_be_bytes([a, b, c, d]))
}
