//! The servers of a round, and the commands that an operator runs on them.

use std::sync::Arc;
use std::time::Duration;

use keswick_test_services::bao::Bao;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::clients::Clients;
use crate::external_stores::openbao::{config, documented_block, documented_store, usual_role};
use crate::harness::cluster::{Cluster, Node};
use crate::harness::machine::proxy::Network;
use crate::harness::random::rng::Rng;
use crate::harness::server::{TestDirectory, free_port, output_within};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, poll, wait_for};

/// Pause before an operator repeats a command or looks at the status again.
pub(super) const OPERATOR_PAUSE: Duration = Duration::from_millis(200);

/// Path of an entry that no backup contains. It is written before each restore, so its absence shows that the restore is complete.
const MARKER: &str = "kv/data/newer-than-the-backup";

/// Time after which a restore of the keystore is repeated. A restore usually takes 6 s.
const RESTORE_STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Two OpenBao servers behind proxies. All rounds share them, each with its own prefixes.
pub(super) struct Keystore {
    run: Arc<TestDirectory>,
    servers: [Bao; 2],
    pub(super) network: Network,
    role: (String, String),
    prefixes: usize,
}

impl Keystore {
    /// Starts the servers.
    pub(super) fn start(rng: &mut Rng) -> Self {
        let run = TestDirectory::new();
        let first = Bao::start(&run);
        let standby = first.add_standby("second");
        first.wait_for_voters(2);
        first.mount("kv", "2");
        let role = first.app_role(documented_block("hcl"), &usual_role());
        standby.wait_for_role(&role);
        let servers = [first, standby];
        let network = Network::start(&servers.each_ref().map(Bao::port), rng);
        Self {
            run,
            servers,
            network,
            role,
            prefixes: 0,
        }
    }

    pub(super) fn new_prefix(&mut self) -> String {
        self.prefixes += 1;
        format!("kes/{}", self.prefixes)
    }

    /// Returns the section `keystore` for the node with the index `node`. Two nodes know one server each, the third both.
    fn section(&self, node: usize, prefix: &str) -> String {
        let urls =
            [0, 1].map(|server| format!("http://127.0.0.1:{}", self.network.port(0, server)));
        let endpoints = format!("{:?}", urls.get(node..=node).unwrap_or(&urls));
        documented_store(&self.servers[0], &self.role)
            .replace(&self.servers[0].url(), &endpoints)
            .replace("prefix: kes", &format!("prefix: {prefix}"))
    }

    fn active(&self) -> &Bao {
        wait_for("an active server", WAIT_TIMEOUT, || {
            self.servers.iter().find(|server| server.is_active())
        })
    }

    /// Writes an entry as another server would.
    pub(super) fn put(&self, prefix: &str, name: &str, value: &str) {
        let path = format!("kv/data/{prefix}/{name}");
        self.active()
            .put(&path, &json!({ "data": { name: value } }));
    }

    pub(super) fn get(&self, prefix: &str, name: &str) -> Value {
        let path = format!("kv/data/{prefix}/{name}");
        self.active().root_request("GET", &path, &Value::Null)["data"]["data"][name].take()
    }

    pub(super) fn has(&self, prefix: &str, name: &str) -> bool {
        let path = format!("kv/metadata/{prefix}/{name}");
        wait_for("a response", WAIT_TIMEOUT, || {
            let (status, _) = self.active().try_root_request("GET", &path, &Value::Null)?;
            matches!(status, 200 | 404).then_some(status == 200)
        })
    }

    /// Deletes the value of an entry, whose history still occupies the name.
    pub(super) fn soft_delete(&self, prefix: &str, name: &str) {
        let path = format!("kv/data/{prefix}/{name}");
        self.active().root_request("DELETE", &path, &Value::Null);
    }

    pub(super) fn remove(&self, prefix: &str, name: &str) {
        let path = format!("kv/metadata/{prefix}/{name}");
        self.active().root_request("DELETE", &path, &Value::Null);
    }

    pub(super) fn signal(&self, signal: Signal) {
        self.servers.iter().for_each(|server| server.signal(signal));
    }

    pub(super) fn kill(&mut self) {
        self.servers.iter_mut().for_each(Bao::kill);
    }

    pub(super) fn relaunch(&mut self) {
        self.servers.iter_mut().for_each(Bao::launch);
        // Unseal both at the same time, because neither serves without the other.
        std::thread::scope(|scope| {
            for server in &self.servers {
                scope.spawn(|| server.unseal_member());
            }
        });
    }

    pub(super) fn save_backup(&self) {
        wait_for("a backup", WAIT_TIMEOUT, || {
            self.active().snapshot("save", "backup").then_some(())
        });
    }

    /// Restores the last backup, and waits until both servers serve it.
    ///
    /// OpenBao continues a restore after its command has succeeded. If the active server loses its leadership in that time, as
    /// on a busy machine, it seals itself and may abandon the restore. The server is then unsealed, and the restore repeated.
    pub(super) fn restore_backup(&self) {
        wait_for("the restore", 2 * WAIT_TIMEOUT, || {
            self.begin_restore()?;
            self.until_marker_has_status(404)
        });
    }

    /// Writes the [`MARKER`] and runs the restore command. Returns the active server, or `None` if a step has failed.
    fn begin_restore(&self) -> Option<&Bao> {
        self.servers.iter().for_each(Bao::unseal_if_sealed);
        let active = self.servers.iter().find(|server| server.is_active())?;

        let value = json!({ "data": { "a": "b" } });
        active
            .try_root_request("PUT", MARKER, &value)
            .filter(|(status, _)| *status == 200)?;
        self.until_marker_has_status(200)?;

        active.snapshot("restore", "backup").then_some(active)
    }

    /// Waits until both servers respond to a read of the [`MARKER`] with `wanted`, and unseals them if necessary. Returns
    /// `None` after [`RESTORE_STEP_TIMEOUT`].
    fn until_marker_has_status(&self, wanted: u16) -> Option<()> {
        let has_status = |server: &Bao| {
            server
                .try_root_request("GET", MARKER, &Value::Null)
                .is_some_and(|(status, _)| status == wanted)
        };
        poll(RESTORE_STEP_TIMEOUT, || {
            self.servers.iter().for_each(Bao::unseal_if_sealed);
            self.servers.iter().all(has_status).then_some(())
        })
    }
}

/// A cluster of three nodes, its keystore and its clients.
pub(super) struct Site<'a> {
    pub(super) keystore: &'a mut Keystore,
    pub(super) clients: Clients,
    pub(super) cluster: Cluster,
    /// The prefix in the configuration of the nodes, or `None` if they have no keystore.
    pub(super) prefix: Option<String>,
    /// The value of `cluster.migrate`.
    migrates: bool,
}

impl<'a> Site<'a> {
    /// Starts a new cluster, which keeps its keys in the keystore if `is_in_front` is set.
    pub(super) async fn start(
        keystore: &'a mut Keystore,
        is_in_front: bool,
        rng: &mut Rng,
    ) -> Self {
        let mut cluster = Cluster::prepare(3);
        cluster.remove_predefined_keys();
        let prefix = is_in_front.then(|| keystore.new_prefix());
        for (index, node) in cluster.nodes.iter_mut().enumerate() {
            node.set_keystore(
                &prefix
                    .as_ref()
                    .map(|prefix| keystore.section(index, prefix))
                    .unwrap_or_default(),
                false,
            );
        }

        cluster.start_all();
        cluster.until_all_ready().await;
        let clients = Clients::start(cluster.dials(), rng);
        Self {
            keystore,
            clients,
            cluster,
            prefix,
            migrates: false,
        }
    }

    /// Gives a node the configuration that all nodes should have.
    fn configured_node(&mut self, index: usize) -> &mut Node {
        let section = self
            .prefix
            .as_ref()
            .map(|prefix| self.keystore.section(index, prefix));
        let node = &mut self.cluster.nodes[index];
        node.set_keystore(&section.unwrap_or_default(), self.migrates);
        node
    }

    /// Changes the keystore settings of all nodes with SIGHUP. Repeats the signal if a node rejects the reload.
    pub(super) fn configure(&mut self, prefix: Option<String>, migrates: bool) {
        (self.prefix, self.migrates) = (prefix, migrates);
        for index in 0..self.cluster.nodes.len() {
            let node = self.configured_node(index);
            node.write_current_config();
            let server = &*node.server();
            let reloads = || server.stdout().matches("SIGHUP signal completed").count();
            let before = reloads();
            wait_for("the reload", WAIT_TIMEOUT, || {
                server.signal(Signal::HUP);
                poll(Duration::from_secs(5), || {
                    (reloads() > before).then_some(())
                })
            });
        }
    }

    pub(super) fn restart(&mut self, index: usize) {
        let node = self.configured_node(index);
        node.kill();
        node.start();
    }

    pub(super) fn restart_with_prefix(&mut self, index: usize, prefix: &str) {
        let node = &mut self.cluster.nodes[index];
        node.stop();
        node.set_keystore(&self.keystore.section(index, prefix), false);
        node.start();
    }

    /// Stops all nodes, and starts them with another prefix, which a reload would refuse.
    pub(super) async fn restart_all_with(&mut self, prefix: String) {
        self.prefix = Some(prefix);
        for index in 0..self.cluster.nodes.len() {
            self.configured_node(index).stop();
        }
        self.cluster.start_all();
        self.cluster.until_all_ready().await;
    }

    /// Copies the keys that match `pattern` to another prefix with `kes migrate`.
    pub(super) fn copy_keys_to(&self, prefix: &str, pattern: &str) {
        let run = &self.keystore.run;
        for (file, prefix) in [
            ("from.yml", self.prefix.as_deref().expect("a keystore")),
            ("to.yml", prefix),
        ] {
            run.write(
                file,
                run.fill_placeholders(&config(&self.keystore.section(2, prefix)), 7373),
            );
        }
        wait_for("the copy", WAIT_TIMEOUT, || {
            let mut command = run.command(&[
                "migrate", "--from", "from.yml", "--to", "to.yml", "--merge", pattern,
            ]);
            output_within(&mut command, WAIT_TIMEOUT)
                .status
                .success()
                .then_some(())
        });
    }

    /// Repeats `kes ARGS` at the node `at` until it succeeds, or fails with the message `done`, which means that an earlier
    /// attempt has taken effect.
    pub(super) async fn command(&self, at: usize, args: &[&str], done: Option<&str>) {
        let wait = Wait::up_to(WAIT_TIMEOUT).every(OPERATOR_PAUSE);
        loop {
            let output = self.cluster.nodes[at].kes(&[args, &["-k"]].concat());
            let error = String::from_utf8_lossy(&output.stderr);
            if output.status.success() || done.is_some_and(|done| error.contains(done)) {
                return;
            }

            wait.retry(format!("{args:?}: {error}")).await;
        }
    }

    /// Removes a node, which keeps running until an empty node has joined in its place.
    pub(super) async fn replace(&mut self, index: usize) {
        let (other, name) = ((index + 1) % 3, self.cluster.nodes[index].name.clone());
        self.command(other, &["cluster", "remove", &name, "--if-exists"], None)
            .await;
        let name = format!("{name}x");
        self.cluster.add(&name, free_port(), "");
        let mut removed = self.cluster.nodes.swap_remove(index);
        self.cluster.remove_predefined_keys();
        let node = self.configured_node(index);
        node.start();
        let address = node.cluster_address();
        self.command(
            other,
            &["cluster", "join", &name, &address],
            Some("already a member"),
        )
        .await;
        self.clients.until_more_changes(2).await;
        self.clients.set_servers(self.cluster.dials());
        removed.kill();
    }

    /// Runs `kes cluster migrate STEP`, and waits until all nodes agree on whether a migration is in progress afterwards.
    pub(super) async fn migrate(&self, step: &str, is_in_progress: bool) {
        let done = if is_in_progress {
            "already in progress"
        } else {
            "no migration in progress"
        };
        self.command(0, &["cluster", "migrate", step], Some(done))
            .await;
        self.until_status(|status| status["migration"].is_null() != is_in_progress)
            .await;
    }

    pub(super) async fn until_migration_is_complete(&self) {
        self.until_status(|status| status["migration"]["step"] == "complete")
            .await;
    }

    /// Returns the problems that the nodes report for the migration.
    pub(super) async fn problems(&self) -> String {
        let mut problems = String::new();
        for node in &self.cluster.nodes {
            let status = node.status().await.unwrap_or_default();
            problems += status["migration"]["problem"].as_str().unwrap_or_default();
        }
        problems
    }

    /// Waits until a pass over all keys has ended with a conflict for the key `name`.
    pub(super) async fn until_conflict(&self, name: &str) {
        let wait = Wait::up_to(WAIT_TIMEOUT).every(OPERATOR_PAUSE);
        while !self.problems().await.contains(&format!("keystore: {name}")) {
            wait.retry(format!("no conflict for {name}")).await;
        }
    }

    pub(super) async fn until_status(&self, is_wanted: impl Fn(&Value) -> bool) {
        let wait = Wait::up_to(WAIT_TIMEOUT).every(OPERATOR_PAUSE);
        for node in &self.cluster.nodes {
            loop {
                let status = node.status().await;
                if status.as_ref().is_some_and(&is_wanted) {
                    break;
                }

                wait.retry(format!("{}: {status:?}", node.name)).await;
            }
        }
    }

    /// Restores the keys that the clients have, from the copies that the cluster has kept at the cut-over.
    pub(super) async fn restore_keys(&self) {
        let listed = wait_for("the removed keys", WAIT_TIMEOUT, || {
            let output = self.cluster.nodes[0].kes(&["key", "ls", "--deleted", "--json", "-k"]);
            serde_json::from_slice::<Vec<Value>>(&output.stdout).ok()
        });
        for name in self.clients.existing_names() {
            // The keys with one name are listed newest first.
            let id = listed
                .iter()
                .find(|key| key["name"] == *name)
                .and_then(|key| key["id"].as_str())
                .unwrap_or_else(|| panic!("violated: the cluster has no copy of {name}"));
            self.command(0, &["key", "restore", &name, "--id", id], None)
                .await;
        }
    }

    /// Stops the clients and checks all keys at all nodes. Returns statistics.
    pub(super) async fn finish(mut self) -> String {
        let statistics = self.clients.finish().await;
        self.cluster
            .nodes
            .iter_mut()
            .for_each(Node::assert_no_panic);
        statistics
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn a_keystore_that_has_sealed_itself_in_a_restore_can_be_restored() {
    let keystore = Keystore::start(&mut Rng::new(1));
    keystore.put("kes", "saved", "value");
    keystore.save_backup();
    keystore.remove("kes", "saved");

    // Pause the standby, so that the active server loses its quorum during the restore.
    wait_for("the active server to seal itself", WAIT_TIMEOUT, || {
        let active = keystore.begin_restore()?;
        let standby = keystore
            .servers
            .iter()
            .find(|server| server.port() != active.port())?;
        standby.signal(Signal::STOP);
        let sealed = poll(RESTORE_STEP_TIMEOUT, || active.is_sealed().then_some(()));
        standby.signal(Signal::CONT);
        sealed
    });

    keystore.restore_backup();
    assert_eq!(keystore.get("kes", "saved"), "value");
}
