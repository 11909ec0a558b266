//! Loads the login mounts (`transit.login`) and their token secrets, and watches their issuers.

use std::path::PathBuf;
use std::time::Duration;

use keswick_api::RouteSettingsTable;
use keswick_base::tasks::published::Published;
use keswick_base::text::redaction::redact_keys;
use keswick_config::Config;
use keswick_config::cluster::read_key_file;
use keswick_crypto::at_rest::{RootKey, RootKeyId};
use keswick_login::Logins;

use super::error::NodeError;

/// How often a server contacts each issuer. A key that an issuer has withdrawn is accepted for
/// about this long.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);

/// Reads the files of the logins in `config`. `root_keys` are the IDs of the cluster's root keys.
///
/// # Errors
///
/// [`NodeError::Login`] if a file is missing or invalid, or a token secret is a root key.
pub(crate) fn load(config: &Config, root_keys: &[RootKeyId]) -> Result<Logins, NodeError> {
    let Some(transit) = &config.transit else {
        return Ok(Logins::default());
    };

    let mut secrets = Vec::new();
    for path in &transit.token_secrets {
        let invalid = |problem: &str| {
            let text = format!(
                "transit.token_secrets: {}: {problem}; create a secret with 'kes cluster root-key \
                 new --out FILE'",
                path.display()
            );
            NodeError::Login(redact_keys(&text).into_owned())
        };

        let lines = read_key_file(path).map_err(|error| invalid(&error))?;
        if lines.is_empty() {
            return Err(invalid("the file has no secret"));
        }

        for line in lines {
            let secret =
                RootKey::parse(line.expose()).map_err(|error| invalid(&error.to_string()))?;
            if root_keys.contains(&secret.id()) {
                return Err(invalid("a root key of the cluster must not sign tokens"));
            }
            secrets.push(secret);
        }
    }

    Logins::load(&transit.login, &secrets).map_err(NodeError::Login)
}

/// Returns the files that [`load`] reads.
pub(crate) fn files(config: &Config) -> impl Iterator<Item = PathBuf> {
    config.transit.iter().flat_map(|transit| {
        let mount_files = transit
            .login
            .values()
            .flat_map(|mount| mount.method.files());
        transit.token_secrets.iter().cloned().chain(mount_files)
    })
}

/// Returns the mount, the name and the policy of each role.
pub(crate) fn roles(config: &Config) -> impl Iterator<Item = (&str, &str, &str)> {
    config
        .transit
        .iter()
        .flat_map(|transit| &transit.login)
        .flat_map(|(mount, settings)| {
            settings
                .roles
                .iter()
                .map(move |(name, role)| (&**mount, &**name, &*role.policy))
        })
}

/// Contacts the issuers of the current configuration periodically, and logs each new problem.
pub(crate) async fn monitor_issuers(routes: Published<RouteSettingsTable>) {
    let mut logged_problems = Vec::new();
    loop {
        routes.load_full().logins.probe().await;

        let problems = routes.load().logins.issuer_problems().collect::<Vec<_>>();
        for problem in problems
            .iter()
            .filter(|problem| !logged_problems.contains(*problem))
        {
            tracing::warn!("{problem}");
        }
        logged_problems = problems;

        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}
