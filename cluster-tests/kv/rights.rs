//! Tests which clients get access to secrets, and what the logs show of them.

use serde_json::{Value, json};

use super::{REQUESTS, assert_kes, start};
use crate::harness::clients::certs::{api_key, identity};
use crate::harness::clients::kv::KvClient;
use crate::harness::clients::requests::post;
use crate::harness::cluster::Cluster;
use crate::harness::cluster::setups::start_with_inactive_kv_rules;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::inspection::files::{contains_bytes, files_below};
use crate::harness::server::api_settings::KV_API;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_wildcard_gives_or_gains_a_right() {
    let cluster = start(1, |_| {}).await;
    let node = &cluster.nodes[0];
    let assignee = json!({"identity": identity("unknown")});
    let client = KvClient::with_token(node, &api_key("unknown"));

    for (rule, allowed) in [
        ("*", 0..0),
        ("read/secret/a", 0..2),
        ("list/secret/", 2..3),
        ("write/*", 3..4),
        ("delete*", 4..9),
    ] {
        let rules = json!({"allow": ["*", "/v1/*", format!("/v1/kv/{rule}")]});
        post(&node.dial(), "/v1/policy/write/app", &rules).await;
        post(&node.dial(), "/v1/policy/assign/app", &assignee).await;
        for (index, line) in REQUESTS.iter().enumerate() {
            assert_eq!(
                client.status(line).await != 403,
                allowed.contains(&index),
                "{rule}: {line}"
            );
        }
    }

    let wildcard = ClientSettings::named(node.port, "allowall");
    for (path, body, status) in [
        ("write/own", json!({"allow": ["/v1/kv/read*"]}), 403),
        (
            "write/own",
            json!({"allow": ["/v1/*"], "deny": ["/v1/kv/read/*"]}),
            200,
        ),
        ("assign/app", assignee.clone(), 403),
        ("assign/own", assignee, 200),
    ] {
        let request = Request::new("POST", &format!("/v1/policy/{path}")).body(body.to_string());
        assert_eq!(
            wildcard.request(&request).await.expect("a response").status,
            status,
            "{path}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_settings_of_a_mount_need_a_policy_and_are_not_the_secret_named_config() {
    let cluster = start(1, |_| {}).await;
    let node = &cluster.nodes[0];
    KvClient::admin(node).put("config", &["x"]).await;

    let stranger = KvClient::with_token(node, &api_key("unknown"));
    assert_eq!(stranger.status("GET config").await, 403);

    node.kes_ok("access grant app --keys k --force");
    let client = KvClient::with_token(node, &node.run.read("app-access/apikey"));
    assert_eq!(client.status("GET config").await, 200);
    assert_eq!(client.get("config").await, "403");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rules_of_an_old_release_grant_nothing_until_an_admin_writes_them_again() {
    let mut cluster = Cluster::prepare(1);
    cluster.remove_predefined_keys();
    cluster.append_config_section(KV_API);
    let node = &mut cluster.nodes[0];
    start_with_inactive_kv_rules(node).await;
    node.kes_ok(&format!("policy assign app {}", identity("unknown")));

    let client = KvClient::with_token(node, &api_key("unknown"));
    assert_eq!(client.get("a").await, "403");
    node.server()
        .until_logged(&["grant nothing until an admin"]);

    assert_kes(
        node,
        "access grant app --kv secret/*",
        1,
        &["activated the KV rules"],
    );
    node.kes_ok("access grant app --kv secret/* --force");
    assert_eq!(client.get("a").await, "404");
    assert_eq!(
        node.call("GET", "/v1/policy/read/app").await.json()["created_by"],
        identity("admin")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_grant_keeps_the_secrets_and_keys_that_it_does_not_name() {
    let cluster = start(1, |_| {}).await;
    let node = &cluster.nodes[0];
    assert_kes(node, "access grant app --kv secret", 1, &["MOUNT/PATH"]);
    assert_kes(
        node,
        "access grant app --preset rustfs --keys r*",
        1,
        &["also needs secrets"],
    );
    assert_kes(
        node,
        "access grant app --kv secret/data/*,typo/*",
        0,
        &["rule of Vault", "not below a mount"],
    );

    node.kes_ok("access grant app --force --preset rustfs --keys r*");
    node.kes_ok("access grant app --force --kv secret/r/*");
    assert_kes(node, "access grant app", 0, &["Nothing has changed"]);
    assert_kes(node, "access ls", 0, &["rustfs", "r*,secret/r/*"]);

    let client = KvClient::with_token(node, &node.run.read("app-access/apikey"));
    client.put("r/a", &["x"]).await;
    assert_eq!(client.status("LIST metadata/r").await, 200);
    assert_eq!(client.get("r2/a").await, "403");

    node.kes_ok("access grant alice --preset admin");
    let alice = KvClient::with_token(node, &node.run.read("alice-access/apikey"));
    assert_eq!(alice.get("r/a").await, "x");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_audit_log_has_paths_and_versions_and_no_file_has_a_value() {
    const VALUE: &str = "canary-of-a-disk-passphrase";
    let mut cluster = start(1, |cluster| {
        cluster.enable_debug_logs();
        cluster.append_config_section("audit:\n  file:\n    path: audit.jsonl\n");
    })
    .await;
    let node = &mut cluster.nodes[0];
    let kv = KvClient::admin(node);

    kv.put("d/a", &[VALUE, VALUE]).await;
    assert_eq!(kv.get("d/a").await, VALUE);
    kv.change("destroy", "d/a", &[1, 2]).await;
    node.kes_ok("kv restore --version 1 secret/d/a");
    for body in [
        json!({ "data": VALUE }),
        json!({"data": {}, "options": VALUE}),
        Value::from(VALUE),
    ] {
        let response = kv.0.send("POST", "secret/data/d/a", &body).await;
        assert!(response.status == 400 && !response.text().contains(VALUE));
    }

    let operations = [
        "kv/write/v2",
        "kv/read/v2",
        "kv/delete/destroyed/v1,2",
        "cluster/kv/restore/v1",
    ];
    assert_kes(node, "audit search --key secret/d/*", 0, &operations);
    assert_kes(node, "audit search --operation kv/read", 0, &["secret/d/a"]);

    assert_kes(node, "audit search --operation delete", 0, &["secret/d/a"]);

    node.kes_ok("cluster snapshot save backup");
    assert!(!(node.server().stdout() + &node.server().stderr()).contains(VALUE));
    for (path, content) in files_below(node.run.dir()) {
        assert!(!contains_bytes(&content, VALUE.as_bytes()), "{path}");
    }
}
