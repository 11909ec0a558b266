//! Tests `cluster.snapshots`, `kes cluster snapshot ls` and `show` with real nodes and a real full disk.

use std::fs;
use std::path::PathBuf;

use serde_json::Value;

use crate::harness::clients::keys::{assert_decrypts, encrypt};
use crate::harness::clients::requests::send_ok;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::command::diagnose::until_finding;
use crate::harness::machine::mount::{Mount, rerun_in_namespace};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

fn directory(node: &Node) -> PathBuf {
    node.run.path(&format!("backups-{}", node.name))
}

/// Waits until the latest file of `node` has the key `name`, and returns a copy that the node doesn't remove.
fn latest_with(node: &Node, name: &str) -> String {
    let copy = node.run.path("latest").to_str().expect("text").to_owned();
    wait_for("a snapshot with the key", WAIT_TIMEOUT, || {
        let latest = fs::read_dir(directory(node))
            .expect("a directory")
            .map(|entry| entry.expect("an entry").path())
            .filter(|file| file.extension().is_some_and(|found| found == "snapshot"))
            .max()?;
        let content = fs::read(latest)
            .ok()
            .filter(|content| fs::read(&copy).ok().as_ref() != Some(content))?;
        fs::write(&copy, content).expect("copied");

        let shown = node.kes(&[
            "cluster", "snapshot", "show", "--key", "root.key", "--json", &copy,
        ]);
        let content: Value =
            serde_json::from_slice(&shown.stdout).unwrap_or_else(|_| panic!("{shown:?}"));
        content["keys"]
            .as_array()
            .expect("keys")
            .iter()
            .any(|key| key["name"] == name)
            .then_some(())
    });
    copy
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a mount namespace"]
async fn another_node_writes_the_snapshot_and_a_new_cluster_restores_it() {
    if rerun_in_namespace() {
        return;
    }
    let mut cluster = Cluster::start(3).await;
    let full = directory(&cluster.nodes[0]);
    for node in &cluster.nodes {
        fs::create_dir(directory(node)).expect("created");
    }
    let _volume = Mount::tmpfs(&full, "size=64k");
    fs::write(full.join("filler"), vec![0; 64 << 10]).expect("written");
    for node in &mut cluster.nodes {
        let section = format!(
            "\ncluster:\n  snapshots: {{ directory: '{}', interval: 1s, keep: 2 }}\n",
            directory(node).display()
        );
        node.replace_in_config("\ncluster:\n", &section);
        node.reload();
    }
    cluster.nodes[0]
        .server()
        .until_logged(&["cannot write scheduled snapshots", "space left"]);

    let dial = cluster.nodes[2].dial();
    send_ok(&dial, "PUT", "/v1/key/create/new", &Value::Null).await;
    let ciphertext = encrypt(&dial, "new").await;
    cluster.nodes[1].kill();
    latest_with(&cluster.nodes[2], "new");
    fs::remove_file(full.join("filler")).expect("removed");
    let file = latest_with(&cluster.nodes[0], "new");

    let mut restored = Cluster::prepare(1);
    restored.remove_predefined_keys();
    restored.nodes[0]
        .run
        .write("root.key", cluster.nodes[0].run.read("root.key"));
    restored.start_all();
    restored.until_all_ready().await;
    let output = restored.nodes[0].kes(&["cluster", "snapshot", "restore", "-k", &file]);
    assert!(output.status.success(), "{output:?}");
    assert_decrypts(&restored.nodes[0].dial(), "new", &ciphertext).await;

    let mut truncated = fs::read(&file).expect("a file");
    truncated.pop();
    fs::write(&file, truncated).expect("written");
    let shown = restored.nodes[0].kes(&["cluster", "snapshot", "show", "--key", "root.key", &file]);
    assert_eq!(shown.status.code(), Some(1), "{shown:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_list_has_each_file_with_its_host_and_counts_the_keys_without_a_backup() {
    let mut cluster = Cluster::prepare(3);
    let backups = directory(&cluster.nodes[1]);
    fs::create_dir(&backups).expect("created");
    let section = format!(
        "\ncluster:\n  snapshots: {{ directory: '{}', interval: 10s }}\n",
        backups.display()
    );
    cluster.nodes[1].replace_in_config("\ncluster:\n", &section);
    cluster.start_all();
    cluster.until_all_ready().await;

    let [first, writer, _] = &mut cluster.nodes[..] else {
        panic!("three nodes")
    };
    let list = "cluster snapshot ls";
    first.until_printed(list, "keys without a snapshot: 0 of 1");

    // Stop further files, and check that a restarted node knows the keys of the latest one.
    writer.stop();
    assert!(
        first
            .kes_error(list)
            .contains("node2\n    error: the member does not respond")
    );

    writer.replace_in_config("interval: 10s", "interval: 1h");
    writer.start();
    first.until_printed(list, "keys without a snapshot: 0 of 1");

    let listing: Value =
        serde_json::from_str(&first.kes_ok(&format!("{list} --json"))).expect("JSON");
    let (node, host) = (
        &listing["nodes"][1],
        fs::read_to_string("/proc/sys/kernel/hostname").expect("a name"),
    );
    assert_eq!(
        (&node["node"], &node["host"]),
        (&"node2".into(), &host.trim().into())
    );
    let file = PathBuf::from(node["files"][0]["path"].as_str().expect("a path"));
    assert_eq!(
        node["files"][0]["bytes"],
        file.metadata().expect("a file").len()
    );
    assert_eq!(listing["nodes"][0]["files"], Value::Array(Vec::new()));

    first.kes_ok("key create new");
    until_finding(
        first.server(),
        "snapshot_age",
        "keys without a snapshot: 1 of 2",
    );

    first.kes_ok("cluster upgrade");
    first.kes_ok("key rotate predefined-key");
    first.until_printed(list, "keys without a snapshot: 2 of 2");

    first.kes_ok("cluster snapshot save saved");
    first.until_printed(list, "keys without a snapshot: unknown (up to 2 of 2)");
    until_finding(first.server(), "snapshot_age", "its storage is unknown");

    // Another key with the same name is not in the file.
    first.kes_ok("key rm --force new");
    first.kes_ok("key create new");
    first.kes_ok("key rotate predefined-key");
    first.until_printed(list, "keys without a snapshot: 2 of 2");
}
