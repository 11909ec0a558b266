//! `kes server --dev`: starts a development server, and writes the files that its clients need.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use keswick_api::Reloader;
use keswick_base::os::output_file::PRIVATE;
use keswick_base::os::system;
use keswick_crypto::api_key::ApiKey;
use keswick_node::{
    DEFAULT_ADDRESS, DevCredentials, Node, NodeError, PreparedConfig, Telemetry, listen_address,
    local_addresses,
};

use super::args::ServerArgs;
use super::banner::{Banner, banner_addresses};
use crate::connect::dev_trust;

/// Files of a development server, removed when it stops.
pub(super) struct DevServerTempFiles {
    api_key: PathBuf,
    port: u16,
}

impl Drop for DevServerTempFiles {
    fn drop(&mut self) {
        // Ignore the error: the next development server overwrites leftover files.
        let _ = std::fs::remove_file(&self.api_key);
        dev_trust::remove(self.port);
    }
}

pub(super) async fn start_development(
    args: &ServerArgs,
    telemetry: Telemetry,
    reloader: Reloader,
    banner: &mut Banner,
) -> Result<(Node, Option<DevServerTempFiles>), NodeError> {
    let text = args
        .addr
        .clone()
        .unwrap_or_else(|| DEFAULT_ADDRESS.to_owned());
    let address = listen_address(&text)?;
    banner.addresses = banner_addresses(&text, address)?;

    let development = DevCredentials::new(&local_addresses(address)?)?;
    let api_key = development.api_key.clone();
    let certificate = development.certificate.clone();
    let prepared = PreparedConfig::development(development, telemetry.started_at)?;

    banner.fill(&prepared);
    banner.api_key = Some(api_key.clone());
    banner.hardening = None;
    banner.has_audit_log = None;
    banner.is_exposed_development_server = address.ip().is_unspecified();

    let node = Node::start(prepared, address, telemetry, reloader).await?;
    let port = node.address().port();

    let files_error = |source| NodeError::System {
        what: "the development files",
        source,
    };
    dev_trust::store(port, &certificate).map_err(files_error)?;
    let files = DevServerTempFiles {
        api_key: dev_trust::api_key_path(),
        port,
    };
    write_private(&files.api_key, &api_key).map_err(files_error)?;

    Ok((node, Some(files)))
}

/// Writes the API key to a file that only this user can read, for use in scripts.
fn write_private(path: &Path, api_key: &ApiKey) -> std::io::Result<()> {
    // Never write into an existing file: it may be a symlink or belong to another user.
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }

    let mut file = system::create_new(path, PRIVATE)?;
    file.write_all(api_key.to_text().expose().as_bytes())
}
