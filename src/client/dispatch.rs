//! Sends requests, with retries and failover between servers.

use std::pin::pin;
use std::sync::Arc;

use tokio::time::timeout;

use super::balance::Balancer;
use super::endpoint::Endpoint;
use super::error::ClientError;
use super::transport::{Call, ServerResponse};
use super::{Client, endpoint, retry};
use crate::base::limits::SLOW_RESPONSE_NOTICE_DELAY;

/// Most informative failure among the servers tried so far.
#[derive(Default)]
struct MostInformativeFailure(Option<Result<ServerResponse, ClientError>>);

impl MostInformativeFailure {
    /// Records a failure. A later connection error doesn't replace an error response, which is more informative.
    fn record(&mut self, result: Result<ServerResponse, ClientError>) {
        if result.is_ok() || !matches!(self.0, Some(Ok(_))) {
            self.0 = Some(result);
        }
    }
}

impl Client {
    /// Sends `call` to a server, and to the other servers if that one fails.
    ///
    /// If all servers fail, returns the last response, or the last error if no server responded.
    pub(super) async fn send(&self, call: &Call) -> Result<ServerResponse, ClientError> {
        if let [endpoint] = self.endpoints.as_slice() {
            return self.send_to(endpoint, call).await;
        }
        let balancer = self.balancer().await;
        let start = usize::try_from(retry::random_number()).unwrap_or(0) % self.endpoints.len();
        let round = balancer.server_order(start);
        let mut last = MostInformativeFailure::default();
        for &index in &round {
            if let Some(turn) = balancer.try_acquire(index) {
                let result = self.send_to(&self.endpoints[index], call).await;
                let failed = retry::needs_failover(&result);
                turn.finish(!failed);
                if !failed {
                    return result;
                }
                last.record(result);
            }
        }
        match last.0 {
            Some(result) => result,
            None => self.try_all_servers(balancer, &round, call).await,
        }
    }

    /// Tries each server in turn. Used when all servers are being skipped because of recent failures.
    async fn try_all_servers(
        &self,
        balancer: &Balancer,
        round: &[usize],
        call: &Call,
    ) -> Result<ServerResponse, ClientError> {
        // Skip the extra entry for the preferred server. The remaining entries list every server exactly once.
        let each = &round[round.len() - self.endpoints.len()..];
        let mut last = MostInformativeFailure::default();
        for &index in each {
            let turn = balancer.force_acquire(index);
            let result = self.send_to(&self.endpoints[index], call).await;
            let failed = retry::needs_failover(&result);
            turn.finish(!failed);
            if !failed {
                return result;
            }
            last.record(result);
        }
        let nobody = || Err(ClientError::Setup("no server to ask".to_owned()));
        last.0.unwrap_or_else(nobody)
    }

    async fn balancer(&self) -> &Balancer {
        let new = || async {
            let localities = endpoint::localities(&self.endpoints).await;
            Balancer::new(&localities, Arc::clone(&self.clock))
        };
        self.balancer.get_or_init(new).await
    }

    /// Sends `call` to `endpoint` with retries, and invokes the `waiting` callback if the response is slow.
    pub(super) async fn send_to(
        &self,
        endpoint: &Endpoint,
        call: &Call,
    ) -> Result<ServerResponse, ClientError> {
        let mut answer = pin!(self.send_with_retries(endpoint, call));
        if let Some(tell) = &self.waiting {
            match timeout(SLOW_RESPONSE_NOTICE_DELAY, &mut answer).await {
                Ok(answer) => return answer,
                Err(_elapsed) => tell(&endpoint.text),
            }
        }
        answer.await
    }

    async fn send_with_retries(
        &self,
        endpoint: &Endpoint,
        call: &Call,
    ) -> Result<ServerResponse, ClientError> {
        let mut tries = 1;
        loop {
            let mut result = self.transport.send(endpoint, call).await;
            if let Ok(answer) = &mut result {
                answer.is_one_of_several = self.endpoints.len() > 1;
            }
            if tries == retry::ATTEMPTS_MAX || !retry::is_retryable(&result) {
                return result;
            }
            drop(result);
            tries += 1;
            (self.pause)(retry::delay()).await;
        }
    }
}
