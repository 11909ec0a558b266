//! Validates the `keystore` section: it must configure a single keystore with complete and
//! consistent settings.

use std::path::PathBuf;

use keswick_base::text::duration::GoDuration;
use keswick_base::text::user_input;
use keswick_crypto::api_key::ApiKey;
use zeroize::Zeroizing;

use crate::error::ConfigError;
use crate::keystore::file::{
    RawAppRoleConfig, RawAzureConfig, RawEncryptedFsConfig, RawKesConfig, RawKeystoreConfig,
    RawKubernetesLoginConfig, RawVaultConfig, RawWrappingKeyConfig,
};
use crate::keystore::{
    AwsConfig, AzureAuthMethod, AzureConfig, EncryptedFsConfig, EntrustConfig, FortanixConfig,
    FsConfig, GcpConfig, KesAuthMethod, KesConfig, KeySecureConfig, KeystoreConfig,
    KubernetesTokenSource, Pkcs11Settings, VaultAuthMethod, VaultConfig, VaultTransit,
    WrappingKeyConfig,
};

const ENCRYPTED_FS: &str = "encryptedfs";
const VAULT: &str = "vault";
const FORTANIX: &str = "fortanix SDKMS";
const KEYSECURE: &str = "gemalto keysecure";
const GCP: &str = "GCP secretmanager";
const AWS: &str = "AWS secretsmanager";
const AZURE: &str = "Azure keyvault";
const ENTRUST: &str = "Entrust KeyControl";
const KES: &str = "kes";

impl RawKeystoreConfig {
    /// Returns the configured keystore, or `None` if there is no subsection.
    ///
    /// # Errors
    ///
    /// Fails if there is more than one subsection, or if a subsection is invalid. Subsections are
    /// checked in order, and the first error is returned.
    pub(crate) fn resolve(self) -> Result<Option<KeystoreConfig>, ConfigError> {
        let mut chosen = None;
        select_keystore(&mut chosen, self.fs, resolve_fs)?;
        select_keystore(&mut chosen, self.encrypted_fs, resolve_encrypted_fs)?;
        select_keystore(&mut chosen, self.vault, resolve_vault)?;
        select_keystore(&mut chosen, self.fortanix, resolve_fortanix)?;
        select_keystore(&mut chosen, self.keysecure, resolve_keysecure)?;
        select_keystore(&mut chosen, self.gcp, resolve_gcp)?;
        select_keystore(&mut chosen, self.aws, resolve_aws)?;
        select_keystore(&mut chosen, self.azure, resolve_azure)?;
        select_keystore(&mut chosen, self.entrust, resolve_entrust)?;
        select_keystore(&mut chosen, self.kes, resolve_kes)?;
        Ok(chosen)
    }
}

/// Resolves `section` into `chosen` if it is present. Fails if a keystore is already chosen.
fn select_keystore<T>(
    chosen: &mut Option<KeystoreConfig>,
    section: Option<T>,
    resolve: impl FnOnce(T) -> Result<KeystoreConfig, ConfigError>,
) -> Result<(), ConfigError> {
    let Some(section) = section else {
        return Ok(());
    };
    if chosen.is_some() {
        return Err(ConfigError::SeveralKeystores);
    }

    *chosen = Some(resolve(section)?);
    Ok(())
}

/// Checks that no required setting is empty. Each entry in `texts` holds a setting's value and its
/// error message.
fn require_non_empty(store: &'static str, texts: &[(&str, &str)]) -> Result<(), ConfigError> {
    for (text, problem) in texts {
        if text.is_empty() {
            return Err(invalid(store, problem));
        }
    }
    Ok(())
}

fn invalid(store: &'static str, problem: &str) -> ConfigError {
    ConfigError::Keystore {
        store,
        problem: problem.to_owned(),
    }
}

fn resolve_fs(path: String) -> Result<KeystoreConfig, ConfigError> {
    require_non_empty("fs", &[(&path, "no path specified")])?;
    Ok(KeystoreConfig::Fs(FsConfig { path: path.into() }))
}

fn resolve_encrypted_fs(raw: RawEncryptedFsConfig) -> Result<KeystoreConfig, ConfigError> {
    require_non_empty(
        ENCRYPTED_FS,
        &[
            (&raw.master_key_path, "no master key path specified"),
            (&raw.master_key_cipher, "no master key cipher specified"),
            (&raw.path, "no path specified"),
        ],
    )?;

    Ok(KeystoreConfig::EncryptedFs(EncryptedFsConfig {
        master_key_path: raw.master_key_path.into(),
        master_key_cipher: raw.master_key_cipher,
        path: raw.path.into(),
    }))
}

fn resolve_vault(raw: RawVaultConfig) -> Result<KeystoreConfig, ConfigError> {
    Ok(KeystoreConfig::Vault(Box::new(vault_config(raw)?)))
}

fn vault_config(raw: RawVaultConfig) -> Result<VaultConfig, ConfigError> {
    let first = raw.endpoints.first().map_or("", String::as_str);
    require_non_empty(VAULT, &[(first, "no endpoint specified")])?;

    let login = resolve_vault_login(raw.app_role, raw.kubernetes)?;
    let transit = raw.transit.map(resolve_transit).transpose()?;

    let client_certificate = match (raw.tls_key.as_str(), raw.tls_cert.as_str()) {
        ("", "") => None,
        (_, "") => {
            return Err(invalid(
                VAULT,
                "invalid tls config: no TLS certificate provided",
            ));
        }
        ("", _) => {
            return Err(invalid(
                VAULT,
                "invalid tls config: no TLS private key provided",
            ));
        }
        (key, cert) => Some((PathBuf::from(key), PathBuf::from(cert))),
    };

    check_ping(raw.ping)?;
    Ok(VaultConfig {
        endpoints: raw.endpoints,
        engine: or_default(raw.engine, "kv"),
        version: or_default(raw.version, "v1"),
        namespace: raw.namespace,
        prefix: raw.prefix,
        login,
        transit,
        client_certificate,
        ca: raw.ca,
    })
}

fn resolve_vault_login(
    app_role: Option<RawAppRoleConfig>,
    kubernetes: Option<RawKubernetesLoginConfig>,
) -> Result<VaultAuthMethod, ConfigError> {
    match (app_role, kubernetes) {
        (None, None) => Err(invalid(VAULT, "no authentication method specified")),
        (Some(_), Some(_)) => Err(invalid(
            VAULT,
            "more than one authentication method specified",
        )),
        (Some(role), None) => {
            let id = role.id.expose();
            let secret = role.secret.expose();
            require_non_empty(
                VAULT,
                &[
                    (id, "invalid approle config: no approle ID specified"),
                    (
                        secret,
                        "invalid approle config: no approle secret specified",
                    ),
                ],
            )?;

            Ok(VaultAuthMethod::AppRole {
                engine: or_default(role.engine, "approle"),
                namespace: role.namespace,
                id: role.id,
                secret: role.secret,
            })
        }
        (None, Some(account)) => Ok(VaultAuthMethod::Kubernetes {
            token: resolve_token(&account)?,
            engine: or_default(account.engine, "kubernetes"),
            namespace: account.namespace,
            role: account.role,
        }),
    }
}

/// Resolves the `jwt` setting. A value that contains a slash is the path of a file, which must be
/// readable at startup.
fn resolve_token(account: &RawKubernetesLoginConfig) -> Result<KubernetesTokenSource, ConfigError> {
    let jwt = account.jwt.expose();
    require_non_empty(
        VAULT,
        &[(jwt, "invalid kubernetes config: no JWT specified")],
    )?;
    if !jwt.contains('/') {
        return Ok(KubernetesTokenSource::Literal(account.jwt.clone()));
    }

    let path = PathBuf::from(jwt);
    match std::fs::read(&path).map(Zeroizing::new) {
        Ok(_) => Ok(KubernetesTokenSource::File(path)),
        Err(source) => Err(ConfigError::KubernetesToken { path, source }),
    }
}

fn resolve_transit(transit: VaultTransit) -> Result<VaultTransit, ConfigError> {
    let problem = "invalid transit config: no key name specified";
    require_non_empty(VAULT, &[(&transit.key, problem)])?;
    Ok(VaultTransit {
        engine: or_default(transit.engine, "transit"),
        key: transit.key,
    })
}

/// Validates the `status.ping` setting, which is otherwise ignored. MinIO KES pings Vault, but this
/// server infers Vault's status from ordinary requests.
fn check_ping(ping: GoDuration) -> Result<(), ConfigError> {
    match ping.to_std() {
        Some(_) => Ok(()),
        None => Err(invalid(VAULT, &format!("invalid status ping '{ping}'"))),
    }
}

fn or_default(text: String, default: &str) -> String {
    if text.is_empty() {
        default.to_owned()
    } else {
        text
    }
}

fn resolve_fortanix(config: FortanixConfig) -> Result<KeystoreConfig, ConfigError> {
    require_non_empty(
        FORTANIX,
        &[
            (&config.endpoint, "no endpoint specified"),
            (config.api_key.expose(), "no API key specified"),
        ],
    )?;
    Ok(KeystoreConfig::Fortanix(config))
}

fn resolve_keysecure(config: KeySecureConfig) -> Result<KeystoreConfig, ConfigError> {
    require_non_empty(
        KEYSECURE,
        &[
            (&config.endpoint, "no endpoint specified"),
            (config.token.expose(), "no token specified"),
        ],
    )?;
    Ok(KeystoreConfig::KeySecure(config))
}

fn resolve_gcp(config: GcpConfig) -> Result<KeystoreConfig, ConfigError> {
    require_non_empty(GCP, &[(&config.project_id, "no project ID specified")])?;
    for location in &config.locations {
        require_non_empty(GCP, &[(location, "an entry of 'locations' is empty")])?;
    }
    Ok(KeystoreConfig::Gcp(config))
}

fn resolve_aws(config: AwsConfig) -> Result<KeystoreConfig, ConfigError> {
    require_non_empty(
        AWS,
        &[
            (&config.endpoint, "no endpoint specified"),
            (&config.region, "no region specified"),
        ],
    )?;
    Ok(KeystoreConfig::Aws(config))
}

fn resolve_azure(raw: RawAzureConfig) -> Result<KeystoreConfig, ConfigError> {
    Ok(KeystoreConfig::Azure(azure_config(raw)?))
}

fn azure_config(raw: RawAzureConfig) -> Result<AzureConfig, ConfigError> {
    require_non_empty(AZURE, &[(&raw.endpoint, "no endpoint specified")])?;

    let login = match (raw.credentials, raw.managed_identity) {
        (None, None) => AzureAuthMethod::Ambient,
        (Some(_), Some(_)) => {
            return Err(invalid(
                AZURE,
                "more than one authentication method specified",
            ));
        }
        (Some((tenant_id, client_id, client_secret)), None) => {
            require_non_empty(
                AZURE,
                &[
                    (&tenant_id, "no tenant ID specified"),
                    (&client_id, "no client ID specified"),
                    (client_secret.expose(), "no client secret specified"),
                ],
            )?;
            AzureAuthMethod::Client {
                tenant_id,
                client_id,
                client_secret,
            }
        }
        (None, Some(client_id)) => {
            require_non_empty(AZURE, &[(&client_id, "no client ID specified")])?;
            AzureAuthMethod::ManagedIdentity { client_id }
        }
    };

    Ok(AzureConfig {
        endpoint: raw.endpoint,
        login,
    })
}

fn resolve_entrust(config: EntrustConfig) -> Result<KeystoreConfig, ConfigError> {
    require_non_empty(
        ENTRUST,
        &[
            (&config.endpoint, "no endpoint specified"),
            (&config.vault_id, "no vault ID specified"),
            (&config.box_id, "no box ID specified"),
            (&config.username, "no username specified"),
            (config.password.expose(), "no password specified"),
        ],
    )?;
    Ok(KeystoreConfig::Entrust(config))
}

fn resolve_kes(raw: RawKesConfig) -> Result<KeystoreConfig, ConfigError> {
    Ok(KeystoreConfig::Kes(kes_config(raw)?))
}

fn kes_config(raw: RawKesConfig) -> Result<KesConfig, ConfigError> {
    if !raw.enclave.is_empty() {
        return Err(invalid(
            KES,
            "enclaves are no longer supported; remove 'enclave' if the server has the keys without \
             one",
        ));
    }

    let login = match (
        raw.api_key.expose(),
        raw.tls_key.as_str(),
        raw.tls_cert.as_str(),
    ) {
        ("", "", "") => return Err(invalid(KES, "no credentials specified")),
        ("", _, "") => return Err(invalid(KES, "invalid tls config: no certificate")),
        ("", "", _) => return Err(invalid(KES, "invalid tls config: no private key")),
        ("", key, certificate) => KesAuthMethod::Certificate {
            certificate: certificate.into(),
            key: key.into(),
        },
        (api_key, "", "") => match ApiKey::parse(user_input::trim_input(api_key)) {
            Ok(api_key) => KesAuthMethod::ApiKey(api_key),
            Err(_) => return Err(invalid(KES, "credentials.key is not an API key")),
        },
        _ => {
            return Err(invalid(
                KES,
                "more than one authentication method specified",
            ));
        }
    };

    Ok(KesConfig {
        endpoints: raw.endpoints,
        login,
        ca: raw.ca,
        is_sidecar: raw.is_sidecar,
    })
}

impl RawWrappingKeyConfig {
    /// Returns the key wrapping service that is configured in the section at `path`.
    ///
    /// # Errors
    ///
    /// [`ConfigError::Cluster`] if the section doesn't have exactly one service, or if its settings
    /// are incomplete.
    pub(crate) fn resolve(self, path: &str) -> Result<WrappingKeyConfig, ConfigError> {
        // The checks are shared with the keystores, so move their errors to this section.
        let in_section = |service: &str, error: ConfigError| match error {
            ConfigError::Keystore { problem, .. } => ConfigError::Cluster {
                key: format!("{path}.{service}"),
                problem,
            },
            error => error,
        };

        let vault = self.vault.map(|raw| {
            let config = vault_config(raw).map_err(|error| in_section("vault", error))?;
            Ok(WrappingKeyConfig::Vault(Box::new(config)))
        });
        let azure = self.azure.map(|(raw, key)| {
            let config = azure_config(raw).map_err(|error| in_section("azure", error))?;
            Ok(WrappingKeyConfig::Azure(config, key))
        });
        let kes = self.kes.map(|(raw, key)| {
            let config = kes_config(raw).map_err(|error| in_section("kes", error))?;
            Ok(WrappingKeyConfig::Kes(config, key))
        });
        let aws = self.aws.map(|config| Ok(WrappingKeyConfig::Aws(config)));
        let gcp = self
            .gcp
            .map(|(config, key)| Ok(WrappingKeyConfig::Gcp(config, key)));

        let pkcs11 = self.pkcs11.map(|settings| resolve_pkcs11(settings, path));

        let mut services = [vault, aws, gcp, azure, kes, pkcs11].into_iter().flatten();
        let problem = match (services.next(), services.next()) {
            (Some(only_service), None) => return only_service,
            (Some(_), Some(_)) => "more than one service specified; give each a name of its own",
            (None, _) => "no service specified; use one of vault, aws, gcp, azure, kes and pkcs11",
        };
        Err(ConfigError::Cluster {
            key: path.to_owned(),
            problem: problem.to_owned(),
        })
    }
}

/// Checks that the subsection `pkcs11` of the section at `path` has all its settings.
fn resolve_pkcs11(settings: Pkcs11Settings, path: &str) -> Result<WrappingKeyConfig, ConfigError> {
    for (setting, is_missing) in [
        ("module", settings.module.as_os_str().is_empty()),
        ("token", settings.token.is_empty()),
        ("pin", settings.pin.expose().is_empty()),
        ("key", settings.key.is_empty()),
    ] {
        if is_missing {
            return Err(ConfigError::Cluster {
                key: format!("{path}.pkcs11"),
                problem: format!("{setting} not specified"),
            });
        }
    }
    Ok(WrappingKeyConfig::Pkcs11(settings))
}
