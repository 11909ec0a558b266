//! Validates the `cluster` section and applies its defaults.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use keswick_base::limits::KEEP_DELETED_HOURS;
use keswick_base::name::is_valid_name;
use keswick_base::secret::SecretString;
use keswick_base::text::duration::GoDuration;
use keswick_crypto::at_rest::ClusterId;

use crate::cluster::address::{https_origin, is_host_port, is_listen_address};
use crate::cluster::{
    ClusterConfig, KeySource, RawClusterConfig, SharedSecretKind, SharedSecretLocation,
};
use crate::error::ConfigError;
use crate::keystore::{RawWrappingKeyConfig, WrappingKeyConfig};

/// Default cluster port, on all IPv4 and IPv6 addresses of the host.
const ADDRESS_DEFAULT: &str = ":7374";
const HEARTBEAT_DEFAULT: GoDuration = GoDuration::from_nanos(100_000_000);
const ELECTION_DEFAULT: GoDuration = GoDuration::from_nanos(600_000_000);
const STALE_READS_DEFAULT: GoDuration = GoDuration::from_nanos(300_000_000_000);

/// Default delay before the feature level is raised: one day, during which an upgrade can still be
/// rolled back.
const RAISE_LEVEL_AFTER_DEFAULT: GoDuration = GoDuration::from_nanos(86_400_000_000_000);

const KEEP_DELETED_DEFAULT: GoDuration =
    GoDuration::from_nanos(KEEP_DELETED_HOURS as i64 * 3_600_000_000_000);

/// Minimum heartbeat interval. With a shorter one, nodes would do little besides sending
/// heartbeats.
const HEARTBEAT_MIN: Duration = Duration::from_millis(10);

/// Minimum number of heartbeat intervals in the election timeout, so that one lost or late
/// heartbeat doesn't trigger an election.
const HEARTBEATS_PER_ELECTION: u32 = 3;

pub(super) const NOT_SPECIFIED: &str = "not specified";
const NO_HOST_PORT: &str = "is not of the form HOST:PORT";

impl RawClusterConfig {
    /// Validates the section and applies the defaults.
    ///
    /// # Errors
    ///
    /// [`ConfigError::Cluster`] for the first invalid setting, in the order of the documentation.
    pub(crate) fn resolve(self) -> Result<ClusterConfig, ConfigError> {
        check_name(&self.name)?;

        let address = or_default(self.address, ADDRESS_DEFAULT);
        if !is_listen_address(&address) {
            return Err(invalid_value(
                "cluster.address",
                &address,
                "is not of the form IP:PORT",
            ));
        }

        check_members(&self.members)?;
        check_routes(&self.routes)?;
        let advertise = resolve_advertise(self.advertise, &self.name, &self.members)?;
        let api = resolve_api(&self.api)?;

        if self.path.is_empty() {
            return Err(invalid("cluster.path", NOT_SPECIFIED));
        }

        let root_keys = resolve_keys(
            SharedSecretKind::RootKey,
            self.root_key_file,
            self.root_key_value,
        )?;
        let join_secrets = self
            .join_secret
            .map(|(file, value)| resolve_keys(SharedSecretKind::JoinSecret, file, value))
            .transpose()?;
        let unseal = resolve_unseal(self.unseal)?;

        let (heartbeat, election) = resolve_timing(self.heartbeat, self.election)?;
        Ok(ClusterConfig {
            name: self.name,
            address,
            advertise,
            api,
            snapshots: self
                .snapshots
                .map(|raw| raw.resolve(&self.path))
                .transpose()?,
            path: self.path.into(),
            root_keys,
            join_secrets,
            unseal,
            members: self.members,
            routes: self.routes,
            heartbeat,
            election,
            stale_reads: resolve_duration(
                "cluster.stale_reads",
                self.stale_reads.unwrap_or(STALE_READS_DEFAULT),
            )?,
            decrypts_without_quorum: resolve_without_quorum(&self.without_quorum)?,
            enforces_memory_limit: resolve_low_memory(&self.low_memory)?,
            site: resolve_site(self.site, &self.id)?,
            id: resolve_id(&self.id)?,
            migrate: self.migrate,
            raise_level_after: resolve_raise_level_after(&self.raise_level_after)?,
            keep_deleted_hours: resolve_hours(
                "cluster.keep_deleted",
                self.keep_deleted.unwrap_or(KEEP_DELETED_DEFAULT),
            )?,
            rotate_every_hours: resolve_hours(
                "cluster.rotate_keys",
                self.rotate_keys.unwrap_or_default(),
            )?,
        })
    }
}

/// Converts a duration to whole hours, rounding up.
fn resolve_hours(key: &str, time: GoDuration) -> Result<u32, ConfigError> {
    let time = resolve_duration(key, time)?;
    let seconds = time.as_secs() + u64::from(time.subsec_nanos() > 0);
    // The conversion can't overflow: a `GoDuration` is at most 2.6 million hours.
    Ok(u32::try_from(seconds.div_ceil(3600)).unwrap_or(u32::MAX))
}

fn resolve_id(id: &str) -> Result<Option<ClusterId>, ConfigError> {
    if id.is_empty() {
        return Ok(None);
    }

    let is_hex = id.len() == 32 && id.bytes().all(|digit| digit.is_ascii_hexdigit());
    match u128::from_str_radix(id, 16) {
        Ok(number) if is_hex => Ok(Some(ClusterId(number.to_be_bytes()))),
        _ => Err(invalid_value(
            "cluster.id",
            id,
            "is not the 32 hexadecimal digits that 'kes cluster status' shows",
        )),
    }
}

/// Returns whether a node decrypts without a quorum.
fn resolve_without_quorum(mode: &str) -> Result<bool, ConfigError> {
    match mode {
        "" | "off" => Ok(false),
        "decrypt" => Ok(true),
        _ => Err(invalid_value(
            "cluster.without_quorum",
            mode,
            "is neither 'off' nor 'decrypt'",
        )),
    }
}

/// Returns whether the cluster stops growing at a node's memory limit.
fn resolve_low_memory(mode: &str) -> Result<bool, ConfigError> {
    match mode {
        "" | "refuse" => Ok(true),
        "warn" => Ok(false),
        _ => Err(invalid_value(
            "cluster.low_memory",
            mode,
            "is neither 'refuse' nor 'warn'",
        )),
    }
}

fn resolve_site(site: String, id: &str) -> Result<String, ConfigError> {
    const KEY: &str = "cluster.site";
    if site.is_empty() {
        return Ok(site);
    }

    if !is_valid_name(&site) {
        let problem = "is too long or contains invalid characters";
        return Err(invalid_value(KEY, &site, problem));
    }
    // Without the ID, nodes of a site that come back with empty disks would bootstrap a second
    // cluster.
    if id.is_empty() {
        let problem = "needs `cluster.id`; start the cluster without a site, and run 'kes cluster \
                       save-id' first";
        return Err(invalid_value(KEY, &site, problem));
    }

    Ok(site)
}

fn resolve_raise_level_after(after: &str) -> Result<Option<Duration>, ConfigError> {
    const KEY: &str = "cluster.raise_level_after";
    let delay = match after {
        "never" => return Ok(None),
        "" => RAISE_LEVEL_AFTER_DEFAULT,
        text => GoDuration::parse(text)
            .ok_or_else(|| invalid_value(KEY, text, "is neither a duration nor 'never'"))?,
    };
    resolve_duration(KEY, delay).map(Some)
}

fn check_name(name: &str) -> Result<(), ConfigError> {
    match name {
        "" => Err(invalid("cluster.name", NOT_SPECIFIED)),
        _ if !is_valid_name(name) => Err(invalid_value(
            "cluster.name",
            name,
            "is too long or contains invalid characters",
        )),
        _ => Ok(()),
    }
}

/// Checks the names and addresses of the members. Names are already unique, because they are keys
/// of one mapping.
fn check_members(members: &[(String, String)]) -> Result<(), ConfigError> {
    let mut by_address: HashMap<String, &str> = HashMap::new();
    for (name, address) in members {
        if !is_valid_name(name) {
            let problem = format!("'{name}' is empty, too long or contains invalid characters");
            return Err(invalid("cluster.members", &problem));
        }

        let key = format!("cluster.members.{name}");
        if address.is_empty() {
            return Err(invalid(&key, NOT_SPECIFIED));
        }
        if !is_host_port(address) {
            return Err(invalid_value(&key, address, NO_HOST_PORT));
        }

        if let Some(other) = by_address.insert(address.to_ascii_lowercase(), name) {
            let problem = format!("is already used by member '{other}'");
            return Err(invalid_value(&key, address, &problem));
        }
    }

    Ok(())
}

/// Checks the syntax of the address overrides in `routes`. They need not refer to current members,
/// because nodes can join later.
fn check_routes(routes: &[(String, String)]) -> Result<(), ConfigError> {
    let mut seen_addresses: HashSet<String> = HashSet::new();
    for (address, dialed) in routes {
        if !is_host_port(address) {
            return Err(invalid_value("cluster.routes", address, NO_HOST_PORT));
        }

        let key = format!("cluster.routes.{address}");
        if dialed.is_empty() {
            return Err(invalid(&key, NOT_SPECIFIED));
        }
        if !is_host_port(dialed) {
            return Err(invalid_value(&key, dialed, NO_HOST_PORT));
        }

        if !seen_addresses.insert(address.to_ascii_lowercase()) {
            return Err(invalid(&key, "specified twice"));
        }
    }

    Ok(())
}

/// Returns the address to advertise. Defaults to this node's address in `members` if none is
/// configured.
fn resolve_advertise(
    configured: String,
    name: &str,
    members: &[(String, String)],
) -> Result<String, ConfigError> {
    const KEY: &str = "cluster.advertise";
    if configured.is_empty() {
        return match members.iter().find(|(member, _)| member == name) {
            Some((_, address)) => Ok(address.clone()),
            None => {
                let problem = format!("required, because 'cluster.members' does not list '{name}'");
                Err(invalid(KEY, &problem))
            }
        };
    }

    if !is_host_port(&configured) {
        return Err(invalid_value(KEY, &configured, NO_HOST_PORT));
    }

    let other = members
        .iter()
        .find(|(member, address)| member != name && address.eq_ignore_ascii_case(&configured));
    match other {
        None => Ok(configured),
        Some((other, _)) => {
            let problem = format!("is already used by member '{other}'");
            Err(invalid_value(KEY, &configured, &problem))
        }
    }
}

fn resolve_api(text: &str) -> Result<Option<String>, ConfigError> {
    if text.is_empty() {
        return Ok(None);
    }

    match https_origin(text) {
        Some(origin) => Ok(Some(origin.to_owned())),
        None => Err(invalid_value(
            "cluster.api",
            text,
            "is not of the form https://HOST[:PORT]",
        )),
    }
}

fn resolve_keys(
    kind: SharedSecretKind,
    file: String,
    value: SecretString,
) -> Result<KeySource, ConfigError> {
    let section = match kind {
        SharedSecretKind::RootKey => "cluster.root_key",
        SharedSecretKind::JoinSecret => "cluster.join_secret",
    };

    let place = match (file.is_empty(), value.expose().is_empty()) {
        (false, true) => SharedSecretLocation::File(file.into()),
        (true, false) => SharedSecretLocation::Value(value),
        (true, true) => return Err(invalid(section, "neither 'file' nor 'value' specified")),
        (false, false) => return Err(invalid(section, "both 'file' and 'value' specified")),
    };
    Ok(KeySource { kind, place })
}

fn resolve_unseal(
    services: Vec<(String, RawWrappingKeyConfig)>,
) -> Result<Vec<(String, WrappingKeyConfig)>, ConfigError> {
    const KEY: &str = "cluster.root_key.unseal";
    services
        .into_iter()
        .map(|(name, service)| {
            if !is_valid_name(&name) {
                let problem = format!("'{name}' is empty, too long or contains invalid characters");
                return Err(invalid(KEY, &problem));
            }
            let service = service.resolve(&format!("{KEY}.{name}"))?;
            Ok((name, service))
        })
        .collect()
}

fn resolve_timing(
    heartbeat: Option<GoDuration>,
    election: Option<GoDuration>,
) -> Result<(Duration, Duration), ConfigError> {
    const HEARTBEAT: &str = "cluster.timing.heartbeat";
    const ELECTION: &str = "cluster.timing.election";

    let heartbeat = heartbeat.unwrap_or(HEARTBEAT_DEFAULT);
    let election = election.unwrap_or(ELECTION_DEFAULT);
    let heartbeat_interval = resolve_duration(HEARTBEAT, heartbeat)?;
    let election_timeout = resolve_duration(ELECTION, election)?;

    if heartbeat_interval < HEARTBEAT_MIN {
        let problem = format!("is less than {}ms", HEARTBEAT_MIN.as_millis());
        return Err(invalid_value(HEARTBEAT, &heartbeat.to_string(), &problem));
    }
    if heartbeat_interval.saturating_mul(HEARTBEATS_PER_ELECTION) > election_timeout {
        let problem = format!("is less than three times the heartbeat of '{heartbeat}'");
        return Err(invalid_value(ELECTION, &election.to_string(), &problem));
    }

    Ok((heartbeat_interval, election_timeout))
}

pub(super) fn resolve_duration(key: &str, value: GoDuration) -> Result<Duration, ConfigError> {
    value
        .to_std()
        .ok_or_else(|| invalid_value(key, &value.to_string(), "is negative"))
}

fn or_default(text: String, default: &str) -> String {
    if text.is_empty() {
        default.to_owned()
    } else {
        text
    }
}

pub(super) fn invalid(key: &str, problem: &str) -> ConfigError {
    ConfigError::Cluster {
        key: key.to_owned(),
        problem: problem.to_owned(),
    }
}

pub(super) fn invalid_value(key: &str, value: &str, problem: &str) -> ConfigError {
    invalid(key, &format!("'{value}' {problem}"))
}
