//! Validates the settings of the file and builds the `Config`. The order of the checks matters,
//! because users only see the first failure.

use std::collections::HashSet;
use std::time::Duration;

use http::HeaderName;
use keswick_base::identity::Identity;
use keswick_base::name::is_valid_name;
use keswick_telemetry::levels::Module;

use crate::audit::RawAuditConfig;
use crate::cluster::RawClusterConfig;
use crate::error::ConfigError;
use crate::file::{File, RawMigrateConfig, RawPolicyConfig, RawRouteConfig, RawTlsConfig};
use crate::identities::IdentityReader;
use crate::level::LogLevel;
use crate::{
    Config, KeystoreConfig, LogConfig, LogFormat, MigrateConfig, PolicyConfig, RouteConfig,
    TlsConfig,
};

/// Validates `file` and converts it to a `Config`.
pub(crate) fn resolve(file: File) -> Result<Config, ConfigError> {
    if file.admin.is_empty() {
        return Err(ConfigError::NoAdmin);
    }

    let mut identities = IdentityReader::new(&file);
    let admin = identities.admin(&file.admin);
    let tls = resolve_tls(file.tls, &admin, &mut identities)?;
    let proxy_warning = header_warning(&tls);
    let proxies = &tls.proxy_identities;
    let policies = resolve_policies(file.policies, &admin, proxies, &mut identities)?;

    let cache = file.cache.resolve()?;
    let log = LogConfig {
        error: resolve_level("log.error", &file.log_error)?,
        audit: resolve_level("log.audit", &file.log_audit)?,
        modules: resolve_modules(file.log_levels)?,
        format: resolve_format(&file.log_format)?,
    };

    let api = resolve_apis(file.apis)?;
    let transit = file.transit.resolve()?;
    let aws_kms = file.aws_kms.resolve()?;

    let mut keys = file.keys;
    check_keys(&keys)?;
    if aws_kms.is_enabled && !keys.contains(&aws_kms.clients_key) {
        keys.push(aws_kms.clients_key.clone());
    }

    let allow_missing_keys = file.keystore.allow_missing_keys;
    let keystore = file.keystore.resolve()?;
    let cluster = file.cluster.map(RawClusterConfig::resolve).transpose()?;
    let keystore = match (keystore, &cluster) {
        (None, Some(cluster)) if cluster.migrate => {
            return Err(ConfigError::Cluster {
                key: "cluster.migrate".to_owned(),
                problem: "needs the section `keystore`, to migrate to or from".to_owned(),
            });
        }
        // Reject a cluster whose keystore is another KES server. That server already keeps key
        // names unique, so the cluster would have nothing to store.
        (Some(KeystoreConfig::Kes(_)), Some(_)) => {
            return Err(ConfigError::Keystore {
                store: "kes",
                problem:
                    "a cluster cannot use a central KES server as its keystore; remove 'cluster'"
                        .to_owned(),
            });
        }
        (Some(_), Some(cluster)) if cluster.rotate_every_hours > 0 && !cluster.migrate => {
            return Err(ConfigError::Cluster {
                key: "cluster.rotate_keys".to_owned(),
                problem: "has no effect on the keys of an external keystore, which have one \
                          version; remove it, or `keystore`"
                    .to_owned(),
            });
        }
        (Some(keystore), _) => keystore,
        (None, Some(_)) => KeystoreConfig::Cluster,
        (None, None) => return Err(ConfigError::NoKeystore),
    };

    let migrate = match file.migrate {
        Some(migrate) => Some(resolve_migrate(migrate, &keystore, cluster.is_some())?),
        None => None,
    };

    let telemetry = file.telemetry.resolve()?;
    let audit = file.audit.map(RawAuditConfig::resolve).transpose()?;

    Ok(Config {
        listing: file.listing,
        certificate_files: file.certificate_files,
        address: (!file.address.is_empty()).then_some(file.address),
        admin,
        tls,
        policies,
        cache,
        api,
        transit,
        aws_kms,
        log,
        keys,
        keystore,
        keystore_fingerprint: file.keystore_fingerprint,
        allow_missing_keys,
        migrate,
        cluster,
        telemetry,
        audit,
        warnings: [
            file.warnings,
            identities.warnings,
            proxy_warning.into_iter().collect(),
        ]
        .concat(),
    })
}

fn resolve_migrate(
    raw: RawMigrateConfig,
    to: &KeystoreConfig,
    is_in_cluster: bool,
) -> Result<MigrateConfig, ConfigError> {
    let reject = |problem: &str| Err(ConfigError::Migrate(problem.to_owned()));
    if is_in_cluster {
        return reject(
            "cannot be combined with `cluster`; use `cluster.migrate` and 'kes cluster migrate'",
        );
    }

    let Some(from) = raw.from.resolve()? else {
        return reject("no keystore specified in `migrate.from`");
    };
    if matches!(from, KeystoreConfig::Kes(_)) || matches!(to, KeystoreConfig::Kes(_)) {
        return reject(
            "a central KES server does not export or import keys; run the migration on that server",
        );
    }

    Ok(MigrateConfig {
        from,
        from_fingerprint: raw.from_fingerprint,
    })
}

fn resolve_tls(
    raw: RawTlsConfig,
    admin: &Identity,
    identities: &mut IdentityReader,
) -> Result<TlsConfig, ConfigError> {
    if raw.key.is_empty() {
        return Err(ConfigError::NoPrivateKey);
    }
    if raw.cert.is_empty() {
        return Err(ConfigError::NoCertificate);
    }
    if let Some(text) = raw.invalid_auth {
        return Err(ConfigError::TlsAuth(text));
    }

    let proxies = identities.list("tls.proxy.identities", &raw.proxy_identities);
    if proxies.contains(admin) {
        return Err(ConfigError::ProxyIsAdmin(admin.clone()));
    }

    Ok(TlsConfig {
        key: raw.key.into(),
        cert: raw.cert.into(),
        password: (!raw.password.expose().is_empty()).then_some(raw.password),
        verify_clients: raw.verifies_clients,
        ca: (!raw.ca.is_empty()).then(|| raw.ca.into()),
        proxy_identities: proxies,
        proxy_cert_header: (!raw.proxy_cert_header.is_empty()).then_some(raw.proxy_cert_header),
        ignores_forwarded_for: raw.ignores_forwarded_for,
    })
}

/// Returns a warning if proxies are configured but the client certificate header is missing or
/// invalid. As in MinIO KES, the header has no default.
fn header_warning(tls: &TlsConfig) -> Option<String> {
    let problem = match &tls.proxy_cert_header {
        None => "is not set",
        Some(name) if HeaderName::from_bytes(name.as_bytes()).is_err() => {
            "is not a valid header name"
        }
        Some(_) => return None,
    };

    let has_proxies = tls.proxy_identities.iter().any(Identity::is_key_hash);
    has_proxies.then(|| {
        format!(
            "'tls.proxy.header.cert' {problem}, so all requests from 'tls.proxy.identities' are \
             rejected; set it to the header in which the proxy sends the client certificate, for \
             example X-Tls-Client-Cert"
        )
    })
}

fn resolve_policies(
    raw_policies: Vec<RawPolicyConfig>,
    admin: &Identity,
    proxies: &[Identity],
    identities: &mut IdentityReader,
) -> Result<Vec<PolicyConfig>, ConfigError> {
    let proxies: HashSet<&Identity> = proxies.iter().collect();
    let mut policies = Vec::new();
    for raw in raw_policies {
        let key = format!("policy.{}.identities", raw.name);
        let assigned = identities.list(&key, &raw.identities);
        for identity in &assigned {
            if identity == admin {
                return Err(ConfigError::AssignedIsAdmin {
                    policy: raw.name,
                    identity: identity.clone(),
                });
            }
            if proxies.contains(identity) {
                return Err(ConfigError::AssignedIsProxy {
                    policy: raw.name,
                    identity: identity.clone(),
                });
            }
        }

        policies.push(PolicyConfig {
            name: raw.name,
            allow: raw.allow,
            deny: raw.deny,
            identities: assigned,
        });
    }

    Ok(policies)
}

fn resolve_level(key: &str, text: &str) -> Result<LogLevel, ConfigError> {
    LogLevel::parse(text).map_err(|source| ConfigError::LogLevel {
        key: key.to_owned(),
        source,
    })
}

fn resolve_modules(levels: Vec<(String, String)>) -> Result<Vec<(Module, LogLevel)>, ConfigError> {
    levels
        .into_iter()
        .map(|(name, level)| {
            let key = format!("log.levels.{name}");
            let module = Module::parse(&name).ok_or(ConfigError::LogModule(name))?;
            Ok((module, resolve_level(&key, &level)?))
        })
        .collect()
}

fn resolve_format(text: &str) -> Result<LogFormat, ConfigError> {
    match text.trim().to_lowercase().as_str() {
        "" | "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err(ConfigError::LogFormat(text.to_owned())),
    }
}

fn resolve_apis(raw_routes: Vec<RawRouteConfig>) -> Result<Vec<RouteConfig>, ConfigError> {
    let mut apis = Vec::new();
    for raw in raw_routes {
        let Some(timeout) = raw.timeout.to_std() else {
            return Err(ConfigError::NegativeTimeout {
                nanos: raw.timeout.as_nanos(),
                path: raw.path,
            });
        };

        apis.push(RouteConfig {
            path: raw.path,
            skip_auth: raw.skip_auth,
            timeout: (timeout > Duration::ZERO).then_some(timeout),
        });
    }
    Ok(apis)
}

fn check_keys(names: &[String]) -> Result<(), ConfigError> {
    let mut seen = HashSet::new();
    for name in names {
        if !seen.insert(name) {
            return Err(ConfigError::DuplicateKey(name.clone()));
        }
    }

    // With some keystores, MinIO KES creates keys with invalid names, which no API call can access.
    for name in names {
        if !is_valid_name(name) {
            return Err(ConfigError::KeyName(name.clone()));
        }
    }

    Ok(())
}
