//! Handlers of `/v1/log/`. They stream new events until the client disconnects or the server shuts
//! down.
//!
//! A slow subscriber loses the oldest events, and the next event reports their number. It never
//! slows down the server.

use std::sync::Arc;

use bytes::Bytes;
use futures_core::Stream;
use futures_util::{StreamExt as _, stream};
use keswick_access::audit::AuditEvent;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;

use crate::context::Api;
use crate::drain::Draining;
use crate::message::error::ApiError;
use crate::message::reply::{Reply, ReplyBody, StreamAborted, StreamBody};
use crate::request::routed_request::RoutedRequest;

/// Content type of the log streams.
pub(super) const STREAM_TYPE: &str = "application/x-ndjson";

pub(crate) fn errors(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let lines = api.error_log.subscribe().ok_or(ApiError::Overloaded)?;
    Ok(stream_reply(lines, api, request, |text: Arc<str>, lost| {
        keswick_wire::log::ErrorEvent {
            message: text.to_string(),
            lost,
        }
        .to_line()
    }))
}

pub(crate) fn audit(api: &Api, request: &RoutedRequest<'_>) -> Result<Reply, ApiError> {
    let events = api.audit.subscribe().ok_or(ApiError::Overloaded)?;
    Ok(stream_reply(
        events,
        api,
        request,
        |event: Arc<AuditEvent>, lost| {
            let event = keswick_wire::log::AuditEvent {
                time: event.time.to_rfc3339_local(),
                lost,
                request: keswick_wire::log::AuditRequest {
                    ip: event.ip.map(|ip| ip.to_string()).unwrap_or_default(),
                    path: event.path.clone(),
                    identity: event.identity.to_string(),
                },
                response: keswick_wire::log::AuditResponse {
                    code: event.status,
                    time: u64::try_from(event.duration.as_nanos()).unwrap_or(u64::MAX),
                },
            };
            event.to_line()
        },
    ))
}

/// Streams `events` until the node shuts down, or the client has lost its right.
fn stream_reply<T: Clone + Send + 'static>(
    events: Receiver<T>,
    api: &Api,
    request: &RoutedRequest<'_>,
    to_line: impl Fn(T, Option<u64>) -> Vec<u8> + Send + 'static,
) -> Reply {
    let chunks = until_drained(events, api.draining.clone(), to_line);

    // A route that the setting `skip_auth` opens to all clients needs no right.
    let body = if request.common.is_authorized() {
        let guard = api.guard().clone();
        let client = request.common.identity().clone();
        let path = request.route.path;

        // End an idle stream when the client loses its right.
        let chunks = chunks.take_until(guard.clone().until_denied(client.clone(), path));

        // Also check the right before each event, so that no event is sent after its revocation.
        StreamBody::new(chunks.take_while(move |_| {
            let guard = guard.clone();
            let client = client.clone();
            async move { guard.still_allows(&client, path).await }
        }))
    } else {
        StreamBody::new(chunks)
    };

    Reply {
        content_type: Some(STREAM_TYPE),
        body: ReplyBody::Stream(body),
        ..Reply::empty()
    }
}

/// Converts `events` to lines until the node shuts down. `to_line` also gets the number of events
/// that were lost just before.
fn until_drained<T: Clone + Send + 'static>(
    events: Receiver<T>,
    draining: Draining,
    to_line: impl Fn(T, Option<u64>) -> Vec<u8> + Send + 'static,
) -> impl Stream<Item = Result<Bytes, StreamAborted>> + Send {
    stream::unfold(
        (events, draining, to_line),
        |(mut events, draining, to_line)| async move {
            let mut lost = None;
            loop {
                tokio::select! {
                    () = draining.clone().wait_until_begun() => return None,
                    event = events.recv() => match event {
                        Ok(event) => {
                            let line = Bytes::from(to_line(event, lost));
                            return Some((Ok(line), (events, draining, to_line)));
                        }
                        Err(RecvError::Lagged(count)) => *lost.get_or_insert(0) += count,
                        Err(RecvError::Closed) => return None,
                    },
                }
            }
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drain::drain_signal;

    #[tokio::test]
    async fn the_event_after_a_gap_has_the_number_of_lost_events() {
        let (sender, events) = tokio::sync::broadcast::channel(2);
        let (_signal, draining) = drain_signal();
        for number in 0..5 {
            sender.send(number).expect("a subscriber");
        }
        drop(sender);
        let lines = until_drained(events, draining, |number, lost| {
            format!("{number} {lost:?}").into_bytes()
        });
        let lines: Vec<Bytes> = lines.map(|line| line.expect("a line")).collect().await;
        assert_eq!(lines, ["3 Some(3)", "4 None"]);
    }
}
