//! Tests `restore/NAME` with recorded backups and ciphertexts of OpenBao 2.7.2.

use serde_json::{Value, json};

use crate::harness::clients::certs::{api_key, decode_base64, encode_base64, identity};
use crate::harness::clients::requests::{send, send_ok};
use crate::harness::clients::transit::{Client, assert_fails, post};
use crate::harness::cluster::root_keys::install_root_keys;
use crate::harness::cluster::setups::{cluster_with_transit, found_again};
use crate::harness::inspection::json::with;
use crate::harness::server::api_settings::TRANSIT_API;
use crate::harness::server::edge::start_edge_server;
use crate::harness::server::single_node::generate_root_key;

/// Returns the recorded keys by name. Each has a `backup`, and `items` that are requests to decrypt with their plaintext.
fn vectors() -> serde_json::Map<String, Value> {
    let keys: Vec<Value> =
        serde_json::from_str(include_str!("../data/transit-backups.json")).expect("JSON");
    keys.into_iter()
        .map(|key| (key["name"].as_str().expect("a name").to_owned(), key))
        .collect()
}

fn changed_backup(key: &Value, change: impl FnOnce(&mut Value)) -> Value {
    let mut backup =
        serde_json::from_slice(&decode_base64(key["backup"].as_str().expect("a backup")))
            .expect("JSON");
    change(&mut backup);
    json!({"backup": encode_base64(backup.to_string().as_bytes())})
}

/// Asserts that all items of `key` decrypt with the key `name`, before and after a rewrap.
async fn assert_decrypts(port: u16, name: &str, key: &Value) {
    let run = async |operation: &str, items: &[Value]| {
        let results = post(
            port,
            &format!("{operation}/{name}"),
            &json!({"batch_input": items}),
        )
        .await;
        results.expect(name)["batch_results"].take()
    };

    let mut items = key["items"].as_array().expect("items").clone();
    let rewrapped = run("rewrap", &items).await;
    for index in 0..items.len() {
        assert_eq!(rewrapped[index]["key_version"], 4, "{name}: {rewrapped}");
        items.push(with(
            &items[index],
            "ciphertext",
            &rewrapped[index]["ciphertext"],
        ));
    }

    let decrypted = run("decrypt", &items).await;
    for (index, item) in items.iter().enumerate() {
        assert_eq!(
            decrypted[index]["plaintext"], item["plaintext"],
            "{name}: {item}"
        );
    }
}

async fn assert_all_decrypt(port: u16) {
    for (name, key) in &vectors() {
        assert_decrypts(port, name, key).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_vectors_decrypt_at_an_edge_server_and_after_a_root_key_rotation_a_restore_and_a_merge()
{
    let mut cluster = cluster_with_transit().await;
    let vectors = vectors();
    let node = &mut cluster.nodes[0];

    for (name, key) in &vectors {
        let (path, is_convergent) = (format!("restore/{name}"), name.ends_with("convergent"));
        if is_convergent {
            assert_fails(post(node.port, &path, key).await, "allow_convergent");
        }
        assert_eq!(
            post(
                node.port,
                &path,
                &with(key, "allow_convergent", is_convergent)
            )
            .await,
            Ok(Value::Null)
        );
    }

    assert_fails(
        post(
            node.port,
            "decrypt/retired",
            &vectors["retired"]["items"][0],
        )
        .await,
        "too old",
    );
    for version in ["retired 1", "retired 2", "trimmed 2"] {
        node.kes_ok(&format!("key version enable {version}"));
    }
    node.kes_error("key version enable trimmed 1");

    let edge = start_edge_server(node);
    assert_all_decrypt(edge.port).await;
    assert_fails(
        post(edge.port, "restore/new", &vectors["counter"]).await,
        "only at a node of a cluster",
    );

    generate_root_key(&node.run, "new.key");
    let keys = node.run.read("new.key") + &cluster.root_key;
    install_root_keys([&mut *node], &keys);
    node.kes_ok("cluster root-key rotate");
    node.kes_ok("cluster snapshot save saved");

    for command in ["restore", "merge"] {
        found_again(node).await;
        node.kes_ok(&format!("cluster snapshot {command} saved"));
        assert_all_decrypt(node.port).await;
        let key = Client::admin(node.port)
            .send_ok("GET", "transit/keys/counter", &Value::Null)
            .await;
        assert_eq!(
            json!([
                key["derived"],
                key["deletion_allowed"],
                key["auto_rotate_period"]
            ]),
            json!([true, false, 86400])
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_derived_key_binds_the_context_in_old_and_new_versions() {
    let cluster = cluster_with_transit().await;
    let vectors = vectors();
    let (node, edge) = (&cluster.nodes[0], start_edge_server(&cluster.nodes[0]));
    for (name, is_derived) in [
        ("aes256-gcm96-plain", false),
        ("aes256-gcm96-derived", true),
    ] {
        post(node.port, &format!("restore/{name}"), &vectors[name])
            .await
            .expect("restored");
        node.kes_ok(&format!("key rotate {name}"));
        assert_eq!(
            node.kes_ok(&format!("key info {name}"))
                .contains("ignored in the transit API"),
            !is_derived
        );

        let old = &vectors[name]["items"][1];
        for (port, other) in [(node.port, edge.port), (edge.port, node.port)] {
            let decrypts =
                async |item: Value| post(other, &format!("decrypt/{name}"), &item).await.is_ok();
            let mut items = vec![old.clone()];
            for operation in ["encrypt", "rewrap", "datakey/wrapped"] {
                let path = format!("{operation}/{name}");
                items.push(with(
                    old,
                    "ciphertext",
                    &post(port, &path, old).await.expect(operation)["ciphertext"],
                ));
                assert_eq!(
                    post(port, &path, &with(old, "context", "")).await.is_ok(),
                    !is_derived
                );
            }

            for item in items {
                assert_eq!(
                    decrypts(with(&item, "context", "b3RoZXI=")).await,
                    !is_derived
                );
                assert!(
                    !decrypts(with(&item, "associated_data", "")).await && decrypts(item).await
                );
            }

            for (prefix, is_valid) in [
                (":v0:", true),
                (":v01:", true),
                (":v2:", false),
                (":v9:", false),
            ] {
                let text = old["ciphertext"]
                    .as_str()
                    .expect("a text")
                    .replace(":v1:", prefix);
                assert_eq!(
                    decrypts(with(old, "ciphertext", text)).await,
                    is_valid,
                    "{prefix}"
                );
            }
        }

        // The KES API always binds the context, and the transit API decrypts its ciphertexts.
        let path = |operation: &str| format!("/v1/key/{operation}/{name}");
        let key = send_ok(
            &node.dial(),
            "PUT",
            &path("generate"),
            &json!({"context": "Y3R4"}),
        )
        .await;
        assert_eq!(
            send(&node.dial(), "PUT", &path("decrypt"), &key)
                .await
                .status,
            400
        );
        let item = json!({"context": "Y3R4", "ciphertext": format!("vault:v5:{}", key["ciphertext"].as_str().expect("a text"))});
        assert_eq!(
            post(node.port, &format!("decrypt/{name}"), &item)
                .await
                .expect("decrypted")["plaintext"],
            key["plaintext"]
        );

        let of_aws_secret =
            json!({"message": encode_base64(format!("aws-kms:{}", identity("admin")).as_bytes())});
        assert_eq!(
            send(&node.dial(), "PUT", &path("hmac"), &of_aws_secret)
                .await
                .status,
            403
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imported_versions_are_removed_restored_and_erased_but_not_migrated() {
    let mut cluster = cluster_with_transit().await;
    let key = &vectors()["aes128-gcm96-derived"];
    let node = &mut cluster.nodes[0];
    post(node.port, "restore/k", key).await.expect("restored");

    for line in [
        "edit --deletion-allowed true k",
        "rm k",
        "restore --as moved k",
    ] {
        node.kes_ok(&format!("key {line}"));
    }
    assert_decrypts(node.port, "moved", key).await;

    for change in ["disable", "rm", "purge --force"] {
        node.kes_ok(&format!("key version {change} moved 1"));
    }
    assert_fails(
        post(node.port, "decrypt/moved", &key["items"][0]).await,
        "too old",
    );
    let compared = send(
        &node.dial(),
        "PUT",
        "/v1/key/import/moved?vault=compare",
        key,
    )
    .await;
    assert!(
        compared.text().contains("version 1 is missing"),
        "{}",
        compared.text()
    );

    node.replace_in_config(TRANSIT_API, "");
    node.set_keystore(
        &format!("keystore:\n  fs:\n    path: keys\n{TRANSIT_API}"),
        true,
    );
    node.reload();
    let error = node.kes_error("cluster migrate to-keystore");
    assert!(
        error.contains("one version of each key: ") && error.contains("moved"),
        "{error}"
    );

    for line in ["rm moved", "create moved", "restore --add moved"] {
        node.kes_ok(&format!("key {line}"));
    }
    let item = &key["items"][8];
    assert_eq!(
        post(node.port, "decrypt/moved", item)
            .await
            .expect("decrypted")["plaintext"],
        item["plaintext"]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_backup_changes_nothing_and_two_imports_can_be_merged() {
    let mut cluster = cluster_with_transit().await;
    let vectors = vectors();
    let (node, key) = (&mut cluster.nodes[0], &vectors["retired"]);
    for (pointer, value, error) in [
        ("/policy/type", json!(3), "allow_sign_only"),
        ("/policy/type", json!(1), "version 1 is"),
        ("/policy/type", json!(99), "type 99"),
        ("/policy/latest_version", json!(4), "version 4 is"),
        ("/policy/latest_version", json!(2), "version 3 is"),
        ("/policy/latest_version", json!(u32::MAX), "more than 3000"),
        ("/policy/min_available_version", json!(1), "version 3 is"),
        ("/policy/min_decryption_version", json!(9), "version 9 is"),
        ("/policy/version_template", json!("x{{version}}"), "prefix"),
        ("/policy/soft_deleted", json!(true), "soft-deleted"),
        (
            "/policy/keys/3/key",
            json!(encode_base64(&[1; 32])),
            "version 3 is",
        ),
        ("/archived_keys/keys/1/key", json!("AAAA"), "version 1 is"),
        ("/archived_keys", Value::Null, "damaged"),
    ] {
        let body = changed_backup(key, |backup| {
            *backup.pointer_mut(pointer).expect(pointer) = value;
        });
        assert_fails(post(node.port, "restore/k", &body).await, error);
    }

    let hmac_key = changed_backup(&vectors["xchacha20-poly1305-plain"], |backup| {
        backup["policy"]["key_size"] = json!(32);
    });
    assert_fails(post(node.port, "restore/k", &hmac_key).await, "type hmac");
    assert_fails(
        post(node.port, "restore/k", &json!({})).await,
        "must be supplied",
    );
    assert_fails(
        post(node.port, &format!("restore/{}", "k".repeat(81)), key).await,
        "too long",
    );
    assert_fails(
        post(node.port, "restore/aws-kms-clients", key).await,
        "reserved",
    );

    let client = Client {
        token: api_key("unknown"),
        ..Client::admin(node.port)
    };

    for (denied, name, status) in [
        ("schedule", "counter", 403),
        ("edit", "counter", 403),
        ("disable", "retired", 403),
        ("disable", "counter", 204),
    ] {
        let policy =
            json!({"allow": ["/v1/key/import/k"], "deny": [format!("/v1/key/{denied}/*")]});
        send_ok(&node.dial(), "POST", "/v1/policy/write/mover", &policy).await;
        node.kes_ok(&format!("policy assign mover {}", identity("unknown")));
        assert_eq!(
            client
                .send("POST", "transit/restore/k", &vectors[name])
                .await
                .status,
            status,
            "{denied}"
        );
    }

    assert_fails(
        post(node.port, "restore/k", &with(key, "force", true)).await,
        "already exists",
    );
    assert_decrypts(node.port, "k", &vectors["counter"]).await;

    // Another identity imports the key into a new cluster. A merge adds the version that the lost cluster had created.
    let item = &vectors["counter"]["items"][0];
    let item = with(
        item,
        "ciphertext",
        &post(node.port, "encrypt/k", item).await.expect("encrypted")["ciphertext"],
    );
    node.kes_ok("cluster snapshot save saved");

    found_again(node).await;
    post(node.port, "restore/k", &vectors["counter"])
        .await
        .expect("restored");
    node.kes_ok("cluster snapshot merge saved");
    assert_eq!(
        post(node.port, "decrypt/k", &item)
            .await
            .expect("decrypted")["plaintext"],
        item["plaintext"]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_added_key_decrypts_a_version_that_differs_between_two_clones_of_the_source() {
    let cluster = cluster_with_transit().await;
    let key = &vectors()["counter"];
    let node = &cluster.nodes[0];
    let clone = changed_backup(key, |backup| {
        let secret = json!(encode_base64(&[7; 32]));
        backup["policy"]["keys"]["2"]["key"] = secret.clone();
        backup["archived_keys"]["keys"][2]["key"] = secret;
    });
    post(node.port, "restore/k", key).await.expect("restored");
    node.kes_ok("key edit --deletion-allowed true k");
    node.kes_ok("key rm --force k");
    post(node.port, "restore/k", &clone)
        .await
        .expect("restored");
    node.kes_ok("key restore --add k");
    assert_decrypts(node.port, "k", key).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_with_the_most_versions_fits_into_the_log() {
    let mut cluster = cluster_with_transit().await;
    let key = &vectors()["aes256-gcm96-plain"];
    let (node, name) = (&mut cluster.nodes[0], "k".repeat(80));
    node.replace_in_config(
        "cache:",
        "api:\n  /v1/key/import/: { timeout: 2m }\n  /v1/key/decrypt/: { timeout: 2m }\ncache:",
    );
    node.reload();

    let body = changed_backup(key, |backup| {
        let versions = backup["archived_keys"]["keys"]
            .as_array_mut()
            .expect("versions");
        versions.resize(3001, versions[1].clone());
        backup["policy"]["latest_version"] = json!(3000);
    });

    // A busy machine may need longer than the cluster waits for a change.
    let restored = post(node.port, &format!("restore/{name}"), &body).await;
    assert!(
        restored
            .as_ref()
            .err()
            .is_none_or(|error| error.starts_with("503")),
        "{restored:?}"
    );
    node.until_key_exists(&name).await;

    node.kill();
    node.start();
    node.until_key_exists(&name).await;

    let item = &key["items"][0];
    let item = with(
        item,
        "ciphertext",
        item["ciphertext"]
            .as_str()
            .expect("a text")
            .replace(":v1:", ":v3000:"),
    );
    assert_eq!(
        post(node.port, &format!("decrypt/{name}"), &item)
            .await
            .expect("decrypted")["plaintext"],
        item["plaintext"]
    );
}
