//! Extracts the parts of a configuration that a diagnosis reports and compares between members.

use std::collections::BTreeSet;

use keswick_api::ConfigSummary;
use keswick_api::resources::Folder;
use keswick_base::os::host_name::host_name;
use keswick_base::text::redaction::redact_keys;
use keswick_config::{ClusterConfig, Config, PolicyConfig};
use keswick_login::Logins;
use keswick_wire::diagnosis::FolderFacts;
use sha2::{Digest as _, Sha256};

/// Names and values of settings.
type Settings = Vec<(&'static str, String)>;

/// Returns the summary of `config`, for a node that starts with it.
pub(crate) fn summarize(config: &Config, logins: &Logins) -> ConfigSummary {
    let cluster = config.cluster.as_ref();
    let shared = cluster.into_iter().flat_map(|cluster| {
        [
            access_settings(config),
            login_settings(logins),
            startup_settings(cluster),
        ]
        .concat()
    });

    ConfigSummary {
        node: cluster
            .map(|cluster| cluster.name.clone())
            .unwrap_or_default(),
        host: host_name(),
        shared: shared
            .map(|(name, value)| (name.to_owned(), redact_keys(&value).into_owned()))
            .collect(),
        listing: config.listing.clone(),
        resources: super::resources::of(config),
    }
}

/// Returns the summary of a node that has reloaded its configuration. Settings that need a restart
/// keep their values.
pub(crate) fn after_reload(running: &ConfigSummary, mut next: ConfigSummary) -> ConfigSummary {
    let kept = running
        .shared
        .clone()
        .into_iter()
        .filter(|(name, _)| name.starts_with("cluster.") || name == "audit");
    next.shared.extend(kept);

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
    let switch = |is_on| String::from(if is_on { "on" } else { "off" });
    let transit = config.transit.as_ref();
    vec![
        ("admin.identity", config.admin.to_string()),
        ("policy", policy_digest(&config.policies)),
        ("tls.auth", switch(config.tls.verify_clients)),
        ("audit", switch(config.audit.is_some())),
        (
            "transit.mount",
            transit.map_or_else(|| switch(false), |transit| transit.mounts.join(",")),
        ),
        (
            "transit.kv_mount",
            transit
                .filter(|transit| !transit.kv_mounts.is_empty())
                .map_or_else(|| switch(false), |transit| transit.kv_mounts.join(",")),
        ),
        ("aws_kms", switch(config.aws_kms.is_enabled)),
        ("aws_kms.clients_key", config.aws_kms.clients_key.clone()),
    ]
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

pub(crate) fn startup_settings(cluster: &ClusterConfig) -> Settings {
    vec![
        ("cluster.stale_reads", format!("{:?}", cluster.stale_reads)),
        (
            "cluster.timing.heartbeat",
            format!("{:?}", cluster.heartbeat),
        ),
        ("cluster.timing.election", format!("{:?}", cluster.election)),
        (
            "cluster.keep_deleted",
            format!("{}h", cluster.keep_deleted_hours),
        ),
        (
            "cluster.rotate_keys",
            format!("{}h", cluster.rotate_every_hours),
        ),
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
        hash.update([0]);
    }
    let [a, b, c, d, ..]: [u8; 32] = hash.finalize().into();
    format!("digest {:08x}", u32::from_be_bytes([a, b, c, d]))
}
