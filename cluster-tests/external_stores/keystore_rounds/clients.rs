//! The clients of a round, and the rules for the responses that they get.
//!
//! Each name belongs to one client, which therefore knows whether the key exists. An HMAC of a fixed message identifies the
//! value of a key.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedRwLockWriteGuard, RwLock};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::harness::http::{ClientSettings, Request};
use crate::harness::random::rng::Rng;
use crate::harness::wait::{WAIT_TIMEOUT, Wait, pace};

const CLIENTS: usize = 3;

/// Number of names that a client keeps changing. It also has one key that it never deletes.
const NAMES: usize = 2;

/// For how long a node may still use a key that was deleted at another node. It is far below the expiry of the cache.
const DELETION_DELAY_MAX: Duration = Duration::from_secs(10);

/// Timeout of one request. It is longer than all timeouts of a node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

const CLIENT_PAUSE: Duration = Duration::from_millis(100);

/// What a client knows about one of its names.
#[derive(Default)]
struct Name {
    text: String,
    exists: bool,
    /// The HMAC of the current key, once a node has returned it.
    value: Option<String>,
    /// The HMACs of deleted keys, each with the time at which its deletion was confirmed.
    former: Vec<(String, Instant)>,
    /// Whether the key must not be changed again, because the keystore may still carry out a failed request (decision 9).
    is_frozen: bool,
}

#[derive(Default)]
struct Shared {
    servers: Mutex<Vec<ClientSettings>>,
    existing: Mutex<BTreeSet<String>>,
    /// Clients hold a read lock during each change, and during each use of a key.
    changing: Arc<RwLock<()>>,
    using: Arc<RwLock<()>>,
    is_stopped: AtomicBool,
    changes: [AtomicUsize; CLIENTS],
    uses: AtomicUsize,
    failures: AtomicUsize,
}

/// The running clients.
pub(super) struct Clients {
    shared: Arc<Shared>,
    tasks: Mutex<JoinSet<()>>,
}

impl Shared {
    /// Sends a request to a node. Returns the status and the HMAC in the response, or `None` if the node or its keystore
    /// has failed.
    async fn send(&self, node: usize, operation: &str, name: &str) -> Option<(u16, String)> {
        let path = format!("/v1/key/{operation}/{name}");
        let request = match operation {
            "delete" => Request::new("DELETE", &path),
            "create" => Request::new("PUT", &path),
            _ => Request::new("PUT", &path).body("{}"),
        };
        let server = self.servers.lock().expect("servers")[node % 3].clone();
        match timeout(REQUEST_TIMEOUT, server.request(&request)).await {
            Ok(Ok(response)) if response.status < 500 => {
                let hmac = (operation == "hmac").then(|| response.json()["hmac"].to_string());
                Some((response.status, hmac.unwrap_or_default()))
            }
            _ => {
                self.failures.fetch_add(1, Ordering::Relaxed);
                None
            }
        }
    }

    /// Tries the nodes in turn, starting at `first`. Also returns whether an attempt has failed.
    async fn send_with_failover(&self, first: usize, operation: &str, name: &str) -> (u16, bool) {
        let wait = Wait::up_to(WAIT_TIMEOUT).every(CLIENT_PAUSE);
        for node in first.. {
            if let Some((status, _)) = self.send(node, operation, name).await {
                return (status, node != first);
            }
            if wait.is_over() {
                break;
            }
            wait.pause().await;
        }
        panic!("no node can {operation} {name}");
    }

    /// Uses a key at a node, and checks the response. Returns whether the node has responded with the current state.
    async fn use_key(&self, node: usize, name: &mut Name) -> bool {
        let asked_at = Instant::now();
        let Some((status, value)) = self.send(node, "hmac", &name.text).await else {
            return false;
        };
        self.uses.fetch_add(1, Ordering::Relaxed);
        let place = format!("{} at node {}", name.text, node % 3);

        if let Some((_, deleted_at)) = name.former.iter().find(|(former, _)| *former == value) {
            assert!(
                asked_at < *deleted_at + DELETION_DELAY_MAX,
                "violated: the deleted key {place} is still in use"
            );
            return false;
        }

        assert_eq!(
            status,
            if name.exists { 200 } else { 404 },
            "violated: use of {place}"
        );
        if name.exists {
            assert_eq!(
                *name.value.get_or_insert_with(|| value.clone()),
                value,
                "violated: two values of {place}"
            );
        }
        true
    }

    /// Deletes the key if it exists, and creates it otherwise.
    async fn change(&self, node: usize, name: &mut Name) {
        let (operation, if_repeated) = if name.exists {
            ("delete", 404)
        } else {
            ("create", 400)
        };
        let (status, has_failed) = self.send_with_failover(node, operation, &name.text).await;
        assert!(
            status == 200 || (has_failed && status == if_repeated),
            "violated: {operation} {}: {status}",
            name.text
        );
        name.former
            .extend(name.value.take().map(|value| (value, Instant::now())));
        name.exists = !name.exists;
        name.is_frozen |= has_failed;
        let mut existing = self.existing.lock().expect("names");
        if name.exists {
            existing.insert(name.text.clone());
        } else {
            existing.remove(&name.text);
        }
    }

    async fn run_client(self: Arc<Self>, client: usize, mut rng: Rng) {
        let mut names: Vec<Name> = Vec::new();
        while !self.is_stopped.load(Ordering::Relaxed) {
            pace(CLIENT_PAUSE).await;
            let _using = self.using.read().await;
            let changing = self.changing.try_read();

            let is_new =
                changing.is_ok() && names.iter().filter(|name| !name.is_frozen).count() < NAMES;
            if is_new {
                names.push(Name {
                    text: format!("c{client}-{}", names.len()),
                    is_frozen: names.is_empty(),
                    ..Name::default()
                });
            }

            let at = if is_new {
                names.len() - 1
            } else {
                rng.below(names.len())
            };
            let (name, node) = (&mut names[at], rng.below(3));

            // A key is deleted only when its value is known, so that the value can be recognized later.
            let changes = is_new || (!name.is_frozen && name.exists == name.value.is_some());
            if changes && changing.is_ok() {
                self.change(node, name).await;
                self.changes[client].fetch_add(1, Ordering::Relaxed);
            }
            drop(changing);

            // Ask the other nodes right away, while a standby may not have the change yet.
            for node in node + 1..node + 4 {
                self.use_key(node, name).await;
            }
        }

        let wait = Wait::up_to(WAIT_TIMEOUT).every(CLIENT_PAUSE);
        for name in &mut names {
            for node in 0..3 {
                while !self.use_key(node, name).await {
                    wait.retry(format!("node {node} does not serve {}", name.text))
                        .await;
                }
            }
        }
    }
}

impl Clients {
    pub(super) fn start(servers: Vec<ClientSettings>, rng: &mut Rng) -> Self {
        let shared = Arc::new(Shared {
            servers: Mutex::new(servers),
            ..Shared::default()
        });
        let clients = (0..CLIENTS).map(|client| Arc::clone(&shared).run_client(client, rng.fork()));
        Self {
            tasks: Mutex::new(clients.collect()),
            shared,
        }
    }

    pub(super) fn set_servers(&self, servers: Vec<ClientSettings>) {
        *self.shared.servers.lock().expect("servers") = servers;
    }

    pub(super) fn existing_names(&self) -> BTreeSet<String> {
        self.shared.existing.lock().expect("names").clone()
    }

    /// Keeps the clients from changing keys until the result is dropped.
    pub(super) async fn pause_changes(&self) -> OwnedRwLockWriteGuard<()> {
        Arc::clone(&self.shared.changing).write_owned().await
    }

    /// Keeps the clients from sending any request until the result is dropped.
    pub(super) async fn pause(&self) -> OwnedRwLockWriteGuard<()> {
        Arc::clone(&self.shared.using).write_owned().await
    }

    /// Waits until each client has made `count` more changes. Panics if a client has found a violation.
    pub(super) async fn until_more_changes(&self, count: usize) {
        let wanted = self
            .shared
            .changes
            .each_ref()
            .map(|changes| changes.load(Ordering::Relaxed) + count);

        let wait = Wait::up_to(WAIT_TIMEOUT).every(CLIENT_PAUSE);
        for (changes, wanted) in self.shared.changes.iter().zip(wanted) {
            while changes.load(Ordering::Relaxed) < wanted {
                let ended = self.tasks.lock().expect("tasks").try_join_next();
                assert!(ended.is_none(), "a client has stopped: {ended:?}");
                wait.retry("a client makes no more changes").await;
            }
        }
    }

    /// Creates a key that no client owns, and uses it at all nodes. Returns its name.
    pub(super) async fn create_key_in_use(&self) -> String {
        let text = format!("in-use-{}", self.shared.uses.load(Ordering::Relaxed));
        self.shared.send_with_failover(0, "create", &text).await;
        let mut name = Name {
            text,
            exists: true,
            ..Name::default()
        };

        let wait = Wait::up_to(WAIT_TIMEOUT).every(CLIENT_PAUSE);
        for node in 0..3 {
            while !self.shared.use_key(node, &mut name).await {
                wait.retry(format!("node {node} does not serve {}", name.text))
                    .await;
            }
        }
        name.text
    }

    /// Creates the key `name`, which no client owns. Returns its HMAC.
    pub(super) async fn create_key(&self, name: &str) -> String {
        self.shared.send_with_failover(0, "create", name).await;
        self.hmac(name).await
    }

    /// Returns the HMAC of a key that must exist.
    pub(super) async fn hmac(&self, name: &str) -> String {
        let wait = Wait::up_to(WAIT_TIMEOUT).every(CLIENT_PAUSE);
        loop {
            if let Some((status, hmac)) = self.shared.send(0, "hmac", name).await {
                assert_eq!(status, 200, "violated: {name} is lost");
                return hmac;
            }
            wait.retry(format!("node 0 does not serve {name}")).await;
        }
    }

    /// Tries to create a key that the keystore has lost, and asserts that the nodes end up with at most one value for it.
    pub(super) async fn assert_no_second_key(&self, name: &str) {
        self.shared.send_with_failover(0, "create", name).await;

        let wait = Wait::up_to(DELETION_DELAY_MAX).every(CLIENT_PAUSE);
        loop {
            let mut values = BTreeSet::new();
            for node in 0..3 {
                values.extend(
                    self.shared
                        .send(node, "hmac", name)
                        .await
                        .filter(|(status, _)| *status == 200),
                );
            }
            if values.len() <= 1 {
                return;
            }

            wait.retry(format!("violated: two values of {name}")).await;
        }
    }

    /// Stops the clients, which then check each of their names at each node. Returns statistics.
    pub(super) async fn finish(self) -> String {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        self.tasks.into_inner().expect("tasks").join_all().await;
        let count = |counter: &AtomicUsize| counter.load(Ordering::Relaxed);
        let changes: usize = self.shared.changes.iter().map(count).sum();
        format!(
            "{changes} changes, {} uses, {} failed requests",
            count(&self.shared.uses),
            count(&self.shared.failures)
        )
    }
}
