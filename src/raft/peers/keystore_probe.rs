//! Checks whether other nodes use the same external keystore as this node.
//!
//! This module only sends and receives the probes. The keystore code creates and verifies them.

use std::future::Future;
use std::pin::Pin;

use crate::limits::KEYSTORE_PROBE_TIMEOUT;
use crate::messages::{KeystoreProbeResult, NodeRef, SharedKeystoreChallenge};
use crate::peers::Peers;

/// Future that resolves to the result of a keystore probe.
pub(crate) type ProbeFuture = Pin<Box<dyn Future<Output = KeystoreProbeResult> + Send>>;

/// Handler for keystore probes.
pub(crate) type ProbeHandler = Box<dyn Fn(SharedKeystoreChallenge) -> ProbeFuture + Send + Sync>;

impl Peers {
    /// Sets the handler for keystore probes from other nodes. Only the first call has an effect.
    pub fn set_probe_handler<F>(
        &self,
        handler: impl Fn(SharedKeystoreChallenge) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = KeystoreProbeResult> + Send + 'static,
    {
        let boxed_handler: ProbeHandler = Box::new(move |probe| Box::pin(handler(probe)));
        let _ = self.keystore_probe.set(boxed_handler);
    }

    /// Sends `probe` to all other members concurrently, and returns their names and responses.
    /// Returns `None` if this node is not a member.
    pub async fn probe_members(
        &self,
        probe: &SharedKeystoreChallenge,
    ) -> Option<Vec<(String, KeystoreProbeResult)>> {
        let view = self.local.view();
        if !view.is_member() {
            return None;
        }

        let probes = view
            .members
            .iter()
            .filter(|member| member.id != view.node_id)
            .map(|other| async {
                let node = NodeRef::new(other.id, &other.member);
                let dialer = &self.dialer;
                let call = dialer.probe_keystore(node, probe, KEYSTORE_PROBE_TIMEOUT);
                (other.member.name.clone(), call.await)
            });
        Some(futures_util::future::join_all(probes).await)
    }

    pub(crate) async fn handle_probe(&self, probe: SharedKeystoreChallenge) -> KeystoreProbeResult {
        match self.keystore_probe.get() {
            Some(handler) => handler(probe).await,
            None => KeystoreProbeResult::Away,
        }
    }
}
