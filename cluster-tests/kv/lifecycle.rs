//! Tests secrets in removals, snapshots, root key rotations and migrations.

use serde_json::Value;

use super::{assert_kes, start};
use crate::harness::clients::kv::KvClient;
use crate::harness::cluster::root_keys::rotate_single_node_root_key;
use crate::harness::cluster::setups::found_again;
use crate::harness::server::api_settings::KV_API;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_admin_restores_and_purges_secrets_which_are_never_listed_as_keys() {
    let cluster = start(1, |_| {}).await;
    let node = &cluster.nodes[0];
    let kv = KvClient::admin(node);
    kv.put("a", &["old", "older"]).await;
    kv.remove("a").await;
    kv.put("a", &["new"]).await;

    for line in ["key ls", "key ls --deleted"] {
        assert!(!node.kes_ok(line).contains("secret"), "{line}");
    }
    assert_kes(node, "key rm /secret/a", 1, &["invalid"]);
    assert_kes(node, "cluster status", 0, &["1 (KV secrets: 1)"]);

    let listed: Value = serde_json::from_str(&node.kes_ok("kv ls --deleted --json")).expect("JSON");
    let id = listed[0]["id"].as_str().expect("an ID");
    assert_kes(
        node,
        "kv restore secret/a",
        1,
        &["another secret has this path"],
    );
    kv.remove("a").await;
    assert_kes(
        node,
        "kv restore secret/a",
        1,
        &["choose one with --id", id],
    );
    node.kes_ok(&format!("kv restore --id {} secret/a", &id[..8]));
    node.kes_ok("kv purge --force secret/a");
    assert_kes(node, "kv purge secret/a", 1, &["there is none"]);
    assert_kes(
        node,
        "kv purge --yes --version 1 secret/a",
        1,
        &["not destroyed"],
    );

    kv.change("destroy", "a", &[1, 2]).await;
    assert_eq!(
        node.kes_ok("kv ls --deleted secret/")
            .matches("destroyed")
            .count(),
        2
    );
    node.kes_ok("kv purge --yes --version 1 secret/a");
    assert_kes(
        node,
        "kv restore --version 1 secret/a",
        1,
        &["already erased"],
    );
    assert_kes(node, "kv restore --version 2 secret/a", 0, &["undelete"]);
    assert_kes(node, "kv ls", 0, &["secret/a", "deleted"]);

    kv.change("undelete", "a", &[1, 2]).await;
    assert_eq!(kv.versions("a").await, ["404", "older"]);
    assert_eq!(node.kes_ok("kv ls --deleted"), "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_secrets_survive_a_root_key_rotation_a_restore_and_a_merge() {
    let mut cluster = start(1, |_| {}).await;
    let node = &mut cluster.nodes[0];
    let kv = KvClient::admin(node);
    let (path, value) = ("p".repeat(193), "x".repeat(15_352));
    kv.put(&path, &[&*value; 70]).await;
    kv.remove(&path).await;
    kv.put(&path, &["newer"]).await;
    rotate_single_node_root_key(node);
    node.kes_ok("cluster snapshot save backup");

    for verb in ["restore", "merge"] {
        let line = format!("cluster snapshot {verb} backup");
        found_again(node).await;
        node.kes_ok(&line);
        assert_eq!(kv.get(&path).await, "newer");

        let listed: Value =
            serde_json::from_str(&node.kes_ok("kv ls --deleted --json")).expect("JSON");
        kv.remove(&path).await;
        node.kes_ok(&format!(
            "kv restore --id {} secret/{path}",
            listed[0]["id"].as_str().expect("an ID")
        ));
        assert_eq!(kv.versions(&path).await, [&*value; 70]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_merge_adds_lost_versions_and_reports_other_values() {
    let mut cluster = start(1, |_| {}).await;
    let node = &mut cluster.nodes[0];
    let kv = KvClient::admin(node);
    for path in ["behind", "diverged"] {
        kv.put(path, &["1"]).await;
    }
    node.kes_ok("cluster snapshot save early");
    for path in ["behind", "diverged", "lost", "replaced"] {
        kv.put(path, &["a", "b"]).await;
    }
    kv.change("delete", "lost", &[2]).await;
    node.kes_ok("cluster snapshot save late");

    found_again(node).await;
    node.kes_ok("cluster snapshot restore early");
    for path in ["diverged", "replaced"] {
        kv.put(path, &["own"]).await;
    }
    kv.put("behind", &["a"]).await;
    let conflicts = [
        r#"["/secret/diverged","/secret/replaced"]"#,
        "Two secrets with one path",
    ];
    assert_kes(node, "cluster snapshot merge late", 3, &conflicts);
    assert_eq!(kv.versions("behind").await, ["1", "a", "b"]);
    assert_eq!(kv.versions("diverged").await, ["1", "own", "404"]);
    assert_eq!(
        [kv.get("lost").await, kv.get("lost?version=1").await],
        ["404", "a"]
    );

    kv.change("destroy", "behind", &[1]).await;
    assert_kes(
        node,
        "cluster snapshot merge late",
        3,
        &[r#""deleted":{"count":1,"names":["/secret/behind"]}"#],
    );

    kv.remove("replaced").await;
    assert_kes(
        node,
        "cluster snapshot merge late",
        3,
        &[r#"["/secret/diverged"]"#],
    );
    assert_eq!(kv.get("replaced").await, "b");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_never_reaches_an_external_keystore() {
    let mut cluster = start(1, |_| {}).await;
    let node = &mut cluster.nodes[0];
    let kv = KvClient::admin(node);
    node.replace_in_config(KV_API, "");
    node.set_keystore(&format!("keystore:\n  fs:\n    path: keys\n{KV_API}"), true);
    node.reload();

    kv.put("a", &["x"]).await;
    assert_kes(node, "cluster migrate to-keystore", 1, &[": /secret/a"]);
    kv.remove("a").await;
    node.kes_ok("cluster migrate to-keystore");
    assert_eq!(kv.get("a").await, "501");
    assert_kes(node, "kv restore secret/a", 1, &["stores its own keys"]);
}
