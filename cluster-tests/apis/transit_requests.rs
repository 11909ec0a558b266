//! Tests batches, large bodies and unsupported requests of the Vault transit API.

use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::apis::transit::single_node_server;
use crate::apis::transit_keys::edge_with_transit;
use crate::harness::clients::certs::{api_key, encode_base64, identity};
use crate::harness::clients::requests::{metric, post};
use crate::harness::clients::transit::Client;
use crate::harness::command::diagnose::until_finding;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::server::edge::central;
use crate::harness::server::{Server, TestDirectory};
use crate::harness::wait::{WAIT_TIMEOUT, Wait};

/// Starts a server with the key `k`.
async fn start() -> (Server, Client) {
    let server = single_node_server(&TestDirectory::new());
    let client = Client::admin(server.port);
    client.send_ok("POST", "transit/keys/k", &json!({})).await;
    (server, client)
}

async fn batch(client: &Client, operation: &str, items: &[Value]) -> Vec<Value> {
    let (path, body) = (
        format!("transit/{operation}/k"),
        json!({ "batch_input": items }),
    );
    let data = client.send_ok("POST", &path, &body).await;
    data["batch_results"].as_array().expect("results").clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_has_one_result_for_each_item_in_order() {
    let (_server, client) = start().await;
    let text = |number: usize| encode_base64(number.to_string().as_bytes());
    let item = |number| json!({ "plaintext": text(number), "context": text(number), "reference": number.to_string() });
    let mut items = (0..10_000).map(item).collect::<Vec<_>>();
    for operation in ["encrypt", "rewrap", "decrypt"] {
        items = batch(&client, operation, &items).await;
        for (number, result) in items.iter_mut().enumerate() {
            result["context"] = text(number).into();
            // A request must not name a version.
            result
                .as_object_mut()
                .expect("an object")
                .remove("key_version");
        }
    }
    assert!(items == (0..10_000).map(item).collect::<Vec<_>>());

    items.push(item(0));
    for (body, problem) in [
        (json!({ "batch_input": items }), "more than 10000 items"),
        (
            json!({ "batch_input": [item(0)], "context": "YQ==" }),
            "in each item",
        ),
        (
            json!({ "batch_input": [item(0)], "partial_failure_response_code": 204 }),
            "allows a body",
        ),
    ] {
        let response = client.send("POST", "transit/encrypt/k", &body).await;
        assert_eq!(response.status, 400, "{problem}");
        assert!(response.text().contains(problem), "{}", response.text());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_nonce_is_ignored_and_the_response_of_encrypt_can_be_decrypted() {
    let (_server, client) = start().await;
    let mut body = json!({ "plaintext": "aGk=", "nonce": encode_base64(&[7; 12]) });
    let mut encrypted = client.send_ok("POST", "transit/encrypt/k", &body).await;
    assert_eq!(encrypted["key_version"], 1);

    encrypted["nonce"] = body["nonce"].clone();
    let decrypted = client
        .send_ok("POST", "transit/decrypt/k", &encrypted)
        .await;
    assert_eq!(decrypted["plaintext"], "aGk=");
    assert_eq!(
        batch(&client, "decrypt", &[encrypted]).await[0]["plaintext"],
        "aGk="
    );

    client
        .send_ok("POST", "transit/keys/k/rotate", &json!({}))
        .await;
    body["ciphertext"] =
        client.send_ok("POST", "transit/encrypt/k", &body).await["ciphertext"].take();

    for (version, status) in [(1, 400), (2, 200), (3, 400)] {
        body["key_version"] = version.into();
        for (path, body) in [
            ("encrypt", &body),
            ("rewrap", &body),
            ("datakey/wrapped", &body),
            ("encrypt", &json!({"batch_input": [body]})),
        ] {
            let response = client
                .send("POST", &format!("transit/{path}/k"), body)
                .await;
            assert_eq!(
                response.status,
                status,
                "{path} {body}: {}",
                response.text()
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_in_place_of_a_number_is_not_kept_in_memory() {
    let (server, client) = start().await;
    let before = server.peak_bytes();
    let list = "{\"a\":0},".repeat(250_000);
    for field in ["key_version", "bits", "partial_failure_response_code"] {
        let mut request = Request::new("PUT", "/v1/transit/datakey/wrapped/k")
            .header("X-Vault-Token", &client.token)
            .body(format!("{{\"{field}\":[{list}0]}}"));
        request.timeout = WAIT_TIMEOUT;
        let response = client.dial.request(&request).await.expect("a response");
        assert!(response.status <= 400, "{field}: {}", response.text());
    }
    // As JSON values, the 2 MB of the list would take more than 100 MiB.
    let growth = server.peak_bytes().saturating_sub(before);
    assert!(growth < 50 << 20, "{growth} bytes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_responses_that_clients_do_not_read_hold_limited_memory() {
    let (server, client) = start().await;
    let before = server.peak_bytes();

    let item = format!(
        r#"{{"plaintext":"","reference":"{}"}}"#,
        "a".repeat(1 << 20)
    );
    let request = Request::new("PUT", "/v1/transit/encrypt/k")
        .header("X-Vault-Token", &client.token)
        .body(format!(
            r#"{{"batch_input":[{}]}}"#,
            vec![item; 30].join(",")
        ))
        .encode();

    let send = async || {
        let mut connection = client.dial.connect().await.expect("a connection");
        connection.send(&request).await;
        let head = connection.read_head(Instant::now() + WAIT_TIMEOUT).await;
        (head.map_or(0, |head| head.status), connection)
    };

    // A busy machine can make requests time out, which also frees their memory.
    let mut held = Vec::new();
    let wait = Wait::up_to(WAIT_TIMEOUT);
    while ![200, 503]
        .iter()
        .all(|wanted| held.iter().any(|(status, _)| status == wanted))
    {
        wait.assert_time_left("no request was served, or none was rejected");
        held.extend(join_all([send(), send()]).await);
        let growth = server.peak_bytes().saturating_sub(before);
        assert!(growth < 512 << 20, "{growth} bytes");
    }

    batch(&client, "encrypt", &[json!({ "plaintext": "aGk=" })]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_item_fails_only_its_own_result() {
    let (server, client) = start().await;
    assert_only_the_invalid_item_fails(&server, &client).await;

    let central = central();
    let edge = edge_with_transit(&central);
    let client = Client::admin(edge.port);
    client.send_ok("POST", "transit/keys/k", &json!({})).await;
    assert_only_the_invalid_item_fails(&edge, &client).await;
    let too_large = encode_base64(&vec![0; 1 << 20]);
    let body = json!({ "batch_input": [{ "plaintext": too_large }, { "plaintext": "aGk=" }] });
    let response = client.send("POST", "transit/encrypt/k", &body).await;
    let results = &response.json()["data"]["batch_results"];
    assert!(
        results[0]["error"].is_string() && results[1]["ciphertext"].is_string(),
        "{}",
        response.text()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_failed_items_of_a_batch_share_one_reload_of_their_key() {
    let (server, client) = start().await;
    let results = batch(&client, "encrypt", &[json!({ "plaintext": "aGk=" })]).await;
    let ciphertext = results[0]["ciphertext"].as_str().expect("a ciphertext");
    let wrong_context = json!({ "ciphertext": ciphertext, "context": "YQ==" });
    let body = json!({ "batch_input": vec![wrong_context; 500] });

    let admin = ClientSettings::named(server.port, "admin");
    let calls = async || metric(&admin, "kes_keystore_requests").await;
    let before = calls().await;
    let response = client.send("POST", "transit/decrypt/k", &body).await;
    assert_eq!(response.status, 400);
    // The server's own probes are calls too.
    assert!(calls().await - before < 20.0);
}

async fn assert_only_the_invalid_item_fails(server: &Server, client: &Client) {
    let ciphertext =
        &batch(client, "encrypt", &[json!({ "plaintext": "aGk=" })]).await[0]["ciphertext"];
    let items =
        json!([{ "ciphertext": ciphertext, "context": "YQ==" }, { "ciphertext": ciphertext }]);
    for (code, status) in [(Value::Null, 400), (json!("207"), 207)] {
        let body = json!({ "batch_input": items, "partial_failure_response_code": code });
        let response = client.send("POST", "transit/decrypt/k", &body).await;
        assert_eq!(response.status, status);
        let results = &response.json()["data"]["batch_results"];
        assert_eq!(results[0]["error"], "cipher: message authentication failed");
        assert_eq!(results[1]["plaintext"], "aGk=");
    }
    server.until_logged(&["key 'k' cannot decrypt a ciphertext"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bodies_may_exceed_the_limit_of_the_kes_api_and_an_oversized_one_is_named() {
    let (_server, client) = start().await;
    let plaintext = json!({ "plaintext": encode_base64(&vec![7; 3 << 20]) });
    let encrypted = client
        .send_ok("POST", "transit/encrypt/k", &plaintext)
        .await;
    let body = json!({ "ciphertext": encrypted["ciphertext"] });
    assert!(client.send_ok("POST", "transit/decrypt/k", &body).await == plaintext);

    let response = client
        .send(
            "POST",
            "transit/keys/k/config",
            &json!({ "type": "x".repeat(5000) }),
        )
        .await;
    assert_eq!(response.status, 413);
    assert!(
        response.text().contains("larger than 4096 bytes"),
        "{}",
        response.text()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_for_response_wrapping_gets_no_key() {
    let (_server, client) = start().await;
    for (ttl, status) in [("5m", 400), ("300", 400), ("soon", 400), ("0", 200)] {
        let request = Request::new("PUT", "/v1/transit/datakey/plaintext/k")
            .header("X-Vault-Token", &client.token)
            .header("X-Vault-Wrap-TTL", ttl)
            .body("null");
        let response = client.dial.request(&request).await.expect("a response");
        assert_eq!(response.status, status, "{ttl}");
        assert_eq!(
            response.text().contains("plaintext"),
            status == 200,
            "{ttl}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_body_may_be_a_form() {
    let (_server, client) = start().await;
    let send = async |operation: &str, body: &str| {
        let request = Request::new("POST", &format!("/v1/transit/{operation}/k"))
            .header("X-Vault-Token", &client.token)
            .header("Content-Type", "application/x-www-form-urlencoded")
            .body(body.replace('+', "%2B"));
        client
            .dial
            .request(&request)
            .await
            .expect("a response")
            .json()["data"]
            .take()
    };
    let text = |value: &Value| value.as_str().expect("text").to_owned();

    let ciphertext = text(&send("encrypt", "plaintext=+/8=&key_version=1").await["ciphertext"]);
    assert_eq!(
        send("decrypt", &format!("ciphertext={ciphertext}")).await["plaintext"],
        "+/8="
    );
    let hmac = text(&send("hmac", r#"{"input":"aGk="}"#).await["hmac"]);
    assert_eq!(
        send("verify", &format!("input=aGk=&hmac={hmac}")).await["valid"],
        true
    );
    assert_eq!(
        send("encrypt", "plaintext=aGk=&plaintext=").await,
        Value::Null
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ceph_behind_an_agent_gets_an_empty_response() {
    let (_server, client) = start().await;
    for (suffix, status) in [("", 204), ("; hvac", 200)] {
        let request = Request::new("POST", "/v1/transit/keys/k/config")
            .header("X-Vault-Token", &client.token)
            .header(
                "User-Agent",
                &format!("Vault Agent API Proxy/2.7.2 (+https://example.org; go1.25){suffix}"),
            )
            .body(r#"{"deletion_allowed":true}"#);
        assert_eq!(
            client
                .dial
                .request(&request)
                .await
                .expect("a response")
                .status,
            status
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_lists_its_prefix_and_its_unserved_requests_are_reported() {
    let (server, mut client) = start().await;
    for name in ["spire-1", "spire-2"] {
        client
            .send_ok("POST", &format!("transit/keys/{name}"), &json!({}))
            .await;
    }
    let admin = ClientSettings::named(server.port, "admin");
    post(
        &admin,
        "/v1/policy/write/spire",
        &json!({"allow": ["/v1/key/list/spire-*"]}),
    )
    .await;
    post(
        &admin,
        "/v1/policy/assign/spire",
        &json!({"identity": identity("unknown")}),
    )
    .await;
    client.token = api_key("unknown");

    for (query, keys) in [
        ("", json!(["spire-1", "spire-2"])),
        ("?after=spire-1", json!(["spire-2"])),
    ] {
        let listed = client
            .send_ok("LIST", &format!("transit/keys{query}"), &Value::Null)
            .await;
        assert_eq!(listed["keys"], keys);
    }
    for path in ["transit/export/encryption-key/k/1", "other/keys/k"] {
        assert_eq!(client.send("GET", path, &Value::Null).await.status, 404);
        server.until_logged(&[path]);
        until_finding(&server, "unserved_request", path);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_listing_joins_the_list_rules_of_its_client() {
    let (server, mut client) = start().await;
    for name in ["a", "a1", "a2", "b", "b1", "c"] {
        client
            .send_ok("POST", &format!("transit/keys/{name}"), &json!({}))
            .await;
    }
    let admin = ClientSettings::named(server.port, "admin");
    let rules = |patterns: &str| {
        patterns
            .split(' ')
            .map(|pattern| format!("/v1/key/list/{pattern}"))
            .collect::<Vec<_>>()
    };
    client.token = api_key("unknown");

    for (allow, deny, query, expected) in [
        ("b* a*", "x", "", json!(["a", "a1", "a2", "b", "b1"])),
        ("a1 a a* a2* b", "x", "", json!(["a", "a1", "a2", "b"])),
        ("a c missing", "x", "", json!(["a", "c"])),
        ("a* b* c", "a* b1", "", json!(["b", "c"])),
        ("*", "a*", "?limit=2", json!(["b", "b1"])),
        ("a* b c", "x", "?after=a1&limit=2", json!(["a2", "b"])),
        ("a* b c", "x", "?after=b", json!(["c"])),
        ("missing", "x", "", json!(404)),
        ("a*", "*", "", json!(403)),
    ] {
        post(
            &admin,
            "/v1/policy/write/lister",
            &json!({"allow": rules(allow), "deny": rules(deny)}),
        )
        .await;
        post(
            &admin,
            "/v1/policy/assign/lister",
            &json!({"identity": identity("unknown")}),
        )
        .await;

        let response = client
            .send("LIST", &format!("transit/keys{query}"), &Value::Null)
            .await;
        let result = match response.status {
            200 => response.json()["data"]["keys"].take(),
            status => status.into(),
        };
        assert_eq!(result, expected, "{allow}, not {deny}{query}");
    }
}
