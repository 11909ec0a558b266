//! Tests `kes key import-vault` with a real OpenBao.

use keswick_test_services::bao::Bao;
use serde_json::{Value, json};

use crate::harness::clients::certs::{api_key, identity};
use crate::harness::clients::requests::send_ok;
use crate::harness::clients::transit::{Client, assert_fails, post};
use crate::harness::cluster::Node;
use crate::harness::cluster::setups::cluster_with_transit;
use crate::harness::inspection::json::with;
use crate::harness::server::edge::start_edge_server;

fn start_source(node: &Node) -> Bao {
    let bao = Bao::start(&node.run);
    node.run.install_bao(&bao, "tmp");
    bao.put("sys/mounts/transit", &json!({"type": "transit"}));
    bao
}

/// Runs the command with more `arguments`, and asserts its exit code and parts of its output.
#[track_caller]
fn assert_import(node: &Node, bao: &Bao, arguments: &str, code: i32, texts: &[&str]) {
    let line = format!("key import-vault -k --from {} {arguments}", bao.url());
    let output = node.kes(&line.split_whitespace().collect::<Vec<_>>());
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(
        output.status.code() == Some(code) && texts.iter().all(|text| printed.contains(text)),
        "{line}: {printed}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn only_keys_that_can_be_copied_are_made_exportable_and_only_on_request() {
    let cluster = cluster_with_transit().await;
    let (node, bao) = (&cluster.nodes[0], start_source(&cluster.nodes[0]));
    assert_import(node, &bao, "", 1, &["no keys at the mount"]);

    // The source now lists the folder `import/`, which is no key.
    bao.root_request("GET", "transit/wrapping_key", &Value::Null);
    assert_import(node, &bao, "", 0, &[]);

    let keys = [
        (
            "a.b",
            json!({"type": "xchacha20-poly1305", "derived": true}),
        ),
        (
            "convergent",
            json!({"derived": true, "convergent_encryption": true}),
        ),
        ("rotating", json!({"auto_rotate_period": "24h"})),
        ("signing", json!({"type": "ed25519", "derived": true})),
        ("taken", json!({})),
        (&"k".repeat(81), json!({})),
    ];
    for (name, settings) in &keys {
        bao.put(&format!("transit/keys/{name}"), settings);
    }
    node.kes_ok("key create taken");

    let exportable = || {
        let read = |name| bao.root_request("GET", &format!("transit/keys/{name}"), &Value::Null);
        keys.iter()
            .map(|(name, _)| *name)
            .filter(|name| read(*name)["data"]["exportable"] == true)
            .collect::<Vec<_>>()
    };

    let reasons = [
        "a.b: would be made",
        "--allow-convergent",
        "every 24h",
        "derives signing keys",
        "not from Vault",
        "1 to 80",
        "24 characters longer",
    ];
    assert_import(node, &bao, "--make-exportable --dry-run", 3, &reasons);
    assert_import(node, &bao, "a.b", 3, &["allows no backup"]);
    assert_import(
        node,
        &bao,
        "--make-exportable a.b typo*",
        1,
        &["no key of the source matches"],
    );

    let edge = start_edge_server(node);
    assert_import(
        node,
        &bao,
        &format!("--make-exportable -s {}", edge.address()),
        1,
        &["only at a node of a cluster"],
    );

    // The key is protected from deletion, which a client that must not edit keys can't import.
    let policy = json!({"allow": ["/v1/key/*"], "deny": ["/v1/key/edit/*"]});
    send_ok(&node.dial(), "POST", "/v1/policy/write/mover", &policy).await;
    node.kes_ok(&format!("policy assign mover {}", identity("unknown")));
    let line = format!(
        "key import-vault -k --make-exportable a.b --from {}",
        bao.url()
    );
    let arguments = line.split(' ').collect::<Vec<_>>();
    let denied = node.run.kes(node.port, &api_key("unknown"), &arguments);
    assert_eq!(denied.status.code(), Some(3), "{denied:?}");
    assert_eq!(exportable(), [""; 0]);

    assert_import(
        node,
        &bao,
        "--make-exportable",
        3,
        &["Keys: 1 copied, 5 failed"],
    );
    assert_eq!(exportable(), ["a.b"]);

    let results = [
        r#""a.b","result":"already copied""#,
        r#""convergent","result":"copied""#,
    ];
    assert_import(
        node,
        &bao,
        "--make-exportable --allow-convergent --json a.b c*",
        0,
        &results,
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn hmacs_equal_those_of_the_source_and_a_repeat_notices_every_change() {
    let cluster = cluster_with_transit().await;
    let (node, bao) = (&cluster.nodes[0], start_source(&cluster.nodes[0]));
    let source =
        |path: &str, body: &Value| bao.put(&format!("transit/{path}"), body)["data"].take();

    let input = json!({"input": "aGk=", "plaintext": "aGk="});
    let mut retired = None;
    let hmacs = ["keys/k", "keys/k/rotate", "keys/k/rotate"].map(|path| {
        source(path, &json!({}));
        retired.get_or_insert_with(|| source("encrypt/k", &input));
        source("hmac/k", &input)["hmac"].take()
    });

    source(
        "keys/k/config",
        &json!({"min_decryption_version": 2, "min_encryption_version": 3, "deletion_allowed": true}),
    );
    // A removed key that is no copy doesn't keep the source's key from being copied.
    node.kes_ok("key create k");
    node.kes_ok("key rm k");
    assert_import(node, &bao, "--make-exportable", 0, &["k: copied"]);
    node.kes_ok("key restore --as unrelated k");

    let edge = start_edge_server(node);
    for port in [node.port, edge.port] {
        let verify = async |hmac: &Value| post(port, "verify/k", &with(&input, "hmac", hmac)).await;
        assert_eq!(
            post(port, "hmac/k", &input).await.expect("an HMAC")["hmac"],
            hmacs[2]
        );
        assert_eq!(
            post(port, "hmac/k", &with(&input, "key_version", 2))
                .await
                .expect("an HMAC")["hmac"],
            hmacs[1]
        );

        assert_fails(
            post(port, "hmac/k", &with(&input, "key_version", 4)).await,
            "imported version",
        );
        assert_fails(verify(&hmacs[0]).await, "400");
        let relabelled = json!(hmacs[1].as_str().expect("a text").replace(":v2:", ":v3:"));
        for (hmac, is_valid) in [(&hmacs[1], true), (&hmacs[2], true), (&relabelled, false)] {
            assert_eq!(verify(hmac).await, Ok(json!({"valid": is_valid})));
        }
    }

    node.kes_ok("key version disable k 2");
    assert_import(node, &bao, "", 3, &["did not decrypt with version 2"]);

    // Both sides get a version 4. Resolve the conflict as the manual says.
    source("keys/k/rotate", &json!({}));
    let ciphertexts = [
        source("encrypt/k", &input),
        post(node.port, "encrypt/k", &input)
            .await
            .expect("encrypted"),
    ];
    assert_import(node, &bao, "", 3, &["version 4 is missing"]);

    node.kes_ok("key rm k");
    assert_import(node, &bao, "", 0, &["k: skipped: it was removed"]);
    assert_import(node, &bao, "--include-removed k", 0, &["k: copied"]);
    node.kes_ok("key restore --add k");
    assert_import(node, &bao, "", 0, &["k: already copied"]);
    for ciphertext in &ciphertexts {
        assert_eq!(ciphertext["key_version"], 4);
        assert_eq!(
            post(node.port, "decrypt/k", ciphertext).await,
            Ok(json!({"plaintext": "aGk="}))
        );
    }

    assert_fails(
        post(node.port, "decrypt/k", &retired.expect("a ciphertext")).await,
        "too old",
    );

    node.kes_ok("key version rm k 1");
    assert_import(node, &bao, "", 3, &["version 1 is missing"]);
    node.kes_ok("key version restore k 1");

    bao.root_request("DELETE", "transit/keys/k", &Value::Null);
    source(
        "keys/k",
        &json!({"exportable": true, "allow_plaintext_backup": true}),
    );
    assert_import(node, &bao, "--dry-run", 3, &["version 1 differs"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn conflicts_and_missing_rights_change_nothing_and_a_rate_limit_only_delays() {
    let cluster = cluster_with_transit().await;
    let (node, bao) = (&cluster.nodes[0], start_source(&cluster.nodes[0]));
    bao.put("sys/mounts/sops", &json!({"type": "transit"}));
    for path in [
        "transit/keys/a",
        "transit/keys/same",
        "sops/keys/b",
        "sops/keys/same",
    ] {
        bao.put(path, &json!({}));
    }

    let both = "--make-exportable --mount transit --mount sops";
    assert_import(
        node,
        &bao,
        both,
        1,
        &["conflict", "\"same\" at \"sops\" and \"transit\""],
    );

    bao.put(
        "sys/policy/no-backup",
        &json!({"policy": r#"path "transit/keys*" { capabilities = ["list", "read", "update"] }"#}),
    );

    for (no_default_policy, reason) in [
        (false, "lack 'read' on 'transit/backup/a'"),
        (true, "failed to read the backup"),
    ] {
        let created = bao.put(
            "auth/token/create",
            &json!({"policies": ["no-backup"], "no_default_policy": no_default_policy}),
        );
        node.run.write(
            "weak.token",
            created["auth"]["client_token"].as_str().expect("a token"),
        );
        for flag in ["--dry-run", ""] {
            assert_import(
                node,
                &bao,
                &format!("--make-exportable --token-file weak.token {flag} a"),
                3,
                &[reason],
            );
        }
    }

    bao.put(
        "sys/policy/no-backup",
        &json!({"policy": r#"path "transit/*" { capabilities = ["list", "read"] }"#}),
    );
    assert_import(
        node,
        &bao,
        "--make-exportable --token-file weak.token --dry-run a",
        3,
        &["failed to encrypt"],
    );

    assert_import(
        node,
        &bao,
        "--token-file hvs.CAESIJ7x0Qn4Zk1",
        1,
        &["looks like a secret"],
    );
    assert_import(
        node,
        &bao,
        "--make-exportable --dry-run --mount sops",
        0,
        &[
            "also serves the mount \"transit\"",
            "does not serve the mount \"sops\"",
        ],
    );
    assert_eq!(
        bao.root_request("GET", "transit/keys/a", &Value::Null)["data"]["exportable"],
        false
    );

    bao.put(
        "sys/quotas/rate-limit/all",
        &json!({"rate": 7, "interval": "4s"}),
    );
    assert_import(node, &bao, &format!("{both} a b"), 0, &["Keys: 2 copied"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn a_cluster_that_has_just_started_is_not_told_to_update() {
    let mut cluster = crate::harness::cluster::Cluster::prepare(1);
    cluster.remove_predefined_keys();
    let bao = start_source(&cluster.nodes[0]);
    bao.put("transit/keys/k", &json!({}));
    cluster.start_all();
    assert_import(
        &cluster.nodes[0],
        &bao,
        "--make-exportable",
        0,
        &["Keys: 1 copied"],
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn signing_keys_keep_their_public_keys_and_each_side_verifies_the_signatures_of_the_other() {
    let mut cluster = cluster_with_transit().await;
    let node = &mut cluster.nodes[0];
    let bao = start_source(node);

    // The rig `signing` moves the larger RSA keys, which take long to generate.
    let names = [
        "ecdsa-p256",
        "ecdsa-p384",
        "ecdsa-p521",
        "ed25519",
        "rsa-2048",
        "mldsa-44",
        "mldsa-65",
        "mldsa-87",
    ];
    for name in names {
        bao.put(&format!("transit/keys/{name}"), &json!({"type": name}));
        bao.put(&format!("transit/keys/{name}/rotate"), &json!({}));
    }

    let read = |name: &str| {
        bao.root_request("GET", &format!("transit/keys/{name}"), &Value::Null)["data"].take()
    };

    assert_import(
        node,
        &bao,
        "--make-exportable",
        3,
        &["--allow-sign-only", "HMACs do not move", "7 copied"],
    );
    assert_eq!(read("rsa-2048")["exportable"], false);

    assert_import(
        node,
        &bao,
        "--make-exportable --allow-sign-only",
        0,
        &["ciphertexts and HMACs", "7 already copied"],
    );

    let options = [
        json!({"key_version": 1}),
        json!({"hash_algorithm": "sha2-512", "marshaling_algorithm": "jws", "salt_length": "hash"}),
        json!({"prehashed": true, "signature_algorithm": "pkcs1v15", "key_version": "0"}),
    ];
    for name in names {
        let (ours, theirs) = (
            Client::admin(node.port)
                .send_ok("GET", &format!("transit/keys/{name}"), &Value::Null)
                .await,
            read(name),
        );
        for field in [
            "/type",
            "/latest_version",
            "/supports_signing",
            "/keys/1/public_key",
            "/keys/2/public_key",
            "/keys/2/name",
        ] {
            assert_eq!(
                ours.pointer(field).expect(field),
                theirs.pointer(field).expect(field),
                "{name}"
            );
        }

        for options in &options {
            let request = with(options, "input", "A".repeat(43) + "=");
            let theirs = &bao.put(&format!("transit/sign/{name}"), &request)["data"];
            let ours = post(node.port, &format!("sign/{name}"), &request)
                .await
                .expect("signed");
            assert_eq!(ours["key_version"], theirs["key_version"]);
            let here = post(
                node.port,
                &format!("verify/{name}"),
                &with(&request, "signature", &theirs["signature"]),
            )
            .await;
            let there = bao.put(
                &format!("transit/verify/{name}"),
                &with(&request, "signature", &ours["signature"]),
            );
            assert_eq!(
                [&here.expect("verified")["valid"], &there["data"]["valid"]],
                [true; 2],
                "{name} {options}"
            );
        }
    }

    // The source rotates and trims a key. The manual's steps for a conflict keep the oldest signatures valid.
    let input = json!({"input": "aGk=", "key_version": 1});
    let oldest = with(
        &input,
        "signature",
        &bao.put("transit/sign/ed25519", &input)["data"]["signature"],
    );

    bao.put("transit/keys/ed25519/rotate", &json!({}));
    bao.put(
        "transit/keys/ed25519/config",
        &json!({"min_decryption_version": 3, "min_encryption_version": 3}),
    );
    bao.put(
        "transit/keys/ed25519/trim",
        &json!({"min_available_version": 2}),
    );

    assert_import(node, &bao, "ed*", 3, &["version 3 is missing"]);
    node.kes_ok("key edit --deletion-allowed true ed25519");
    node.kes_ok("key rm --force ed25519");
    assert_import(node, &bao, "--include-removed ed*", 0, &["1 copied"]);
    assert_fails(post(node.port, "verify/ed25519", &oldest).await, "too old");
    assert_fails(
        post(node.port, "sign/ed25519", &with(&input, "key_version", 2)).await,
        "too old",
    );

    node.kes_ok("key restore --as earlier ed25519");
    assert_eq!(
        post(node.port, "verify/earlier", &oldest).await,
        Ok(json!({"valid": true}))
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn keys_that_were_imported_into_the_source_or_exported_from_it_are_explained() {
    let cluster = cluster_with_transit().await;
    let (node, bao) = (&cluster.nodes[0], start_source(&cluster.nodes[0]));
    let read = |path: &str| {
        bao.root_request("GET", &format!("transit/{path}"), &Value::Null)["data"].take()
    };
    bao.put("transit/keys/exported", &json!({"exportable": true}));
    bao.put("transit/keys/pair", &json!({"type": "ecdsa-p256"}));
    let public =
        json!({"type": "ecdsa-p256", "public_key": read("keys/pair")["keys"]["1"]["public_key"]});
    bao.put("transit/keys/public/import", &public);

    let texts = [
        "already exportable",
        "has no private key",
        "Keys: 2 copied, 1 failed",
    ];
    assert_import(node, &bao, "--make-exportable", 3, &texts);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn a_key_without_a_private_key_is_not_made_exportable() {
    let cluster = cluster_with_transit().await;
    let (node, bao) = (&cluster.nodes[0], start_source(&cluster.nodes[0]));
    for kind in ["ecdsa-p256", "ed25519"] {
        node.kes_ok(&format!("key create --type {kind} own-{kind}"));
        let public_key = node.kes_ok(&format!("key public own-{kind}"));
        bao.put(
            &format!("transit/keys/{kind}/import"),
            &json!({"type": kind, "public_key": public_key}),
        );

        assert_import(
            node,
            &bao,
            &format!("--make-exportable {kind}"),
            3,
            &["no private key"],
        );
        let key = bao.root_request("GET", &format!("transit/keys/{kind}"), &Value::Null);
        assert_eq!(key["data"]["exportable"], false);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn a_key_is_not_made_exportable_for_a_cluster_that_is_full() {
    let mut cluster = cluster_with_transit().await;
    let node = &mut cluster.nodes[0];
    node.stop();
    node.run.set_variable("KES_TEST_MEMORY_LIMIT", "1000000");
    node.start();
    node.until_ready().await;
    let bao = start_source(node);
    bao.put("transit/keys/app", &json!({}));

    assert_import(node, &bao, "--make-exportable", 1, &["the cluster is full"]);

    let key = bao.root_request("GET", "transit/keys/app", &Value::Null);
    assert_eq!(key["data"]["exportable"], false);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn the_hmacs_of_all_hash_functions_stay_valid() {
    let cluster = cluster_with_transit().await;
    let (node, bao) = (&cluster.nodes[0], start_source(&cluster.nodes[0]));
    bao.put("transit/keys/k", &json!({}));
    bao.put("transit/keys/k/rotate", &json!({}));
    assert_import(node, &bao, "--make-exportable", 0, &[]);

    let edge = start_edge_server(node);
    for family in ["sha2", "sha3"] {
        for bits in [224, 256, 384, 512] {
            let (path, input) = (format!("k/{family}-{bits}"), json!({"input": "aGk="}));
            let hmac = bao.put(&format!("transit/hmac/{path}"), &input)["data"].take();
            let body = json!({"input": "aGk=", "hmac": hmac["hmac"]});
            for port in [node.port, edge.port] {
                let verified = post(port, &format!("verify/{path}"), &body).await;
                assert_eq!(verified, Ok(json!({"valid": true})), "{path}");
                assert_eq!(
                    post(port, &format!("hmac/{path}"), &input).await,
                    Ok(hmac.clone())
                );
            }
        }
    }
}
