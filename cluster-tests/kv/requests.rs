//! Tests the responses and limits of the KV API, and that only proven absence gives 404.

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::{REQUESTS, assert_kes, start};
use crate::harness::clients::certs::encode_base64;
use crate::harness::clients::kv::KvClient;
use crate::harness::command::diagnose::until_finding;
use crate::harness::http::Request;
use crate::harness::server::api_settings::{KV_API, TRANSIT_API};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn versions_are_written_deleted_and_destroyed_as_in_vault() {
    let cluster = start(1, |_| {}).await;
    let kv = KvClient::admin(&cluster.nodes[0]);
    let write = async |cas: Value| {
        let body = json!({"data": {"v": cas.to_string()}, "options": {"cas": cas}});
        let (status, data) = kv.send("PUT data/a", body).await;
        data["version"].as_u64().ok_or(status)
    };

    let absent = kv.0.send("GET", "secret/data/a", &Value::Null).await;
    assert_eq!(
        (absent.status, absent.text().trim()),
        (404, r#"{"errors":[]}"#)
    );
    for line in &REQUESTS[4..] {
        assert_eq!(kv.status(line).await, 204, "{line}");
    }

    assert_eq!(write(json!(1)).await, Err(400));
    assert_eq!(write(json!(0)).await, Ok(1));
    for cas in [json!(0), Value::Null, json!(-1), json!(2)] {
        assert_eq!(write(cas).await, Err(400));
    }
    assert_eq!(write(json!(1)).await, Ok(2));

    assert_eq!(kv.status("DELETE data/a").await, 204);
    let (status, deleted) = kv.send("GET data/a", Value::Null).await;
    assert_eq!(
        (status, &deleted["data"], &deleted["metadata"]["version"]),
        (404, &Value::Null, &json!(2))
    );
    assert_ne!(deleted["metadata"]["deletion_time"], "");
    assert_eq!(write(json!(2)).await, Ok(3));

    kv.change("destroy", "a", &[1, 3, 9]).await;
    kv.change("undelete", "a", &[0, 1, 2, 3]).await;
    assert_eq!(kv.versions("a").await, ["404", "1", "404", "404"]);
    let metadata = kv.send("GET metadata/a", Value::Null).await.1;
    assert_eq!(metadata["current_version"], 3);
    assert_eq!(metadata["versions"]["1"]["destroyed"], true);

    kv.remove("a").await;
    assert_eq!(write(json!(0)).await, Ok(1));
    for line in ["POST config", "POST metadata/a", "PATCH data/a"] {
        assert_eq!(kv.status(line).await, 405, "{line}");
    }
}

/// Replays the rotations of the master key. MongoDB refuses a write that would exceed `max_versions`, and takes 0 for 10.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn perconas_mongodb_writes_more_than_ten_master_keys() {
    let cluster = start(1, |_| {}).await;
    let node = &cluster.nodes[0];
    node.kes_ok("access grant mongo --kv secret/mongo/*");
    let kv = KvClient::with_token(node, &node.run.read("mongo-access/apikey"));

    for current in 0..12 {
        let (status, config) = kv.send("GET config", Value::Null).await;
        assert_eq!((status, &config["max_versions"]), (200, &json!(5000)));

        let (status, metadata) = kv.send("GET metadata/mongo/one", Value::Null).await;
        if current == 0 {
            assert_eq!(status, 404);
        } else {
            let numbers = ["max_versions", "oldest_version", "current_version"];
            assert_eq!(
                numbers.map(|name| metadata[name].as_u64()),
                [5000, 0, current].map(Some)
            );
        }

        let body = json!({"options": {"cas": current}, "data": {"value": format!("key{current}")}});
        let (status, written) = kv.send("POST data/mongo/one", body).await;
        assert_eq!((status, &written["version"]), (200, &json!(current + 1)));
    }

    let (status, first) = kv.send("GET data/mongo/one?version=1", Value::Null).await;
    assert_eq!((status, &first["data"]["value"]), (200, &json!("key0")));
    assert_eq!(first["metadata"]["version"], 1);
}

/// Replays a keyring with `secret_mount_point = team/kv/mysql`. MySQL takes the first prefix with a `config` for the mount.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn perconas_mysql_finds_its_mount_and_keeps_a_key() {
    let cluster = start(1, |_| {}).await;
    let node = &cluster.nodes[0];
    node.kes_ok("access grant mysql --kv team/kv/mysql/*");
    let KvClient(client) = KvClient::with_token(node, &node.run.read("mysql-access/apikey"));
    let get = async |path: &str| client.send("GET", path, &Value::Null).await;

    assert_eq!(get("team/config").await.status, 404);
    assert_eq!(
        client.send_ok("GET", "team/kv/config", &Value::Null).await,
        json!({"max_versions": 5000, "cas_required": false, "delete_version_after": "0s"})
    );
    let listing = "team/kv/metadata/mysql?list=true";
    assert_eq!(get(listing).await.status, 404);

    let name = encode_base64(b"48_INNODBKey-00000000-1111-2222-3333-444444444444-10_");
    let path = format!("team/kv/data/mysql/{name}");
    let key = json!({"type": "AES", "value": encode_base64(&[7; 32])});
    client.send_ok("POST", &path, &json!({ "data": key })).await;

    assert_eq!(get(listing).await.json()["data"]["keys"], json!([name]));
    assert_eq!(get(&path).await.json()["data"]["data"], key);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn folders_and_mounts_are_separate() {
    let cluster = start(1, |_| {}).await;
    let kv = KvClient::admin(&cluster.nodes[0]);
    for path in ["k", "k-1", "k/a", "k/b/c", "k/b/d", "k0", "u%40h"] {
        kv.put(path, &["x"]).await;
    }

    for (line, keys) in [
        ("LIST metadata", json!(["k", "k-1", "k/", "k0", "u@h"])),
        ("LIST metadata/k", json!(["a", "b/"])),
        ("GET metadata/k/b/?list=true", json!(["c", "d"])),
        ("LIST metadata/k/b?after=%63", json!(["d"])),
        ("LIST metadata/k/b?limit=1", json!(["c"])),
        ("LIST metadata/k/b?after=c&limit=0", json!(["d"])),
    ] {
        assert_eq!(
            kv.send(line, Value::Null).await,
            (200, json!({ "keys": keys }))
        );
    }
    assert_eq!(kv.status("LIST metadata/k0").await, 404);
    assert_eq!(kv.status("LIST metadata/k/b?after=d").await, 404);
    assert_eq!(
        kv.0.send("GET", "team/kv/data/k", &Value::Null)
            .await
            .status,
        404
    );

    let mount =
        kv.0.send_ok("GET", "sys/internal/ui/mounts/team/kv/k", &Value::Null)
            .await;
    assert_eq!([&mount["path"], &mount["type"]], ["team/kv/", "kv"]);
    for field in [
        "uuid",
        "plugin_version",
        "running_plugin_version",
        "running_sha256",
    ] {
        assert!(mount[field].is_string(), "{field}");
    }
    let tune =
        kv.0.send("GET", "sys/mounts/secret/tune", &Value::Null)
            .await;
    assert_eq!(tune.json()["options"]["version"], "2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_beyond_a_limit_gets_400_and_changes_nothing() {
    let mut cluster = start(1, |_| {}).await;
    let kv = KvClient::admin(&cluster.nodes[0]);
    let largest = "x".repeat(15_360 - r#"{"v":""}"#.len());
    kv.put("a", &[&largest]).await;

    for extra in [1, 100_000] {
        let body = json!({"data": {"v": largest.clone() + &"x".repeat(extra)}});
        assert_eq!(kv.send("POST data/a", body).await.0, 400);
    }
    let finding = until_finding(
        cluster.nodes[0].server(),
        "unserved_request",
        "KV secret 'secret/a'",
    );
    assert_eq!(finding["severity"], "warning");

    let too_many = json!({"versions": (1..=101).collect::<Vec<_>>()});
    assert_eq!(kv.send("POST destroy/a", too_many).await.0, 400);
    assert_eq!(kv.get("a?version=5001").await, "400");

    for path in [
        &*"p".repeat(194),
        "b/%2e%2e/a",
        "../../key/describe/a",
        "%2Fa",
        "%2561",
        "%zz",
        "not%20found",
    ] {
        for route in ["GET data", "POST data", "LIST metadata", "DELETE metadata"] {
            assert_eq!(
                kv.status(&format!("{route}/{path}")).await,
                400,
                "{route} {path}"
            );
        }
    }

    assert_eq!(kv.versions("a").await, [&largest, "404"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_does_not_serve_kv_never_responds_with_404() {
    let mut cluster = start(1, |_| {}).await;
    let node = &mut cluster.nodes[0];
    let kv = KvClient::admin(node);
    let assert_all = async |status: u16| {
        for line in REQUESTS {
            assert_eq!(kv.status(line).await, status, "{line}");
        }
    };

    let request = Request::new("GET", "/v1/secret/data/a").header("X-Vault-Namespace", "team");
    assert_eq!(
        node.dial()
            .request(&request)
            .await
            .expect("a response")
            .status,
        400
    );
    assert_eq!(kv.status("GET a").await, 400);
    assert_eq!(
        node.call("GET", "/v1/kv/read/secret/a").await.text(),
        "404 page not found\n"
    );

    kv.put("a", &["x"]).await;
    for (old, new) in [
        (KV_API, TRANSIT_API),
        (TRANSIT_API, "aws_kms:\n  enabled: true\n"),
    ] {
        node.replace_in_config(old, new);
        node.reload();
        assert_all(400).await;
        assert_kes(node, "kv ls", 0, &["clients cannot read"]);
        for path in [
            "sys/mounts/secret",
            "sys/internal/ui/mounts/secret/a",
            "team/secret/data/a",
        ] {
            assert_eq!(
                kv.0.send("GET", path, &Value::Null).await.status,
                400,
                "{path}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writes_get_a_version_each_and_nothing_is_served_without_a_quorum() {
    let mut cluster = start(3, |cluster| {
        cluster.add_cluster_setting("without_quorum: decrypt");
    })
    .await;
    let clients = cluster
        .nodes
        .iter()
        .map(KvClient::admin)
        .collect::<Vec<_>>();
    let values = (10..22)
        .map(|number| number.to_string())
        .collect::<Vec<_>>();
    let writes = clients
        .iter()
        .cycle()
        .zip(&values)
        .map(async |(kv, value)| kv.put("a", &[value]).await);
    join_all(writes).await;

    let mut stored = clients[0].versions::<13>("a").await;
    stored.sort();
    assert_eq!((&stored[..12], &*stored[12]), (&values[..], "404"));

    let leader = cluster.leader().await;
    for offset in [1, 2] {
        cluster.nodes[(leader + offset) % 3].kill();
    }
    let statuses = join_all(REQUESTS.map(|line| clients[leader].status(line))).await;
    assert_eq!(statuses, [503; 9]);
}
