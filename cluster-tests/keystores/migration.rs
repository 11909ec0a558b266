//! Tests live migration of keys between a cluster and its external keystore. The nodes are real processes under load,
//! which are reloaded, and killed during the migration.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::harness::clients::migration_load::MigrationLoad;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::http::Request;
use crate::harness::server::free_port;
use crate::harness::wait::{WAIT_TIMEOUT, Wait, wait_for};

/// Advice in the error of a cut-over that can be repeated.
const CUT_OVER_AGAIN: &str = "cut over again";

/// A file that prevents a migration from completing, however fast the migration is. Removed when dropped.
pub(crate) struct MigrationBlocker(PathBuf);

impl MigrationBlocker {
    /// Blocks the migration with a key in the source directory that sorts last and is too large to read.
    pub(crate) fn in_source(directory: &Path) -> Self {
        Self::of_size(directory, 2 << 20)
    }

    /// Blocks the migration with a key in the target directory that didn't come from the source.
    pub(crate) fn in_target(directory: &Path) -> Self {
        Self::of_size(directory, 1)
    }

    fn of_size(directory: &Path, bytes: u64) -> Self {
        std::fs::create_dir_all(directory).expect("a directory");
        let path = directory.join("z-in-the-way");
        let file = File::create_new(&path).expect("a file");
        file.set_len(bytes).expect("room");
        Self(path)
    }
}

impl Drop for MigrationBlocker {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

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
            return output.status.success().then_some(()).ok_or(stderr);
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
async fn until_step(node: &Node, step: &str) {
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

/// Returns the names of the keys in `directory`.
pub(crate) fn stored_key_names(directory: &Path) -> BTreeSet<String> {
    let entries = std::fs::read_dir(directory).expect("a directory");
    let names = entries.map(|entry| entry.expect("an entry").file_name());
    let names = names.map(|name| name.into_string().expect("text"));
    // The names of the keystore's own metadata entries end in '-'.
    names
        .filter(|name| !name.starts_with('.') && !name.ends_with('-'))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: .ci/run runs it"]
async fn keys_move_into_the_cluster_and_out_of_it_while_they_are_used() {
    let folder = tempfile::tempdir().expect("a folder");
    let plain = folder.path().join("plain");
    let sealed = folder.path().join("sealed");
    let master = folder.path().join("master.key");
    std::fs::write(&master, [7; 32]).expect("a master key");
    let from = format!("keystore:\n  fs:\n    path: {}\n", plain.display());
    let to = format!(
        "keystore:\n  encryptedfs:\n    path: {}\n    masterKeyPath: {}\n    \
         masterKeyCipher: AES256\n",
        sealed.display(),
        master.display()
    );
    let mut journey = ClusterMigration::start(&from).await;

    let obstacle = MigrationBlocker::in_source(&plain);
    journey.configure(&from, true);
    journey.run_migrate_step("into-cluster");
    journey.kill_copying_node(Some(obstacle)).await;
    journey.until_complete().await;
    journey.until_more_client_rounds().await;
    journey.run_migrate_step("cut-over");
    journey.configure("", false);
    // The external keystore is no longer needed.
    std::fs::rename(&plain, folder.path().join("gone")).expect("moved");
    journey.until_more_client_rounds().await;

    let obstacle = MigrationBlocker::in_target(&sealed);
    journey.configure(&to, true);
    journey.run_migrate_step("to-keystore");
    journey.kill_copying_node(Some(obstacle)).await;
    journey.until_complete().await;
    journey.until_more_client_rounds().await;
    journey.run_migrate_step("cut-over");
    journey.configure(&to, false);
    journey.until_more_client_rounds().await;

    let (cluster, names) = journey.finish().await;
    assert_eq!(stored_key_names(&sealed), names);
    let status = cluster.nodes[0].status().await.expect("a status");
    assert_eq!(
        (&status["keys"], &status["pending"]),
        (&json!(0), &json!(0))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_migration_is_rolled_back_while_keys_are_used() {
    let folder = tempfile::tempdir().expect("a folder");
    let plain = folder.path().join("plain");
    let keystore = format!("keystore:\n  fs:\n    path: {}\n", plain.display());
    let mut journey = ClusterMigration::start(&keystore).await;
    journey.configure(&keystore, true);
    journey.run_migrate_step("into-cluster");
    journey.until_more_client_rounds().await;
    journey.until_complete().await;
    journey.run_migrate_step("roll-back");
    journey.configure(&keystore, false);
    journey.until_more_client_rounds().await;
    let (_cluster, names) = journey.finish().await;
    assert_eq!(stored_key_names(&plain), names);
}

/// A migration doesn't begin unless every node can take part, and the cut-over requires a complete migration.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_migration_needs_all_nodes() {
    let mut cluster = Cluster::prepare(3);
    cluster.share_directory();
    cluster.start_all();
    cluster.until_all_ready().await;
    let refused = |cluster: &Cluster, step: &str| {
        let output = cluster.nodes[0].kes(&["cluster", "migrate", step, "-k"]);
        assert!(!output.status.success(), "{step}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let text = refused(&cluster, "into-cluster");
    for name in ["node1", "node2", "node3", "cluster.migrate: true"] {
        assert!(text.contains(name), "{text}");
    }
    let path = cluster.nodes[0].run.path("keys");
    let keystore = format!("keystore:\n  fs:\n    path: {}\n", path.display());
    for node in &mut cluster.nodes {
        node.set_keystore(&keystore, true);
        node.reload();
    }
    assert!(refused(&cluster, "to-keystore").contains("already stored there"));
    assert!(refused(&cluster, "cut-over").contains("no migration in progress"));
    let begun = cluster.nodes[2].kes(&["cluster", "migrate", "into-cluster", "-k"]);
    assert!(begun.status.success());
    assert!(refused(&cluster, "into-cluster").contains("already"));
    cluster.nodes[0]
        .server()
        .until_logged(&["remove `cluster.migrate` when the migration has ended"]);
    // During the migration, a node that can't take part is not admitted.
    cluster.add("node4", free_port(), "");
    cluster.nodes[3].set_keystore(&keystore, false);
    cluster.nodes[3].start();
    let joined = cluster.nodes[0].kes(&[
        "cluster",
        "join",
        "-k",
        "node4",
        &cluster.nodes[3].cluster_address(),
    ]);
    let text = String::from_utf8_lossy(&joined.stderr);
    assert!(
        text.contains("'node4' is not configured for that"),
        "{joined:?}"
    );
    // A member that can't take part refuses to start.
    cluster.nodes[2].stop();
    let refused = cluster.nodes[2].start_without_keystore();
    let output = refused.err().expect("it does not start");
    assert!(output.contains("cluster.migrate"), "{output}");
}

/// After the last key was copied, the external keystore is restored from an older backup: one key is missing and
/// another has a different value. The cut-over must notice this, because the cluster's copies are the only
/// good ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_over_compares_all_keys_again() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = |name: &str| folder.path().join(name);
    let mut cluster = Cluster::prepare(2);
    cluster.start_all();
    cluster.until_all_ready().await;
    let names = ["lost", "replaced", "kept"];
    let mut data_keys = Vec::new();
    for name in names {
        let [create, generate] =
            ["create", "generate"].map(|verb| format!("/v1/key/{verb}/{name}"));
        let created = cluster.nodes[0].call("PUT", &create).await;
        assert_eq!(created.status, 200, "{name}: {}", created.text());
        let made = cluster.nodes[0].call("PUT", &generate).await;
        data_keys.push((name, made.json()));
    }
    let keystore = format!("keystore:\n  fs:\n    path: {}\n", folder.path().display());
    for node in &mut cluster.nodes {
        node.set_keystore(&keystore, true);
        node.reload();
    }
    let operate = |cluster: &Cluster, step: &str| {
        let output = cluster.nodes[1].kes(&["cluster", "migrate", step, "-k"]);
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        output.status.success().then_some(()).ok_or(stderr)
    };
    operate(&cluster, "to-keystore").expect("begun");
    until_step(&cluster.nodes[0], "complete").await;
    std::fs::remove_file(path("lost")).expect("a key");
    let replaced = std::fs::read(path("replaced")).expect("a key");
    std::fs::copy(path("kept"), path("replaced")).expect("replaced");
    let refused = operate(&cluster, "cut-over").expect_err("refused");
    assert!(
        refused.contains("replaced") && !refused.contains("kept"),
        "{refused}"
    );
    assert!(refused.contains("roll back"), "{refused}");
    std::fs::write(path("replaced"), replaced).expect("restored");
    operate(&cluster, "cut-over").expect("cut over");
    // The keystore loses a key after the migration has ended. The cluster still has a copy.
    for node in &mut cluster.nodes {
        node.set_keystore(&keystore, false);
        node.reload();
    }
    std::fs::remove_file(path("lost")).expect("a key");
    let restored = cluster.nodes[0].kes(&["key", "restore", "lost", "-k"]);
    assert!(restored.status.success(), "{restored:?}");
    for (name, made) in data_keys {
        let body = json!({ "ciphertext": made["ciphertext"] }).to_string();
        let decrypt = Request::new("PUT", &format!("/v1/key/decrypt/{name}")).body(body);
        for node in &cluster.nodes {
            let answer = node.dial().request(&decrypt).await.expect("an answer");
            assert_eq!(answer.status, 200, "{name}: {}", answer.text());
            assert_eq!(answer.json()["plaintext"], made["plaintext"]);
        }
    }
}
