//! The server certificate and client authentication (configuration section `tls`).

use std::path::Path;

use super::error::NodeError;
use super::routes;
use crate::config::{self, Config};
use crate::ingress::tls::{ClientAuth, ProxySettings, TlsFiles, TlsState};

/// Loaded TLS settings. They are the only part of the configuration that is reloaded without a signal.
pub struct PreparedTls(pub(super) TlsState);

impl PreparedTls {
    /// Reads the configuration and the TLS files again.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if the configuration or a TLS file is invalid. Nothing is changed in that case.
    pub fn load(path: &Path) -> Result<Self, NodeError> {
        settings(&config::load(path)?).map(Self)
    }
}

pub(super) fn settings(config: &Config) -> Result<TlsState, NodeError> {
    let files = TlsFiles {
        key: config.tls.key.clone(),
        certificate: config.tls.cert.clone(),
        password: config.tls.password.clone(),
        client_ca: config.tls.ca.clone(),
    };
    // Routes without authentication require the handshake to accept clients that have no certificate.
    let clients = ClientAuth {
        required: !routes::main_port_allows_anonymous(config),
        verified: config.tls.verify_clients,
        has_open_ports: !routes::other_addresses(config).is_empty(),
    };
    let proxy = ProxySettings {
        identities: config.tls.proxy_identities.clone(),
        certificate_header: config.tls.proxy_cert_header.clone().unwrap_or_default(),
        ignores_forwarded_for: config.tls.ignores_forwarded_for,
    };
    Ok(TlsState::load(&files, clients, proxy)?)
}
