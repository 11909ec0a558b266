//! The routes that a node serves (configuration sections `api`, `transit` and `aws_kms`).

use keswick_api::{AwsSettings, PortApis, RouteOverride, RouteSettingsTable, TransitSettings};
use keswick_config::Config;

use super::error::NodeError;
use super::listen::listen_address;

/// Builds the route table with the overrides from `config`.
pub(crate) fn table(config: &Config) -> RouteSettingsTable {
    let overrides = config.api.iter().map(|api| RouteOverride {
        path: api.path.clone(),
        skip_auth: api.skip_auth,
        timeout: api.timeout,
    });

    let transit = config.transit.as_ref().map(|transit| TransitSettings {
        mounts: transit.mounts.clone(),
        kv_mounts: transit.kv_mounts.clone(),
        requires_certificate: transit.requires_certificate,
    });

    let aws = AwsSettings {
        is_enabled: config.aws_kms.is_enabled,
        clients_key: config.aws_kms.clients_key.clone(),
        requires_certificate: config.aws_kms.requires_certificate,
        hosts: config.aws_kms.hosts.clone(),
        region: config.aws_kms.region.clone(),
        account: config.aws_kms.account.clone(),
    };

    RouteSettingsTable::new(&overrides.collect::<Vec<_>>(), transit, aws)
}

/// Validates and returns the [`other_addresses`], each with the APIs that listen on it.
///
/// # Errors
///
/// [`NodeError::Address`] if an address is invalid, or equals that of the KES API or the cluster.
pub(crate) fn checked_addresses(config: &Config) -> Result<Vec<(String, PortApis)>, NodeError> {
    let others = other_addresses(config);
    // Port 0 lets the system choose a free port, so such addresses never collide.
    if let Some(cluster) = &config.cluster
        && others.contains(&cluster.address)
        && !cluster.address.ends_with(":0")
    {
        return Err(NodeError::Address(format!(
            "'{}' is 'cluster.address'; give 'transit.address' or 'aws_kms.address' another port",
            cluster.address
        )));
    }

    for other in &others {
        listen_address(other)?;
        if config.address.as_ref() == Some(other) {
            return Err(NodeError::Address(format!(
                "'{other}' is the address of the KES API; remove 'transit.address' or \
                 'aws_kms.address' to use that"
            )));
        }
    }

    let transit = config.transit.as_ref();
    let transit_address = transit.and_then(|transit| transit.address.as_ref());
    let with_apis = others.into_iter().map(|address| {
        let apis = PortApis {
            kes: false,
            transit: transit_address == Some(&address),
            aws: config.aws_kms.address.as_ref() == Some(&address),
        };
        (address, apis)
    });
    Ok(with_apis.collect())
}

/// Returns the separate listen addresses of the Vault transit and AWS KMS APIs, without duplicates.
pub(crate) fn other_addresses(config: &Config) -> Vec<String> {
    let mut addresses = Vec::new();
    if let Some(transit) = &config.transit {
        addresses.extend(transit.address.clone());
    }
    if config.aws_kms.is_enabled {
        addresses.extend(config.aws_kms.address.clone());
    }

    addresses.sort();
    addresses.dedup();
    addresses
}

/// Returns whether the main KES API port serves any route to clients without a certificate.
pub(crate) fn main_port_allows_anonymous(config: &Config) -> bool {
    // An API without an address of its own shares the main port.
    let serves_transit = config
        .transit
        .as_ref()
        .is_some_and(|transit| transit.address.is_none());
    let serves_aws_kms = config.aws_kms.is_enabled && config.aws_kms.address.is_none();
    table(config).any_skips_auth() || serves_transit || serves_aws_kms
}

/// Returns a warning for each mount and each kind of token that works with the `previous` routes,
/// but not with the `next` ones.
pub(crate) fn lost_access_warnings(
    previous: &RouteSettingsTable,
    next: &RouteSettingsTable,
) -> Vec<String> {
    let mut warnings = next.logins.ended_tokens(&previous.logins);
    if let (Some(previous), Some(next)) = (previous.transit(), next.transit()) {
        let removed = previous
            .mounts
            .iter()
            .filter(|mount| !next.mounts.contains(mount));
        warnings.extend(removed.map(|mount| {
            format!("'transit.mount' no longer has '{mount}', whose clients get 404 now")
        }));
    }

    let removed = previous
        .kv_mounts()
        .iter()
        .filter(|mount| !next.kv_mounts().contains(mount));
    warnings.extend(removed.map(|mount| {
        format!("the KV mount '{mount}' is no longer served; its secrets stay stored")
    }));
    warnings
}

/// Returns a warning for each path in the `api` section that matches no route. The usual cause is a
/// missing or extra trailing slash.
pub(crate) fn unmatched_path_warnings(config: &Config) -> Vec<String> {
    config
        .api
        .iter()
        .map(|api| api.path.as_str())
        .filter(|path| !RouteSettingsTable::has(path))
        .map(|path| {
            let suggestion = match path.strip_suffix('/') {
                Some(shorter) => shorter.to_owned(),
                None => format!("{path}/"),
            };
            let hint = if RouteSettingsTable::has(&suggestion) {
                format!("; did you mean '{suggestion}'?")
            } else {
                String::new()
            };
            format!("'api.{path}' matches no path of the API and has no effect{hint}")
        })
        .collect()
}
