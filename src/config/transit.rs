//! The `transit` section, which enables the Vault transit API alongside the KES API.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use keswick_base::secret_path::is_valid_folder;
use keswick_login::MountSettings;

use crate::client_certificates::read_requirement;
use crate::error::ConfigError;
use crate::login;
use crate::reader::Reader;
use crate::section::Section;

const MOUNT_DEFAULT: &str = "transit";

/// Path segments below `/v1/` that the KES API or other parts of the Vault API already use.
const RESERVED_SEGMENTS: [&str; 12] = [
    "api", "auth", "cluster", "identity", "key", "live", "log", "metrics", "policy", "ready",
    "status", "sys",
];

/// Settings of an enabled transit API.
pub struct TransitConfig {
    /// Mount paths below `/v1/`, without leading or trailing slashes. All have the same keys, and
    /// none is below another.
    pub mounts: Vec<String>,
    /// Mount paths of the KV API, in the same form. Each has its own secrets.
    pub kv_mounts: Vec<String>,
    /// Separate listen address, or `None` to share the address of the KES API.
    pub address: Option<String>,
    /// Whether clients need a certificate even if they have a token.
    pub requires_certificate: bool,
    /// The login mounts, by name.
    pub login: BTreeMap<String, MountSettings>,
    /// Files with the secrets that sign login tokens. Not empty if there is a login mount.
    pub token_secrets: Vec<PathBuf>,
}

/// The `transit` section as written in the file.
#[derive(Default)]
pub(crate) struct RawTransitConfig {
    enabled: bool,
    address: String,
    mounts: Vec<String>,
    kv_mounts: Vec<String>,
    require_certificate: bool,
    login: BTreeMap<String, MountSettings>,
    token_secrets: Vec<String>,
}

impl RawTransitConfig {
    /// Reads the `transit` section of `root`. `verifies_clients` is whether `tls.auth` is on.
    pub(crate) fn read(
        reader: &mut Reader<'_>,
        root: &mut Section,
        verifies_clients: bool,
    ) -> Self {
        let mut raw = Self::default();
        if let Some(mut transit) = reader.subsection(root, "transit") {
            raw.enabled = reader.boolean(&mut transit, "enabled");
            raw.address = reader.string(&mut transit, "address");
            raw.mounts = reader.comma_separated(&mut transit, "mount");
            raw.kv_mounts = reader.comma_separated(&mut transit, "kv_mount");
            raw.require_certificate =
                read_requirement(reader, &mut transit, raw.enabled && verifies_clients);
            raw.token_secrets = reader.strings(&mut transit, "token_secrets");

            raw.login = login::read(reader, &mut transit);
            if let Some(login) = transit.peek("login")
                && !raw.login.is_empty()
            {
                if !raw.enabled {
                    reader.warn(
                        login.at,
                        "'transit.login' has no effect without 'transit.enabled'".to_owned(),
                    );
                } else if raw.token_secrets.is_empty() {
                    let text =
                        "'transit.login' needs 'transit.token_secrets'; see connect/login.md";
                    reader.record_error(login.at, text.to_owned());
                }
            }

            reader.close(&transit);
        }
        raw
    }

    /// Validates the section. Returns `None` if the transit API is disabled.
    pub(crate) fn resolve(self) -> Result<Option<TransitConfig>, ConfigError> {
        let mut mounts = self
            .mounts
            .iter()
            .map(|text| resolve_mount(text))
            .collect::<Result<BTreeSet<_>, _>>()?;
        if mounts.is_empty() {
            mounts.insert(MOUNT_DEFAULT);
        }

        let is_nested = |mount: &&&str| mounts.iter().any(|other| is_below(mount, other));
        if let Some(nested) = mounts.iter().find(is_nested) {
            return Err(ConfigError::NestedTransitMount((*nested).to_owned()));
        }

        let kv_mounts = resolve_kv_mounts(&self.kv_mounts, &mounts)?;
        Ok(self.enabled.then(|| TransitConfig {
            kv_mounts,
            mounts: mounts.into_iter().map(str::to_owned).collect(),
            address: (!self.address.is_empty()).then_some(self.address),
            requires_certificate: self.require_certificate,
            login: self.login,
            token_secrets: self.token_secrets.into_iter().map(PathBuf::from).collect(),
        }))
    }
}

/// Validates the KV mounts. None may overlap with another one, or with one of the `transit` mounts.
fn resolve_kv_mounts(
    texts: &[String],
    transit: &BTreeSet<&str>,
) -> Result<Vec<String>, ConfigError> {
    let mounts = texts
        .iter()
        .filter(|text| !text.is_empty())
        .map(|text| text.trim_matches('/'))
        .collect::<BTreeSet<_>>();

    for &mount in &mounts {
        let overlaps = |other: &&str| is_below(mount, other) || is_below(other, mount);
        let is_taken = transit.contains(mount) || mounts.union(transit).any(overlaps);
        if is_taken || resolve_mount(mount).is_err() || !is_valid_folder(mount) {
            return Err(ConfigError::KvMount(mount.to_owned()));
        }
    }

    Ok(mounts.into_iter().map(str::to_owned).collect())
}

fn is_below(mount: &str, other: &str) -> bool {
    let rest = mount.strip_prefix(other);
    rest.is_some_and(|rest| rest.starts_with('/'))
}

/// Validates a mount, and returns it without leading or trailing slashes.
fn resolve_mount(text: &str) -> Result<&str, ConfigError> {
    let mount = match text.trim_matches('/') {
        "" => MOUNT_DEFAULT,
        mount => mount,
    };

    let is_taken = mount
        .split('/')
        .next()
        .is_some_and(|first| RESERVED_SEGMENTS.contains(&first));
    let is_path = mount.split('/').all(|segment| {
        !matches!(segment, "" | "." | "..")
            && segment
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.'))
    });

    if is_path && !is_taken {
        Ok(mount)
    } else {
        Err(ConfigError::TransitMount(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kv_mount_overlaps_with_no_other_path() {
        let resolve = |list: &str| {
            let texts = list.split(',').map(str::to_owned).collect::<Vec<_>>();
            let mounts = resolve_kv_mounts(&texts, &["a/transit"].into());
            mounts.ok().map(|mounts| mounts.join(","))
        };

        assert_eq!(resolve("/kv/,kv,a/kv,kv2").as_deref(), Some("a/kv,kv,kv2"));
        assert_eq!(resolve("").as_deref(), Some(""));
        for list in [
            "/",
            "sys",
            "key/x",
            "a",
            "a/transit",
            "a/transit/x",
            "kv,kv/x",
            "k v",
        ] {
            assert_eq!(resolve(list), None, "{list}");
        }
    }

    fn mount(mount: &str) -> Result<String, String> {
        let raw = RawTransitConfig {
            enabled: true,
            mounts: vec![mount.to_owned()],
            ..RawTransitConfig::default()
        };
        let resolved = raw.resolve().map_err(|error| error.to_string())?;
        Ok(resolved.expect("enabled").mounts.concat())
    }

    #[test]
    fn a_mount_must_be_a_valid_unreserved_path() {
        assert_eq!(mount("").as_deref(), Ok("transit"));
        assert_eq!(mount("/kms/transit/").as_deref(), Ok("kms/transit"));
        for bad in ["key", "sys/transit", "a//b", "a b", "../x", "a%2f"] {
            let expected = format!(
                "kesconf: invalid 'transit.mount' '{bad}': must be a path such as 'transit' that \
                 no other API uses"
            );
            assert_eq!(mount(bad), Err(expected));
        }
        assert!(
            RawTransitConfig::default()
                .resolve()
                .is_ok_and(|resolved| resolved.is_none())
        );
    }
}
