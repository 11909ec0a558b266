//! Stops waiting for a server that has gone silent while another one works.
//!
//! A short timeout would end requests that are only slow, such as a purge. So the client probes the
//! servers with `GET /version`, which needs neither a permission nor a quorum.

use std::time::Duration;

use futures_util::future::join_all;
use keswick_wire::routes;
use reqwest::Method;
use tokio::time::sleep;

use crate::Client;
use crate::endpoint::Endpoint;
use crate::error::ClientError;
use crate::explain::go_method;
use crate::transport::{Call, ServerResponse, Transport};

/// Pause before each probe of a server that has not responded to a request.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Time without a response to a probe after which a server counts as silent.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

/// Largest request body during which the server is probed. On a slow link, a probe would wait
/// behind a larger body.
const BODY_BYTES_MAX: usize = 64 << 10;

impl Client {
    /// Sends `call` to `endpoint` without retries, and waits for the response headers.
    pub(crate) async fn attempt(
        &self,
        endpoint: &Endpoint,
        call: &Call,
    ) -> Result<ServerResponse, ClientError> {
        self.attempt_with(self.current_transport(), endpoint, call)
            .await
    }

    /// Like [`Self::attempt`], but with the connections of `transport`.
    pub(crate) async fn attempt_with(
        &self,
        transport: &Transport,
        endpoint: &Endpoint,
        call: &Call,
    ) -> Result<ServerResponse, ClientError> {
        self.prefetch_addresses().await;

        let is_small = call
            .body
            .as_ref()
            .is_none_or(|body| body.len() <= BODY_BYTES_MAX);
        let is_watched = is_small && self.endpoints.len() > 1;

        tokio::select! {
            biased;
            result = transport.send(endpoint, call) => result,
            () = Box::pin(self.until_silent(transport, endpoint)), if is_watched => {
                let url = format!("{}{}", endpoint.text, call.path);
                let cause = "the server has stopped responding".to_owned();
                Err(ClientError::timeout(go_method(&call.method), url, cause))
            }
        }
    }

    /// Waits until a probe of `endpoint` times out, and another server responds.
    async fn until_silent(&self, transport: &Transport, endpoint: &Endpoint) {
        let probe = Call::new(Method::GET, routes::VERSION).with_timeout(PROBE_TIMEOUT);
        loop {
            sleep(PROBE_INTERVAL).await;

            // Only a timeout counts. A server that refuses connections may be stopping, and still
            // finish the request.
            let result = transport.send(endpoint, &probe).await;
            if !result.is_err_and(|error| error.is_timeout()) {
                continue;
            }

            let others = self
                .endpoints
                .iter()
                .filter(|other| other.text != endpoint.text);
            let results = join_all(others.map(|other| transport.send(other, &probe))).await;
            if results.iter().any(Result::is_ok) {
                return;
            }
        }
    }
}
