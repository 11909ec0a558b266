//! Migrates the keys of a server without a cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use tokio::task::JoinSet;

use crate::harness::clients::migration_load::MigrationLoad;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::migration::blocker::MigrationBlocker;
use crate::harness::server::{Server, TestDirectory, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, wait_for};

/// A server that migrates its keys, and clients that use the keys continuously.
pub(crate) struct StandaloneMigration {
    pub(crate) run: Arc<TestDirectory>,
    pub(crate) server: Server,
    pub(crate) load: Arc<MigrationLoad>,
    pub(crate) clients: JoinSet<()>,
}

impl StandaloneMigration {
    /// Starts a server with `keystore`, creates some keys and starts the clients.
    pub(crate) async fn start(run: &Arc<TestDirectory>, keystore: &str) -> Self {
        let server = Server::with_config(run, "server.yml", &configuration(keystore, None));
        let load = Arc::new(MigrationLoad::default());
        let dials = [ClientSettings::named(server.port, "admin")];
        load.prepare(&dials).await;

        let clients = load.start(&dials);
        Self {
            run: Arc::clone(run),
            server,
            load,
            clients,
        }
    }

    pub(crate) fn write(&self, keystore: &str, from: Option<&str>) {
        let config = configuration(keystore, from);
        self.run.write(
            "server.yml",
            self.run.fill_placeholders(&config, self.server.port),
        );
    }

    /// Reloads the server with a new keystore configuration.
    pub(crate) fn configure(&self, keystore: &str, from: Option<&str>) {
        self.write(keystore, from);
        self.server.reload();
    }

    /// Reloads the server with a new keystore configuration, and waits until it is refused with the message `expected`.
    pub(crate) fn assert_reload_refused(&self, keystore: &str, from: Option<&str>, expected: &str) {
        self.write(keystore, from);

        let seen = || self.server.stderr().matches(expected).count();
        let before = seen();

        self.server.signal(Signal::HUP);
        wait_for("the refusal", WAIT_TIMEOUT, || {
            (seen() > before).then_some(())
        });
    }

    pub(crate) async fn migration(&self) -> Value {
        let dial = ClientSettings::named(self.server.port, "admin");
        let answer = dial.get("/v1/status").await.expect("an answer");
        answer.json()["keystore"]["migration"].clone()
    }

    /// Waits until the server has copied some keys but not all. Requires a [`MigrationBlocker`] that keeps the migration from
    /// completing.
    pub(crate) async fn until_partly_copied(&self) -> Value {
        let dial = ClientSettings::named(self.server.port, "admin");
        let mut connection = dial.connect().await.expect("connect");
        let request = Request::new("GET", "/v1/status");

        let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(10));
        loop {
            let answer = connection.exchange(&request).await.expect("an answer");
            let migration = answer.json()["keystore"]["migration"].take();
            assert_ne!(migration["step"], "complete", "{migration}");

            let has_copied = migration["copied"].as_u64() > Some(0);
            // The key that blocks the migration sorts last. If polling missed the first pass, the `problem` field is
            // the only sign that the other keys were copied.
            let has_problem = !migration["problem"].as_str().unwrap_or_default().is_empty();
            if has_copied || has_problem {
                return migration;
            }

            wait.retry(migration).await;
        }
    }

    /// Kills the server while it copies keys, and restarts it.
    async fn kill_during_copy(&mut self, obstacle: MigrationBlocker) {
        let migration = self.until_partly_copied().await;
        eprintln!("killed at {migration}");

        let port = self.server.port;
        self.server.kill();
        drop(obstacle);

        for line in self
            .server
            .stderr()
            .lines()
            .filter(|line| line.contains("keys "))
        {
            eprintln!("{line}");
        }

        let args: Vec<String> = ["server", "--config", "server.yml", "--addr"]
            .map(str::to_owned)
            .into_iter()
            .chain([format!("127.0.0.1:{port}")])
            .collect();
        self.server = Server::try_start(&self.run, port, &args).expect("a server");
    }

    pub(crate) async fn until_complete(&self) {
        let wait = Wait::up_to(4 * WAIT_TIMEOUT).every(Duration::from_millis(200));
        loop {
            let migration = self.migration().await;
            if migration["step"] == "complete" {
                return;
            }

            wait.retry(migration).await;
        }
    }

    /// Cuts over to `keystore`. If the change of a key times out in either keystore, the server refuses until it has
    /// compared that key again, so this function tries again. With `may_time_out`, the cut-over itself may time out too.
    async fn cut_over(&self, keystore: &str, may_time_out: bool) {
        self.write(keystore, None);

        let server = &self.server;
        let reloads = || server.stdout().matches("SIGHUP signal completed").count();
        let refusals = || server.stderr().matches("\nFailed to ").count();

        let wait = Wait::up_to(4 * WAIT_TIMEOUT);
        loop {
            let reloads_before = reloads();
            let refusals_before = refusals();
            server.signal(Signal::HUP);
            wait_for("the cut-over or its refusal", WAIT_TIMEOUT, || {
                (reloads() > reloads_before || refusals() > refusals_before).then_some(())
            });
            if reloads() > reloads_before {
                return;
            }

            let log = server.stderr();
            let refusal = log
                .lines()
                .rfind(|line| line.starts_with("Failed to "))
                .expect("a refusal");
            let is_explained = if refusal.contains("migration incomplete") {
                log.contains("the change of a key has an unknown outcome")
            } else {
                may_time_out && refusal.contains("timed out")
            };
            assert!(
                is_explained,
                "the cut-over was refused without a cause:\n{log}"
            );
            wait.assert_time_left("every cut-over was refused");
            self.until_complete().await;
        }
    }

    /// Waits until each client has run a few more rounds.
    pub(crate) async fn until_more_client_rounds(&self) {
        self.load.until_more_client_rounds().await;
    }

    /// Migrates all keys from `from` to `to`, and kills the server while the file that `obstacle` creates blocks the
    /// migration.
    pub(crate) async fn move_keys(
        &mut self,
        from: &str,
        to: &str,
        obstacle: impl FnOnce() -> MigrationBlocker,
    ) {
        self.configure(to, Some(from));

        let obstacle = obstacle();
        self.assert_reload_refused(to, None, "the new keystore does not have all keys yet");

        self.write(to, Some(from));
        self.kill_during_copy(obstacle).await;
        self.load.until_more_client_rounds().await;

        let killed = self.load.retry_count();
        self.until_complete().await;
        self.load.until_more_client_rounds().await;

        // On a busy machine, a real OpenBao can exceed the timeout of a call, and requests must then fail.
        let has_openbao = [from, to]
            .iter()
            .any(|keystore| keystore.contains("vault:"));
        self.cut_over(to, has_openbao).await;
        self.load.until_more_client_rounds().await;

        let has_timed_out = has_openbao && self.server.stderr().contains("timed out");
        assert!(
            self.load.retry_count() == killed || has_timed_out,
            "repeated a request without a timeout of the keystore: {}",
            self.load.last_failure()
        );
    }

    /// Stops the clients and asserts that no request failed. Returns the server and the names of all keys.
    pub(crate) async fn finish(self) -> (Server, BTreeSet<String>) {
        let dials = [ClientSettings::named(self.server.port, "admin")];
        let names = self.load.finish(self.clients, &dials).await;
        let stderr = self.server.stderr();
        for line in stderr.lines().filter(|line| line.contains("keys ")) {
            eprintln!("{line}");
        }

        assert!(!stderr.contains("panicked at"), "{stderr}");
        (self.server, names)
    }
}

/// Returns the standard configuration with `keystore`, migrating keys from `from` if given. Both arguments are YAML
/// `keystore:` sections.
pub(crate) fn configuration(keystore: &str, from: Option<&str>) -> String {
    let usual = recorded_config("http.yml").replace("keys:\n  - name: predefined-key\n", "");
    let (before, _) = usual.split_once("keystore:").expect("a keystore");
    let from = from.map(|from| {
        let nested: Vec<String> = from.lines().map(|line| format!("  {line}")).collect();
        let nested = nested.join("\n").replacen("keystore:", "from:", 1);
        format!("migrate:\n{nested}\n")
    });
    format!("{before}{keystore}\n{}", from.unwrap_or_default())
}
