//! Migrates the keys of a cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::harness::clients::migration_load::MigrationLoad;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::http::Request;
use crate::harness::migration::blocker::MigrationBlocker;
use crate::harness::wait::{WAIT_TIMEOUT, Wait, wait_for};

/// Advice in the error of a cut-over that can be repeated.
const CUT_OVER_AGAIN: &str = "cut over again";

/// A cluster that migrates its keys, and clients that use the keys continuously.
pub(crate) struct ClusterMigration {
    pub(crate) cluster: Cluster,
    load: Arc<MigrationLoad>,
    clients: JoinSet<()>,
}

impl ClusterMigration {
    /// Starts three nodes with `keystore`, creates some keys and starts the clients.
    pub(crate) async fn start(keystore: &str) -> Self {
        let mut cluster = Cluster::prepare(3);
        cluster.remove_predefined_keys();

        for node in &mut cluster.nodes {
            node.set_keystore(keystore, false);
        }

        cluster.start_all();
        cluster.until_all_ready().await;

        let load = Arc::new(MigrationLoad::default());
        let dials = cluster.dials();
        load.prepare(&dials).await;

        let clients = load.start(&dials);
        Self {
            cluster,
            load,
            clients,
        }
    }

    /// Reloads the nodes one by one with a new keystore configuration.
    pub(crate) fn configure(&mut self, keystore: &str, migrate: bool) {
        for node in &mut self.cluster.nodes {
            node.set_keystore(keystore, migrate);
            node.reload();
        }
    }

    /// Runs `kes cluster migrate STEP` and asserts that it succeeds. Like an operator, repeats a cut-over whose comparison
    /// has timed out, which happens with a slow keystore.
    pub(crate) fn run_migrate_step(&self, step: &str) {
        const ATTEMPTS_MAX: usize = 3;
        for attempt in 1..=ATTEMPTS_MAX {
            let Err(error) = self.try_migrate_step(step) else {
                return;
            };
            let has_timed_out = error.contains(CUT_OVER_AGAIN) && error.contains("timed out");
            assert!(has_timed_out && attempt < ATTEMPTS_MAX, "{step}: {error}");
        }
    }

    fn try_migrate_step(&self, step: &str) -> Result<(), String> {
        let output = self.cluster.nodes[1].kes(&["cluster", "migrate", step, "-k"]);
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        if !stderr.contains("the cut-over follows") {
            return if output.status.success() {
                Ok(())
            } else {
                Err(stderr)
            };
        }

        // With a slow keystore, the command returns before the comparison that precedes the cut-over has ended.
        wait_for("the cut-over", 4 * WAIT_TIMEOUT, || {
            let status = self.cluster.nodes[1].kes(&["cluster", "status", "-k"]);
            let status: Value = serde_json::from_slice(&status.stdout).ok()?;
            match status["migration"]["problem"].as_str() {
                Some(problem) if problem.contains(CUT_OVER_AGAIN) => Some(Err(problem.to_owned())),
                _ => status["migration"].is_null().then_some(Ok(())),
            }
        })
    }

    /// Kills the node that is copying keys, removes the file that blocks the migration (`obstacle`), and restarts the
    /// node.
    pub(crate) async fn kill_copying_node(&mut self, obstacle: Option<MigrationBlocker>) {
        let mut connections = Vec::new();
        for node in &self.cluster.nodes {
            connections.push(node.dial().connect().await.expect("connect"));
        }

        let request = Request::new("GET", "/v1/cluster/status");

        let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(2));
        let copier = 'found: loop {
            for (at, connection) in connections.iter_mut().enumerate() {
                let answer = connection.exchange(&request).await.expect("an answer");
                let migration = &answer.json()["migration"];
                assert_ne!(migration["step"], "complete", "too fast for this test");
                if migration["seen"].as_u64().is_some_and(|seen| seen > 0) {
                    eprintln!("killed at {migration}");
                    break 'found at;
                }

                wait.assert_time_left(migration);
            }
            wait.pause().await;
        };

        let node = &mut self.cluster.nodes[copier];
        node.kill();
        drop(obstacle);
        node.start();
        node.until_ready().await;
    }

    pub(crate) async fn until_complete(&self) {
        let began = Instant::now();
        until_step(&self.cluster.nodes[0], "complete").await;
        eprintln!("complete after {:?}", began.elapsed());
    }

    /// Waits until each client has run a few more rounds.
    pub(crate) async fn until_more_client_rounds(&self) {
        self.load.until_more_client_rounds().await;
    }

    /// Stops the clients, and asserts that no request failed and that every node decrypts every data key.
    pub(crate) async fn finish(self) -> (Cluster, BTreeSet<String>) {
        let dials = self.cluster.dials();
        let names = self.load.finish(self.clients, &dials).await;
        (self.cluster, names)
    }
}

/// Waits until the migration reaches `step`.
pub(crate) async fn until_step(node: &Node, step: &str) {
    // Allow extra time: each key takes a dozen calls, and other tests run concurrently.
    let wait = Wait::up_to(10 * WAIT_TIMEOUT).every(Duration::from_millis(200));
    loop {
        let migration = migration(node).await;
        if migration["step"] == step {
            return;
        }

        wait.retry(migration).await;
    }
}

async fn migration(node: &Node) -> Value {
    match node.status().await {
        Some(status) => status["migration"].clone(),
        None => Value::Null,
    }
}
