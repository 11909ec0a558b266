//! The files of a sidecar: an edge server on an application's host, with the application's
//! identity.

use std::net::Ipv4Addr;
use std::path::Path;

use keswick_base::identity::Identity;
use keswick_base::secret::SecretString;
use keswick_crypto::api_key::ApiKey;
use keswick_crypto::tls::certificate::CertificateRequest;
use serde_json::json;

use super::args::GrantArgs;
use crate::failure::Failure;
use crate::files;
use crate::identity::{IdentityError, key_pair};
use crate::server::args::SIDECAR_CONFIG;

pub(super) const CERTIFICATE_FILE: &str = "sidecar.crt";
const KEY_FILE: &str = "sidecar.key";

const DEFAULT_PORT: u16 = 7370;

/// Line after which the user may add sections to the configuration.
const LAST_LINE: &str = "# Append your own sections, such as 'telemetry', below this line.";

/// The sidecar that an application has after `kes access grant`.
pub(super) struct Sidecar {
    port: u16,
    /// Text of the existing configuration. Empty for a new sidecar.
    old_config: SecretString,
}

impl Sidecar {
    /// Returns the sidecar that `args` ask for or that `directory` has, or `None` for no sidecar.
    pub(super) fn wanted(directory: &Path, args: &GrantArgs) -> Result<Option<Self>, Failure> {
        let path = directory.join(SIDECAR_CONFIG);
        let old_config = match files::exists(&path)? {
            _ if args.no_sidecar => return Ok(None),
            true => files::read_text(&path)?,
            false if args.sidecar || args.sidecar_port.is_some() => SecretString::default(),
            false => return Ok(None),
        };

        let old_port =
            value_after(&old_config, "address: 127.0.0.1:").and_then(|port| port.parse().ok());
        let port = args.sidecar_port.or(old_port).unwrap_or(DEFAULT_PORT);
        Ok(Some(Self { port, old_config }))
    }

    pub(super) fn url(&self) -> String {
        format!("https://127.0.0.1:{}", self.port)
    }

    /// Returns the servers of the existing configuration, or `None` if it has no generated list.
    pub(super) fn old_servers(&self) -> Option<Vec<String>> {
        serde_json::from_str(value_after(&self.old_config, "    endpoint: ")?).ok()
    }

    /// Returns whether the existing configuration trusts other certificates than `ca_file`.
    pub(super) fn has_other_ca_file(&self, ca_file: Option<&str>) -> bool {
        let new = json!(ca_file.unwrap_or_default()).to_string();
        value_after(&self.old_config, "      ca: ").is_some_and(|old| old != new)
    }

    /// Returns the configuration, or `None` if the existing one is current.
    pub(super) fn new_config(
        &self,
        identity: &Identity,
        servers: &[String],
        ca_file: Option<&str>,
    ) -> Option<SecretString> {
        let generated = format!(
            include_str!("sidecar.template"),
            port = self.port,
            identity = identity,
            servers = json!(servers),
            ca = json!(ca_file.unwrap_or_default()),
        );

        let old = self.old_config.expose();
        let appended = old.split_once(LAST_LINE).map_or("\n", |(_, rest)| rest);
        let new = SecretString::new([&generated, LAST_LINE, appended].concat());
        (new.expose() != old).then_some(new)
    }
}

/// Returns the rest of the first line that begins with `start`, or `None` if there is no such line.
fn value_after<'a>(config: &'a SecretString, start: &str) -> Option<&'a str> {
    config
        .expose()
        .lines()
        .find_map(|line| line.strip_prefix(start))
}

/// Creates the sidecar's private key and certificate, unless both exist. Returns whether it did.
pub(super) fn create_certificate(directory: &Path) -> Result<bool, Failure> {
    let key_path = directory.join(KEY_FILE);
    let certificate_path = directory.join(CERTIFICATE_FILE);
    if files::exists(&key_path)? && files::exists(&certificate_path)? {
        return Ok(false);
    }

    let request = CertificateRequest {
        common_name: None,
        dns: &[],
        ips: &[Ipv4Addr::LOCALHOST.into()],
        not_after: key_pair::LONG_LIFETIME,
        server_auth: true,
    };
    let key = ApiKey::generate().map_err(IdentityError::from)?;
    let (key, certificate) = key_pair::encode(&key, &request)?;

    let contents = [
        (&*certificate_path, certificate.as_bytes()),
        (&*key_path, key.expose().as_bytes()),
    ];
    files::write_all_private(&contents, true)?;
    Ok(true)
}

/// Removes the sidecar's files from `directory`. Returns whether there were any.
pub(super) fn remove(directory: &Path) -> Result<bool, Failure> {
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
