//! Reads and writes one KV secret at all nodes, and checks that the history is linearizable.
//!
//! Each written value is unique, and the final versions show the order of the writes. The history is then linearizable exactly
//! if each version has a moment of its creation that fits all responses, and these moments ascend.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::harness::http::{ClientSettings, Request, Response};
use crate::harness::random::rng::Rng;
use crate::harness::wait::{WAIT_TIMEOUT, Wait, pace};
use crate::harness::workload::access::Endpoints as _;

/// Number of clients at each node. A client keeps its node, so that a failed node doesn't stop the requests at the others.
const CLIENTS_PER_NODE: usize = 2;

/// Number of versions from which clients only read.
const VERSIONS_MAX: usize = 4000;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
enum Call {
    /// A read that returned this version and value. Version 0 stands for 404.
    Read(usize, String),
    /// A write with a value, and with `cas` unless that is `None`. The client has seen the version `cas` before.
    Write(String, Option<usize>, Written),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Written {
    As(usize),
    Mismatch,
    Unknown,
}

/// A call with the times of its request and its response.
type Event = (Instant, Instant, Call);

/// Running clients.
pub(super) struct SecretLoad {
    path: String,
    stops: Arc<AtomicBool>,
    clients: Vec<JoinHandle<Vec<Event>>>,
}

impl SecretLoad {
    pub(super) fn start(endpoints: &[ClientSettings], round: u64) -> Self {
        let path = format!("/v1/secret/data/round-{round}");
        let stops = Arc::<AtomicBool>::default();
        let mut rng = Rng::new(round);

        let clients = endpoints
            .iter()
            .flat_map(|node| [node; CLIENTS_PER_NODE])
            .map(|node| {
                tokio::spawn(run_client(
                    node.clone(),
                    path.clone(),
                    rng.fork(),
                    Arc::clone(&stops),
                ))
            })
            .collect();
        Self {
            clients,
            path,
            stops,
        }
    }

    /// Stops the clients, and checks their history. All nodes must be ready.
    pub(super) async fn check(self, endpoints: &Vec<ClientSettings>) {
        self.stops.store(true, Ordering::Relaxed);
        let mut history = Vec::new();
        for client in self.clients {
            history.extend(client.await.expect("a history"));
        }

        let mut connections = endpoints.open();
        let mut versions = Vec::new();
        let mut wait = Wait::up_to(WAIT_TIMEOUT);
        loop {
            let request = Request::new(
                "GET",
                &format!("{}?version={}", self.path, versions.len() + 1),
            );
            let response = connections
                .exchange(versions.len() % endpoints.len(), &request, REQUEST_TIMEOUT)
                .await;
            match read_result(response) {
                None => wait.retry("the final versions").await,
                Some((0, _)) => break,
                Some((_, value)) => {
                    versions.push(value);
                    wait = Wait::up_to(WAIT_TIMEOUT);
                }
            }
        }

        let unknown = history
            .iter()
            .filter(|event| matches!(event.2, Call::Write(.., Written::Unknown)));
        eprintln!(
            "secret: {} calls, {} versions, {} unknown writes",
            history.len(),
            versions.len(),
            unknown.count()
        );
        assert_eq!(check_history(&history, &versions), Ok(()));
    }
}

async fn run_client(
    node: ClientSettings,
    path: String,
    mut rng: Rng,
    stops: Arc<AtomicBool>,
) -> Vec<Event> {
    let mut connection = vec![node].open();
    let mut history = Vec::new();
    let mut seen = 0;

    // Continue until this client has seen a version, so that no history is empty.
    let mut last_chance = None;
    loop {
        if stops.load(Ordering::Relaxed) {
            match seen {
                0 => {
                    last_chance
                        .get_or_insert_with(|| Wait::up_to(WAIT_TIMEOUT))
                        .retry("a version")
                        .await;
                }
                _ => return history,
            }
        }

        let start = Instant::now();
        let read = read_result(
            connection
                .exchange(0, &Request::new("GET", &path), REQUEST_TIMEOUT)
                .await,
        );
        if let Some((number, value)) = read {
            seen = number;
            history.push((start, Instant::now(), Call::Read(number, value)));
        }

        if seen < VERSIONS_MAX && rng.chance(40) {
            let value = format!("{:x}", rng.next());
            let cas = rng.chance(80).then_some(seen);
            let body =
                json!({"data": {"v": value}, "options": cas.map(|cas| json!({ "cas": cas }))});
            let request = Request::new("PUT", &path).body(body.to_string());

            let start = Instant::now();
            let written = write_result(connection.exchange(0, &request, REQUEST_TIMEOUT).await);
            history.push((start, Instant::now(), Call::Write(value, cas, written)));
        }
        pace(rng.millis(0..60)).await;
    }
}

fn number(value: &Value) -> usize {
    value.to_string().parse().expect("a version number")
}

/// Returns the version and the value that a read has found, or `None` if it has failed.
fn read_result(response: Option<Response>) -> Option<(usize, String)> {
    let response = response.filter(|response| response.status != 503)?;
    let data = &response.json()["data"];
    Some(match (response.status, data["data"]["v"].as_str()) {
        (200, Some(value)) => (number(&data["metadata"]["version"]), value.to_owned()),
        (404, _) => (0, String::new()),
        (status, _) => panic!("{status} {}", response.text()),
    })
}

fn write_result(response: Option<Response>) -> Written {
    let Some(response) = response else {
        return Written::Unknown;
    };

    match response.status {
        200 => Written::As(number(&response.json()["data"]["version"])),
        400 if response.text().contains("check-and-set") => Written::Mismatch,
        503 => Written::Unknown,
        status => panic!("{status} {}", response.text()),
    }
}

/// Checks `history` against the values of all `versions` at its end.
fn check_history(history: &[Event], versions: &[String]) -> Result<(), String> {
    // Pairs of a version number and a time after which, or before which, that version was created.
    let (mut after, mut before) = (Vec::new(), Vec::new());
    let mut stored_writes = 0;

    for (start, end, call) in history {
        let (Call::Read(_, value) | Call::Write(value, ..)) = call;
        let stored = versions
            .iter()
            .position(|known| known == value)
            .map_or(0, |index| index + 1);

        match *call {
            Call::Read(number, _) if number == stored => {
                before.push((number, end));
                after.push((number + 1, start));
            }
            Call::Write(_, _, Written::Unknown) if stored == 0 => {}
            Call::Write(_, Some(cas), Written::Mismatch) if stored == 0 && cas < versions.len() => {
                before.push((cas + 1, end));
            }
            Call::Write(_, cas, written)
                if [Written::As(stored), Written::Unknown].contains(&written)
                    && cas.is_none_or(|cas| cas + 1 == stored) =>
            {
                stored_writes += 1;
                after.push((stored, start));
                before.extend((written != Written::Unknown).then_some((stored, end)));
            }
            _ => return Err(format!("{call:?} contradicts its final version {stored}")),
        }
    }

    if stored_writes != versions.len() {
        return Err(format!(
            "{stored_writes} writes have made {} versions",
            versions.len()
        ));
    }
    for (later, end) in before {
        if let Some((earlier, _)) = after
            .iter()
            .find(|(number, start)| *number <= later && *start > end)
        {
            return Err(format!(
                "version {later} was visible while version {earlier} was still absent"
            ));
        }
    }
    Ok(())
}

#[test]
fn the_check_finds_stale_reads_and_lost_repeated_or_wrongly_rejected_writes() {
    let write = |value: &str, cas, written| Call::Write(value.to_owned(), cas, written);
    let read = |number, value: &str| Call::Read(number, value.to_owned());
    let second = || write("b", Some(1), Written::As(2));
    let origin = Instant::now();

    for (calls, versions, is_linearizable) in [
        (
            vec![
                read(1, "a"),
                second(),
                write("c", Some(1), Written::Mismatch),
            ],
            "ab",
            true,
        ),
        (
            vec![
                write("b", None, Written::Unknown),
                read(1, "a"),
                read(2, "b"),
            ],
            "ab",
            true,
        ),
        (
            vec![
                write("b", None, Written::Unknown),
                read(2, "b"),
                read(1, "a"),
            ],
            "ab",
            false,
        ),
        (vec![second(), read(1, "a")], "ab", false),
        (vec![read(0, "")], "a", false),
        (vec![second()], "a", false),
        (vec![second()], "abb", false),
        (vec![write("b", Some(0), Written::As(2))], "ab", false),
        (
            vec![write("c", Some(1), Written::Mismatch), second()],
            "ab",
            false,
        ),
    ] {
        let calls = [write("a", Some(0), Written::As(1))]
            .into_iter()
            .chain(calls);
        let history = (0..)
            .map(|seconds| origin + Duration::from_secs(seconds))
            .zip(calls)
            .map(|(time, call)| (time, time, call))
            .collect::<Vec<_>>();

        let versions = versions.chars().map(String::from).collect::<Vec<_>>();
        assert_eq!(
            check_history(&history, &versions).is_ok(),
            is_linearizable,
            "{history:?}"
        );
    }
}
