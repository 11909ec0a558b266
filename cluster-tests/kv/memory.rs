//! Tests that a cluster stops growing before a member's memory is full. Secrets fill it fastest. `KES_TEST_MEMORY_LIMIT`
//! sets a member's limit; `rigs/object-store/memory.py` tests real ones.

use serde_json::{Value, json};

use super::{assert_kes, start};
use crate::harness::clients::keys::{assert_decrypts, encrypt};
use crate::harness::clients::kv::KvClient;
use crate::harness::clients::requests::{metric, send, until_status};
use crate::harness::cluster::{Cluster, Node};
use crate::harness::migration::cluster::until_step;
use crate::harness::server::api_settings::AWS_KMS_API;
use crate::harness::wait::{WAIT_TIMEOUT, Wait};

/// A limit that suffices for about a dozen large secrets.
const SMALL_LIMIT: u32 = 123 << 19;

const REFUSAL: &str = "the cluster is full: a node needs 62 MiB of memory";

fn limit_memory(node: &Node, bytes: u32) {
    node.run
        .set_variable("KES_TEST_MEMORY_LIMIT", &bytes.to_string());
}

/// Writes large secrets through `node` until one is refused.
async fn fill(node: &Node) {
    let wait = Wait::up_to(WAIT_TIMEOUT);
    while metric(&node.dial(), "kes_cluster_memory_limit_bytes").await != f64::from(SMALL_LIMIT) {
        wait.retry("the limit is not reported").await;
    }

    let kv = KvClient::admin(node);
    let body = json!({"data": {"v": "x".repeat(15_000)}});
    for number in 0..20 {
        match kv.send(&format!("POST data/s{number}"), body.clone()).await {
            (200, _) => {}
            (status, _) => return assert!(status == 507 && number > 5, "{status} {number}"),
        }
    }
    panic!("no secret was refused");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_smallest_member_ends_the_growth_until_a_purge_or_a_higher_limit() {
    let mut cluster = start(3, |cluster| limit_memory(&cluster.nodes[2], SMALL_LIMIT)).await;
    let node = &cluster.nodes[0];
    let kv = KvClient::admin(node);
    kv.put("small", &["value"]).await;
    node.kes_ok("key create old");
    node.kes_ok("key edit --tag a=b old");
    node.kes_ok("access grant app --keys old --force");
    let ciphertext = encrypt(&node.dial(), "old").await;
    fill(node).await;

    for line in ["key create new", "key rotate old", "key edit --tag c=d old"] {
        assert_kes(node, line, 1, &[REFUSAL, &cluster.nodes[2].name]);
    }
    assert_eq!(kv.status("POST data/small").await, 507);
    assert_kes(node, "cluster status", 0, &[REFUSAL]);
    assert!(node.kes_error("diagnose --json").contains("memory_limit"));

    // New policies and identities are refused, but access can still be changed and replaced.
    assert_kes(node, "access grant new --keys old --force", 1, &[REFUSAL]);
    node.kes_ok("access grant app --keys old --force --out replaced");
    node.kes_ok("access grant app --keys old,other --force");
    node.kes_ok("access grant amy --preset admin");
    let assign = |number: u32| format!("policy assign app {number:064x}");
    for number in 1..=14 {
        node.kes_ok(&assign(number));
    }
    assert_kes(node, &assign(15), 1, &[REFUSAL]);
    node.kes_ok(&assign(14));

    // Requests that add nothing get their usual response.
    assert_kes(node, "key create old", 1, &["already exists"]);
    assert_kes(node, "key rotate missing", 1, &["does not exist"]);
    let create = json!({"data": {}, "options": {"cas": 0}});
    assert_eq!(kv.send("POST data/small", create).await.0, 400);
    for line in [
        "key edit --remove-tag a --deletion-allowed true old",
        "key rm --yes old",
        "key restore old",
    ] {
        node.kes_ok(line);
    }
    assert_decrypts(&node.dial(), "old", &ciphertext).await;

    // The limit of a member counts while that member is down.
    cluster.nodes[2].stop();
    let refused = "new keys, versions and secrets are refused";
    assert!(cluster.nodes[0].kes_error("diagnose").contains(refused));
    cluster.nodes[2].start();
    cluster.until_all_ready().await;

    let node = &cluster.nodes[0];
    let kv = KvClient::admin(node);
    kv.remove("s0").await;
    assert_kes(node, "key create new", 1, &[REFUSAL]);
    kv.remove("s1").await;
    node.kes_ok("kv purge --yes secret/s0");
    node.kes_ok("kv purge --yes secret/s1");
    cluster.nodes[1].kes_ok("key create new");

    // A member starts although the state exceeds its limit, and creates its predefined keys.
    cluster.append_config_section(AWS_KMS_API);
    for (limit, status) in [(1 << 20, 507), (1 << 30, 200)] {
        let small = &mut cluster.nodes[2];
        small.stop();
        limit_memory(small, limit);
        small.start();
        small.until_key_exists("aws-kms-clients").await;

        let dial = small.dial();
        let create = async || send(&dial, "PUT", "/v1/key/create/later", &Value::Null).await;
        until_status(status, create).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_only_warns_refuses_nothing() {
    let cluster = start(1, |cluster| {
        limit_memory(&cluster.nodes[0], 1 << 20);
        cluster.nodes[0].replace_in_config("cluster:\n", "cluster:\n  low_memory: warn\n");
    })
    .await;
    let node = &cluster.nodes[0];

    node.kes_ok("key create new");
    let limit = metric(&node.dial(), "kes_cluster_memory_limit_bytes").await;
    assert!(limit < 2e6, "{limit}");
    assert_kes(node, "diagnose", 1, &["'cluster.low_memory: warn'"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_migration_copies_all_keys_but_a_new_key_is_refused_before_its_first_write() {
    let mut cluster = Cluster::prepare(1);
    cluster.remove_predefined_keys();
    let directory = cluster.nodes[0].run.path("keys");
    let keystore = format!("keystore:\n  fs:\n    path: {}\n", directory.display());
    cluster.nodes[0].set_keystore(&keystore, true);
    limit_memory(&cluster.nodes[0], 1 << 20);
    cluster.start_all();
    cluster.until_all_ready().await;

    let node = &cluster.nodes[0];
    node.kes_ok("key create old");
    node.kes_ok("cluster migrate into-cluster");
    until_step(node, "complete").await;

    assert_kes(node, "key create old", 1, &["already exists"]);
    assert_kes(node, "key create new", 1, &["the cluster is full"]);
    assert!(directory.join("old").exists() && !directory.join("new").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_says_that_a_full_cluster_refuses_a_new_grant() {
    let mut cluster = start(1, |_| ()).await;
    let node = &mut cluster.nodes[0];
    node.kes_ok("access grant app --keys app --force");
    node.stop();
    limit_memory(node, 1 << 20);
    node.start();
    cluster.until_all_ready().await;

    let warning = "a new grant fails as long as the cluster is full";
    assert_kes(&cluster.nodes[0], "access revoke app", 0, &[warning]);
}
