//! Clients that create, delete, read and list keys at random nodes, and the checks of the responses that they get.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_keystore::{KeyStore as _, StoreError};

use crate::harness::models::history::{self, Call, CallResponse, Event, NODES_MAX};
use crate::harness::random::rng::Rng;
use crate::invariants::Invariant;
use crate::node::{Node, Server};
use crate::plan::Setup;
use crate::report::{count, fail};
use crate::trace;
use crate::world::network::{self, LATE_MESSAGE_DELAY_MAX};
use crate::world::timeline::{self, Millis, SECOND, now};

/// Start of every key's value, by which a plaintext key is recognized on a disk.
pub(crate) const VALUE_PREFIX: &str = "plaintext-";

/// Number of changes after which the clients begin to use another name. This keeps the history of each name short.
const CHANGES_PER_NAME: usize = 6;

/// Time by which a stale read may exceed `cluster.stale_reads`. A leader without a majority keeps its followers up to
/// date until it steps down.
pub(crate) const STALE_READS_MARGIN: Millis = 4 * SECOND;

/// Number of history timestamps per millisecond. Within a millisecond, all requests come before all responses.
const TICKS_PER_MILLI: u128 = 1_000_000;

/// A request and its response.
struct Operation {
    event: Event,
    /// Value of the key that the request tries to create.
    value: Option<String>,
    /// Longest time after a deletion for which the response may have the deleted key.
    staleness_max: Millis,
}

#[derive(Default)]
struct Records {
    by_name: BTreeMap<usize, Vec<Operation>>,
    /// Names that were just changed, and are read next at another node.
    just_changed: Vec<usize>,
    /// Names whose deletion was acknowledged, the latest last.
    deleted: Vec<usize>,
}

pub(crate) struct Clients {
    rng: Rng,
    records: Rc<RefCell<Records>>,
    /// Number of changes that were requested.
    changes: usize,
    /// The name that [`Self::delete_old_key`] has chosen last.
    old_deleted: usize,
    stale_reads: Millis,
    /// Average time between two requests. `None` while the clients are idle.
    pub(crate) interval: Option<Millis>,
    next_request_at: Millis,
}

pub(crate) fn key_name(number: usize) -> String {
    format!("key-{number:04}")
}

fn request_time() -> u128 {
    u128::from(now()) * TICKS_PER_MILLI
}

fn response_time() -> u128 {
    request_time() + 1
}

/// Returns the events that constrain the order of `operations`. Fewer concurrent events make the search much faster.
fn relevant_events(operations: &[Operation]) -> Vec<Event> {
    let events = || {
        operations
            .iter()
            .map(|operation| &operation.event)
            .enumerate()
    };
    let is_relevant = |(position, event): &(usize, &Event)| {
        // A read proves nothing new if the same node gave the same response to a later read, and no later.
        let is_implied = events().skip(position + 1).any(|(_, later)| {
            (later.node, later.call, &later.answer) == (event.node, event.call, &event.answer)
                && later.end <= event.end
        });
        let is_read = matches!(event.call, Call::Read | Call::LastRead);
        !(is_read && (is_implied || event.answer == CallResponse::Unknown))
    };
    events()
        .filter(is_relevant)
        .map(|(_, event)| event.clone())
        .collect()
}

impl Clients {
    pub(crate) fn new(setup: &Setup, rng: Rng) -> Self {
        Self {
            rng,
            records: Rc::default(),
            changes: 0,
            old_deleted: 0,
            stale_reads: setup.stale_reads,
            interval: None,
            next_request_at: 0,
        }
    }

    /// Returns the number of names that the clients have used so far.
    pub(crate) fn names(&self) -> usize {
        self.changes / CHANGES_PER_NAME + 2
    }

    pub(crate) fn send_due_requests(&mut self, nodes: &[Node]) {
        let just_changed = std::mem::take(&mut self.records.borrow_mut().just_changed);
        let Some(interval) = self.interval else {
            return;
        };

        for name in just_changed {
            if self.rng.chance(50) {
                let node = self.rng.pick(nodes);
                self.send(node, Call::Read, name);
            }
        }

        if now() < self.next_request_at {
            return;
        }
        self.next_request_at = now() + self.rng.within(0..2 * interval);
        let (node, current) = (self.rng.pick(nodes), self.names() - 1 - self.rng.below(2));
        let (call, name) = match self.rng.below(100) {
            0..30 => (Call::Create, current),
            30..50 => (Call::Delete, current),
            50..70 => (Call::Read, current),
            70..90 => (Call::Read, self.recently_deleted()),
            _ => (Call::Read, self.rng.below(self.names())),
        };
        self.changes += usize::from(call != Call::Read);
        self.send(node, call, name);
    }

    /// Returns the oldest key at `node` that random requests no longer change, or `None` if there is no such key.
    pub(crate) fn old_key(&self, node: &Node) -> Option<usize> {
        let server = node.server()?;
        let exists = |name: &usize| {
            server
                .raft
                .local()
                .with_state(|state| state.key(&key_name(*name)).is_some())
        };
        (0..self.names() - 2).find(exists)
    }

    /// Deletes an older key at `node`. The other nodes have known that key for a while, and it is not created again.
    pub(crate) fn delete_old_key(&mut self, node: &Node) {
        if let Some(name) = self.old_key(node) {
            self.old_deleted = name;
            self.send(node, Call::Delete, name);
        }
    }

    /// Reads keys at `node` that it may not know to be deleted or created, for example because it was paused.
    pub(crate) fn probe(&mut self, node: &Node) {
        for name in [self.old_deleted, self.recently_deleted(), self.names() - 2] {
            self.send(node, Call::Read, name);
        }
    }

    /// Returns a name whose deletion was acknowledged, preferring the later ones.
    fn recently_deleted(&mut self) -> usize {
        let records = self.records.borrow();
        let candidates = records.deleted.len().min(16);
        let age = self.rng.below(candidates.max(1));
        records.deleted.iter().rev().nth(age).copied().unwrap_or(0)
    }

    /// Sends a request, and records its response when it arrives. Sends nothing if the node is not serving.
    pub(crate) fn send(&mut self, node: &Node, call: Call, name: usize) {
        let Some(server) = node.server() else { return };
        let value =
            (call == Call::Create).then(|| format!("{VALUE_PREFIX}{:08x}", self.rng.next() >> 32));
        let is_listing = call == Call::Read && self.rng.chance(10);
        // A node can't tell that a heartbeat has been held back.
        let has_late_heartbeats = network::has_late_messages(self.stale_reads);
        let staleness_max = self.stale_reads
            + STALE_READS_MARGIN
            + u64::from(has_late_heartbeats) * LATE_MESSAGE_DELAY_MAX;

        let mut records = self.records.borrow_mut();
        let event = Event {
            node: node.index + node.disks_replaced * NODES_MAX,
            call,
            answer: CallResponse::Unknown,
            start: request_time(),
            end: response_time(),
        };
        let operations = records.by_name.entry(name).or_default();
        let position = operations.len();
        operations.push(Operation {
            event,
            value: value.clone(),
            staleness_max,
        });

        let records = Rc::clone(&self.records);
        node.spawn(async move {
            let result = perform(&server, call, &key_name(name), value, is_listing).await;
            if timeline::current().is_some_and(timeline::is_running) {
                record_response(&mut records.borrow_mut(), name, position, result);
            }
        });
    }

    /// Returns whether every request has got a response, or has ended with its node.
    pub(crate) fn are_done(&self) -> bool {
        Rc::strong_count(&self.records) == 1
    }

    /// Checks all responses.
    pub(crate) fn check_history(&self) {
        for (name, operations) in &self.records.borrow().by_name {
            let events = relevant_events(operations);
            let linearize =
                |()| history::check(&events).map_err(|problem| (Invariant::Linearizable, problem));
            if let Err((invariant, problem)) = Self::check_reads(operations).and_then(linearize) {
                fail(
                    invariant,
                    format_args!(
                        "{}: {problem}\n{}",
                        key_name(*name),
                        history::format_events(&events)
                    ),
                );
            }
        }
    }

    /// Checks that each value that was read was created, and was not known to be deleted for too long.
    fn check_reads(operations: &[Operation]) -> Result<(), (Invariant, String)> {
        for Operation {
            event: read,
            staleness_max,
            ..
        } in operations
        {
            let CallResponse::Sum(value) = &read.answer else {
                continue;
            };

            let creation = operations
                .iter()
                .find(|operation| operation.value.as_ref() == Some(value));
            let Some(creation) =
                creation.filter(|creation| creation.event.answer != CallResponse::Exists)
            else {
                return Err((
                    Invariant::ResponsesAreValid,
                    format!("node {} serves {value}, which was not created", read.node),
                ));
            };

            if creation.event.answer != CallResponse::Done {
                continue;
            }
            // Each successful change and each "not found" after the creation proves that the key was deleted.
            let later = operations
                .iter()
                .map(|operation| &operation.event)
                .filter(|event| event.start > creation.event.end);
            let proofs = later
                .filter(|event| matches!(event.answer, CallResponse::Done | CallResponse::Absent));
            let deleted = proofs.map(|event| event.end).min().unwrap_or(u128::MAX);

            let stale_for = read.start.saturating_sub(deleted) / TICKS_PER_MILLI;
            if stale_for > u128::from(*staleness_max) {
                let problem = format!(
                    "node {} serves {value} {stale_for} ms after its deletion",
                    read.node % NODES_MAX
                );
                return Err((Invariant::StaleReadsAreBounded, problem));
            }
        }
        Ok(())
    }
}

async fn perform(
    server: &Server,
    call: Call,
    name: &str,
    value: Option<String>,
    is_listing: bool,
) -> Result<CallResponse, StoreError> {
    let (store, key) = (&server.store, KeyName::parse(name).expect("a name"));
    match (call, value) {
        (_, Some(value)) => {
            store
                .create(key, SecretBytes::new(value.into_bytes()))
                .await?;
        }
        (Call::Delete, _) => store.delete(key).await?,
        // A listing has no values, so only the absence of a name can be compared with other responses.
        _ if is_listing && store.list(name, None, 1).await?.names.is_empty() => {
            return Ok(CallResponse::Absent);
        }
        _ => {
            return Ok(CallResponse::Sum(
                String::from_utf8_lossy(store.get(key).await?.expose()).into_owned(),
            ));
        }
    }
    Ok(CallResponse::Done)
}

fn record_response(
    records: &mut Records,
    name: usize,
    position: usize,
    result: Result<CallResponse, StoreError>,
) {
    let event = &mut records.by_name.get_mut(&name).expect("a name")[position].event;
    let (call, key) = (event.call, key_name(name));
    event.end = response_time();
    event.answer = match result {
        Ok(response) => response,
        Err(StoreError::Exists) => CallResponse::Exists,
        Err(StoreError::NotFound) => CallResponse::Absent,
        Err(
            error @ (StoreError::Unavailable { .. }
            | StoreError::Overloaded { .. }
            | StoreError::Full { .. }),
        ) => {
            count("requests that failed as unavailable");
            return trace::event(format_args!("{call:?} {key}: {error}"));
        }
        Err(error) => fail(
            Invariant::ResponsesAreValid,
            format_args!("{call:?} {key}: {error}"),
        ),
    };

    count("requests with a definite response");
    trace::event(format_args!("{call:?} {key}: {:?}", event.answer));
    if event.answer == CallResponse::Done {
        records.just_changed.push(name);
        records
            .deleted
            .extend((call == Call::Delete).then_some(name));
    }
}
