//! The server certificate and client authentication (configuration section `tls`).

use keswick_api::ingress::tls::{ClientAuth, ProxySettings, TlsFiles, TlsState};
use keswick_config::Config;

use super::error::NodeError;
use super::routes;

/// The TLS settings of a configuration.
#[derive(Clone)]
pub(crate) struct TlsSettings {
    files: TlsFiles,
    clients: ClientAuth,
    proxy: ProxySettings,
}

impl TlsSettings {
    pub(crate) fn from_config(config: &Config) -> Self {
        Self {
            files: TlsFiles {
                key: config.tls.key.clone(),
                certificate: config.tls.cert.clone(),
                password: config.tls.password.clone(),
                client_ca: config.tls.ca.clone(),
            },
            // Routes without authentication require the handshake to accept clients that have no
            // certificate.
            clients: ClientAuth {
                required: !routes::main_port_allows_anonymous(config),
                verified: config.tls.verify_clients,
                has_open_ports: !routes::other_addresses(config).is_empty(),
            },
            proxy: ProxySettings {
                identities: config.tls.proxy_identities.clone(),
                certificate_header: config.tls.proxy_cert_header.clone().unwrap_or_default(),
                ignores_forwarded_for: config.tls.ignores_forwarded_for,
            },
        }
    }

    /// Keeps admitting clients without a certificate at the ports where `applied` admits them.
    /// These clients have no other port until a changed address takes effect at the next start.
    pub(crate) fn keep_ports_open(&mut self, applied: &Self) {
        self.clients.required &= applied.clients.required;
        self.clients.has_open_ports |= applied.clients.has_open_ports;
    }

    /// Reads the certificate, the key and the certificate authorities.
    ///
    /// # Errors
    ///
    /// [`NodeError`] if a file is unreadable or invalid.
    pub(crate) fn load(&self) -> Result<TlsState, NodeError> {
        let clients = self.clients;
        let proxy = self.proxy.clone();
        Ok(TlsState::load(&self.files, clients, proxy)?)
    }
}
