//! Sends one read request for each of many keys, policies or identities.
//!
//! The requests run concurrently, so that a command doesn't wait one round trip for each. Their
//! results keep the order of the names. Changes are never sent this way, because a command must
//! make no further change after one has failed.
//!
//! A [`Pace`] decides when the next request may start. It slows down when the server reports an
//! overload. For requests that reach an external keystore, it also has a maximum rate from the
//! start.

pub mod keys;
mod pace;

use std::cell::{Cell, RefCell};
use std::time::Duration;

use crate::{Client, ClientError};
use futures_util::{StreamExt as _, stream};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

use self::pace::Pace;

/// Maximum number of requests in flight. One HTTP/2 connection has room for 250.
const IN_FLIGHT_MAX: usize = 64;

/// Maximum number of requests in flight that reach an external keystore. A server makes 64 calls to
/// its keystore at a time, and its other clients need some of them.
const KEYSTORE_IN_FLIGHT_MAX: usize = 16;

/// Seconds to wait before each repetition of a request that has failed because of an overload.
const RETRY_PAUSES: [u64; 4] = [1, 2, 4, 8];

/// Pauses for an external keystore, whose quota may be renewed only once a minute.
const KEYSTORE_RETRY_PAUSES: [u64; 6] = [1, 2, 4, 8, 16, 32];

/// The requests for one list of names.
pub struct ConcurrentReads<'a> {
    client: &'a Client,
    /// Text of the progress line.
    activity: &'a str,
    pace: RefCell<Pace>,
    /// Held by the request that starts next, so that the requests start in their order.
    next_turn: Mutex<()>,
    /// Number of the client's overload responses that `pace` knows of.
    seen_overloads: Cell<u64>,
    /// Whether a request has succeeded. Until then, status 503 counts as an outage, and is final.
    /// Afterwards it counts as an overload, and the request is repeated.
    has_succeeded: Cell<bool>,
}

impl<'a> ConcurrentReads<'a> {
    /// Prepares requests that the server answers from its memory. Use [`keys`] to describe keys.
    pub fn new(client: &'a Client, activity: &'a str) -> Self {
        Self {
            client,
            activity,
            pace: RefCell::new(Pace::unlimited()),
            next_turn: Mutex::new(()),
            seen_overloads: Cell::new(client.overload_responses()),
            has_succeeded: Cell::new(false),
        }
    }

    /// Calls `read` for each of the `names`, and passes the results to `receive` in that order.
    ///
    /// # Errors
    ///
    /// The first error of `receive`. The remaining requests are cancelled.
    pub async fn for_each<'n, T, E>(
        &self,
        names: &'n [String],
        read: impl AsyncFn(&'n str) -> Result<T, ClientError>,
        mut receive: impl AsyncFnMut(&'n str, Result<T, ClientError>) -> Result<(), E>,
    ) -> Result<(), E> {
        let in_flight_max = if self.reaches_keystore() {
            KEYSTORE_IN_FLIGHT_MAX
        } else {
            IN_FLIGHT_MAX
        };
        let read = &read;
        let mut results = stream::iter(names)
            .map(|name| async move { (name, self.read_with_retries(name, read).await) })
            .buffered(in_flight_max);

        let done = Cell::new(0);
        let receive_all = async {
            while let Some((name, result)) = results.next().await {
                receive(name, result).await?;
                done.set(done.get() + 1);
            }
            Ok(())
        };
        self.client
            .progress()
            .counting(self.activity, &done, names.len(), receive_all)
            .await
    }

    /// Returns whether the requests reach an external keystore. Only those have a maximum rate.
    fn reaches_keystore(&self) -> bool {
        self.pace.borrow().is_limited()
    }

    async fn read_with_retries<'n, T>(
        &self,
        name: &'n str,
        read: &impl AsyncFn(&'n str) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let mut retries = 0;
        loop {
            self.wait_for_turn().await;
            let error = match read(name).await {
                Ok(value) => {
                    self.has_succeeded.set(true);
                    self.pace.borrow_mut().record_success();
                    return Ok(value);
                }
                Err(error) => error,
            };

            let Some(pause) = self.retry_pause(&error, retries) else {
                return Err(error);
            };
            sleep(pause).await;
            retries += 1;
        }
    }

    async fn wait_for_turn(&self) {
        let _turn = self.next_turn.lock().await;
        while let Err(due) = self.try_start() {
            sleep_until(due).await;
        }
    }

    /// Returns `Ok` if a request may start now, and otherwise the time to try again.
    fn try_start(&self) -> Result<(), Instant> {
        let mut pace = self.pace.borrow_mut();
        // Slow down after new overload responses. Use the client's counter, because the client
        // retries some requests by itself, and so hides their responses.
        let overloads = self.client.overload_responses();
        let previous_overloads = self.seen_overloads.replace(overloads);
        if previous_overloads != overloads {
            pace.record_overload();
        }
        pace.try_start()
    }

    /// Returns the pause before a request is repeated, or `None` if its `error` is final.
    fn retry_pause(&self, error: &ClientError, retries: usize) -> Option<Duration> {
        let is_temporary = match error.status() {
            Some(429) => true,
            Some(503) => self.has_succeeded.get(),
            // If a pager stops reading the command's output, `receive` blocks, and all requests in
            // flight time out although the server is fine. So retry a connection error once.
            _ => error.is_connection() && self.has_succeeded.get() && retries == 0,
        };

        let pauses: &[u64] = if self.reaches_keystore() {
            &KEYSTORE_RETRY_PAUSES
        } else {
            &RETRY_PAUSES
        };
        let seconds = pauses.get(retries).filter(|_| is_temporary)?;
        Some(Duration::from_secs(*seconds))
    }
}

#[cfg(test)]
mod tests {
    use crate::{ClientConfig, Credentials, TrustedServerCertificates};
    use keswick_crypto::api_key::ApiKey;

    use super::*;

    const ROUND_TRIP: Duration = Duration::from_millis(20);

    fn error(status: u16) -> ClientError {
        ClientError::Api {
            status,
            message: status.to_string(),
            reason: status.to_string(),
            is_result_unknown: false,
        }
    }

    /// Reads the names "0" to `count`. Returns the results up to the first error, and the duration.
    /// A result is the name as a number, or the HTTP status of the error.
    async fn read_all(
        count: usize,
        read: impl AsyncFn(usize) -> Result<(), ClientError>,
    ) -> (Vec<Result<usize, Option<u16>>>, Duration) {
        let client = Client::new(ClientConfig {
            endpoints: vec!["127.0.0.1:1".to_owned()],
            credentials: Credentials::ApiKey(ApiKey::generate().expect("an API key")),
            trust: TrustedServerCertificates::Insecure,
        })
        .expect("a client");
        let names: Vec<_> = (0..count).map(|number| number.to_string()).collect();
        let number = |name: &str| name.parse::<usize>().expect("a number");

        let began = Instant::now();
        let mut results = Vec::new();
        let receive = async |name, result: Result<(), ClientError>| {
            let result = result.map_err(|error| error.status());
            results.push(result.map(|()| number(name)));
            result
        };
        let _ = ConcurrentReads::new(&client, "Reading")
            .for_each(&names, async |name| read(number(name)).await, receive)
            .await;
        (results, began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn requests_are_concurrent_and_bounded_and_keep_their_order() {
        let (in_flight, most) = (Cell::new(0), Cell::new(0));
        let read = async |number| {
            in_flight.set(in_flight.get() + 1);
            most.set(most.get().max(in_flight.get()));
            sleep(if number % 2 == 0 {
                ROUND_TRIP
            } else {
                ROUND_TRIP / 2
            })
            .await;
            in_flight.set(in_flight.get() - 1);
            Ok(())
        };

        let (results, duration) = read_all(2000, read).await;
        assert_eq!(results, (0..2000).map(Ok).collect::<Vec<_>>());
        assert_eq!(most.get(), IN_FLIGHT_MAX);
        assert!(duration < Duration::from_secs(1), "{duration:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn an_overload_is_waited_out() {
        for status in [429, 503] {
            let end = Instant::now() + Duration::from_secs(10);
            let read = async |number| {
                let is_overloaded = number > 0 && Instant::now() < end;
                if is_overloaded {
                    Err(error(status))
                } else {
                    Ok(())
                }
            };

            assert_eq!(read_all(3, read).await.0, [Ok(0), Ok(1), Ok(2)]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lasting_overload_ends_the_reads() {
        let read = async |number| if number == 0 { Ok(()) } else { Err(error(503)) };

        let (results, duration) = read_all(1000, read).await;
        assert_eq!(results, [Ok(0), Err(Some(503))]);
        assert_eq!(duration.as_secs(), RETRY_PAUSES.iter().sum::<u64>());
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_or_a_denial_is_reported_at_once() {
        for status in [403, 503] {
            let reported = read_all(1000, async |_| Err(error(status))).await;
            assert_eq!(reported, (vec![Err(Some(status))], Duration::ZERO));
        }
    }
}
