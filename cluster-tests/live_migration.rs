//! Keys move from one keystore to another, without a cluster, while clients use them: a real server, which is
//! reloaded, and killed in the middle.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::harness::http::{Dial, Request};
use crate::harness::server::{Run, Server, free_port, output_within, recorded_config};
use crate::harness::wait::{LIMIT, pace, wait_for};
use crate::migration::{Load, Obstacle, stored};

/// A server whose keys move, and clients that use them all the time.
pub(crate) struct LoneJourney {
    run: Arc<Run>,
    pub(crate) server: Server,
    load: Arc<Load>,
    clients: JoinSet<()>,
}

/// The usual configuration in front of `keystore`, with keys on their way from `from`; both are sections
/// `keystore`.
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

impl LoneJourney {
    /// A server in front of `keystore`, with some keys.
    pub(crate) async fn start(run: &Arc<Run>, keystore: &str) -> Self {
        let server = Server::with_config(run, "server.yml", &configuration(keystore, None));
        let load = Arc::new(Load::default());
        let dials = [Dial::named(server.port, "admin")];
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
        self.run
            .write("server.yml", self.run.fill(&config, self.server.port));
    }

    /// Has it read another configuration.
    pub(crate) fn configure(&self, keystore: &str, from: Option<&str>) {
        self.write(keystore, from);
        self.server.reload();
    }

    /// The same, which is refused with `expected`.
    fn refused(&self, keystore: &str, from: Option<&str>, expected: &str) {
        self.write(keystore, from);
        let seen = || self.server.stderr().matches(expected).count();
        let before = seen();
        self.server.signal(Signal::HUP);
        wait_for("the refusal", LIMIT, || (seen() > before).then_some(()));
    }

    async fn migration(&self) -> Value {
        let dial = Dial::named(self.server.port, "admin");
        let answer = dial.get("/v1/status").await.expect("an answer");
        answer.json()["keystore"]["migration"].clone()
    }

    /// Waits until it has copied something, but not everything: there must be an [`Obstacle`].
    async fn until_it_copies(&self) -> Value {
        let dial = Dial::named(self.server.port, "admin");
        let mut connection = dial.connect().await.expect("connect");
        let request = Request::new("GET", "/v1/status");
        let deadline = Instant::now() + LIMIT;
        loop {
            let answer = connection.exchange(&request).await.expect("an answer");
            let migration = answer.json()["keystore"]["migration"].take();
            assert_ne!(migration["step"], "complete", "{migration}");
            let has_copied = migration["copied"].as_u64() > Some(0);
            // The obstacle, which is the last: if the first round was missed, nothing else was left to copy.
            let has_problem = !migration["problem"].as_str().unwrap_or_default().is_empty();
            if has_copied || has_problem {
                return migration;
            }
            assert!(Instant::now() < deadline, "{migration}");
            pace(Duration::from_millis(10)).await;
        }
    }

    /// Kills it while it copies, and starts it again.
    async fn kill_copier(&mut self, obstacle: Obstacle) {
        let migration = self.until_it_copies().await;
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
        let deadline = Instant::now() + 4 * LIMIT;
        loop {
            let migration = self.migration().await;
            if migration["step"] == "complete" {
                return;
            }
            assert!(Instant::now() < deadline, "{migration}");
            pace(Duration::from_millis(200)).await;
        }
    }

    /// Lets clients do some more.
    pub(crate) async fn go_on(&self) {
        self.load.go_on().await;
    }

    /// Moves all keys from `from` to `to`, killed in the middle, which is where the obstacle is.
    pub(crate) async fn move_keys(
        &mut self,
        from: &str,
        to: &str,
        obstacle: impl FnOnce() -> Obstacle,
    ) {
        self.configure(to, Some(from));
        let obstacle = obstacle();
        self.refused(to, None, "the new keystore does not have all keys yet");
        self.write(to, Some(from));
        self.kill_copier(obstacle).await;
        self.load.go_on().await;
        let killed = self.load.retried();
        self.until_complete().await;
        self.load.go_on().await;
        self.configure(to, None);
        self.load.go_on().await;
        assert_eq!(
            self.load.retried(),
            killed,
            "some requests had to be repeated"
        );
    }

    /// Stops the clients; nothing went wrong. The names of all keys.
    pub(crate) async fn finish(self) -> (Server, BTreeSet<String>) {
        let dials = [Dial::named(self.server.port, "admin")];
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
async fn keys_move_to_another_keystore_and_are_moved_back_while_they_are_used() {
    let run = Run::new();
    run.write("master.key", [7; 32]);
    let plain = "keystore:\n  fs:\n    path: {RUN}/plain\n";
    let sealed = "keystore:\n  encryptedfs:\n    path: {RUN}/sealed\n    \
                  masterKeyPath: {RUN}/master.key\n    masterKeyCipher: AES256\n";
    let mut journey = LoneJourney::start(&run, plain).await;
    let sealed_path = run.path("sealed");
    let obstacle = || Obstacle::in_new(&sealed_path);
    journey.move_keys(plain, sealed, obstacle).await;
    // It is needed no more.
    std::fs::rename(run.path("plain"), run.path("gone")).expect("moved");
    journey.load.go_on().await;

    // Another configuration that says the same of the keystores changes nothing; the way back loses nothing.
    let asked_again = journey.load.retried();
    let back = plain.replace("plain", "back");
    journey.configure(&back, Some(sealed));
    journey.configure(&back, Some(sealed));
    journey.until_complete().await;
    journey.load.go_on().await;
    journey.configure(sealed, None);
    journey.load.go_on().await;
    assert_eq!(journey.load.retried(), asked_again);
    let (_server, names) = journey.finish().await;
    assert_eq!(stored(&run.path("sealed")), names);
}

/// Back to the old keystore before the cut-over, in the middle and at the end: it has all that was created
/// meanwhile, and nothing that was deleted.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_migration_is_rolled_back_before_the_cut_over_while_keys_are_used() {
    let run = Run::new();
    let old = "keystore:\n  fs:\n    path: {RUN}/old\n";
    let journey = LoneJourney::start(&run, old).await;
    for (new, is_in_the_middle) in [("half", true), ("whole", false)] {
        journey.configure(&old.replace("old", new), Some(old));
        let obstacle = is_in_the_middle.then(|| Obstacle::in_new(&run.path(new)));
        match is_in_the_middle {
            true => drop(journey.until_it_copies().await),
            false => journey.until_complete().await,
        }
        journey.configure(old, None);
        assert_eq!(journey.migration().await, Value::Null);
        // Requests and copies that were under way at the reload end in both keystores.
        journey.load.go_on().await;
        drop(obstacle);
        // It is needed no more, and gets no more keys.
        std::fs::rename(run.path(new), run.path("gone")).expect("moved");
        let copied = stored(&run.path("gone"));
        assert!(!copied.is_empty());
        journey.load.go_on().await;
        assert_eq!(stored(&run.path("gone")), copied);
        assert!(!run.path(new).exists());
        std::fs::remove_dir_all(run.path("gone")).expect("removed");
    }
    assert_eq!(
        journey.load.retried(),
        0,
        "some requests had to be repeated"
    );
    let (_server, names) = journey.finish().await;
    assert_eq!(stored(&run.path("old")), names);
}

/// What is in the way is reported, and neither replaced nor removed; until then nothing is cut over.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_is_in_the_way_stops_the_cut_over() {
    let run = Run::new();
    let port = free_port();
    let old = "keystore:\n  fs:\n    path: {RUN}/old\n";
    let new = "keystore:\n  fs:\n    path: {RUN}/new\n";
    let server = Server::with_config(&run, "other.yml", &configuration(new, None));
    let dial = Dial::named(server.port, "admin");
    for name in ["both", "extra"] {
        let create = Request::new("PUT", &format!("/v1/key/create/{name}"));
        assert_eq!(dial.request(&create).await.expect("an answer").status, 200);
    }
    let in_the_way = run.read("new/both");
    drop(server);
    run.write("server.yml", run.fill(&configuration(old, None), port));
    let server = Server::with_config(&run, "server.yml", &configuration(old, None));
    let dial = Dial::named(server.port, "admin");
    for name in ["both", "good"] {
        let create = Request::new("PUT", &format!("/v1/key/create/{name}"));
        assert_eq!(dial.request(&create).await.expect("an answer").status, 200);
    }
    let journey = LoneJourney {
        run: Arc::clone(&run),
        server,
        load: Arc::default(),
        clients: JoinSet::new(),
    };
    journey.refused(
        new,
        Some(old),
        "does not have, which would be served: extra",
    );
    std::fs::remove_file(run.path("new/extra")).expect("removed");
    journey.configure(new, Some(old));
    let deadline = Instant::now() + 2 * LIMIT;
    let migration = loop {
        let migration = journey.migration().await;
        if !migration["problem"].as_str().unwrap_or_default().is_empty() {
            break migration;
        }
        assert!(Instant::now() < deadline, "{migration}");
        pace(Duration::from_millis(50)).await;
    };
    let problem = migration["problem"].as_str().expect("a problem");
    assert!(problem.contains("both"), "{problem}");
    assert_eq!(migration["step"], "copying");
    journey.refused(new, None, "the new keystore does not have all keys yet");
    assert_eq!(run.read("new/both"), in_the_way);
    // A deletion leaves what is not a copy.
    let delete = Request::new("DELETE", "/v1/key/delete/both");
    assert_eq!(dial.request(&delete).await.expect("an answer").status, 200);
    assert_eq!(run.read("new/both"), in_the_way);
    std::fs::remove_file(run.path("new/both")).expect("removed");
    journey.write(new, Some(old));
    journey.until_complete().await;
    journey.configure(new, None);
    assert_eq!(
        stored(&run.path("new")),
        BTreeSet::from(["good".to_owned()])
    );
}

/// Starts a server with `config`, which it refuses; what it says.
fn refused_start(run: &Arc<Run>, config: &str) -> String {
    run.write("refused.yml", run.fill(config, free_port()));
    let mut command = run.command(&["server", "--config", "refused.yml"]);
    let output = output_within(&mut command, LIMIT);
    assert!(!output.status.success());
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// A configuration that comes too early, is mistyped, swapped, or comes back later never has a server take a keystore
/// without some of the keys for the right one, whether it is reloaded or started with it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_configuration_has_an_incomplete_keystore_served() {
    let run = Run::new();
    let store = |path: &str| format!("keystore:\n  fs:\n    path: {{RUN}}/{path}\n");
    let (old, new) = (store("old"), store("new"));
    let mut journey = LoneJourney {
        run: Arc::clone(&run),
        server: Server::with_config(&run, "server.yml", &configuration(&old, None)),
        load: Arc::default(),
        clients: JoinSet::new(),
    };
    let dial = Dial::named(journey.server.port, "admin");
    let change = async |dial: &Dial, method: &str, path: &str| {
        let change = Request::new(method, path);
        assert_eq!(dial.request(&change).await.expect("an answer").status, 200);
    };
    change(&dial, "PUT", "/v1/key/create/first").await;

    let missing = "no such file or directory";
    journey.refused(&new, Some(&store("odl")), missing);
    let said = refused_start(&run, &configuration(&new, Some(&store("odl"))));
    assert!(said.contains(missing), "{said}");
    // Swapped: what would be served has no keys.
    std::fs::create_dir(run.path("empty")).expect("a directory");
    let swapped = "empty is empty, and the keystore in use has keys";
    journey.refused(&old, Some(&store("empty")), swapped);
    let said = refused_start(&run, &configuration(&old, Some(&store("empty"))));
    assert!(said.contains("which would be served: first"), "{said}");

    journey.configure(&new, Some(&old));
    journey.refused(&new, None, "the new keystore does not have all keys yet");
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
    assert!(journey.server.wait_end(LIMIT).success());
    let allowed = old.replace("  fs:", "  allow_missing_keys: true\n  fs:");
    let server = Server::with_config(&run, "allowed.yml", &configuration(&allowed, None));
    let dial = Dial::named(server.port, "admin");
    let old_key = dial.get("/v1/key/describe/first").await.expect("an answer");
    assert_eq!(old_key.status, 200);
}

/// Where a configuration is only read at the start, a migration ends by a restart when it is complete.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_complete_migration_can_end_with_a_restart() {
    let run = Run::new();
    let store = |path: &str| format!("keystore:\n  fs:\n    path: {{RUN}}/{path}\n");
    let (old, new) = (store("old"), store("new"));
    let start = |keystore: &str, from: Option<&str>| LoneJourney {
        run: Arc::clone(&run),
        server: Server::with_config(&run, "server.yml", &configuration(keystore, from)),
        load: Arc::default(),
        clients: JoinSet::new(),
    };
    let stop = |mut journey: LoneJourney| {
        journey.server.signal(Signal::TERM);
        assert!(journey.server.wait_end(LIMIT).success());
    };
    let create = async |journey: &LoneJourney, name: &str| {
        let create = Request::new("PUT", &format!("/v1/key/create/{name}"));
        let dial = Dial::named(journey.server.port, "admin");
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
}
