//! Detects clients that start sending an HTTP request head but don't finish it in time.

use std::future::Future;
use std::pin::Pin;
use std::task::Context;
use std::time::{Duration, Instant};

use tokio::time::{Sleep, sleep};

use super::request_handler::Connection;
use crate::limits::REQUEST_HEAD_TIMEOUT;

/// Enforces the timeout for an incomplete HTTP/1.1 request head (request line and headers).
///
/// If the first bytes of a head arrive together with the previous request, the idle timeout applies
/// instead. Detecting this case would require parsing all bytes twice, because the HTTP parser
/// doesn't expose where a request ends.
#[derive(Default)]
pub(super) struct RequestHeadTimer {
    /// When the first bytes of an incomplete head arrived, or `None` if no head is pending.
    began: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl RequestHeadTimer {
    /// Records that bytes have arrived. If no request is in progress, they are the start of a new
    /// request head.
    pub(super) fn record_read(&mut self, connection: &Connection) {
        if connection.is_active() {
            return;
        }

        // `began` may still refer to the previous head, if `is_overdue` wasn't called after that
        // head completed.
        let is_head_pending = self
            .began
            .is_some_and(|began| !has_become_request(began, connection));
        if !is_head_pending {
            self.began = Some(Instant::now());
            self.timer = None;
        }
    }

    /// Returns whether a partially received request head has timed out. Only called when there is
    /// nothing to read.
    pub(super) fn is_overdue(
        &mut self,
        connection: &Connection,
        context: &mut Context<'_>,
    ) -> bool {
        let Some(began) = self.began else {
            return false;
        };
        if connection.is_active() || has_become_request(began, connection) {
            self.began = None;
            self.timer = None;
            return false;
        }

        let left = REQUEST_HEAD_TIMEOUT.saturating_sub(began.elapsed());
        let timer = self
            .timer
            .get_or_insert_with(|| Box::pin(sleep(left.max(Duration::from_millis(1)))));
        timer.as_mut().poll(context).is_ready()
    }
}

/// Returns whether the request head that started arriving at `began` has been fully parsed.
fn has_become_request(began: Instant, connection: &Connection) -> bool {
    connection
        .last_request()
        .is_some_and(|request_began| request_began >= began)
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use keswick_crypto::tls::parsed_chain::ParsedChain;

    use super::*;
    use crate::ingress::connection::{ClientChain, peer};

    async fn until_overdue(timer: &mut RequestHeadTimer, connection: &Connection) {
        let overdue = poll_fn(|context| {
            if timer.is_overdue(connection, context) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        let limit = REQUEST_HEAD_TIMEOUT * 2;
        tokio::time::timeout(limit, overdue)
            .await
            .expect("the head is overdue");
    }

    #[tokio::test(start_paused = true)]
    async fn a_head_times_out_even_without_a_check_since_the_previous_head() {
        for is_checked_between in [false, true] {
            let connection =
                Connection::new(peer(None, &ParsedChain::new(&[])), ClientChain::default());
            let mut timer = RequestHeadTimer::default();

            // The first head arrives and becomes a request, which ends at once.
            timer.record_read(&connection);
            drop(connection.begin_request(Instant::now()));
            if is_checked_between {
                poll_fn(|context| {
                    assert!(!timer.is_overdue(&connection, context));
                    Poll::Ready(())
                })
                .await;
            }

            // The second head begins, but is never completed.
            timer.record_read(&connection);
            until_overdue(&mut timer, &connection).await;
        }
    }
}
