//! Tests the Vault transit API against the responses of a real OpenBao, and with real clients.

use std::sync::Arc;
use std::time::Duration;

use keswick_test_services::bao::Bao;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::harness::clients::certs::{api_key, encode_base64, identity};
use crate::harness::clients::keys::rotate;
use crate::harness::clients::requests::send_ok;
use crate::harness::clients::transit::Client;
use crate::harness::cluster::Cluster;
use crate::harness::http::ClientSettings;
use crate::harness::server::api_settings::TRANSIT_API;
use crate::harness::server::single_node::single_node_config;
use crate::harness::server::{Server, TestDirectory, free_port};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, wait_for};

/// Timeouts of routes that let an unoptimized server on a busy machine finish the largest requests.
const LONG_TIMEOUTS: &str = "api:
  /v1/key/encrypt/: { timeout: 2m }
  /v1/key/decrypt/: { timeout: 2m }
  /v1/key/rewrap/: { timeout: 2m }
  /v1/key/generate/: { timeout: 2m }
  /v1/key/hmac/: { timeout: 2m }
  /v1/key/sign/: { timeout: 2m }
  /v1/key/verify/: { timeout: 2m }
";

pub(super) fn single_node_server(run: &Arc<TestDirectory>) -> Server {
    let config = format!("{}{TRANSIT_API}{LONG_TIMEOUTS}", single_node_config(run));
    // Remove the predefined key, because a test compares the list of keys.
    let config = config.replace("keys:\n  - name: predefined-key\n", "");
    Server::with_config(run, "server.yml", &config)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_authenticate_with_tokens() {
    let run = TestDirectory::new();
    let server = single_node_server(&run);
    let encrypt = json!({"plaintext": "aGVsbG8="});
    let mut client = Client::admin(server.port);
    let token = std::mem::replace(&mut client.token, "wrong".to_owned());
    let answer = client.send("PUT", "transit/encrypt/k", &encrypt).await;
    assert_eq!(answer.status, 403, "{}", answer.text());
    server.until_logged(&["the token of the client is not an API key"]);
    client.token = token;
    client.send_ok("POST", "transit/keys/k", &json!({})).await;
    let encrypted = client.send_ok("PUT", "transit/encrypt/k", &encrypt).await;

    // The KES API still requires a certificate, and decrypts the same ciphertext.
    let answer = client
        .dial
        .get("/v1/key/describe/k")
        .await
        .expect("an answer");
    assert_eq!(answer.status, 400, "{}", answer.text());
    let ciphertext = encrypted["ciphertext"].as_str().expect("a text");
    let ciphertext = ciphertext.strip_prefix("vault:v1:").expect("its prefix");
    let admin = ClientSettings::named(server.port, "admin");
    let body = json!({ "ciphertext": ciphertext });
    let decrypted = send_ok(&admin, "PUT", "/v1/key/decrypt/k", &body).await;
    assert_eq!(decrypted["plaintext"], "aGVsbG8=");

    // For AppRole, the role ID is an identity and the secret ID is its API key.
    let login = json!({"role_id": identity("admin"), "secret_id": api_key("admin")});
    client.token = String::new();
    let answer = client.send("POST", "auth/approle/login", &login).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    assert_eq!(answer.json()["auth"]["client_token"], api_key("admin"));
    for (role, secret) in [("unknown", "admin"), ("unknown", "unknown")] {
        let login = json!({"role_id": identity(role), "secret_id": api_key(secret)});
        let answer = client.send("POST", "auth/approle/login", &login).await;
        assert_eq!(answer.status, 400, "{}", answer.text());
    }

    for token in ["", "wrong", &api_key("unknown")] {
        token.clone_into(&mut client.token);
        let answer = client.send("PUT", "transit/encrypt/k", &encrypt).await;
        assert_eq!(answer.status, 403, "{}", answer.text());
        let answer = client.send("GET", "auth/token/lookup-self", &Value::Null);
        assert_eq!(answer.await.status, 403);
    }

    // A client certificate works too. The token from a certificate login is only valid with that certificate.
    client.dial = admin;
    client.token = String::new();
    client.send_ok("PUT", "transit/encrypt/k", &encrypt).await;
    let answer = client.send("PUT", "auth/cert/login", &json!({})).await;
    let token = answer.json()["auth"]["client_token"].clone();
    token
        .as_str()
        .expect("a token")
        .clone_into(&mut client.token);
    client.send_ok("PUT", "transit/encrypt/k", &encrypt).await;
    client.dial = ClientSettings::anonymous(server.port);
    let answer = client.send("PUT", "transit/encrypt/k", &encrypt).await;
    assert_eq!(answer.status, 403, "{}", answer.text());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_separate_transit_port_leaves_the_kes_api_port_unchanged() {
    let run = TestDirectory::new();
    let port = free_port();
    let config = format!(
        "{}{TRANSIT_API}  address: 127.0.0.1:{port}\n",
        single_node_config(&run)
    );
    let server = Server::with_config(&run, "server.yml", &config);
    let client = Client::admin(port);
    client.send_ok("POST", "transit/keys/k", &json!({})).await;
    // The transit port still presents the current certificate after a reload.
    server.reload();
    client.send_ok("GET", "transit/keys/k", &Value::Null).await;
    let refused = ClientSettings::anonymous(server.port).get("/version").await;
    assert!(refused.is_err(), "{refused:?}");
}

/// Removes the parts of a response that always differ.
fn strip_volatile_fields(mut value: Value) -> Value {
    match &mut value {
        Value::Object(members) => {
            for (name, member) in members.iter_mut() {
                *member = match name.as_str() {
                    "ciphertext" => {
                        let text = member.as_str().expect("a text");
                        json!(text.rsplit_once(':').expect("three parts").0)
                    }
                    // Keep the version numbers and drop their creation times.
                    "keys" if member.is_object() => {
                        let versions = member.as_object().expect("an object").keys();
                        json!(versions.collect::<Vec<_>>())
                    }
                    _ => strip_volatile_fields(member.take()),
                };
            }
        }
        Value::Array(items) => {
            for item in items {
                *item = strip_volatile_fields(item.take());
            }
        }
        _ => {}
    }
    value
}

/// Returns the parts of a response that clients rely on: status, `data` and `errors`.
fn relevant_response_parts(status: u16, body: &str) -> (u16, Value) {
    let body: Value = serde_json::from_str(body).unwrap_or_default();
    (
        status,
        strip_volatile_fields(json!([body["data"], body["errors"]])),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn responses_match_those_of_openbao() {
    let run = TestDirectory::new();
    let bao = Bao::start(&run);
    bao.put("sys/mounts/transit", &json!({ "type": "transit" }));
    // Disable upserts, because Keswick never creates a key on encryption.
    bao.put("transit/config/keys", &json!({ "disable_upsert": true }));

    let server = single_node_server(&run);
    let client = Client::admin(server.port);
    rotate_once_possible(&client).await;

    let data = |text: &[u8]| encode_base64(text);
    let long = data(&[b'a'; 60]);
    let none = Value::Null;
    let requests = [
        ("GET", "transit/keys/none", none.clone()),
        ("LIST", "transit/keys", none.clone()),
        ("POST", "transit/keys/k", json!({})),
        ("PUT", "transit/keys/k", json!({"type": "aes256-gcm96"})),
        ("GET", "transit/keys/k", none.clone()),
        ("LIST", "transit/keys", none.clone()),
        ("GET", "transit/keys?list=true", none.clone()),
        ("PUT", "transit/encrypt/k", json!({"plaintext": "aGk="})),
        ("PUT", "transit/encrypt/k", json!({"plaintext": ""})),
        ("PUT", "transit/encrypt/k", json!({"plaintext": null})),
        ("PUT", "transit/encrypt/k", json!({})),
        ("PUT", "transit/encrypt/k", none.clone()),
        ("PUT", "transit/encrypt/none", json!({"plaintext": "aGk="})),
        ("GET", "transit/encrypt/k", none.clone()),
        ("PUT", "transit/decrypt/k", json!({})),
        ("PUT", "transit/decrypt/k", json!({"ciphertext": "abc"})),
        (
            "PUT",
            "transit/decrypt/k",
            json!({"ciphertext": "vault:v1"}),
        ),
        (
            "PUT",
            "transit/decrypt/k",
            json!({"ciphertext": "vault:vx:aGk="}),
        ),
        (
            "PUT",
            "transit/decrypt/k",
            json!({"ciphertext": "vault:v1:%"}),
        ),
        (
            "PUT",
            "transit/decrypt/k",
            json!({"ciphertext": format!("vault:v1:{long}")}),
        ),
        (
            "PUT",
            "transit/decrypt/none",
            json!({"ciphertext": format!("vault:v1:{long}")}),
        ),
        ("PUT", "transit/rewrap/k", json!({})),
        ("POST", "transit/datakey/plaintext/k", json!({"bits": 100})),
        (
            "POST",
            "transit/datakey/plaintext/k",
            json!({"context": "%%"}),
        ),
        ("POST", "transit/datakey/plaintext/none", none.clone()),
        ("POST", "transit/datakey/wrapped/k", none.clone()),
        ("PUT", "transit/keys/none/rotate", none.clone()),
        ("PUT", "transit/keys/k/rotate", none.clone()),
        ("PUT", "transit/encrypt/k", json!({"plaintext": "aGk="})),
        (
            "POST",
            "transit/keys/k/config",
            json!({"auto_rotate_period": "24h"}),
        ),
        (
            "POST",
            "transit/keys/k/config",
            json!({"auto_rotate_period": "10m"}),
        ),
        (
            "POST",
            "transit/keys/k/config",
            json!({"auto_rotate_period": "48h0m0s", "exportable": "false"}),
        ),
        (
            "PUT",
            "transit/encrypt/k",
            json!({"plaintext": "aGk=", "key_version": "0"}),
        ),
        ("PUT", "transit/encrypt/k", json!({"batch_input": []})),
        (
            "PUT",
            "transit/encrypt/k",
            json!({"batch_input": [{"plaintext": "aGk=", "reference": "a"}, {"plaintext": ""}]}),
        ),
        (
            "PUT",
            "transit/encrypt/none",
            json!({"batch_input": [{"plaintext": "aGk="}]}),
        ),
        (
            "PUT",
            "transit/decrypt/k",
            json!({"batch_input": [{"ciphertext": format!("vault:v1:{long}")}]}),
        ),
        (
            "PUT",
            "transit/rewrap/k",
            json!({"batch_input": [{"ciphertext": "abc"}]}),
        ),
        ("GET", "nope/x", none.clone()),
        ("DELETE", "transit/keys/k", none.clone()),
        ("GET", "transit/keys/k", none.clone()),
    ];

    for (method, path, body) in requests {
        if method == "DELETE" {
            // Both refuse a deletion until it is allowed.
            let (config, allowed) = ("transit/keys/k/config", json!({"deletion_allowed": true}));
            bao.put(config, &allowed);
            client.send("POST", config, &allowed).await;
        }

        let (status, expected) = bao
            .try_root_request(method, path, &body)
            .expect("an answer");
        // Keswick leaves out the words that NooBaa takes for a missing secret.
        let expected = expected.replace(". route entry not found.", "");
        let mut expected = relevant_response_parts(status, &expected);
        // Keswick returns the same message, without OpenBao's list formatting.
        if status == 405 {
            expected.1[1] = json!(["unsupported operation"]);
        }

        let answer = client.send(method, path, &body).await;
        let told = relevant_response_parts(answer.status, &answer.text());
        assert_eq!(told, expected, "{method} {path} {body}");
    }

    for bits in [128, 256, 512] {
        let body = json!({ "bits": bits, "context": "Y3R4" });
        let key = client.send_ok("POST", "transit/keys/d", &json!({})).await;
        assert_eq!(key["name"], "d");
        let key = client
            .send_ok("POST", "transit/datakey/plaintext/d", &body)
            .await;

        let body = json!({ "ciphertext": key["ciphertext"], "context": "Y3R4" });
        let opened = client.send_ok("POST", "transit/decrypt/d", &body).await;
        assert_eq!(opened["plaintext"], key["plaintext"]);
        let length = opened["plaintext"].as_str().map(str::len);
        assert_eq!(length, Some(encode_base64(&vec![0; bits / 8]).len()));

        let body = json!({ "ciphertext": key["ciphertext"], "context": "eHh4" });
        let answer = client.send("POST", "transit/decrypt/d", &body).await;
        assert_eq!(answer.status, 400, "{}", answer.text());
    }
}

/// Waits until keys can be rotated. A new cluster reaches the required feature level shortly after it starts.
async fn rotate_once_possible(client: &Client) {
    client
        .send_ok(
            "POST",
            "transit/keys/first",
            &json!({"deletion_allowed": true}),
        )
        .await;

    let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(20));
    loop {
        let answer = client
            .send("PUT", "transit/keys/first/rotate", &Value::Null)
            .await;
        if answer.status == 200 {
            break;
        }

        wait.retry(answer.text()).await;
    }

    let answer = client.send("DELETE", "transit/keys/first", &Value::Null);
    assert_eq!(answer.await.status, 204);
}

/// An OpenBao that uses the cluster as its transit seal can unseal through any node, even after the key was rotated.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn openbao_unseals_itself() {
    let run = TestDirectory::new();
    let mut cluster = Cluster::prepare(3);
    cluster.append_config_section(TRANSIT_API);
    cluster.start_all();
    cluster.until_all_ready().await;
    let admin = cluster.nodes[0].dial();
    send_ok(&admin, "PUT", "/v1/key/create/unseal", &Value::Null).await;

    let seal = |node: usize| {
        format!(
            r#"seal "transit" {{
  address = "https://127.0.0.1:{}"
  token = "{}"
  key_name = "unseal"
  mount_path = "transit/"
  tls_skip_verify = "true"
}}
"#,
            cluster.nodes[node].port,
            api_key("admin")
        )
    };
    let seals = [seal(0), seal(1), seal(2)];

    let mut bao = Bao::start_with_auto_unseal(&run, &seals[0]);
    bao.mount("kv", "2");
    let secret = json!({ "data": { "a": "b" } });
    bao.put("kv/data/x", &secret);

    rotate(&admin, "unseal").await;
    cluster.nodes[0].kill();

    for seal in &seals[1..] {
        bao.signal(Signal::TERM);
        bao.kill();
        bao.set_seal_config(seal);
        bao.launch();
        wait_for("OpenBao to unseal itself", WAIT_TIMEOUT, || {
            bao.is_active().then_some(())
        });

        assert_eq!(
            bao.root_request("GET", "kv/data/x", &Value::Null)["data"]["data"]["a"],
            "b"
        );
    }
}
