//! Builds a client of a sidecar from the directory of its application.

use std::path::Path;

use keswick_client::{Client, ClientConfig, Credentials, TrustedServerCertificates};
use keswick_deployment::grant::sidecar::{self, CERTIFICATE_FILE};

use super::Connection;
use crate::failure::{ConnectError, Failure};

/// Connects to the sidecar that runs in `directory`, as its application.
pub(crate) fn connect(directory: &Path) -> Result<Connection, Failure> {
    let endpoint = sidecar::endpoint(directory)?;

    let client = Client::new(ClientConfig {
        endpoints: vec![format!("https://{endpoint}")],
        trust: TrustedServerCertificates::File(directory.join(CERTIFICATE_FILE)),
        credentials: Credentials::Files {
            chain: directory.join("client.crt"),
            key: directory.join("client.key"),
            identity: None,
        },
    });
    Ok(Connection {
        client: client.map_err(ConnectError::from)?,
        endpoints: vec![endpoint],
    })
}
