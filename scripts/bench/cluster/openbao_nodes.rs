//! Runs three OpenBao nodes with Raft storage and the `transit` engine.

use std::path::Path;
use std::sync::Arc;

use keswick_test_services::bao::Bao;
use keswick_test_services::wait::{WAIT_TIMEOUT, wait_for};
use serde_json::json;

use super::creates::{CreateRequestBuilder, new_name};
use super::nodes::COUNT;
use super::transit::request;
use crate::client::{Credentials, Target};
use crate::{Failure, KEY_NAME};

/// The nodes of the OpenBao cluster. One of them may be down.
pub(super) struct OpenBao {
    pub(super) targets: Vec<Target>,
    pub(super) servers: Vec<Bao>,
}

impl OpenBao {
    /// Starts the nodes. The first one becomes the leader.
    pub(super) fn start(directory: &Path, program: &Path) -> Result<Self, Failure> {
        let credentials = Credentials::generate()?;
        std::fs::write(
            directory.join("bao.crt"),
            credentials.server_certificate_pem(),
        )?;
        std::fs::write(
            directory.join("bao.key"),
            credentials.server_key_pem().expose(),
        )?;
        let (mut targets, mut servers) = (Vec::new(), Vec::new());
        for index in 0..COUNT {
            let mut bao = Bao::prepare(Arc::new(directory.to_owned()), &format!("bao{index}"));
            (bao.program, bao.is_single_threaded) = (program.to_owned(), false);
            let port = bao.add_tls_listener("bao.crt", "bao.key", None);
            targets.push(Target::new(([127, 0, 0, 1], port).into(), &credentials)?);
            servers.push(match servers.first() {
                None => bao.initialize(),
                Some(first) => bao.join(first),
            });
        }
        servers[0].put("sys/mounts/transit", &json!({ "type": "transit" }));
        servers[0].put(&format!("transit/keys/{KEY_NAME}"), &json!({}));
        servers[0].wait_for_voters(COUNT);
        Ok(Self { targets, servers })
    }

    /// Returns a builder for requests that create transit keys.
    pub(super) fn create_requests(&self) -> CreateRequestBuilder {
        let token = self.servers[0].token.clone();
        Arc::new(move || {
            request(
                &token,
                "PUT",
                &format!("transit/keys/{}", new_name()),
                &json!({}),
            )
        })
    }

    /// Waits for a leader and returns its index.
    pub(super) fn leader(&self) -> usize {
        wait_for("a leader of OpenBao", WAIT_TIMEOUT, || {
            self.servers.iter().position(Bao::is_active)
        })
    }

    /// Restarts and unseals a node that was killed.
    pub(super) fn restart(&mut self, index: usize) {
        self.servers[index].launch();
        self.servers[index].unseal_member();
    }
}
