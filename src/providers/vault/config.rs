//! Settings of the Vault keystore.

use std::path::PathBuf;

use keswick_base::secret::SecretString;

/// Settings of the config section `keystore.vault`.
#[derive(Clone)]
pub struct VaultConfig {
    /// Server URLs, tried in order. All must belong to the same Vault cluster.
    pub endpoints: Vec<String>,
    /// Mount path of the K/V engine.
    pub engine: String,
    /// Version of the K/V engine, `v1` or `v2`. Checked when the keystore is opened.
    pub version: String,
    /// Namespace of all requests. Empty for none.
    pub namespace: String,
    /// Path prefix of the keys inside the engine. Empty for none.
    pub prefix: String,
    /// Authentication method and credentials.
    pub login: VaultAuthMethod,
    /// Transit key that encrypts the stored values, if any.
    pub transit: Option<VaultTransit>,
    /// Paths of the client's private key and certificate, in this order.
    pub client_certificate: Option<(PathBuf, PathBuf)>,
    /// File or directory with CA certificates. If `None`, the system's CAs are used.
    pub ca: Option<PathBuf>,
}

/// How to log in to Vault.
#[derive(Clone)]
pub enum VaultAuthMethod {
    /// AppRole authentication.
    AppRole {
        /// Mount path of the auth method.
        engine: String,
        /// Namespace to log in to. Defaults to the keystore's namespace if empty. `/` selects the
        /// root namespace.
        namespace: String,
        /// Role ID.
        id: SecretString,
        /// Secret ID.
        secret: SecretString,
    },
    /// Authentication with a Kubernetes service account.
    Kubernetes {
        /// Mount path of the auth method.
        engine: String,
        /// Namespace to log in to. Defaults to the keystore's namespace if empty. `/` selects the
        /// root namespace.
        namespace: String,
        /// Vault role to log in as.
        role: String,
        /// The service account's token.
        token: KubernetesTokenSource,
    },
}

/// Source of a Kubernetes service account token.
#[derive(Clone)]
pub enum KubernetesTokenSource {
    /// A file. It is read at every login, because Kubernetes rotates the token.
    File(PathBuf),
    /// A token given in the configuration.
    Literal(SecretString),
}

/// Settings of the config section `keystore.vault.transit`.
#[derive(Clone)]
pub struct VaultTransit {
    /// Mount path of the transit engine.
    pub engine: String,
    /// Name of the transit key.
    pub key: String,
}
