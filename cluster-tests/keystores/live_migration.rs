//! Tests live migration of keys between external keystores on a server without a cluster. The server is a real process
//! under load, which is reloaded, and killed during the migration.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use tokio::task::JoinSet;

use crate::harness::clients::migration_load::MigrationLoad;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::server::{Server, TestDirectory, free_port, output_within, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, wait_for};
use crate::keystores::migration::{MigrationBlocker, stored_key_names};

/// A server that migrates its keys, and clients that use the keys continuously.
pub(crate) struct StandaloneMigration {
    run: Arc<TestDirectory>,
    pub(crate) server: Server,
    load: Arc<MigrationLoad>,
    clients: JoinSet<()>,
}

/// Returns the standard configuration with `keystore`, migrating keys from `from` if given. Both arguments are YAML
/// `keystore:` sections.
fn configuration(keystore: &str, from: Option<&str>) -> String {
    let usual = recorded_config("http.yml");
    let usual = usual.replace("keys:\n  - name: predefined-key\n", "");
    let (before, _) = usual.split_once("keystore:").expect("a keystore");
    let from = from.map(|from| {
        let nested: Vec<String> = from.lines().map(|line| format!("  {line}")).collect();
        let nested = nested.join("\n").replacen("keystore:", "from:", 1);
        format!("migrate:\n{nested}\n")
    });
    format!("{before}{keystore}\n{}", from.unwrap_or_default())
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

    fn write(&self, keystore: &str, from: Option<&str>) {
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
    fn assert_reload_refused(&self, keystore: &str, from: Option<&str>, expected: &str) {
        self.write(keystore, from);
        let seen = || self.server.stderr().matches(expected).count();
        let before = seen();
        self.server.signal(Signal::HUP);
        wait_for("the refusal", WAIT_TIMEOUT, || {
            (seen() > before).then_some(())
        });
    }

    async fn migration(&self) -> Value {
        let dial = ClientSettings::named(self.server.port, "admin");
        let answer = dial.get("/v1/status").await.expect("an answer");
        answer.json()["keystore"]["migration"].clone()
    }

    /// Waits until the server has copied some keys but not all. Requires an [`MigrationBlocker`] that keeps the migration from
    /// completing.
    async fn until_partly_copied(&self) -> Value {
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
        let args = ["server", "--config", "server.yml", "--addr"].map(str::to_owned);
        let args: Vec<String> = args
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
            let (reloads_before, refusals_before) = (reloads(), refusals());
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
            let is_explained = match refusal.contains("migration incomplete") {
                true => log.contains("the change of a key has an unknown outcome"),
                false => may_time_out && refusal.contains("timed out"),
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

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: .ci/run runs it"]
async fn keys_move_to_another_keystore_and_are_moved_back_while_they_are_used() {
    let run = TestDirectory::new();
    run.write("master.key", [7; 32]);
    let plain = "keystore:\n  fs:\n    path: {RUN}/plain\n";
    let sealed = "keystore:\n  encryptedfs:\n    path: {RUN}/sealed\n    \
                  masterKeyPath: {RUN}/master.key\n    masterKeyCipher: AES256\n";
    let mut journey = StandaloneMigration::start(&run, plain).await;
    let sealed_path = run.path("sealed");
    let obstacle = || MigrationBlocker::in_target(&sealed_path);
    journey.move_keys(plain, sealed, obstacle).await;
    // The old keystore is no longer needed.
    std::fs::rename(run.path("plain"), run.path("gone")).expect("moved");
    journey.load.until_more_client_rounds().await;

    // Reloading with the same keystores changes nothing, and going back to the source keystore loses no keys.
    let asked_again = journey.load.retry_count();
    let back = plain.replace("plain", "back");
    journey.configure(&back, Some(sealed));
    journey.configure(&back, Some(sealed));
    journey.until_complete().await;
    journey.load.until_more_client_rounds().await;
    journey.configure(sealed, None);
    journey.load.until_more_client_rounds().await;
    assert_eq!(journey.load.retry_count(), asked_again);
    let (_server, names) = journey.finish().await;
    assert_eq!(stored_key_names(&run.path("sealed")), names);
}

/// Rolls back to the old keystore before the cut-over, both during and after copying. The old keystore has all keys
/// that were created in the meantime, and none that were deleted.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow: .ci/run runs it"]
async fn a_migration_is_rolled_back_before_the_cut_over_while_keys_are_used() {
    let run = TestDirectory::new();
    let old = "keystore:\n  fs:\n    path: {RUN}/old\n";
    let journey = StandaloneMigration::start(&run, old).await;
    for (new, is_in_the_middle) in [("half", true), ("whole", false)] {
        journey.configure(&old.replace("old", new), Some(old));
        let obstacle = is_in_the_middle.then(|| MigrationBlocker::in_target(&run.path(new)));
        match is_in_the_middle {
            true => drop(journey.until_partly_copied().await),
            false => journey.until_complete().await,
        }
        journey.configure(old, None);
        assert_eq!(journey.migration().await, Value::Null);
        // Let requests and copies that were in flight during the reload finish in both keystores.
        journey.load.until_more_client_rounds().await;
        drop(obstacle);
        // The new keystore is no longer needed and must not receive more keys.
        std::fs::rename(run.path(new), run.path("gone")).expect("moved");
        let copied = stored_key_names(&run.path("gone"));
        assert!(!copied.is_empty());
        journey.load.until_more_client_rounds().await;
        assert_eq!(stored_key_names(&run.path("gone")), copied);
        assert!(!run.path(new).exists());
        std::fs::remove_dir_all(run.path("gone")).expect("removed");
    }
    assert_eq!(
        journey.load.retry_count(),
        0,
        "some requests had to be repeated"
    );
    let (_server, names) = journey.finish().await;
    assert_eq!(stored_key_names(&run.path("old")), names);
}

/// A conflicting key in the new keystore is reported, and neither replaced nor deleted. The cut-over is refused until
/// the conflict is resolved.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_conflicting_key_blocks_the_cut_over() {
    let run = TestDirectory::new();
    let port = free_port();
    let old = "keystore:\n  fs:\n    path: {RUN}/old\n";
    let new = "keystore:\n  fs:\n    path: {RUN}/new\n";
    let server = Server::with_config(&run, "other.yml", &configuration(new, None));
    let dial = ClientSettings::named(server.port, "admin");
    for name in ["both", "extra"] {
        let create = Request::new("PUT", &format!("/v1/key/create/{name}"));
        assert_eq!(dial.request(&create).await.expect("an answer").status, 200);
    }
    let in_the_way = run.read("new/both");
    drop(server);
    run.write(
        "server.yml",
        run.fill_placeholders(&configuration(old, None), port),
    );
    let server = Server::with_config(&run, "server.yml", &configuration(old, None));
    let dial = ClientSettings::named(server.port, "admin");
    for name in ["both", "good"] {
        let create = Request::new("PUT", &format!("/v1/key/create/{name}"));
        assert_eq!(dial.request(&create).await.expect("an answer").status, 200);
    }
    let journey = StandaloneMigration {
        run: Arc::clone(&run),
        server,
        load: Arc::default(),
        clients: JoinSet::new(),
    };
    journey.assert_reload_refused(
        new,
        Some(old),
        "does not have, which would be served: extra",
    );
    std::fs::remove_file(run.path("new/extra")).expect("removed");
    journey.configure(new, Some(old));

    let wait = Wait::up_to(2 * WAIT_TIMEOUT);
    let migration = loop {
        let migration = journey.migration().await;
        if !migration["problem"].as_str().unwrap_or_default().is_empty() {
            break migration;
        }

        wait.retry(migration).await;
    };

    let problem = migration["problem"].as_str().expect("a problem");
    assert!(problem.contains("both"), "{problem}");
    assert_eq!(migration["step"], "copying");
    journey.assert_reload_refused(new, None, "the new keystore does not have all keys yet");
    assert_eq!(run.read("new/both"), in_the_way);
    // A delete must not remove a key from the new keystore that is not a copy.
    let delete = Request::new("DELETE", "/v1/key/delete/both");
    assert_eq!(dial.request(&delete).await.expect("an answer").status, 200);
    assert_eq!(run.read("new/both"), in_the_way);
    std::fs::remove_file(run.path("new/both")).expect("removed");
    journey.write(new, Some(old));
    journey.until_complete().await;
    journey.configure(new, None);
    assert_eq!(
        stored_key_names(&run.path("new")),
        BTreeSet::from(["good".to_owned()])
    );
}

/// Starts a server with `config`, asserts that it refuses to start, and returns its error output.
fn refused_start(run: &Arc<TestDirectory>, config: &str) -> String {
    run.write("refused.yml", run.fill_placeholders(config, free_port()));
    let mut command = run.command(&["server", "--config", "refused.yml"]);
    let output = output_within(&mut command, WAIT_TIMEOUT);
    assert!(!output.status.success());
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// If the configuration is premature, mistyped, swapped or outdated, the server refuses it instead of serving a
/// keystore that lacks keys. This holds for both reload and startup.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn configurations_that_would_serve_an_incomplete_keystore_are_refused() {
    let run = TestDirectory::new();
    let store = |path: &str| format!("keystore:\n  fs:\n    path: {{RUN}}/{path}\n");
    let (old, new) = (store("old"), store("new"));
    let mut journey = StandaloneMigration {
        run: Arc::clone(&run),
        server: Server::with_config(&run, "server.yml", &configuration(&old, None)),
        load: Arc::default(),
        clients: JoinSet::new(),
    };
    let dial = ClientSettings::named(journey.server.port, "admin");
    let change = async |dial: &ClientSettings, method: &str, path: &str| {
        let change = Request::new(method, path);
        assert_eq!(dial.request(&change).await.expect("an answer").status, 200);
    };
    change(&dial, "PUT", "/v1/key/create/first").await;

    let missing = "no such file or directory";
    journey.assert_reload_refused(&new, Some(&store("odl")), missing);
    let said = refused_start(&run, &configuration(&new, Some(&store("odl"))));
    assert!(said.contains(missing), "{said}");
    // Source and target are swapped, so the served keystore would be empty.
    std::fs::create_dir(run.path("empty")).expect("a directory");
    let swapped = "empty is empty, and the keystore in use has keys";
    journey.assert_reload_refused(&old, Some(&store("empty")), swapped);
    let said = refused_start(&run, &configuration(&old, Some(&store("empty"))));
    assert!(said.contains("which would be served: first"), "{said}");

    journey.configure(&new, Some(&old));
    journey.assert_reload_refused(&new, None, "the new keystore does not have all keys yet");
    let incomplete = configuration(&new, None);
    let said = refused_start(&run, &incomplete);
    assert!(said.contains("does not have all keys yet"), "{said}");

    journey.write(&new, Some(&old));
    journey.until_complete().await;
    journey.configure(&new, None);
    change(&dial, "PUT", "/v1/key/create/second").await;
    change(&dial, "DELETE", "/v1/key/delete/first").await;
    for config in [configuration(&new, Some(&old)), configuration(&old, None)] {
        let said = refused_start(&run, &config);
        assert!(said.contains("have moved to Filesystem: "), "{said}");
    }
    journey.write(&new, None);
    journey.server.signal(Signal::TERM);
    assert!(journey.server.wait_for_exit(WAIT_TIMEOUT).success());
    let allowed = old.replace("  fs:", "  allow_missing_keys: true\n  fs:");
    let server = Server::with_config(&run, "allowed.yml", &configuration(&allowed, None));
    let dial = ClientSettings::named(server.port, "admin");
    let old_key = dial.get("/v1/key/describe/first").await.expect("an answer");
    assert_eq!(old_key.status, 200);
}

/// A restart can also finish a complete migration, for deployments that never reload the configuration.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_complete_migration_can_end_with_a_restart() {
    let run = TestDirectory::new();
    let store = |path: &str| format!("keystore:\n  fs:\n    path: {{RUN}}/{path}\n");
    let (old, new) = (store("old"), store("new"));
    let start = |keystore: &str, from: Option<&str>| StandaloneMigration {
        run: Arc::clone(&run),
        server: Server::with_config(&run, "server.yml", &configuration(keystore, from)),
        load: Arc::default(),
        clients: JoinSet::new(),
    };
    let stop = |mut journey: StandaloneMigration| {
        journey.server.signal(Signal::TERM);
        assert!(journey.server.wait_for_exit(WAIT_TIMEOUT).success());
    };
    let create = async |journey: &StandaloneMigration, name: &str| {
        let create = Request::new("PUT", &format!("/v1/key/create/{name}"));
        let dial = ClientSettings::named(journey.server.port, "admin");
        assert_eq!(dial.request(&create).await.expect("an answer").status, 200);
    };
    let journey = start(&old, None);
    create(&journey, "first").await;
    stop(journey);
    let journey = start(&new, Some(&old));
    journey.until_complete().await;
    stop(journey);
    let journey = start(&new, None);
    create(&journey, "second").await;
    stop(journey);
    let said = refused_start(&run, &configuration(&new, Some(&old)));
    assert!(said.contains("have moved to Filesystem: "), "{said}");
    let said = refused_start(&run, &configuration(&old, None));
    assert!(said.contains("which may have newer keys"), "{said}");
}
