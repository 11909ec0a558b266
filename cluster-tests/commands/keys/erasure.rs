//! Deletes keys in each way, and searches the members' files for records that the root key decrypts.

use aws_lc_rs::{aead, hmac};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

use crate::commands::new_cluster::{DIRECTORY, NewCluster};
use crate::harness::clients::kv::KvClient;
use crate::harness::clients::transit::Client;
use crate::harness::inspection::files::files_below;
use crate::harness::server::Server;
use crate::harness::server::api_settings::KV_API;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// Start of a record that is encrypted with the first root key. See `reference/formats.md`.
const SEALED: [u8; 5] = [1, 0, 0, 0, 1];

fn mac(key: &[u8], message: &[&[u8]]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &message.concat())
}

/// Searches the files of all members with the root key.
struct Scanner<'a> {
    cluster: &'a NewCluster,
    cluster_id: [u8; 16],
    extracted_key: hmac::Tag,
}

impl<'a> Scanner<'a> {
    fn new(cluster: &'a NewCluster) -> Self {
        let status = cluster.succeeds("kes cluster status --json");
        let status: Value = serde_json::from_str(&status).expect("JSON");
        let cluster_id = u128::from_str_radix(status["cluster_id"].as_str().expect("an ID"), 16)
            .expect("hexadecimal digits")
            .to_be_bytes();

        let text = cluster.succeeds(r#"sed -n 's/^kes:root:v1://p' "$1/node1/root.key""#);
        let root = URL_SAFE_NO_PAD.decode(text.trim()).expect("a root key");
        let extracted_key = mac(&[&cluster_id, &SEALED[1..]].concat(), &[&root[..32]]);
        Self {
            cluster,
            cluster_id,
            extracted_key,
        }
    }

    /// Returns the files that have `version`, which is `NAME` for the first one, and else `NAME.NUMBER`.
    fn files_with(&self, version: &str) -> Vec<String> {
        files_below(&self.cluster.run.path(DIRECTORY))
            .into_iter()
            .filter(|(_, content)| {
                memchr::memchr_iter(SEALED[0], content)
                    .filter_map(|at| content[at..].strip_prefix(&SEALED))
                    .any(|record| record.len() > 28 && self.decrypts(record, version))
            })
            .map(|(path, _)| path)
            .collect()
    }

    /// Returns whether `bytes` start with the salt, nonce and ciphertext of `version`.
    fn decrypts(&self, bytes: &[u8], version: &str) -> bool {
        let label: &[u8] = if version.contains('.') {
            b"\x0bkey version"
        } else {
            b"\x03key"
        };
        let key = mac(
            self.extracted_key.as_ref(),
            &[b"kes/rec/1", &label[1..], &[0], &bytes[..16], &[1]],
        );
        let key = aead::LessSafeKey::new(
            aead::UnboundKey::new(&aead::AES_256_GCM, key.as_ref()).expect("a key"),
        );
        let binding = [&SEALED[..], &self.cluster_id, label, version.as_bytes()].concat();

        (28..=bytes.len().min(512)).any(|end| {
            let nonce = aead::Nonce::try_assume_unique_for_key(&bytes[16..28]).expect("a nonce");
            key.open_in_place(
                nonce,
                aead::Aad::from(&binding),
                &mut bytes[28..end].to_vec(),
            )
            .is_ok()
        })
    }

    /// Checks that `version` is stored, runs `script`, and waits until no file has it.
    fn assert_erased(&self, version: &str, script: &str) {
        assert!(
            !self.files_with(version).is_empty(),
            "{version} is not stored"
        );
        self.cluster.succeeds(script);
        wait_for(script, WAIT_TIMEOUT, || {
            self.files_with(version).is_empty().then_some(())
        });
    }
}

fn start(cluster: &NewCluster, nodes: u16, keep_deleted: &str) -> Vec<Server> {
    cluster.succeeds(&format!(
        r#"sed -i 's/^cluster:/&\n  keep_deleted: {keep_deleted}/' "$1"/node?/config.yml"#
    ));
    let servers = (1..=nodes).map(|node| cluster.start(node)).collect();
    cluster.until_printed("kes cluster status --wait", "Level      6");
    servers
}

#[test]
fn expired_keys_and_versions_are_erased_without_a_command() {
    let cluster = NewCluster::init(1);
    cluster.run.set_variable("KES_TEST_HOUR_MS", "60");
    let _servers = start(&cluster, 1, "1h");
    let scanner = Scanner::new(&cluster);
    cluster.succeeds("kes key create gone kept; kes key rotate kept; kes key rotate kept");

    scanner.assert_erased("gone", "kes key rm gone");
    scanner.assert_erased(
        "kept.00000002",
        "kes key version disable kept 2; kes key version rm kept 2",
    );
    cluster.succeeds("kes key dek kept");
}

#[test]
fn purged_keys_and_versions_are_erased_and_removed_keys_are_kept() {
    let cluster = NewCluster::init(1);
    let _servers = start(&cluster, 1, "1h");
    let scanner = Scanner::new(&cluster);
    cluster.succeeds("kes key create gone k; kes key rotate k; kes key rotate k");

    scanner.assert_erased("gone", "kes key rm gone; kes key purge --yes gone");
    scanner.assert_erased(
        "k.00000002",
        "for step in disable rm purge; do kes key version $step --yes k 2; done",
    );
    cluster.succeeds("kes key rm k; kes cluster erase | grep 'versions of k can'; kes key restore k; kes key dek k");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purged_and_expired_secrets_are_erased() {
    for (hour_ms, command) in [("3600000", "kes kv purge --yes"), ("60", ":")] {
        let cluster = NewCluster::init(1);
        cluster.run.set_variable("KES_TEST_HOUR_MS", hour_ms);
        cluster.succeeds(&format!(r#"printf '{KV_API}' >>"$1/node1/config.yml""#));
        let servers = start(&cluster, 1, "1h");
        let scanner = Scanner::new(&cluster);
        let token = cluster
            .succeeds(r#"cat "$1/admin.apikey""#)
            .trim()
            .to_owned();
        let kv = KvClient(Client {
            token,
            ..Client::admin(servers[0].port)
        });

        kv.put("gone", &["1"]).await;
        kv.put("kept", &["1", "2", "3"]).await;
        let is_stored = |version| !scanner.files_with(version).is_empty();
        let erased = ["/secret/gone", "~/secret/kept~.00000002"];
        assert!(erased.into_iter().all(is_stored));

        kv.remove("gone").await;
        kv.change("destroy", "kept", &[2]).await;
        cluster.succeeds(&format!(
            "{command} secret/gone; {command} --version 2 secret/kept"
        ));
        wait_for(command, WAIT_TIMEOUT, || {
            (!erased.into_iter().any(is_stored)).then_some(())
        });
        cluster.succeeds("kes cluster status --wait");
        assert_eq!(kv.versions("kept").await, ["1", "404", "3"]);
    }
}

#[test]
fn a_key_that_is_deleted_at_once_stays_only_in_named_places() {
    let cluster = NewCluster::init(3);
    let mut servers = start(&cluster, 3, "0s");
    let scanner = Scanner::new(&cluster);
    cluster.succeeds("kes key create gone; kes key rm gone; kes cluster transfer-leadership node1");
    cluster.until_printed("kes diagnose --notes", "stay in the members' databases");

    servers[2].kill();
    cluster.succeeds(r#"cd "$1/node3"; cp -a data data.old; cp -a data/db data/before-recovery"#);
    cluster.fails(
        "kes cluster erase",
        "no voter erases them until more voters run",
    );
    servers[2] = cluster.start(3);

    let copies = ["node3/data.old", "node3/data/before-recovery"];
    for copy in copies {
        cluster.until_printed("kes cluster status", copy);
        cluster.until_printed("kes diagnose --notes", copy);
    }
    wait_for("only named copies", WAIT_TIMEOUT, || {
        let found = scanner.files_with("gone");
        let is_named = |path: &String| copies.iter().any(|copy| path.contains(copy));
        found.iter().all(is_named).then_some(())
    });
    scanner.assert_erased(
        "gone",
        r#"cd "$1/node3"; rm -r data.old data/before-recovery"#,
    );

    cluster.succeeds(
        "kes cluster status --wait; kes key create next; kes key rm next; kes cluster erase",
    );
    assert_eq!(scanner.files_with("next"), [""; 0]);
    cluster.succeeds("kes key create last");
    scanner.assert_erased("last", "kes key rm last; ! kes key purge last");
}
