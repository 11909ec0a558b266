//! gRPC calls that check whether two nodes use the same external keystore.

use std::time::Duration;

use keswick_base::limits::KEYS_COMPARED_MAX;
use tokio::time::Instant;

use super::dial::Dialer;
use super::dial::link::{CallError, request_with_timeout};
use super::proto;
use super::proto::probe_keystore_response::Answer;
use crate::messages::{KeystoreProbeResult, NodeRef, SharedKeystoreChallenge};

impl Dialer {
    /// Asks `node` whether it uses the same external keystore.
    pub(crate) async fn probe_keystore(
        &self,
        node: NodeRef<'_>,
        probe: &SharedKeystoreChallenge,
        timeout: Duration,
    ) -> KeystoreProbeResult {
        let keys = probe.keys.iter().map(|(name, proof)| proto::KeyProof {
            name: name.clone(),
            proof: proof.clone().into(),
        });
        let request = proto::ProbeKeystoreRequest {
            probe_file: probe.probe_file.clone(),
            nonce: probe.nonce.clone().into(),
            keys: keys.collect(),
            is_empty: probe.is_empty,
        };

        let deadline = Instant::now() + timeout;
        let call = |request| {
            let time_left = deadline.saturating_duration_since(Instant::now());
            self.control(node, time_left, move |mut client| async move {
                client
                    .probe_keystore(request_with_timeout(request, time_left))
                    .await
            })
        };

        let result = match call(request.clone()).await {
            // Retry once, because the connection may date from before a restart of the node.
            Err(CallError::Failed(_)) => call(request).await,
            result => result,
        };

        match result {
            Ok(response) => match response.answer() {
                Answer::Same => KeystoreProbeResult::Same,
                Answer::Other => KeystoreProbeResult::Other,
                Answer::Away => KeystoreProbeResult::Away,
                Answer::Unspecified => KeystoreProbeResult::Unknown,
            },
            Err(_) => KeystoreProbeResult::Away,
        }
    }
}

pub(crate) fn probe_from(request: proto::ProbeKeystoreRequest) -> SharedKeystoreChallenge {
    let keys = request.keys.into_iter().take(KEYS_COMPARED_MAX);
    SharedKeystoreChallenge {
        probe_file: request.probe_file,
        nonce: request.nonce.to_vec(),
        keys: keys.map(|key| (key.name, key.proof.to_vec())).collect(),
        is_empty: request.is_empty,
    }
}

pub(crate) fn probe_response_to(result: KeystoreProbeResult) -> proto::ProbeKeystoreResponse {
    let answer = match result {
        KeystoreProbeResult::Same => Answer::Same,
        KeystoreProbeResult::Other => Answer::Other,
        KeystoreProbeResult::Away => Answer::Away,
        KeystoreProbeResult::Unknown => Answer::Unspecified,
    };
    proto::ProbeKeystoreResponse {
        answer: answer.into(),
    }
}
