//! Calls every route of a real cluster, and checks the requests and responses against the OpenAPI description.

use std::collections::BTreeSet;
use std::sync::Mutex;

use boon::{Compiler, Schemas};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::openapi::{JSON_LINES, describe, entries, operations, resolve};
use crate::harness::clients::certs::{encode_base64, identity};
use crate::harness::clients::kv::KvClient;
use crate::harness::cluster::Cluster;
use crate::harness::http::{ChunkedLineBuffer, ClientSettings, Request, Response};
use crate::harness::server::api_settings::KV_API;
use crate::harness::server::free_port;
use crate::harness::wait::{WAIT_TIMEOUT, Wait};

/// Operations of which only errors are checked here, each with the state that a success would need.
const ONLY_ERRORS: &[(&str, &str)] = &[
    ("bootstrapCluster", "founders that wait for a lost cluster"),
    ("migrateKeys", "an external keystore"),
    ("rotateRootKey", "a second root key"),
    ("unseal", "a root key in shares"),
];

/// A client that calls operations by their ID, and fails if an exchange doesn't fit the description.
struct Checker {
    description: Value,
    /// IDs of the operations that have not succeeded yet.
    untested: Mutex<BTreeSet<String>>,
}

/// A [`Checker`] with the server that it calls, and the client's identity.
struct Client<'a>(&'a Checker, ClientSettings);

impl Checker {
    fn new() -> Self {
        let mut description = describe();
        // The published schemas allow unknown fields, which later releases may add. This release must send none.
        let schemas = description["components"]["schemas"].as_object_mut();
        for schema in schemas.expect("schemas").values_mut() {
            if schema["properties"].is_object() {
                schema["additionalProperties"] = false.into();
            }
        }
        let ids = operations(&description)
            .into_iter()
            .filter_map(|(_, _, operation)| operation["operationId"].as_str());
        let untested = Mutex::new(ids.map(str::to_owned).collect());
        Self {
            description,
            untested,
        }
    }

    /// Returns an error unless `value` fits `schema`.
    fn validate(&self, schema: &Value, value: &Value) -> Result<(), String> {
        let components = &self.description["components"];
        let document = json!({"allOf": [schema], "components": components});
        let (mut compiler, mut schemas) = (Compiler::new(), Schemas::new());
        compiler
            .add_resource("urn:kes:api", document)
            .expect("a document");
        let index = compiler
            .compile("urn:kes:api", &mut schemas)
            .expect("a valid schema");
        schemas
            .validate(value, index)
            .map_err(|error| format!("{value}: {error:#}"))
    }

    /// Returns an error unless `operation` lists the status of `response`, with its media type and body.
    fn check(&self, operation: &Value, response: &Response) -> Result<(), String> {
        let expected = operation["responses"].get(response.status.to_string());
        let expected = resolve(
            &self.description,
            expected.ok_or("the status is not listed")?,
        );
        let Some((media_type, content)) = entries(&expected["content"]).next() else {
            return if response.body.is_empty() {
                Ok(())
            } else {
                Err("there is a body".into())
            };
        };
        let actual = response.header("content-type").unwrap_or_default();
        if actual.split(';').next() != Some(media_type) {
            return Err(format!("the media type is {actual}"));
        }
        match media_type {
            "application/json" | JSON_LINES => self.validate(&content["schema"], &response.json()),
            _ => Ok(()),
        }
    }
}

impl Client<'_> {
    /// Sends `call`, which is the ID of an operation, and after a space the rest of its path. Asserts `status`.
    async fn send(&self, call: &str, body: &[u8], status: u16) -> Response {
        let Self(checker, settings) = self;
        let (id, rest) = call.split_once(' ').unwrap_or((call, ""));
        let (path, method, operation) = operations(&checker.description)
            .into_iter()
            .find(|(_, _, found)| found["operationId"] == id)
            .expect(id);
        let prefix = path.split('{').next().unwrap_or_default();
        let request = Request::new(&method, &format!("{prefix}{rest}")).body(body);

        let mut connection = settings.connect().await.expect("a connection");
        connection.send(&request.encode()).await;
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let mut response = connection.read_head(deadline).await.expect("a response");

        if response.header("content-type") == Some(JSON_LINES) {
            // An invalid body adds a line to the error log, and a change adds an audit event.
            let change = Request::new("PUT", &format!("/v1/key/create/{id}"));
            settings.request(&change).await.expect("a response");
            let invalid = Request::new("PUT", "/v1/key/decrypt/key").body("{");
            settings.request(&invalid).await.expect("a response");
            response.body = connection
                .next_line(&mut ChunkedLineBuffer::default(), deadline)
                .await
                .expect("a line")
                .into();
        } else {
            response = connection
                .read_body(response, false, deadline)
                .await
                .expect("a body");
        }

        assert_eq!(response.status, status, "{call}: {}", response.text());
        assert_eq!(checker.check(operation, &response), Ok(()), "{call}");

        if status == 200 {
            let expected = &operation["requestBody"];
            assert!(!body.is_empty() || expected["required"] != true, "{call}");
            if let Some(content) = expected["content"].get("application/json")
                && let Ok(sent) = serde_json::from_slice(body)
            {
                assert_eq!(
                    checker.validate(&content["schema"], &sent),
                    Ok(()),
                    "{call}"
                );
            }
            checker.untested.lock().expect("the IDs").remove(id);
        }
        response
    }

    /// Sends `call` with a JSON body, or without a body for `null`. Asserts `status`, and returns the response body.
    async fn expect(&self, call: &str, body: Value, status: u16) -> Value {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        self.send(call, body.as_bytes(), status).await.json()
    }

    async fn ok(&self, call: &str) -> Value {
        self.expect(call, Value::Null, 200).await
    }

    async fn fails(&self, call: &str, status: u16) {
        self.expect(call, Value::Null, status).await;
    }

    /// Begins an upload with the operation `begin`, sends `file`, and returns the ID of the upload.
    async fn upload(&self, begin: &str, file: &[u8]) -> String {
        let begun = self.ok(begin).await;
        let id = begun["id"].as_str().expect("an ID");
        self.send(&format!("uploadChunk {id}/1"), file, 409).await;
        self.send(&format!("uploadChunk {id}/0"), file, 200).await;
        id.to_owned()
    }
}

async fn restore_and_merge(admin: &Client<'_>) {
    let file = admin.send("saveSnapshot", b"", 200).await.body;
    admin.ok("saveSnapshotAlone").await;
    admin.send("inspectSnapshot", &file, 200).await;
    admin.send("inspectSnapshot", b"no snapshot", 400).await;
    for (begin, commit) in [
        ("beginRestore", "commitRestore"),
        ("beginMerge", "compareMerge"),
        ("beginMerge", "commitMerge"),
    ] {
        admin.fails(&format!("{commit} unknown"), 404).await;
        let id = admin.upload(begin, &file).await;
        admin.ok(&format!("{commit} {id}")).await;
    }
}

async fn back_up(admin: &Client<'_>) {
    let wait = Wait::up_to(WAIT_TIMEOUT);
    let name = loop {
        let listing = admin.ok("listBackup ?newer_than=0").await;
        // The node doesn't remove its regular file, which is the oldest one.
        let member = &listing["members"][0];
        match member["files"].as_array().and_then(|files| files.last()) {
            Some(file) => break file["name"].as_str().expect("a name").to_owned(),
            None => wait.retry("no snapshot is listed").await,
        }
    };

    admin
        .send(&format!("fetchBackup ?member=node1&name={name}"), b"", 200)
        .await;
    admin
        .fails("fetchBackup ?member=node1&name=other", 404)
        .await;
}

async fn use_keys(admin: &Client<'_>) {
    admin.ok("createKey key").await;
    admin.fails("createKey key", 400).await;
    admin.fails("beginRestore", 409).await;

    for (bytes, status) in [(31, 406), (32, 200)] {
        let import = json!({"key": encode_base64(&vec![1; bytes]), "cipher": "ChaCha20"});
        admin.expect("importKey imported", import, status).await;
    }

    admin.ok("generateDataKey key").await;
    admin
        .expect("hmac key", json!({"message": "aGk="}), 200)
        .await;

    let schemas = &admin.0.description["components"]["schemas"];
    let example = |name: &str| schemas[name]["examples"][0].clone();
    admin
        .expect("generateDataKey key", example("GenerateRequest"), 200)
        .await;
    let mut encrypted = admin
        .expect("encrypt key", example("EncryptRequest"), 200)
        .await;
    admin.expect("decrypt key", encrypted.clone(), 400).await;
    encrypted["context"] = example("DecryptRequest")["context"].clone();
    let decrypted = admin.expect("decrypt key", encrypted.clone(), 200).await;
    assert_eq!(decrypted, example("Plaintext"));
    admin.expect("rewrap key", encrypted.clone(), 200).await;

    for (call, status) in [
        ("disableKey", 200),
        ("generateDataKey", 403),
        ("enableKey", 200),
    ] {
        admin
            .expect(&format!("{call} key"), Value::Null, status)
            .await;
    }

    for id in [
        "generateDataKey",
        "encrypt",
        "decrypt",
        "rewrap",
        "hmac",
        "describeKey",
        "deleteKey",
        "rotateKey",
        "disableKey",
    ] {
        admin
            .expect(&format!("{id} missing"), encrypted.clone(), 404)
            .await;
    }
    admin.ok("listKeys *").await;
}

async fn sign(admin: &Client<'_>) {
    for status in [200, 400] {
        admin
            .expect(
                "createSigningKey signer",
                json!({"type": "ed25519"}),
                status,
            )
            .await;
    }
    let mut signed = admin
        .expect("sign signer", json!({"message": "aGk="}), 200)
        .await;
    signed["message"] = "aGk=".into();
    assert_eq!(
        admin.expect("verify signer", signed.clone(), 200).await["valid"],
        true
    );
    for call in ["sign missing", "verify missing"] {
        admin.expect(call, signed.clone(), 404).await;
    }
    admin.ok("deleteKey signer").await;
}

async fn change_keys(admin: &Client<'_>) {
    admin.ok("rotateKey key").await;
    admin
        .expect("scheduleRotation key", json!({"every_hours": 720}), 200)
        .await;

    let edit = json!({"description": "text", "tags": {"team": "a"}, "deletion_allowed": false});
    admin.expect("editKey key", edit, 200).await;
    admin.fails("deleteKey key", 409).await;

    let allow = json!({"deletion_allowed": true});
    admin.expect("editKey key", allow, 200).await;
    let first = || json!({"version": 1});
    admin.expect("removeKeyVersion key", first(), 409).await;
    for id in [
        "disableKey",
        "removeKeyVersion",
        "restoreKey",
        "removeKeyVersion",
    ] {
        admin.expect(&format!("{id} key"), first(), 200).await;
    }

    // Generated clients give a flag a value.
    for (query, is_set) in [
        ("", false),
        ("?versions", true),
        ("?versions=true", true),
        ("?versions=false", false),
    ] {
        let key = admin.ok(&format!("describeKey key{query}")).await;
        assert_eq!(key["versions"].is_array(), is_set, "{query}");
    }

    admin.ok("deleteKey imported").await;
    let removed = admin.ok("listRemovedKeys *").await;
    admin
        .expect(
            "purgeKey imported",
            json!({"id": removed["keys"][0]["id"]}),
            200,
        )
        .await;
}

async fn change_policies(admin: &Client<'_>, client: &Client<'_>) {
    let assignee = identity("unknown");
    let rules = json!({"allow": ["/v1/key/list/*"], "deny": ["/v1/key/list/a*"]});
    admin.expect("writePolicy policy", rules, 200).await;
    admin
        .expect("assignPolicy missing", json!({"identity": assignee}), 404)
        .await;
    admin
        .expect("assignPolicy policy", json!({"identity": assignee}), 200)
        .await;

    client.ok("describeSelf").await;
    admin.fails("deletePolicy policy?unused=true", 409).await;
    admin.ok("listPolicies *").await;
    admin.ok("listIdentities *").await;

    for (name, ids) in [
        (&*assignee, &["describeIdentity", "deleteIdentity"][..]),
        ("policy", &["readPolicy", "describePolicy", "deletePolicy"]),
    ] {
        for id in ids {
            admin.fails(&format!("{id} missing"), 404).await;
            admin.ok(&format!("{id} {name}")).await;
        }
    }
    client.fails("describeSelf", 404).await;

    admin.ok("createKey aws-kms-clients").await;
    let replace = json!({"replace": true, "keep_old_seconds": 60});
    admin.expect("changeAwsSecrets", replace, 200).await;
}

/// Calls every protected route twice: without a certificate, and as `stranger`, which has no policy.
async fn reject_strangers(stranger: &Client<'_>) {
    let anonymous = Client(stranger.0, ClientSettings::anonymous(stranger.1.port));
    for (path, _, operation) in operations(&stranger.0.description) {
        if operation["x-access"] != "any" {
            let id = operation["operationId"].as_str().expect("an ID");
            let call = format!("{id} {}", if path.contains('{') { "name" } else { "" });
            anonymous.fails(&call, 400).await;
            stranger.fails(&call, 403).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn real_responses_fit_the_description() {
    let checker = Checker::new();
    let mut cluster = Cluster::prepare(1);
    for name in ["node2", "node3"] {
        cluster.add(name, free_port(), "");
    }

    cluster.remove_predefined_keys();
    cluster.append_config_section("api:\n  /v1/live:\n    skip_auth: true\n");
    cluster.append_config_section(KV_API);
    let writer = &mut cluster.nodes[0];
    writer.run.set_variable("KES_TEST_EARLY_PAUSE_SECONDS", "1");
    let schedule = format!(
        "\ncluster:\n  snapshots: {{ directory: '{}' }}\n",
        writer.run.dir().display()
    );
    writer.replace_in_config("\ncluster:\n", &schedule);
    cluster.start_all();

    let [first, second, third] = &cluster.nodes[..] else {
        panic!("three nodes")
    };
    first.until_ready().await;
    let admin = Client(&checker, first.dial());
    let stranger = Client(&checker, ClientSettings::named(first.port, "unknown"));

    admin.ok("raiseFeatureLevel").await;
    restore_and_merge(&admin).await;
    use_keys(&admin).await;
    back_up(&admin).await;
    change_keys(&admin).await;
    sign(&admin).await;
    change_policies(&admin, &stranger).await;
    reject_strangers(&stranger).await;

    let waiting = Client(&checker, second.dial());
    waiting.fails("ready", 503).await;
    for node in [second, third] {
        let join = json!({"name": node.name, "address": node.cluster_address(), "learner": true});
        admin.expect("joinCluster", join, 200).await;
        node.until_ready().await;
    }
    admin
        .expect("promoteMember node2", json!({"force": true}), 200)
        .await;

    for id in [
        "version",
        "live",
        "ready",
        "status",
        "metrics",
        "listRoutes",
        "diagnose",
        "supportBundle",
        "followErrorLog",
        "followAuditLog",
        "clusterStatus",
        "describeSelf",
    ] {
        admin.ok(id).await;
    }
    let level = json!({"module": "raft", "level": "warn", "seconds": 60});
    admin.expect("changeLogLevel", level, 200).await;
    admin
        .expect("searchAuditLog", json!({"key": "my-key"}), 200)
        .await;

    for call in ["bootstrapCluster", "rotateRootKey", "migrateKeys cut-over"] {
        admin.fails(call, 409).await;
    }
    admin.send("unseal", b"no share", 400).await;

    for call in [
        "transferLeadership node1",
        "demoteMember node3",
        "endTakeover",
        "createKey essential",
    ] {
        admin.ok(call).await;
    }
    for id in ["addEssentialKey", "removeEssentialKey"] {
        admin.ok(&format!("{id} essential")).await;
        admin.ok("clusterStatus").await;
        admin.fails(&format!("{id} missing"), 404).await;
    }

    admin.ok("replaceMember node3").await;
    admin.fails("replaceMember missing", 404).await;

    for (identity, status) in [("a", 200), ("b", 409)] {
        let body = json!({"identity": identity.repeat(64)});
        admin.expect("addAdmin alice", body, status).await;
    }
    admin.ok("listPolicies *").await;

    admin.fails("removeMember missing", 404).await;
    admin.ok("removeMember node3").await;
    waiting.ok("leaveCluster").await;

    let secret = json!({"versions": [{"created_at": "2027-01-01T00:00:00Z", "data": {"v": 1}}]});
    admin.expect("importSecret secret/a", secret, 200).await;
    admin.ok("listSecrets").await;
    for id in ["restoreSecret secret/a", "purgeSecret secret/a"] {
        admin.expect(id, json!({"version": 1}), 409).await;
        admin.expect(id, json!({"id": "1"}), 404).await;
        KvClient::admin(first).change("destroy", "a", &[1]).await;
        admin.expect(id, json!({"version": 1}), 200).await;
    }

    admin.ok("eraseDeletedKeys").await;
    admin.ok("reload").await;
    first.run.write("server.yml", "{");
    admin.fails("reload", 409).await;

    let untested = checker.untested.into_inner().expect("the IDs");
    let only_errors = ONLY_ERRORS.iter().map(|(id, _)| *id).collect::<Vec<_>>();
    assert_eq!(untested.into_iter().collect::<Vec<_>>(), only_errors);
}

#[test]
fn a_response_that_differs_is_noticed() {
    let checker = Checker::new();
    let hmac = &checker.description["paths"]["/v1/key/hmac/{key}"]["put"];
    for (status, body, fits) in [
        (200, json!({"hmac": "aGk="}), true),
        (200, json!({}), false),
        (200, json!({"hmac": 1}), false),
        (200, json!({"hmac": "aGk=", "more": 1}), false),
        (404, json!({"message": "text"}), true),
        (418, json!({"message": "text"}), false),
    ] {
        let response = Response {
            status,
            headers: vec![("content-type".to_owned(), "application/json".to_owned())],
            body: body.to_string().into(),
        };
        assert_eq!(
            checker.check(hmac, &response).is_ok(),
            fits,
            "{status} {body}"
        );
    }
}
