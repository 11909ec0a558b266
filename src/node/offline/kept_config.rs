//! Predicts what a node would report in a diagnosis, from a copy of its configuration and secret
//! files that is kept on another machine.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use keswick_base::secret::SecretString;
use keswick_base::text::redaction::redact_keys;
use keswick_config::{self as config, Config, SharedSecretLocation, edit};
use sha2::{Digest as _, Sha256};

use crate::config_summary::{access_settings, login_settings, policy_entries, startup_settings};
use crate::logins;
use crate::secrets::join_secrets::JoinSecrets;
use crate::secrets::protection::KeyProtection;
use crate::secrets::root_key_file::read_protections;

/// Sections that don't affect the report, and that often need the environment variables or files of
/// the node's host. Each entry has the path of the parent section, and the name.
const IGNORED_SECTIONS: [(&[&str], &str); 5] = [
    (&[], "keystore"),
    (&[], "telemetry"),
    (&["cluster"], "migrate"),
    (&["cluster"], "snapshots"),
    (&["cluster", "root_key"], "unseal"),
];

/// The facts that follow from a copy of a node's files. Whatever depends on a variable or on a
/// missing file is unknown.
#[derive(Default)]
pub struct KeptConfig {
    /// The known values of the settings that should be the same on all members.
    pub settings: BTreeMap<&'static str, String>,
    /// The known rules and identities of the configured policies. Each has the name of its policy,
    /// its kind (`allow`, `deny` or `identity`), and its text.
    pub policy_entries: BTreeSet<[String; 3]>,
    /// The known identities of `tls.proxy`, each of which can act as any client.
    pub proxies: BTreeSet<String>,
    /// How each root key is protected, such as by a service or key shares. `None` if that is
    /// unknown.
    pub root_keys: Option<Vec<KeyProtection>>,
    /// IDs of the join secrets, or `None` if they are unknown.
    pub join_secrets: Option<Vec<String>>,
}

impl KeptConfig {
    /// Evaluates the configuration `text`, with the files in `directory`. Returns `None` if it is
    /// invalid without the variables of its host. Must be called on a runtime.
    pub fn evaluate(text: &str, directory: &Path) -> Option<Self> {
        let mut text = SecretString::new(text.to_owned());
        for (section, key) in IGNORED_SECTIONS {
            text = edit::comment_out(text.expose(), section, key, "# ").unwrap_or(text);
        }

        // The host's environment variables are unknown here. Evaluate the file twice, with
        // different invented values, and keep only the results that are equal, and so depend on no
        // variable.
        let [first, second] = ["a", "b"].map(|salt| {
            // Invent 64 hexadecimal digits, which also have the form of an identity.
            let invent_value = |name: &str| {
                let digest = Sha256::digest([salt, name].concat());
                Some(digest.iter().map(|byte| format!("{byte:02x}")).collect())
            };
            Self::from_config(
                config::parse(text.expose().as_bytes(), &invent_value).ok()?,
                directory,
            )
        });

        let (mut known, other) = first.zip(second)?;
        known
            .settings
            .retain(|name, value| other.settings.get(name) == Some(value));
        known
            .policy_entries
            .retain(|entry| other.policy_entries.contains(entry));
        known.proxies.retain(|proxy| other.proxies.contains(proxy));
        Some(known)
    }

    /// Extracts the facts from `config`. Reads its secret files from `directory` instead of their
    /// configured folders. Returns `None` without a cluster.
    fn from_config(mut config: Config, directory: &Path) -> Option<Self> {
        let mut cluster = config.cluster.take()?;
        let relocate =
            |path: &mut PathBuf| *path = directory.join(path.file_name().unwrap_or_default());
        for secret in cluster
            .join_secrets
            .iter_mut()
            .chain([&mut cluster.root_keys])
        {
            if let SharedSecretLocation::File(path) = &mut secret.place {
                relocate(path);
            }
        }
        if let Some(transit) = &mut config.transit {
            transit.token_secrets.iter_mut().for_each(relocate);
        }

        let logins = logins::load(&config, &[]).map(|logins| login_settings(&logins));
        let settings = [
            access_settings(&config),
            logins.unwrap_or_default(),
            startup_settings(&cluster),
        ];
        let settings = settings.into_iter().flatten();

        Some(Self {
            settings: settings
                .map(|(name, value)| (name, redact_keys(&value).into_owned()))
                .collect(),
            policy_entries: policy_entries(&config.policies)
                .into_iter()
                .map(|entry| entry.map(|text| redact_keys(text).into_owned()))
                .collect(),
            proxies: (config.tls.proxy_identities.iter())
                .map(|proxy| redact_keys(proxy.as_str()).into_owned())
                .collect(),
            root_keys: read_protections(&cluster.root_keys).ok(),
            join_secrets: JoinSecrets::load(&cluster)
                .ok()
                .map(|secrets| secrets.ids()),
        })
    }
}
