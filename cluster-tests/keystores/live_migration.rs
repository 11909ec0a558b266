//! Tests live migration of keys between external keystores on a server without a cluster. The server is a real process
//! under load, which is reloaded, and killed during the migration.

use std::collections::BTreeSet;
use std::sync::Arc;

use rustix::process::Signal;
use serde_json::Value;
use tokio::task::JoinSet;

use crate::harness::http::{ClientSettings, Request};
use crate::harness::migration::blocker::MigrationBlocker;
use crate::harness::migration::standalone::{StandaloneMigration, configuration};
use crate::harness::server::{Server, TestDirectory, free_port, output_within};
use crate::harness::wait::{WAIT_TIMEOUT, Wait};
use crate::keystores::migration::stored_key_names;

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
        if is_in_the_middle {
            journey.until_partly_copied().await;
        } else {
            journey.until_complete().await;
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
