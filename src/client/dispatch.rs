//! Sends requests, with retries and failover between servers.
//!
//! [`Client::send`] is the usual entry point. It builds on these layers, from the outside in:
//!
//! 1. `first_response` tries a list of servers, one after the other.
//! 2. `send_with_notice` notifies the user if one server is slow.
//! 3. `send_with_retries` repeats the request on that server.
//! 4. [`Client::attempt`] sends it once.
//!
//! A failed attempt may still have made its change. [`PossibleEffect`] tracks that across all
//! attempts, so that the final error can say that the result is unknown.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use keswick_wire::routes;
use reqwest::Method;
use tokio::time::timeout;

use crate::balance::{Balancer, ServerPermit};
use crate::endpoint::{self, Endpoint};
use crate::error::ClientError;
use crate::limits::SLOW_RESPONSE_NOTICE_DELAY;
use crate::transport::Transport;
use crate::transport::{Call, ServerResponse};
use crate::{Client, retry};
use crate::{RESPONSE_BYTES_MAX, read};

/// The failures of the servers that one request has tried so far.
#[derive(Default)]
struct Failures {
    /// The last error response (`Ok`), or else the last error. `None` if no server was tried.
    most_informative: Option<Result<ServerResponse, ClientError>>,
    /// Indices of the servers that have accepted no connection or have responded with 503, and have
    /// not been retried since.
    refused: Vec<usize>,
    /// Indices of the servers to which connecting has timed out.
    slow: Vec<usize>,
    possible_effect: PossibleEffect,
}

impl Failures {
    /// Records a failure. A later connection error doesn't replace an error response, which is more
    /// informative.
    fn record(&mut self, server: usize, result: Result<ServerResponse, ClientError>) {
        match &result {
            Err(error) if error.is_connect_timeout() => self.slow.push(server),
            Err(error) if error.is_unsent() => self.refused.push(server),
            Ok(response) if response.status() == 503 => self.refused.push(server),
            _ => {}
        }

        let is_response = result.is_ok();
        if is_response || !self.has_error_response() {
            self.most_informative = Some(result);
        }
    }

    /// Returns whether no server has failed so far.
    fn is_empty(&self) -> bool {
        self.most_informative.is_none()
    }

    /// Returns whether any server has responded, though with an error status.
    fn has_error_response(&self) -> bool {
        matches!(self.most_informative, Some(Ok(_)))
    }
}

/// Whether a failed attempt of a request may have taken effect all the same.
#[derive(Default)]
struct PossibleEffect {
    is_possible: bool,
}

impl PossibleEffect {
    fn record(&mut self, result: &Result<ServerResponse, ClientError>) {
        self.is_possible |= match result {
            Ok(response) => response.may_have_failed_midway(),
            Err(error) => error.is_connection() && !error.is_unsent(),
        };
    }

    /// Returns the final `result` of `call`. If the change may have been made, the error says so.
    /// That includes an error such as "key already exists", which an earlier attempt may have
    /// caused.
    async fn annotate(
        &self,
        call: &Call,
        result: Result<ServerResponse, ClientError>,
    ) -> Result<ServerResponse, ClientError> {
        if !self.is_possible || !call.is_change() {
            return result;
        }

        let result = match result {
            Ok(response) => response.into_success().await,
            Err(error) => Err(error),
        };
        result.map_err(|error| {
            error.marked_as_unknown("an attempt of this command may have made the change")
        })
    }
}

/// What to do if a server accepts no connection, is silent, or responds with 503.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnRefusal {
    /// Retry on the same server.
    Retry,
    /// Return the failure immediately, so that the caller can try another server.
    FailOver,
}

impl Client {
    /// Sends `call` to a server, and to the other servers if that one fails.
    ///
    /// If all servers fail, returns the last response, or the last error if no server responded.
    pub(crate) async fn send(&self, call: &Call) -> Result<ServerResponse, ClientError> {
        if let [endpoint] = self.endpoints.as_slice() {
            return self.send_to(endpoint, call).await;
        }

        let balancer = self.balancer().await;
        let start = usize::try_from(retry::random_number()).unwrap_or(0) % self.endpoints.len();
        let order = balancer.server_order(start);

        // Begin with the servers that have not failed recently.
        let mut failures = Failures::default();
        let healthy = order
            .iter()
            .copied()
            .filter_map(|index| balancer.try_acquire(index));
        // A final response is one that needs no failover. Any other response goes to `failures`.
        let mut final_response = self.first_response(healthy, call, &mut failures).await;

        let force = |index| balancer.force_acquire(index);
        let has_tried_none = final_response.is_none() && failures.is_empty();
        if has_tried_none {
            // All servers have failed recently, so try each once anyway. `order` may begin with an
            // extra entry for the preferred server, but its end lists every server once.
            let all_servers = order[order.len() - self.endpoints.len()..].iter().copied();
            final_response = self
                .first_response(all_servers.map(force), call, &mut failures)
                .await;
        }

        // Retry the servers that have refused the connection or responded with 503.
        for _ in 1..retry::ATTEMPTS_MAX {
            if final_response.is_some() || failures.refused.is_empty() {
                break;
            }
            (self.pause)(retry::delay()).await;
            let refused = std::mem::take(&mut failures.refused).into_iter();
            final_response = self
                .first_response(refused.map(force), call, &mut failures)
                .await;
        }

        // If no server has responded, give those that were slow to connect the full timeout.
        let has_any_response = final_response.is_some() || failures.has_error_response();
        if !has_any_response && !failures.slow.is_empty() && self.allow_slow_connections() {
            let slow = std::mem::take(&mut failures.slow).into_iter();
            final_response = self
                .first_response(slow.map(force), call, &mut failures)
                .await;
        }

        let result = final_response
            .map(Ok)
            .or(failures.most_informative)
            .unwrap_or_else(|| Err(ClientError::Setup("no server to ask".to_owned())));
        failures.possible_effect.annotate(call, result).await
    }

    /// Sends a change that must not take effect twice. Retries only while it has reached no
    /// server. If the result is unknown, the error says so, followed by `hint`.
    pub(crate) async fn send_once<T>(
        &self,
        call: &Call,
        parse: impl Fn(&[u8]) -> serde_json::Result<T>,
        hint: &str,
    ) -> Result<T, ClientError> {
        let endpoint = match self.endpoints.as_slice() {
            [endpoint] => endpoint.clone(),
            // Pick a server with `GET /v1/ready`, which can fail over safely. A server that denies
            // this request is still usable.
            _ => {
                self.send(&Call::new(Method::GET, routes::READY))
                    .await?
                    .endpoint
            }
        };

        let mut result = self.attempt(&endpoint, call).await;
        for _ in 1..retry::ATTEMPTS_MAX {
            if retry::may_have_arrived(&result) {
                break;
            }
            (self.pause)(retry::delay()).await;
            // There is no failover from here on, so bypass `attempt` and its short timeouts.
            result = self.transport.send(&endpoint, call).await;
        }

        let has_no_effect = result.as_ref().is_ok_and(ServerResponse::has_no_effect);
        let result = match result {
            Ok(response) => read(response, RESPONSE_BYTES_MAX, parse).await,
            Err(error) => Err(error),
        };
        result.map_err(|error| {
            if has_no_effect {
                error
            } else {
                error.with_unknown_result(hint)
            }
        })
    }

    /// Sends a change to `endpoint` without retries. If it may have been made, the error says that
    /// the result is unknown.
    pub(crate) async fn send_once_to(
        &self,
        endpoint: &Endpoint,
        call: &Call,
    ) -> Result<ServerResponse, ClientError> {
        let result = match self.attempt(endpoint, call).await {
            Ok(response) if response.may_have_failed_midway() => response.into_success().await,
            result => result,
        };
        result.map_err(|error| error.with_unknown_result("the server may have made the change"))
    }

    /// Sends `call` to all servers concurrently, at most once. Returns each result with its
    /// duration, in the configured order.
    pub(crate) async fn send_to_all<T>(
        &self,
        call: &Call,
        parse: fn(&[u8]) -> serde_json::Result<T>,
    ) -> Vec<Result<(T, Duration), ClientError>> {
        // This loop runs at most twice, because `allow_slow_connections` returns true only once.
        loop {
            let requests = self.endpoints.iter().map(|endpoint| async move {
                let start = Instant::now();
                let response = self.attempt(endpoint, call).await?;
                Ok((
                    read(response, RESPONSE_BYTES_MAX, parse).await?,
                    start.elapsed(),
                ))
            });
            let results = join_all(requests).await;

            // If no connection was established, try once more with the full connect timeout.
            let none_arrived = results
                .iter()
                .all(|result| result.as_ref().is_err_and(ClientError::is_unsent));
            if !none_arrived || !self.allow_slow_connections() {
                return results;
            }
        }
    }

    pub(crate) fn current_transport(&self) -> &Transport {
        if self.fails_over_quickly.load(Ordering::Relaxed) {
            &self.failover_transport
        } else {
            &self.transport
        }
    }

    /// Gives all later connections the full timeout, instead of the short one for a failover.
    /// Returns false if they already had it.
    fn allow_slow_connections(&self) -> bool {
        self.fails_over_quickly.swap(false, Ordering::Relaxed)
    }

    /// Tries `servers` in turn. Returns the first response that needs no failover, or `None` if all
    /// servers fail.
    async fn first_response(
        &self,
        servers: impl Iterator<Item = ServerPermit<'_>>,
        call: &Call,
        failures: &mut Failures,
    ) -> Option<ServerResponse> {
        for permit in servers {
            let index = permit.index;
            let result = self
                .send_with_notice(
                    &self.endpoints[index],
                    call,
                    OnRefusal::FailOver,
                    &mut failures.possible_effect,
                )
                .await;

            let failed = retry::needs_failover(&result);
            permit.finish(!failed);
            if !failed {
                return result.ok();
            }
            failures.record(index, result);
        }
        None
    }

    async fn balancer(&self) -> &Balancer {
        let create = || async {
            let localities = endpoint::localities(&self.endpoints).await;
            Balancer::new(&localities, Arc::clone(&self.clock))
        };
        self.balancer.get_or_init(create).await
    }

    /// Sends `call` to `endpoint` with retries, and to no other server.
    pub(crate) async fn send_to(
        &self,
        endpoint: &Endpoint,
        call: &Call,
    ) -> Result<ServerResponse, ClientError> {
        let mut possible_effect = PossibleEffect::default();
        let result = self
            .send_with_notice(endpoint, call, OnRefusal::Retry, &mut possible_effect)
            .await;
        possible_effect.annotate(call, result).await
    }

    /// Sends `call` to `endpoint` with retries, and invokes the callback if the response is slow.
    async fn send_with_notice(
        &self,
        endpoint: &Endpoint,
        call: &Call,
        on_refusal: OnRefusal,
        possible_effect: &mut PossibleEffect,
    ) -> Result<ServerResponse, ClientError> {
        let mut request = pin!(self.send_with_retries(endpoint, call, on_refusal, possible_effect));
        if let Some(callback) = &self.slow_response_callback {
            match timeout(SLOW_RESPONSE_NOTICE_DELAY, &mut request).await {
                Ok(result) => return result,
                Err(_elapsed) => callback(&endpoint.text),
            }
        }
        request.await
    }

    async fn send_with_retries(
        &self,
        endpoint: &Endpoint,
        call: &Call,
        on_refusal: OnRefusal,
        possible_effect: &mut PossibleEffect,
    ) -> Result<ServerResponse, ClientError> {
        let mut attempts = 1;
        loop {
            let mut result = self.attempt(endpoint, call).await;
            possible_effect.record(&result);
            if let Ok(response) = &mut result {
                response.is_one_of_several = self.endpoints.len() > 1;
                if matches!(response.status(), 429 | 503) {
                    self.overload_responses.fetch_add(1, Ordering::Relaxed);
                }
            }

            let is_unavailable = match &result {
                Ok(response) => response.status() == 503,
                Err(error) => error.is_unsent() || error.is_timeout(),
            };
            let fails_over = on_refusal == OnRefusal::FailOver && is_unavailable;
            if fails_over || attempts == retry::ATTEMPTS_MAX || !retry::is_retryable(&result) {
                return result;
            }

            drop(result);
            attempts += 1;
            (self.pause)(retry::delay()).await;
        }
    }
}
