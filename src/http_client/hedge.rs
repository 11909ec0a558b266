//! Sends a read to a further address while the earlier attempts have no response. Such an attempt
//! is called a *hedge*. A machine that has lost power doesn't close its connections, so only the
//! missing response reveals it. Its address then counts as silent.
//!
//! Also staggers health checks over the addresses, and tests whether a silent one has recovered.
//! Such a test is a *brief attempt*, which gives up as soon as the response is overdue.
//!
//! An address index wraps around, so counting up from any index visits all addresses.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::Either;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, timeout};

use crate::addresses::{Addresses, origin};
use crate::client::HttpClient;
use crate::connections::Connection;
use crate::error::RemoteError;
use crate::request::Request;
use crate::response::RemoteResponse;

/// Time without a response after which a read of a nearby service is hedged.
const DELAY_MIN: Duration = Duration::from_millis(250);

/// Time without a response after which a read of any service is hedged.
const DELAY_MAX: Duration = Duration::from_secs(2);

/// Ratio of the delay to the usual response time. A new connection takes up to four round trips.
const DELAY_PER_LATENCY: u32 = 5;

/// Budget for hedges: on average, at most one in this many reads is hedged.
pub(crate) const READS_PER_HEDGE: usize = 10;

const UNKNOWN_LATENCY: u64 = u64::MAX;

/// The index of an address, and the result of an attempt there.
pub(crate) type AddressResult = (usize, Result<RemoteResponse, RemoteError>);

/// Decides when, and how often, the reads of one service are hedged.
pub(crate) struct Hedging {
    /// Smoothed response time in microseconds, or [`UNKNOWN_LATENCY`].
    latency: AtomicU64,
    /// Token bucket for hedges. Each read adds one, and each hedge takes [`READS_PER_HEDGE`].
    credit: AtomicUsize,
    credit_max: usize,
    /// Limits the hedges in flight. This part of the client's limit on concurrent requests is
    /// reserved for them, because requests that wait for a silent server may use up the rest.
    slots: Semaphore,
    /// Limits the brief attempts in flight. Otherwise, requests that wait at a silent address could
    /// use up the client's limit on concurrent requests.
    brief_slots: Semaphore,
    sent: AtomicU64,
}

impl Hedging {
    /// Allows `slots` concurrent hedges. The credit suffices to hedge `requests_max` reads at once.
    pub(crate) fn new(requests_max: usize, slots: usize) -> Self {
        let credit_max = requests_max * READS_PER_HEDGE;
        Self {
            latency: AtomicU64::new(UNKNOWN_LATENCY),
            credit: AtomicUsize::new(credit_max),
            credit_max,
            slots: Semaphore::new(slots),
            brief_slots: Semaphore::new(slots / 2),
            sent: AtomicU64::new(0),
        }
    }

    /// Returns the number of hedges so far.
    pub(crate) fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Returns the time after which a response is overdue.
    pub(crate) fn delay(&self) -> Duration {
        match self.latency.load(Ordering::Relaxed) {
            UNKNOWN_LATENCY => DELAY_MIN,
            micros => {
                (Duration::from_micros(micros) * DELAY_PER_LATENCY).clamp(DELAY_MIN, DELAY_MAX)
            }
        }
    }

    /// Records the response time of a read. The average falls quickly and rises slowly, so that one
    /// slow response has little effect.
    fn record_read(&self, time: Duration) {
        let sample = micros(time);
        let smoothed = match self.latency.load(Ordering::Relaxed) {
            UNKNOWN_LATENCY => sample,
            average if sample < average => average.midpoint(sample),
            average => average + (sample - average) / 8,
        };
        self.latency.store(smoothed, Ordering::Relaxed);
    }

    /// Records the response time of a health check. It is only an upper bound for that of a read,
    /// because a check may wait for an election.
    fn record_probe(&self, time: Duration) {
        self.latency.fetch_min(micros(time), Ordering::Relaxed);
    }

    /// Applies `change` to the credit. Returns `false` if `change` has returned `None`.
    fn change_credit(&self, change: impl Fn(usize) -> Option<usize>) -> bool {
        self.credit
            .try_update(Ordering::Relaxed, Ordering::Relaxed, change)
            .is_ok()
    }

    /// Waits until the budget allows a hedge, and returns its slot.
    async fn admit(&self) -> Option<SemaphorePermit<'_>> {
        // The semaphore is never closed.
        let slot = self.slots.acquire().await.ok();
        while !self.change_credit(|credit| credit.checked_sub(READS_PER_HEDGE)) {
            sleep(DELAY_MIN).await;
        }

        self.sent.fetch_add(1, Ordering::Relaxed);
        slot
    }
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.min(DELAY_MAX).as_micros()).unwrap_or_default()
}

/// State of a race between an overdue original attempt and its hedges.
struct Race {
    /// Result of the original attempt, once it has completed without winning. `Ok` holds a response
    /// with an error status.
    original_failure: Option<Result<RemoteResponse, RemoteError>>,
    /// Indexes of the addresses whose hedges are in flight.
    hedged_indexes: Vec<usize>,
    /// Index of the address for the next hedge.
    next_index: usize,
    /// Time to wait before the next hedge.
    next_delay: Duration,
}

impl Race {
    fn new(original_index: usize) -> Self {
        Self {
            original_failure: None,
            hedged_indexes: Vec::new(),
            next_index: original_index + 1,
            next_delay: Duration::ZERO,
        }
    }

    /// Returns whether the original attempt has an error response, and no hedge is worth waiting
    /// for: none is in flight, or only ones to silent addresses.
    fn should_return_error_response(&self, addresses: &Addresses) -> bool {
        let has_error_response = matches!(self.original_failure, Some(Ok(_)));
        let may_respond = |index: &usize| !addresses.is_silent(*index);
        has_error_response && !self.hedged_indexes.iter().any(may_respond)
    }

    /// Records that the next hedge has started. The one after it waits for `delay`.
    fn record_started_hedge(&mut self, delay: Duration) {
        self.hedged_indexes.push(self.next_index);
        self.next_index += 1;
        self.next_delay = delay;
    }

    /// Records that the hedge to the address at `index` has failed. The next one need not wait.
    fn record_failed_hedge(&mut self, index: usize) {
        self.hedged_indexes.retain(|other| *other != index);
        self.next_delay = Duration::ZERO;
    }
}

impl HttpClient {
    /// Sends `request` to the address at `first`, and hedges it if it is a read. Returns the first
    /// result that is no failure, or else the result of `first`.
    pub(crate) async fn hedged_attempt(
        &self,
        request: &Request,
        first: usize,
        connection: Connection,
        deadline: Instant,
    ) -> AddressResult {
        let hedging = &self.hedging;
        let mut original = pin!(self.measured_attempt(request, first, connection, deadline));
        if !self.may_hedge(request) {
            return original.await;
        }

        // Each read earns one credit for hedges. No hedge is needed if the response comes in time.
        hedging.change_credit(|credit| (credit < hedging.credit_max).then_some(credit + 1));
        if let Ok(completed) = timeout(hedging.delay(), &mut original).await {
            return completed;
        }

        self.race_with_hedges(original, request, first, connection, deadline)
            .await
    }

    /// Races the overdue `original` attempt, which went to the address at `first`, against hedges
    /// to the following addresses. The hedges start one by one.
    async fn race_with_hedges(
        &self,
        original: impl Future<Output = AddressResult>,
        request: &Request,
        first: usize,
        connection: Connection,
        deadline: Instant,
    ) -> AddressResult {
        let hedging = &self.hedging;
        // `Either` only gives the two kinds of futures a common type.
        let mut in_flight = FuturesUnordered::from_iter([Either::Left(original)]);
        let mut race = Race::new(first);

        while !race.should_return_error_response(&self.addresses) {
            let next_index = race.next_index;
            let next_delay = race.next_delay;
            let has_untried_address = next_index < first + self.addresses.count();
            let hedge_permit = async move {
                sleep(next_delay).await;
                hedging.admit().await
            };

            tokio::select! {
                biased;
                completed = in_flight.next() => match completed {
                    // All attempts have failed.
                    None => break,
                    Some((index, Ok(response))) if self.wins_race(&response, index == first) => {
                        return (index, Ok(response));
                    }
                    Some((index, result)) if index == first => race.original_failure = Some(result),
                    Some((index, _)) => race.record_failed_hedge(index),
                },
                slot = hedge_permit, if has_untried_address => {
                    in_flight.push(Either::Right(async move {
                        let _slot = slot;
                        self.measured_attempt(request, next_index, connection, deadline).await
                    }));
                    race.record_started_hedge(hedging.delay());
                }
            }
        }

        // The loop only ends after the original attempt has failed, so the default is never used.
        (
            first,
            race.original_failure
                .unwrap_or(Err(RemoteError::Overloaded)),
        )
    }

    /// Makes one attempt at the address at `index`. If the request may be hedged and succeeds,
    /// records its response time.
    async fn measured_attempt(
        &self,
        request: &Request,
        index: usize,
        connection: Connection,
        deadline: Instant,
    ) -> AddressResult {
        let began = Instant::now();
        let result = self
            .attempt(request, self.addresses.get(index), connection, deadline)
            .await;
        if self.may_hedge(request)
            && result
                .as_ref()
                .is_ok_and(|response| self.is_definitive(response))
        {
            self.hedging.record_read(began.elapsed());
        }
        (index, result)
    }

    fn may_hedge(&self, request: &Request) -> bool {
        request.is_read() && !request.takes_long && self.addresses.count() > 1
    }

    /// Returns whether neither a retry nor another address would improve on `response`.
    fn is_definitive(&self, response: &RemoteResponse) -> bool {
        response.status < 500
            && response.status != 429
            && (self.settings.failure_of)(response).is_none()
    }

    /// Returns whether `response` ends the wait for all other attempts. It belongs to the original
    /// attempt if `is_original` is set, and to a hedge otherwise.
    fn wins_race(&self, response: &RemoteResponse, is_original: bool) -> bool {
        match response.status {
            // The caller will retry at the first address. Waiting for a hedge that may never get a
            // response would delay that retry.
            429 | 500 => is_original,
            // The other server may be configured wrongly, while the first one is only slow.
            401 | 403 if !is_original => false,
            _ => self.is_definitive(response),
        }
    }

    /// Tests with `request` whether the silent address at `index` has recovered, without waiting
    /// long. A change is not sent, because its result would probably be unknown.
    pub(crate) async fn brief_attempt(
        &self,
        request: &Request,
        index: usize,
        deadline: Instant,
    ) -> AddressResult {
        let address = self.addresses.get(index);
        let attempt = self.attempt(request, address, Connection::Fresh, deadline);
        if request.is_read()
            && let Ok(_slot) = self.hedging.brief_slots.try_acquire()
            && let Ok(result) = timeout(self.hedging.delay(), attempt).await
        {
            return (index, result);
        }

        let error = RemoteError::Connect {
            origin: origin(address),
            reason: "the server still does not respond".into(),
        };
        (index, Err(error))
    }

    /// Sends a health check to one address after the other, without waiting long for any, until
    /// `is_good` accepts a response. Otherwise returns the last response, or else the last error.
    pub(crate) async fn staggered_probe(
        &self,
        request: &Request,
        first: usize,
        is_good: &impl Fn(&RemoteResponse) -> bool,
        deadline: Instant,
    ) -> AddressResult {
        let mut probes = (first..first + self.addresses.count()).map(|index| async move {
            let connection = if index == first {
                Connection::Pooled
            } else {
                Connection::Fresh
            };
            let began = Instant::now();
            let result = self
                .attempt(request, self.addresses.get(index), connection, deadline)
                .await;
            (index, result, began.elapsed())
        });

        let mut in_flight = FuturesUnordered::new();
        let mut last_failure: Option<AddressResult> = None;
        loop {
            // Start the next probe whenever one has failed, or none has completed within the delay.
            in_flight.extend(probes.next());
            let Ok(completed) = timeout(self.hedging.delay(), in_flight.next()).await else {
                continue;
            };
            let Some((index, result, time)) = completed else {
                // All probes have failed. There was at least one, so the default is never used.
                return last_failure.unwrap_or((first, Err(RemoteError::Overloaded)));
            };

            if result.as_ref().is_ok_and(is_good) {
                self.hedging.record_probe(time);
                return (index, result);
            }
            // Never replace a response with an error.
            let has_response = matches!(last_failure, Some((_, Ok(_))));
            if result.is_ok() || !has_response {
                last_failure = Some((index, result));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_follows_the_usual_response_time() {
        let hedging = Hedging::new(1, 1);
        let millis = Duration::from_millis;
        assert_eq!(hedging.delay(), DELAY_MIN);

        // The first response time is used as it is.
        hedging.record_probe(millis(300));
        assert_eq!(hedging.delay(), millis(300) * DELAY_PER_LATENCY);

        // After a series of fast reads, neither one slow read nor a slow probe raises the delay.
        (0..10).for_each(|_| hedging.record_read(millis(1)));
        hedging.record_read(millis(300));
        hedging.record_probe(millis(2000));
        assert_eq!(hedging.delay(), DELAY_MIN);

        // A long series of slow reads raises the delay to its maximum.
        (0..20).for_each(|_| hedging.record_read(millis(4000)));
        assert_eq!(hedging.delay(), DELAY_MAX);
    }
}
