//! Selects the keystore and describes how to connect to it. Each subsection of `keystore` has its
//! own type.
//!
//! All subsections can be parsed, even if this build doesn't support their keystore.

mod file;
mod resolve;

use std::path::{Path, PathBuf};

use keswick_base::secret::SecretString;
pub use keswick_keystore::kes::{KesAuthMethod, KesConfig};
pub use keswick_providers::azure::{AzureAuthMethod, AzureConfig};
pub use keswick_providers::entrust::EntrustConfig;
pub use keswick_providers::fortanix::FortanixConfig;
pub use keswick_providers::keysecure::KeySecureConfig;
pub use keswick_providers::vault::{
    KubernetesTokenSource, VaultAuthMethod, VaultConfig, VaultTransit,
};

use crate::error::ConfigError;
pub(crate) use file::{RawKeystoreConfig, RawWrappingKeyConfig, read_aws_access};

/// The configured keystore.
pub enum KeystoreConfig {
    /// A directory with one file for each key.
    Fs(FsConfig),
    /// A directory with one encrypted file for each key.
    EncryptedFs(EncryptedFsConfig),
    /// HashiCorp Vault's K/V engine.
    Vault(Box<VaultConfig>),
    /// Fortanix SDKMS.
    Fortanix(FortanixConfig),
    /// Gemalto KeySecure, now Thales CipherTrust.
    KeySecure(KeySecureConfig),
    /// GCP Secret Manager.
    Gcp(GcpConfig),
    /// AWS Secrets Manager.
    Aws(AwsConfig),
    /// Azure Key Vault.
    Azure(AzureConfig),
    /// Entrust KeyControl.
    Entrust(EntrustConfig),
    /// A [central server](keswick_keystore::kes::KesStore), which performs the key operations and
    /// never reveals its keys.
    Kes(KesConfig),
    /// Keys are stored in the cluster itself. Used if `cluster` is configured and `keystore` is
    /// empty.
    Cluster,
}

impl KeystoreConfig {
    /// Returns the settings that say where an external keystore has its keys, as they are written.
    /// Returns `None` for a cluster's own storage and for a central server.
    pub fn location(&self) -> Option<String> {
        let parts: &[&str] = match self {
            Self::Fs(FsConfig { path }) | Self::EncryptedFs(EncryptedFsConfig { path, .. }) => {
                &[path.to_str().unwrap_or_default().trim_end_matches('/')]
            }
            Self::Vault(vault) => &[
                &vault.endpoints.join(" "),
                &vault.namespace,
                &vault.engine,
                &vault.prefix,
            ],
            Self::Fortanix(fortanix) => &[&fortanix.endpoint, &fortanix.group_id],
            Self::KeySecure(keysecure) => &[&keysecure.endpoint, &keysecure.domain],
            Self::Gcp(gcp) => &[&gcp.endpoint, &gcp.project_id],
            Self::Aws(aws) => &[&aws.endpoint, &aws.region],
            Self::Azure(azure) => &[&azure.endpoint],
            Self::Entrust(entrust) => &[&entrust.endpoint, &entrust.vault_id, &entrust.box_id],
            Self::Kes(_) | Self::Cluster => return None,
        };
        Some(format!("{}\n{}", self.section(), parts.join("\n")))
    }

    /// Returns the directory of the key files, or `None` if the keystore is not a directory.
    pub fn directory(&self) -> Option<&Path> {
        match self {
            Self::Fs(fs) => Some(&fs.path),
            Self::EncryptedFs(fs) => Some(&fs.path),
            _ => None,
        }
    }

    /// Returns the path of this keystore's configuration section, such as `keystore.fs`.
    pub fn section(&self) -> &'static str {
        match self {
            Self::Fs(_) => "keystore.fs",
            Self::EncryptedFs(_) => "keystore.encryptedfs",
            Self::Vault(_) => "keystore.vault",
            Self::Fortanix(_) => "keystore.fortanix.sdkms",
            Self::KeySecure(_) => "keystore.gemalto.keysecure",
            Self::Gcp(_) => "keystore.gcp.secretmanager",
            Self::Aws(_) => "keystore.aws.secretsmanager",
            Self::Azure(_) => "keystore.azure.keyvault",
            Self::Entrust(_) => "keystore.entrust.keycontrol",
            Self::Kes(_) => "keystore.kes",
            Self::Cluster => "cluster",
        }
    }

    /// Checks that this build supports the keystore.
    ///
    /// # Errors
    ///
    /// [`ConfigError::KeystoreNotCompiledIn`] if the keystore needs a Cargo feature that is
    /// disabled.
    pub fn check_supported(&self) -> Result<(), ConfigError> {
        match self {
            Self::Fs(_)
            | Self::EncryptedFs(_)
            | Self::Vault(_)
            | Self::Fortanix(_)
            | Self::KeySecure(_)
            | Self::Azure(_)
            | Self::Entrust(_)
            | Self::Kes(_)
            | Self::Cluster => Ok(()),
            Self::Aws(_) => self.require_feature("aws", cfg!(feature = "aws")),
            Self::Gcp(_) => self.require_feature("gcp", cfg!(feature = "gcp")),
        }
    }

    fn require_feature(&self, feature: &'static str, is_enabled: bool) -> Result<(), ConfigError> {
        if is_enabled {
            return Ok(());
        }
        Err(ConfigError::KeystoreNotCompiledIn {
            section: self.section(),
            feature,
        })
    }
}

/// A key in an external service that is used to wrap root keys.
#[derive(Clone)]
pub enum WrappingKeyConfig {
    /// A Vault transit key, configured in `transit`. The K/V settings are unused.
    Vault(Box<VaultConfig>),
    /// An AWS KMS key, configured in `kms_key`.
    Aws(AwsConfig),
    /// A GCP Cloud KMS key and its full resource name.
    Gcp(GcpConfig, String),
    /// An RSA key in Azure Key Vault.
    Azure(AzureConfig, String),
    /// A key on another KES server.
    Kes(KesConfig, String),
    /// A key in a hardware security module.
    Pkcs11(Pkcs11Settings),
}

/// Settings of the `pkcs11` section.
#[derive(Clone)]
pub struct Pkcs11Settings {
    /// Path of the HSM vendor's PKCS #11 library.
    pub module: PathBuf,
    /// Label of the token.
    pub token: String,
    /// PIN of the user.
    pub pin: SecretString,
    /// Label of the key.
    pub key: String,
}

impl WrappingKeyConfig {
    /// Returns the name of this service's configuration subsection, such as `vault`.
    pub fn section(&self) -> &'static str {
        match self {
            Self::Vault(_) => "vault",
            Self::Aws(_) => "aws",
            Self::Gcp(..) => "gcp",
            Self::Azure(..) => "azure",
            Self::Kes(..) => "kes",
            Self::Pkcs11(_) => "pkcs11",
        }
    }
}

/// Settings of `keystore.fs`.
pub struct FsConfig {
    /// Path of the key directory, as configured.
    pub path: PathBuf,
}

/// Settings of `keystore.encryptedfs`.
pub struct EncryptedFsConfig {
    /// File that contains the 32-byte master key.
    pub master_key_path: PathBuf,
    /// Cipher name: `AES256`, `ChaCha20` or an alias. It is validated when the keystore is opened.
    pub master_key_cipher: String,
    /// Path of the key directory, as configured.
    pub path: PathBuf,
}

/// Settings of `keystore.gcp.secretmanager`.
#[derive(Clone)]
pub struct GcpConfig {
    /// Project ID.
    pub project_id: String,
    /// Host, `host:port` or URL of the service. Empty for the public endpoint.
    pub endpoint: String,
    /// Regions that store new secrets. Empty selects automatic replication.
    pub locations: Vec<String>,
    /// OAuth scopes; empty for the default.
    pub scopes: Vec<String>,
    /// Email address of the service account. If all four service account fields are empty,
    /// credentials are taken from the environment.
    pub client_email: String,
    /// Numeric ID of the service account.
    pub client_id: String,
    /// ID of the service account's private key.
    pub private_key_id: String,
    /// The service account's PEM-encoded private key. A literal `\n` stands for a newline.
    pub private_key: SecretString,
}

/// Settings of an AWS service, such as `keystore.aws.secretsmanager`.
#[derive(Clone, Default)]
pub struct AwsConfig {
    /// Host or URL of the service.
    pub endpoint: String,
    /// AWS region.
    pub region: String,
    /// KMS key for new secrets; empty for the default.
    pub kms_key: String,
    /// Static AWS access key. If all three credential fields are empty, the default credentials
    /// provider chain is used.
    pub access_key: SecretString,
    /// Static AWS secret key.
    pub secret_key: SecretString,
    /// Session token for the static credentials.
    pub session_token: SecretString,
}
