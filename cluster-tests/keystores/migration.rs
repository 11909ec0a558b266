//! Tests live migration of keys between a cluster and its external keystore. The nodes are real processes under load,
//! which are reloaded, and killed during the migration.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::json;

use crate::harness::cluster::Cluster;
use crate::harness::http::Request;
use crate::harness::migration::blocker::MigrationBlocker;
use crate::harness::migration::cluster::{ClusterMigration, until_step};
use crate::harness::server::free_port;

/// Returns the names of the keys in `directory`.
pub(super) fn stored_key_names(directory: &Path) -> BTreeSet<String> {
    let names = std::fs::read_dir(directory)
        .expect("a directory")
        .map(|entry| entry.expect("an entry").file_name())
        .map(|name| name.into_string().expect("text"));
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
        if output.status.success() {
            Ok(())
        } else {
            Err(stderr)
        }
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
    assert!(refused.contains("migrate roll-back"), "{refused}");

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
