//! The `keystore` section as written in the file. Missing and null sections are `None`, and missing
//! strings are empty. [`super::resolve`] reports incomplete or contradictory settings.

use std::path::PathBuf;

use keswick_base::secret::SecretString;
use keswick_base::text::duration::GoDuration;

use crate::keystore::{
    AwsConfig, EntrustConfig, FortanixConfig, GcpConfig, KeySecureConfig, Pkcs11Settings,
    VaultTransit,
};
use crate::reader::Reader;
use crate::section::Section;

/// The subsections of `keystore`, in the order they are validated.
#[derive(Default)]
pub(crate) struct RawKeystoreConfig {
    pub(crate) allow_missing_keys: bool,
    pub(super) fs: Option<String>,
    pub(super) encrypted_fs: Option<RawEncryptedFsConfig>,
    pub(super) vault: Option<RawVaultConfig>,
    pub(super) fortanix: Option<FortanixConfig>,
    pub(super) keysecure: Option<KeySecureConfig>,
    pub(super) gcp: Option<GcpConfig>,
    pub(super) aws: Option<AwsConfig>,
    pub(super) azure: Option<RawAzureConfig>,
    pub(super) entrust: Option<EntrustConfig>,
    pub(super) kes: Option<RawKesConfig>,
}

pub(super) struct RawKesConfig {
    pub(super) endpoints: Vec<String>,
    pub(super) enclave: String,
    pub(super) is_sidecar: bool,
    pub(super) api_key: SecretString,
    pub(super) tls_key: String,
    pub(super) tls_cert: String,
    pub(super) ca: Option<PathBuf>,
}

pub(super) struct RawEncryptedFsConfig {
    pub(super) master_key_path: String,
    pub(super) master_key_cipher: String,
    pub(super) path: String,
}

pub(super) struct RawVaultConfig {
    pub(super) endpoints: Vec<String>,
    pub(super) engine: String,
    pub(super) version: String,
    pub(super) namespace: String,
    pub(super) prefix: String,
    pub(super) app_role: Option<RawAppRoleConfig>,
    pub(super) kubernetes: Option<RawKubernetesLoginConfig>,
    pub(super) transit: Option<VaultTransit>,
    pub(super) tls_key: String,
    pub(super) tls_cert: String,
    pub(super) ca: Option<PathBuf>,
    pub(super) ping: GoDuration,
}

pub(super) struct RawAppRoleConfig {
    pub(super) engine: String,
    pub(super) namespace: String,
    pub(super) id: SecretString,
    pub(super) secret: SecretString,
}

pub(super) struct RawKubernetesLoginConfig {
    pub(super) engine: String,
    pub(super) namespace: String,
    pub(super) role: String,
    pub(super) jwt: SecretString,
}

pub(super) struct RawAzureConfig {
    pub(super) endpoint: String,
    /// Tenant ID, client ID and client secret.
    pub(super) credentials: Option<(String, String, SecretString)>,
    pub(super) managed_identity: Option<String>,
}

impl RawKeystoreConfig {
    /// Reads the keystore section named `key` from `parent`.
    pub(crate) fn read(reader: &mut Reader<'_>, parent: &mut Section, key: &'static str) -> Self {
        let Some(mut stores) = reader.subsection(parent, key) else {
            return Self::default();
        };

        let kes = read_kes(reader, &mut stores);
        let raw = Self {
            // `allow_missing_keys` only applies to the keystore in use, not to the source of a
            // migration.
            allow_missing_keys: key == "keystore"
                && reader.boolean(&mut stores, "allow_missing_keys"),
            kes,
            fs: read_subsection(reader, &mut stores, "fs", |reader, fs| {
                reader.string(fs, "path")
            }),
            encrypted_fs: read_subsection(reader, &mut stores, "encryptedfs", read_encrypted_fs),
            vault: read_subsection(reader, &mut stores, "vault", read_vault),
            fortanix: read_nested(reader, &mut stores, "fortanix", "sdkms", read_fortanix),
            keysecure: read_nested(reader, &mut stores, "gemalto", "keysecure", read_keysecure),
            gcp: read_nested(reader, &mut stores, "gcp", "secretmanager", read_gcp),
            aws: read_nested(reader, &mut stores, "aws", "secretsmanager", read_aws),
            azure: read_nested(reader, &mut stores, "azure", "keyvault", read_azure),
            entrust: read_nested(reader, &mut stores, "entrust", "keycontrol", read_entrust),
        };

        reader.close(&stores);
        raw
    }
}

/// Reads a subsection using the `fields` callback, then reports any unknown settings in it.
fn read_subsection<'r, T>(
    reader: &mut Reader<'r>,
    parent: &mut Section,
    key: &'static str,
    fields: impl FnOnce(&mut Reader<'r>, &mut Section) -> T,
) -> Option<T> {
    let mut section = reader.subsection(parent, key)?;
    let value = fields(reader, &mut section);
    reader.close(&section);
    Some(value)
}

/// Reads the subsection `vendor.product`, such as `aws.secretsmanager`.
fn read_nested<'r, T>(
    reader: &mut Reader<'r>,
    parent: &mut Section,
    vendor: &'static str,
    product: &'static str,
    fields: impl FnOnce(&mut Reader<'r>, &mut Section) -> T,
) -> Option<T> {
    read_subsection(reader, parent, vendor, |reader, section| {
        read_subsection(reader, section, product, fields)
    })
    .flatten()
}

fn read_ca(reader: &mut Reader<'_>, section: &mut Section) -> Option<PathBuf> {
    read_subsection(reader, section, "tls", |reader, tls| {
        optional_path(reader.certificate_file(tls, "ca"))
    })
    .flatten()
}

/// Reads the paths of the client key, the client certificate and the CA certificates.
fn read_client_tls(
    reader: &mut Reader<'_>,
    section: &mut Section,
) -> (String, String, Option<PathBuf>) {
    let tls = read_subsection(reader, section, "tls", |reader, tls| {
        (
            reader.string(tls, "key"),
            reader.certificate_file(tls, "cert"),
            optional_path(reader.certificate_file(tls, "ca")),
        )
    });
    tls.unwrap_or_default()
}

/// Converts `path` to a `PathBuf`, or returns `None` if it is empty.
fn optional_path(path: String) -> Option<PathBuf> {
    (!path.is_empty()).then(|| PathBuf::from(path))
}

fn read_encrypted_fs(reader: &mut Reader<'_>, section: &mut Section) -> RawEncryptedFsConfig {
    RawEncryptedFsConfig {
        master_key_path: reader.string(section, "masterKeyPath"),
        master_key_cipher: reader.string(section, "masterKeyCipher"),
        path: reader.string(section, "path"),
    }
}

fn read_vault(reader: &mut Reader<'_>, section: &mut Section) -> RawVaultConfig {
    let ping = read_subsection(reader, section, "status", |reader, status| {
        reader.duration(status, "ping")
    });

    RawVaultConfig {
        engine: reader.string(section, "engine"),
        version: reader.string(section, "version"),
        prefix: reader.string(section, "prefix"),
        ping: ping.unwrap_or_default(),
        ..read_vault_access(reader, section)
    }
}

/// Reads the Vault settings that keystores and wrapping keys have in common.
fn read_vault_access(reader: &mut Reader<'_>, section: &mut Section) -> RawVaultConfig {
    let (tls_key, tls_cert, ca) = read_client_tls(reader, section);

    RawVaultConfig {
        endpoints: reader.comma_separated(section, "endpoint"),
        engine: String::new(),
        version: String::new(),
        prefix: String::new(),
        ping: GoDuration::default(),
        namespace: reader.string(section, "namespace"),
        app_role: read_subsection(reader, section, "approle", |reader, section| {
            RawAppRoleConfig {
                engine: reader.string(section, "engine"),
                namespace: reader.string(section, "namespace"),
                id: reader.secret(section, "id"),
                secret: reader.secret(section, "secret"),
            }
        }),
        kubernetes: read_subsection(reader, section, "kubernetes", |reader, section| {
            RawKubernetesLoginConfig {
                engine: reader.string(section, "engine"),
                namespace: reader.string(section, "namespace"),
                role: reader.string(section, "role"),
                jwt: reader.secret(section, "jwt"),
            }
        }),
        transit: read_subsection(reader, section, "transit", |reader, section| VaultTransit {
            engine: reader.string(section, "engine"),
            key: reader.string(section, "key"),
        }),
        tls_key,
        tls_cert,
        ca,
    }
}

fn read_fortanix(reader: &mut Reader<'_>, section: &mut Section) -> FortanixConfig {
    let api_key = read_subsection(reader, section, "credentials", |reader, credentials| {
        reader.secret(credentials, "key")
    });

    FortanixConfig {
        endpoint: reader.string(section, "endpoint"),
        group_id: reader.string(section, "group_id"),
        api_key: api_key.unwrap_or_default(),
        ca: read_ca(reader, section),
    }
}

fn read_keysecure(reader: &mut Reader<'_>, section: &mut Section) -> KeySecureConfig {
    let credentials = read_subsection(reader, section, "credentials", |reader, credentials| {
        (
            reader.secret(credentials, "token"),
            reader.string(credentials, "domain"),
        )
    });
    let (token, domain) = credentials.unwrap_or_default();

    KeySecureConfig {
        endpoint: reader.string(section, "endpoint"),
        token,
        domain,
        ca: read_ca(reader, section),
    }
}

fn read_gcp(reader: &mut Reader<'_>, section: &mut Section) -> GcpConfig {
    GcpConfig {
        project_id: reader.string(section, "project_id"),
        locations: reader.strings(section, "locations"),
        ..read_gcp_access(reader, section)
    }
}

fn read_gcp_access(reader: &mut Reader<'_>, section: &mut Section) -> GcpConfig {
    let credentials = read_subsection(reader, section, "credentials", |reader, credentials| {
        (
            reader.string(credentials, "client_email"),
            reader.string(credentials, "client_id"),
            reader.string(credentials, "private_key_id"),
            reader.secret(credentials, "private_key"),
        )
    });
    let (client_email, client_id, private_key_id, private_key) = credentials.unwrap_or_default();

    GcpConfig {
        project_id: String::new(),
        locations: Vec::new(),
        endpoint: reader.string(section, "endpoint"),
        scopes: reader.strings(section, "scopes"),
        client_email,
        client_id,
        private_key_id,
        private_key,
    }
}

fn read_aws(reader: &mut Reader<'_>, section: &mut Section) -> AwsConfig {
    AwsConfig {
        kms_key: reader.string(section, "kmskey"),
        ..read_aws_access(reader, section)
    }
}

pub(crate) fn read_aws_access(reader: &mut Reader<'_>, section: &mut Section) -> AwsConfig {
    let credentials = read_subsection(reader, section, "credentials", |reader, credentials| {
        (
            reader.secret(credentials, "accesskey"),
            reader.secret(credentials, "secretkey"),
            reader.secret(credentials, "token"),
        )
    });
    let (access_key, secret_key, session_token) = credentials.unwrap_or_default();

    AwsConfig {
        endpoint: reader.string(section, "endpoint"),
        region: reader.string(section, "region"),
        kms_key: String::new(),
        access_key,
        secret_key,
        session_token,
    }
}

fn read_azure(reader: &mut Reader<'_>, section: &mut Section) -> RawAzureConfig {
    RawAzureConfig {
        endpoint: reader.string(section, "endpoint"),
        credentials: read_subsection(reader, section, "credentials", |reader, credentials| {
            (
                reader.string(credentials, "tenant_id"),
                reader.string(credentials, "client_id"),
                reader.secret(credentials, "client_secret"),
            )
        }),
        managed_identity: read_subsection(
            reader,
            section,
            "managed_identity",
            |reader, identity| reader.string(identity, "client_id"),
        ),
    }
}

fn read_entrust(reader: &mut Reader<'_>, section: &mut Section) -> EntrustConfig {
    let credentials = read_subsection(reader, section, "credentials", |reader, credentials| {
        (
            reader.string(credentials, "username"),
            reader.secret(credentials, "password"),
        )
    });
    let (username, password) = credentials.unwrap_or_default();

    EntrustConfig {
        endpoint: reader.string(section, "endpoint"),
        vault_id: reader.string(section, "vault_id"),
        box_id: reader.string(section, "box_id"),
        username,
        password,
        ca: read_ca(reader, section),
    }
}

/// Reads the settings for using another KES server as the keystore.
///
/// Old sample files contain this section without an endpoint, so that case only causes a warning.
/// MinIO KES accepts it too, and has only type-checked this section since 2023.
fn read_kes(reader: &mut Reader<'_>, stores: &mut Section) -> Option<RawKesConfig> {
    let at = stores.peek("kes").map(|node| node.at);
    let raw = read_subsection(reader, stores, "kes", |reader, section| {
        let enclave = reader.string(section, "enclave");
        RawKesConfig {
            enclave,
            is_sidecar: reader.boolean(section, "sidecar"),
            ..read_kes_access(reader, section)
        }
    })?;

    if let Some(at) = at
        && raw.endpoints.is_empty()
    {
        let problem = "'keystore.kes' ignored: no endpoint specified";
        reader.warn(at, problem.to_owned());
        return None;
    }

    Some(raw)
}

fn read_kes_access(reader: &mut Reader<'_>, section: &mut Section) -> RawKesConfig {
    let (tls_key, tls_cert, ca) = read_client_tls(reader, section);
    let api_key = read_subsection(reader, section, "credentials", |reader, credentials| {
        reader.secret(credentials, "key")
    });

    RawKesConfig {
        endpoints: reader.comma_separated(section, "endpoint"),
        enclave: String::new(),
        is_sidecar: false,
        api_key: api_key.unwrap_or_default(),
        tls_key,
        tls_cert,
        ca,
    }
}

/// Settings of a service that wraps root keys, as written in the file. Exactly one field should be
/// set.
pub(crate) struct RawWrappingKeyConfig {
    pub(super) vault: Option<RawVaultConfig>,
    pub(super) aws: Option<AwsConfig>,
    pub(super) gcp: Option<(GcpConfig, String)>,
    pub(super) azure: Option<(RawAzureConfig, String)>,
    pub(super) kes: Option<(RawKesConfig, String)>,
    pub(super) pkcs11: Option<Pkcs11Settings>,
}

impl RawWrappingKeyConfig {
    /// Reads the settings of one wrapping service.
    pub(crate) fn read(reader: &mut Reader<'_>, section: &mut Section) -> Self {
        Self {
            vault: read_subsection(reader, section, "vault", read_vault_access),
            aws: read_subsection(reader, section, "aws", |reader, section| AwsConfig {
                kms_key: reader.string(section, "key"),
                ..read_aws_access(reader, section)
            }),
            gcp: read_subsection(reader, section, "gcp", |reader, section| {
                let key = reader.string(section, "key");
                (read_gcp_access(reader, section), key)
            }),
            azure: read_subsection(reader, section, "azure", |reader, section| {
                let key = reader.string(section, "key");
                (read_azure(reader, section), key)
            }),
            kes: read_subsection(reader, section, "kes", |reader, section| {
                let key = reader.string(section, "key");
                (read_kes_access(reader, section), key)
            }),
            pkcs11: read_subsection(reader, section, "pkcs11", |reader, section| {
                Pkcs11Settings {
                    module: reader.string(section, "module").into(),
                    token: reader.string(section, "token"),
                    pin: reader.secret(section, "pin"),
                    key: reader.string(section, "key"),
                }
            }),
        }
    }
}
