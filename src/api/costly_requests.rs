//! Gives each client its own queue for requests whose cost grows with the stored data, so that one
//! client can't take the processors from the other ones.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use keswick_access::Request;
use keswick_base::identity::Identity;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::route::CostlyKind;

/// Number of requests in one queue that are served at the same time. More than one, because a
/// request may only be waiting for a keystore or a member.
const RUNNING_MAX: usize = 4;

/// Maximum length of a queue, including the requests that are being served. All requests of one
/// HTTP/2 connection fit.
const QUEUED_MAX: usize = 256;

/// Longest time that a request waits in its queue.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The owner of a queue, and the kind of its requests.
#[derive(PartialEq, Eq, Hash)]
struct QueueId {
    identity: Identity,
    /// Address of a client without an identity, on a route that needs none.
    ip: Option<IpAddr>,
    kind: CostlyKind,
}

/// The queues of all clients. A queue is a semaphore with `RUNNING_MAX` permits. Each waiting or
/// running request holds a strong reference to it, and the map only a weak one, so the reference
/// count is the length of the queue.
#[derive(Default)]
pub(crate) struct CostlyRequests(Mutex<HashMap<QueueId, Weak<Semaphore>>>);

/// Permission to serve one costly request. The next request of the queue starts when it is dropped.
pub(crate) type Turn = OwnedSemaphorePermit;

impl CostlyRequests {
    /// Waits until `request` may be served. Returns `None` if its queue is full or too slow.
    pub(crate) async fn wait_for_turn(
        &self,
        request: &Request<'_>,
        kind: CostlyKind,
    ) -> Option<Turn> {
        let identity = request.identity().clone();
        let ip = if identity.is_unknown() {
            request.info.peer.ip
        } else {
            None
        };
        self.wait_in_queue(QueueId { identity, ip, kind }).await
    }

    async fn wait_in_queue(&self, id: QueueId) -> Option<Turn> {
        let queue = self.enter(id)?;
        let acquired = tokio::time::timeout(WAIT_MAX, queue.acquire_owned())
            .await
            .ok()?;
        // Acquiring only fails if the semaphore is closed, which never happens.
        acquired.ok()
    }

    /// Takes a place in the queue `id`. Returns `None` if there is none left.
    fn enter(&self, id: QueueId) -> Option<Arc<Semaphore>> {
        let mut queues = self.0.lock();
        if let Some(queue) = queues.get(&id).and_then(Weak::upgrade) {
            let length_with_this_request = Arc::strong_count(&queue);
            return (length_with_this_request <= QUEUED_MAX).then_some(queue);
        }

        // Drop the empty queues before the map would grow.
        if queues.len() == queues.capacity() {
            queues.retain(|_, queue| queue.strong_count() > 0);
        }
        let queue = Arc::new(Semaphore::new(RUNNING_MAX));
        queues.insert(id, Arc::downgrade(&queue));
        Some(queue)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn queue(client: usize, kind: CostlyKind) -> QueueId {
        QueueId {
            identity: Identity::from_spki(&client.to_be_bytes()),
            ip: None,
            kind,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_queue_rejects_only_its_own_client_and_kind() {
        let requests = CostlyRequests::default();
        let wait = |client, kind| {
            Box::pin(tokio::task::unconstrained(
                requests.wait_in_queue(queue(client, kind)),
            ))
        };
        let listing = || wait(0, CostlyKind::Listing);

        // Fill the queue. `now_or_never` yields `None` for a request that waits, `Some(None)` for
        // one that is rejected, and `Some(Some(_))` for one that may run.
        let mut running = (0..RUNNING_MAX)
            .flat_map(|_| listing().now_or_never()?)
            .collect::<Vec<_>>();
        let mut waiting = (RUNNING_MAX..QUEUED_MAX)
            .map(|_| listing())
            .collect::<Vec<_>>();
        assert_eq!(running.len(), RUNNING_MAX);
        assert!(
            waiting
                .iter_mut()
                .all(|request| request.now_or_never().is_none())
        );

        // The full queue rejects a request immediately. Other queues admit one immediately.
        assert!(matches!(listing().now_or_never(), Some(None)));
        assert!(matches!(
            wait(1, CostlyKind::Listing).now_or_never(),
            Some(Some(_))
        ));
        assert!(matches!(
            wait(0, CostlyKind::Report).now_or_never(),
            Some(Some(_))
        ));

        // One request ends, and a waiting one takes its turn.
        running.pop();
        running.extend(waiting.remove(0).await);
        assert_eq!(running.len(), RUNNING_MAX, "the oldest request is next");
        assert!(waiting.remove(0).await.is_none(), "the wait has a limit");
    }

    #[tokio::test]
    async fn empty_queues_are_dropped() {
        let requests = CostlyRequests::default();
        for client in 0..1000 {
            let turn = requests
                .wait_in_queue(queue(client, CostlyKind::Report))
                .await;
            assert!(turn.is_some());
        }
        assert!(requests.0.lock().len() < 10);
    }
}
