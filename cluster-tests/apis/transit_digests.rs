//! Tests `hmac`, `verify`, `hash` and `random` of the Vault transit API.

use keswick_test_services::bao::Bao;
use serde_json::{Value, json};

use crate::apis::transit_keys::cluster_and_edge;
use crate::harness::clients::certs::{api_key, encode_base64, identity};
use crate::harness::clients::keys::rotate;
use crate::harness::clients::requests::send_ok;
use crate::harness::clients::transit::Client;
use crate::harness::http::ClientSettings;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_hmac_is_that_of_the_kes_api_also_at_an_edge_server() {
    let (central, edge) = cluster_and_edge().await;
    let dial = ClientSettings::named(central.port, "admin");
    let sum = send_ok(
        &dial,
        "PUT",
        "/v1/key/hmac/first",
        &json!({ "message": "aGk=" }),
    )
    .await;
    let hmac = format!("vault:v1:{}", sum["hmac"].as_str().expect("an HMAC"));
    rotate(&dial, "first").await;

    for vault in [central.port, edge.port].map(Client::admin) {
        let computed = vault
            .send_ok(
                "POST",
                "transit/hmac/first/sha2-256",
                &json!({ "input": "aGk=" }),
            )
            .await;
        assert_eq!(computed["hmac"], *hmac);

        let items = ["aGk=", "aGo=", "%"]
            .map(|input| json!({ "input": input, "hmac": hmac, "reference": input }));
        let verified = vault
            .send_ok(
                "POST",
                "transit/verify/first",
                &json!({ "batch_input": items }),
            )
            .await;
        let expected = json!([
            { "valid": true, "reference": "aGk=" },
            { "valid": false, "reference": "aGo=" },
            { "error": "unable to decode input as base64", "reference": "%" },
        ]);
        assert_eq!(verified["batch_results"], expected);

        for path in ["hash", "random"] {
            vault
                .send_ok("POST", &format!("transit/{path}"), &json!({ "input": "" }))
                .await;
        }

        // Not even the admin gets the HMACs from which AWS secrets are derived, or can test a guess.
        for message in [
            format!("aws-kms:{}", identity("admin")),
            format!("aws-kms:{}:0f", identity("admin")),
        ] {
            let item = json!({ "input": encode_base64(message.as_bytes()), "hmac": hmac });
            for (path, body) in [
                ("hmac", item.clone()),
                ("verify", item.clone()),
                ("hmac", json!({ "batch_input": [item] })),
            ] {
                assert_eq!(
                    vault
                        .send("POST", &format!("transit/{path}/first"), &body)
                        .await
                        .status,
                    403,
                    "{path}"
                );
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_parameter_that_cannot_be_honoured_is_rejected() {
    let (server, _edge) = cluster_and_edge().await;
    for (path, field, value, message) in [
        (
            "hmac/first",
            "algorithm",
            json!("sha1"),
            "unsupported algorithm",
        ),
        (
            "hmac/first/md5",
            "algorithm",
            json!("sha2-256"),
            "unsupported algorithm",
        ),
        (
            "verify/first",
            "hash_algorithm",
            json!("sha1"),
            "unsupported algorithm",
        ),
        (
            "hmac/first",
            "key_version",
            json!("2"),
            "key_version must be 1",
        ),
        (
            "hmac/first",
            "context",
            json!("aGk="),
            "context is not supported",
        ),
        (
            "verify/first",
            "signature",
            json!("vault:v1:aGk="),
            "provide one of 'signature' or 'hmac'",
        ),
        (
            "hash",
            "batch_input",
            json!([{}]),
            "batch_input is not supported",
        ),
        (
            "random/seal/4",
            "bytes",
            json!(4),
            "unsupported entropy source",
        ),
        (
            "random",
            "source",
            json!("seal"),
            "unsupported entropy source",
        ),
        (
            "random/99999999999999999999999",
            "bytes",
            json!(4),
            "more than 131072",
        ),
    ] {
        let body = json!({ "input": "aGk=", "hmac": "vault:v1:aGk=", field: value });

        let response = Client::admin(server.port)
            .send("POST", &format!("transit/{path}"), &body)
            .await;
        assert!(
            response.status == 400 && response.text().contains(message),
            "{path} {field}: {}",
            response.text()
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hashes_and_random_bytes_have_their_own_policy_paths() {
    let (server, _edge) = cluster_and_edge().await;
    let admin = ClientSettings::named(server.port, "admin");
    send_ok(
        &admin,
        "POST",
        "/v1/policy/write/app",
        &json!({ "allow": ["/v1/random"] }),
    )
    .await;
    send_ok(
        &admin,
        "POST",
        "/v1/policy/assign/app",
        &json!({ "identity": identity("unknown") }),
    )
    .await;

    let client = Client {
        token: api_key("unknown"),
        ..Client::admin(server.port)
    };
    let random = async || {
        client
            .send_ok("POST", "transit/random/16", &Value::Null)
            .await
    };
    assert_ne!(random().await, random().await);

    assert_eq!(
        client
            .send("POST", "transit/hash", &json!({ "input": "" }))
            .await
            .status,
        403
    );
    server.until_logged(&["no rule for '/v1/hash'"]);
    assert!(
        !server.stderr().contains("policy 'app': "),
        "{}",
        server.stderr()
    );
}

/// Replaces the values that differ between two servers with their lengths, and errors with `true`.
fn comparable(value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(comparable).collect(),
        Value::Object(fields) => fields
            .iter()
            .map(|(name, value)| match name.as_str() {
                "hmac" | "random_bytes" => (name, value.as_str().map(str::len).into()),
                "error" => (name, true.into()),
                _ => (name, comparable(value)),
            })
            .collect::<Value>(),
        value => value.clone(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn responses_match_those_of_openbao() {
    let (server, _edge) = cluster_and_edge().await;
    let (bao, vault) = (Bao::start(&server.run), Client::admin(server.port));
    bao.put("sys/mounts/transit", &json!({ "type": "transit" }));
    bao.put("transit/keys/k", &json!({}));
    vault.send_ok("POST", "transit/keys/k", &json!({})).await;

    let input = json!({ "input": "aGk=" });
    let mut requests = vec![
        (
            "hmac/k/sha2-256",
            json!({ "input": "", "algorithm": "sha2-512", "key_version": 1 }),
        ),
        (
            "hmac/k",
            json!({ "batch_input": [{ "input": "aGk=", "reference": "a" }, { "input": "%" }, {}] }),
        ),
        ("hmac/k", json!({ "batch_input": [] })),
        (
            "hash",
            json!({ "input": "aGk=", "algorithm": "sha2-224", "format": "base64" }),
        ),
        ("random", json!({ "bytes": "3", "format": "hex" })),
        ("random/2", json!({ "bytes": 9 })),
    ];

    for path in ["hmac/k", "hmac/none", "verify/k", "hash", "random"] {
        let bodies = [
            input.clone(),
            json!({}),
            json!({ "input": null }),
            json!({ "input": "%" }),
        ];
        requests.extend(bodies.map(|body| (path, body)));
        requests.push((
            path,
            json!({ "input": "aGk=", "algorithm": "x", "format": "x" }),
        ));
    }

    let hmacs = [
        "x",
        "vault:v1",
        "vault:vx:aGk=",
        "vault:v1:%",
        "vault:v1:aGk=",
        "vault:v0:aGk=",
        "vault:v2:aGk=",
    ];
    requests.extend(hmacs.map(|hmac| ("verify/k", json!({ "input": "aGk=", "hmac": hmac }))));

    let hashes = [
        "sha1", "sha2-384", "sha2-512", "sha3-224", "sha3-256", "sha3-384", "sha3-512",
    ]
    .map(|name| format!("hash/{name}"));
    let random = ["platform", "all/4", "x", "0", "131072", "131073", "4/4"]
        .map(|arguments| format!("random/{arguments}"));
    requests.extend(
        hashes
            .iter()
            .chain(&random)
            .map(|path| (path.as_str(), input.clone())),
    );

    for (path, body) in requests {
        let path = format!("transit/{path}");
        let ours = vault.send("POST", &path, &body).await;
        let (status, theirs) = bao
            .try_root_request("POST", &path, &body)
            .expect("a response");
        let theirs: Value = serde_json::from_str(&theirs).expect("JSON");

        let data = |response: &Value| comparable(&response["data"]);
        assert_eq!(
            (ours.status, data(&ours.json())),
            (status, data(&theirs)),
            "{path} {body}: {theirs}"
        );
    }
}
