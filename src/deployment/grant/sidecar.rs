//! The files of a [sidecar](keswick_keystore::kes::KesStore), which is no cluster member.
//!
//! The sidecar's configuration has two parts. Each `kes access grant` generates the first part
//! again from `sidecar.template`, and takes over only the address and the mounts of the transit
//! API. The second part, after [`LAST_LINE`], belongs to the user and is kept as it is.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use keswick_access::authz::policy::Policy;
use keswick_base::clock::Timestamp;
use keswick_base::identity::Identity;
use keswick_base::os::files;
use keswick_base::secret::SecretString;
use keswick_client::Client;
use keswick_config::edit;
use keswick_crypto::tls::certificate::self_signed_without_expiry;
use keswick_crypto::tls::certificate_key::CertificateKey;
use keswick_crypto::tls::expiry::{Expiry, certificates_at};
use keswick_crypto::tls::pem;
use keswick_wire::policy_request::WritePolicyRequest;
use serde_json::json;

use super::FileOptions;
use crate::DeploymentError;
use crate::environment_file::{EnvironmentFile, VariableSet};
use keswick_application_rights::preset::SIDECAR_RULE;
use keswick_client::unchecked::Notice;

/// Name of a sidecar's configuration file in the directory of its application.
pub const SIDECAR_CONFIG: &str = "sidecar.yml";

/// Name of the sidecar's certificate, which the application trusts.
pub const CERTIFICATE_FILE: &str = "sidecar.crt";
const KEY_FILE: &str = "sidecar.key";

/// Advice for a [`CERTIFICATE_FILE`] that expires.
pub const RENEW_CERTIFICATE: &str = "'kes cert renew' does not renew it: see 'Replace the \
                                            certificate' in deploy/sidecar.md";

const DEFAULT_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7370);

/// Mount of the transit API that every sidecar for a Vault client serves.
const DEFAULT_MOUNT: &str = "transit";

/// Line after which the user may add sections to the configuration.
const LAST_LINE: &str = "# Append your own sections, such as 'telemetry', below this line.";

/// The sidecar that an application has after `kes access grant`.
pub struct Sidecar {
    /// Address on which the sidecar listens. The application always connects to 127.0.0.1.
    address: SocketAddr,
    /// Text of the existing configuration. Empty for a new sidecar.
    old_config: SecretString,
    /// Mounts at which the sidecar serves the transit API to a Vault client.
    mounts: BTreeSet<String>,
}

impl Sidecar {
    /// Returns the sidecar that `options` ask for or that `directory` has, if any.
    pub(super) fn wanted(
        directory: &Path,
        options: &FileOptions,
    ) -> Result<Option<Self>, DeploymentError> {
        let path = directory.join(SIDECAR_CONFIG);
        let exists = files::exists(&path)?;
        let is_requested = options.sidecar || options.sidecar_port.is_some();
        if options.no_sidecar || !(exists || is_requested) {
            return Ok(None);
        }

        let old_config = if exists {
            files::read_text(&path)?
        } else {
            SecretString::default()
        };
        let old_address = address_in(&old_config);
        let is_damaged = old_address.is_none() && !old_config.expose().is_empty();
        if is_damaged && options.sidecar_port.is_none() {
            return Err(DeploymentError::Refused(format!(
                "'{}' has no valid 'address'; correct the file, or use '--sidecar-port'",
                path.display()
            )));
        }

        let mut address = old_address.unwrap_or(DEFAULT_ADDRESS);
        address.set_port(options.sidecar_port.unwrap_or(address.port()));

        // Keep the mounts of the existing configuration, in addition to the default one.
        let mut mounts = BTreeSet::from([DEFAULT_MOUNT.to_owned()]);
        let (generated, _appended) = split(&old_config);
        let settings = edit::values(generated).unwrap_or_default();
        let old_mounts = settings
            .into_iter()
            .filter_map(|(name, value)| (name == "transit.mount").then_some(value));
        mounts.extend(old_mounts);

        Ok(Some(Self {
            address,
            old_config,
            mounts,
        }))
    }

    /// Adds the mounts of the nodes, because a Vault client may use any of them.
    pub async fn add_mounts_of(&mut self, client: &Client, notify: fn(Notice)) {
        match client.transit_mounts().await {
            Ok(mounts) => self.mounts.extend(mounts),
            // The nodes don't serve the transit API here, which the sidecar doesn't need.
            Err(error) if error.status() == Some(404) => {}
            Err(error) => {
                let warning = format!("the sidecar may lack a mount of the nodes: {error}");
                notify(Notice::Warning(warning));
            }
        }
    }

    /// Returns the URL at which the application reaches the sidecar.
    pub(super) fn url(&self) -> String {
        format!("https://127.0.0.1:{}", self.address.port())
    }

    /// Returns whether a running sidecar can apply the new configuration without a restart, which
    /// is the case if its address stays the same.
    pub(super) fn can_reload(&self) -> bool {
        address_in(&self.old_config) == Some(self.address)
    }

    /// Returns the servers of the existing configuration, or `None` if it has no list of them.
    pub(super) fn old_servers(&self) -> Option<Vec<String>> {
        servers_in(&self.old_config)
    }

    /// Returns whether the existing configuration trusts other certificates than `ca_file`.
    pub(super) fn has_other_ca_file(&self, ca_file: Option<&str>) -> bool {
        setting(&self.old_config, &["keystore", "kes", "tls"], "ca")
            .is_some_and(|old| old != ca_file.unwrap_or_default())
    }

    /// Returns the sidecar's configuration. `direct` has the settings with which the application
    /// would connect without a sidecar.
    pub(super) fn config(&self, identity: &Identity, direct: &EnvironmentFile<'_>) -> SecretString {
        let (_, appended) = split(&self.old_config);
        // Generate a section `transit` only for a Vault client, and only if the user has not
        // appended one.
        let has_transit = appended.lines().any(|line| line.starts_with("transit:"));
        let is_vault_client = direct.sets.contains(&VariableSet::Vault);
        let transit = if has_transit || !is_vault_client {
            String::new()
        } else if self.mounts.len() == 1 {
            // The only mount is the default one, which needs no setting.
            "transit:\n  enabled: true\n".to_owned()
        } else {
            format!(
                "transit:\n  enabled: true\n  mount: {}\n",
                json!(self.mounts)
            )
        };
        // YAML needs quotes for the brackets of an IPv6 address. Write an IPv4 address without
        // quotes, because older releases read only that form.
        let address = match self.address {
            SocketAddr::V4(address) => address.to_string(),
            SocketAddr::V6(address) => format!("'{address}'"),
        };

        let generated = format!(
            include_str!("sidecar.template"),
            address = address,
            transit = transit,
            identity = identity,
            servers = json!(direct.servers),
            ca = json!(direct.ca_file.unwrap_or_default()),
        );
        SecretString::new([&generated, LAST_LINE, appended].concat())
    }

    /// Returns the settings that the user has written into the existing configuration, and that
    /// `config` lacks.
    pub(super) fn lost_settings(&self, config: &SecretString) -> Vec<String> {
        const IDENTITIES: &str = "policy.application.identities";

        let old = edit::values(self.old_config.expose()).unwrap_or_default();
        let new = edit::values(config.expose()).unwrap_or_default();
        let identity_count = old.iter().filter(|(name, _)| name == IDENTITIES).count();
        // An earlier grant could have written these values, so replacing them loses no edit.
        let is_generated = |(name, value): &(String, String)| match name.as_str() {
            "address" => value
                .rsplit_once(':')
                .and_then(|(host, _)| supported_ip(host))
                .is_some(),
            // A grant writes exactly one identity, so the user must have added any further one.
            IDENTITIES => identity_count == 1,
            "keystore.kes.endpoint" | "keystore.kes.tls.ca" | "transit.enabled" => true,
            "transit.mount" => value == DEFAULT_MOUNT,
            _ => false,
        };

        let lost = old
            .iter()
            .filter(|old| !new.contains(old) && !is_generated(old))
            .map(|(name, _)| name.clone())
            .collect::<BTreeSet<_>>();
        lost.into_iter().collect()
    }

    /// Returns whether `config` equals the existing configuration.
    pub(super) fn has_config(&self, config: &SecretString) -> bool {
        self.old_config.expose() == config.expose()
    }
}

/// Returns the generated part of `config`, and what the user has appended. The second part starts
/// with the newline that ends [`LAST_LINE`], so it is a single newline if nothing was appended. If
/// no boundary is found, the whole text counts as generated.
fn split(config: &SecretString) -> (&str, &str) {
    let text = config.expose();
    text.split_once(LAST_LINE)
        .or_else(|| split_without_comments(text))
        .unwrap_or((text, "\n"))
}

/// Like [`split`], but for a configuration whose comments, including [`LAST_LINE`], were removed.
/// Splits after the last generated setting. Returns `None` if the settings were reordered.
fn split_without_comments(text: &str) -> Option<(&str, &str)> {
    let last_setting = text.find("identities: [")?;
    let end_of_line = last_setting + text[last_setting..].find('\n')?;
    let (generated, appended) = text.split_at(end_of_line);

    let sections = edit::keys(generated, &[]).ok()?;
    let has_sections = ["version", "address", "admin", "tls", "keystore"]
        .iter()
        .all(|name| sections.iter().any(|section| section == name));
    let identities = edit::list(generated, &["policy", "application", "identities"]);
    (has_sections && identities.is_some()).then_some((generated, appended))
}

/// Returns a setting in the generated part of `config`, or `None` if it can't be read.
fn setting(config: &SecretString, section: &[&str], name: &str) -> Option<String> {
    let (generated, _appended) = split(config);
    edit::settings(generated, section)
        .ok()?
        .into_iter()
        .find_map(|(key, value)| (key == name).then_some(value))
}

/// Returns the address in `config`, or `None` if it is missing or has no valid port. The
/// application connects to 127.0.0.1, so a host at which it would not reach the sidecar is replaced
/// with 127.0.0.1.
fn address_in(config: &SecretString) -> Option<SocketAddr> {
    let address = setting(config, &[], "address")?;
    let (host, port) = address.rsplit_once(':')?;
    let ip = supported_ip(host).unwrap_or(DEFAULT_ADDRESS.ip());
    Some(SocketAddr::new(ip, port.parse().ok()?))
}

/// Returns the IP address of `host`, or `None` if 127.0.0.1 would not reach a sidecar there.
fn supported_ip(host: &str) -> Option<IpAddr> {
    match host {
        "" | "0.0.0.0" => Some(Ipv4Addr::UNSPECIFIED.into()),
        "[::]" => Some(std::net::Ipv6Addr::UNSPECIFIED.into()),
        "127.0.0.1" | "localhost" => Some(DEFAULT_ADDRESS.ip()),
        _ => None,
    }
}

fn servers_in(config: &SecretString) -> Option<Vec<String>> {
    let (generated, _appended) = split(config);
    edit::list(generated, &["keystore", "kes", "endpoint"])
}

/// Returns the servers of the sidecar in `directory`, or `None` if they can't be read.
pub fn configured_servers(directory: &Path) -> Option<Vec<String>> {
    servers_in(&files::read_text(&directory.join(SIDECAR_CONFIG)).ok()?)
}

/// Returns the host and port at which the application reaches the sidecar of `directory`.
pub fn endpoint(directory: &Path) -> Result<String, DeploymentError> {
    let path = directory.join(SIDECAR_CONFIG);
    let address = address_in(&files::read_text(&path)?).ok_or_else(|| {
        DeploymentError::Refused(format!("'{}' has no valid 'address'", path.display()))
    })?;
    Ok(format!("127.0.0.1:{}", address.port()))
}

/// Adds the rule for a sidecar's health check to `rules`, unless they allow that check. Returns the
/// message of a usage error if they deny it.
pub(super) fn allow_health_check(rules: &mut WritePolicyRequest) -> Result<(), &'static str> {
    let is_allowed = |rules: &WritePolicyRequest| {
        Policy::new(rules.allow.0.clone(), rules.deny.0.clone()).allows(SIDECAR_RULE)
    };
    if !is_allowed(rules) {
        rules.allow.0.insert(SIDECAR_RULE.to_owned());
    }
    // A 'deny' rule can override the added rule.
    if is_allowed(rules) {
        Ok(())
    } else {
        Err("a sidecar needs /v1/status, which the policy denies")
    }
}

/// Creates the sidecar's private key and certificate, and returns true. If both exist, only warns
/// if the certificate expires soon, and returns false.
pub(super) fn create_certificate(
    directory: &Path,
    notify: fn(Notice),
) -> Result<bool, DeploymentError> {
    let key_path = directory.join(KEY_FILE);
    let certificate_path = directory.join(CERTIFICATE_FILE);
    if files::exists(&key_path)? && files::exists(&certificate_path)? {
        if let Some(warning) = expiry_warning(&certificate_path) {
            notify(Notice::Warning(warning));
        }
        return Ok(false);
    }

    let key = CertificateKey::generate()?;
    let certificate = self_signed_without_expiry(&key, Ipv4Addr::LOCALHOST.into());
    let certificate = pem::encode_certificate(&certificate?);
    let key = pem::encode_private_key(key.pkcs8().expose());

    let contents = [
        (&*certificate_path, certificate.as_bytes()),
        (&*key_path, key.expose().as_bytes()),
    ];
    // Replace both files, because one of them may be left without the other.
    files::write_all_private(&contents, true)?;
    Ok(true)
}

/// Returns a warning if the certificate at `path` expires soon. A grant never replaces it, because
/// a running application trusts only that certificate.
fn expiry_warning(path: &Path) -> Option<String> {
    let expiry = Expiry::of_chain(&certificates_at(path))?;
    expiry.is_announced(Timestamp::now().seconds).then(|| {
        let end = Timestamp::from_seconds(expiry.at);
        format!("{CERTIFICATE_FILE} is valid only until {end}; {RENEW_CERTIFICATE}")
    })
}

/// Removes the sidecar's files from `directory`. Returns whether there were any.
pub(super) fn remove(directory: &Path) -> Result<bool, DeploymentError> {
    let mut had_files = false;
    for name in [SIDECAR_CONFIG, KEY_FILE, CERTIFICATE_FILE] {
        let path = directory.join(name);
        if files::exists(&path)? {
            std::fs::remove_file(&path).map_err(files::failed("remove", &path))?;
            had_files = true;
        }
    }
    Ok(had_files)
}
