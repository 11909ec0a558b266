//! Runs every kind of move against an OpenBao that other teams use too. It limits the rate of requests, and its
//! address is that of a standby that is cut off.

use std::process::Output;
use std::sync::Arc;

use keswick_test_services::bao::Bao;
use serde_json::{Value, json};

use super::openbao::{
    config, documented_block, documented_store, new_stored_key, usual_role, with_pagination_limit,
};
use crate::harness::clients::certs::api_key;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::machine::proxy::{LinkMode, Network};
use crate::harness::migration::cluster::until_step;
use crate::harness::random::rng::Rng;
use crate::harness::server::api_settings::TRANSIT_API;
use crate::harness::server::{Server, TestDirectory, output_within};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

const KEYS: [&str; 5] = ["k1", "k2", "k3", "k4", "k5"];

/// Entries of another team, next to the keys. `password` has a field with its own name, as a key has, and `rotated` has
/// lost its first version.
const FOREIGN: [&str; 4] = ["billing db", "billing-db", "password", "rotated"];

/// What each live migration must say of the entries that it leaves out.
const SKIPPED: &str = "not copied, because deleted or expired: deleted; \
                       not copied, because not written by KES: billing db, billing-db, password, rotated";

/// The servers of OpenBao.
struct SharedBao {
    active: Bao,
    _voter: Bao,
    cut_off: Bao,
    _network: Network,
    /// The section `keystore`, with the address of the standby that is cut off.
    store: String,
    /// A token for the imports.
    token: String,
}

/// Returns the policy for the keystore and the imports.
fn policy() -> String {
    let imports = r#"path "transit/*" { capabilities = ["read", "list", "update"] }
        path "secret/*" { capabilities = ["read", "list"] }"#;
    format!("{}\n{imports}", documented_block("hcl"))
}

impl SharedBao {
    /// Starts the servers. The standby is cut off before any key is written.
    fn start() -> Self {
        let run = TestDirectory::new();
        let active = Bao::start(&run);
        let voter = active.add_standby("voter");
        let mut cut_off = Bao::prepare(run, "cut-off");
        let mut network = None;
        cut_off.route_cluster_traffic(|port| {
            let network = network.insert(Network::start(&[port], &mut Rng::new(1)));
            network.port(0, 0)
        });
        let (cut_off, network) = (cut_off.join(&active), network.expect("a proxy"));
        active.wait_for_voters(3);

        active.mount("kv", "2");
        active.mount("secret", "2");
        active.put("sys/mounts/transit", &json!({"type": "transit"}));
        let role = active.app_role(&policy(), &usual_role());
        let token = active.put("auth/token/create", &json!({"policies": ["kes"]}));
        cut_off.wait_for_role(&role);

        network.set_all(LinkMode::Reset);
        Self {
            store: documented_store(&cut_off, &role),
            token: token["auth"]["client_token"]
                .as_str()
                .expect("a token")
                .to_owned(),
            active,
            _voter: voter,
            cut_off,
            _network: network,
        }
    }

    /// Writes the keys and the other team's entries, and then sets the quotas.
    fn fill(&self) {
        let put = |path: &str, fields: Value| self.active.put(path, &json!({"data": fields}));
        for name in KEYS.into_iter().chain(["deleted"]) {
            put(
                &format!("kv/data/kes/{name}"),
                json!({name: new_stored_key()}),
            );
            put(&format!("secret/data/ours/{name}"), json!({"key": name}));
            self.active.put(&format!("transit/keys/{name}"), &json!({}));
        }
        for path in [
            "kv/data/kes/deleted",
            "secret/data/ours/deleted",
            "transit/keys/deleted/soft-delete",
        ] {
            self.active.root_request("DELETE", path, &Value::Null);
        }

        self.active
            .put("kv/metadata/kes/rotated", &json!({"max_versions": 1}));
        for name in FOREIGN
            .into_iter()
            .chain(["rotated", "a/folder", "b/folder"])
        {
            put(
                &format!("kv/data/kes/{}", name.replace(' ', "%20")),
                json!({"password": "hunter2"}),
            );
        }
        put(
            "secret/data/theirs/password",
            json!({"password": "hunter2"}),
        );
        self.active.put("transit/keys/theirs", &json!({}));

        for (mount, rate) in [("kv", 20), ("secret", 5), ("transit", 5)] {
            let quota = json!({"path": format!("{mount}/"), "rate": rate});
            self.active
                .put(&format!("sys/quotas/rate-limit/{mount}"), &quota);
        }
    }

    /// Returns the values and the metadata of the other team's entries.
    fn foreign_entries(&self) -> Vec<Value> {
        let paths = FOREIGN.map(|name| format!("kv/data/kes/{}", name.replace(' ', "%20")));
        let others = ["secret/data/theirs/password", "transit/keys/theirs"];
        let read = |path| {
            wait_for("the quota", WAIT_TIMEOUT, || {
                let (status, body) = self.active.try_root_request("GET", path, &Value::Null)?;
                let mut body: Value = serde_json::from_str(&body).ok()?;
                (status == 200).then(|| body["data"].take())
            })
        };
        paths
            .iter()
            .map(String::as_str)
            .chain(others)
            .map(read)
            .collect()
    }
}

#[track_caller]
fn assert_output(output: &Output, code: i32, texts: &[&str]) {
    let printed =
        String::from_utf8_lossy(&[&*output.stdout, &*output.stderr].concat()).into_owned();
    let has_texts = texts.iter().all(|text| printed.contains(text));
    assert!(output.status.code() == Some(code) && has_texts, "{printed}");
}

#[track_caller]
fn assert_has_the_keys(run: &TestDirectory, directory: &str) {
    let mut names = std::fs::read_dir(run.path(directory))
        .expect("a directory")
        .map(|file| {
            file.expect("a file")
                .file_name()
                .into_string()
                .expect("a name")
        })
        .filter(|name| !name.starts_with('.') && name != "predefined-key")
        .collect::<Vec<_>>();
    names.sort();
    assert_eq!(names, KEYS);
}

fn directory_store(name: &str) -> String {
    format!("keystore:\n  fs:\n    path: {{RUN}}/{name}\n")
}

fn run_migrate(bao: &SharedBao, run: &TestDirectory) -> Output {
    for (file, store) in [
        ("from.yml", &bao.store),
        ("to.yml", &directory_store("copy")),
    ] {
        run.write(file, run.fill_placeholders(&config(store), 7373));
    }

    let mut command = run.command(&["migrate", "--from", "from.yml", "--to", "to.yml"]);
    output_within(&mut command, 4 * WAIT_TIMEOUT)
}

fn copy_without_a_server(bao: &SharedBao) {
    let run = TestDirectory::new();
    let output = run_migrate(bao, &run);

    assert_output(
        &output,
        3,
        &[&FOREIGN[..], &["the key 'deleted'", "left alone"]].concat(),
    );
    // The target has no entry that marks it as incomplete.
    assert_has_the_keys(&run, "copy");
}

async fn migrate_into_a_cluster(bao: &SharedBao, node: &Node) {
    node.kes_ok("cluster migrate into-cluster");
    until_step(node, "complete").await;
    node.until_printed(
        "cluster status --json",
        r#""deleted":{"count":1,"names":["deleted"]}"#,
    );

    let output = node.kes(&["cluster", "migrate", "cut-over", "-k"]);
    if String::from_utf8_lossy(&output.stderr).contains("the cut-over follows") {
        node.until_printed("cluster status --json", r#""keys_elsewhere":false"#);
    } else {
        assert_output(&output, 0, &[SKIPPED]);
    }
    assert_eq!(node.kes_ok("key ls --json").trim(), json!(KEYS).to_string());
    assert_eq!(
        bao.cut_off
            .try_root_request("GET", "kv/data/kes/k1", &Value::Null)
            .expect("a response")
            .0,
        404
    );
}

fn import(bao: &SharedBao, node: &Node) {
    node.run.set_variable("BAO_TOKEN", &bao.token);
    let run = |line: String| node.kes(&line.split(' ').collect::<Vec<_>>());
    let from = format!("-k --from {}", bao.cut_off.url());

    let keys = run(format!(
        "key import-vault {from} --make-exportable k* deleted"
    ));
    assert_output(&keys, 0, &["deleted: skipped", "5 copied"]);
    let secrets = run(format!("kv import-vault {from} --mount secret ours/"));
    assert_output(&secrets, 0, &["ours/deleted: skipped", "5 copied"]);

    let deletions = [
        (
            "PUT",
            "transit/keys/k5/config",
            json!({"deletion_allowed": true}),
        ),
        ("DELETE", "transit/keys/k5", Value::Null),
        ("DELETE", "secret/metadata/ours/k5", Value::Null),
    ];
    for (method, path, body) in deletions {
        wait_for("the quota", WAIT_TIMEOUT, || {
            (bao.active.try_root_request(method, path, &body)?.0 < 300).then_some(())
        });
    }

    let keys = run(format!("key import-vault {from} k*"));
    assert_output(
        &keys,
        0,
        &["4 already copied", "that the source lacks: k5."],
    );
    let secrets = run(format!("kv import-vault {from} --mount secret ours/"));
    assert_output(
        &secrets,
        0,
        &["4 already copied", "that the source lacks: secret/ours/k5."],
    );
}

/// Starts a server that migrates the keys from `store` to the directory `live`.
fn start_migrating_server(store: &str, run: &Arc<TestDirectory>) -> Server {
    let source = store.replace("keystore:", "from:").replace('\n', "\n  ");
    let migrating = format!("{}migrate:\n  {source}\n", config(&directory_store("live")));
    Server::with_config(run, "server.yml", &migrating)
}

fn migrate_a_single_server(bao: &SharedBao) {
    let run = TestDirectory::new();
    let target = directory_store("live");
    let server = start_migrating_server(&bao.store, &run);
    wait_for("the copy", 4 * WAIT_TIMEOUT, || {
        (server.stderr() + &server.stdout())
            .contains("all keys copied")
            .then_some(())
    });

    run.write(
        "server.yml",
        run.fill_placeholders(&config(&target), server.port),
    );
    let output = run.kes(server.port, &api_key("admin"), &["reload", "-k"]);

    assert_output(&output, 0, &[SKIPPED]);
    assert_has_the_keys(&run, "live");
}

/// Starts one node in front of `keystore`. Without a keystore, the node takes imports.
async fn start_cluster(keystore: &str) -> Cluster {
    let mut cluster = Cluster::prepare(1);
    cluster.remove_predefined_keys();
    if keystore.is_empty() {
        cluster.append_config_section(&format!("{TRANSIT_API}  kv_mount: [secret]\n"));
    } else {
        cluster.nodes[0].set_keystore(keystore, true);
    }
    cluster.start_all();
    cluster.until_all_ready().await;
    cluster
}

/// Under a limit, a filter could hide the rest of a listing. A server still reads all pages.
fn refuse_moves_with_limited_listings(bao: &SharedBao, front: &Node, importer: &Node) {
    const REFUSAL: &str = "has a pagination_limit";
    let set_policy = |policy: String| {
        bao.active
            .put("sys/policies/acl/kes", &json!({"policy": policy}))
    };
    set_policy(with_pagination_limit(&policy()));

    let run = TestDirectory::new();
    assert_output(&run_migrate(bao, &run), 1, &[REFUSAL]);
    start_migrating_server(&bao.store, &run).until_logged(&[REFUSAL]);
    // That server has also written its predefined key to the source.
    let predefined = "kv/metadata/kes/predefined-key";
    bao.active.root_request("DELETE", predefined, &Value::Null);

    assert!(
        front
            .kes_error("cluster migrate into-cluster")
            .contains(REFUSAL)
    );
    front.until_printed("key ls", "k5");

    importer.run.set_variable("BAO_TOKEN", &bao.token);
    let from = bao.cut_off.url();
    assert_output(
        &importer.kes(&["key", "import-vault", "-k", "--from", &from]),
        1,
        &[REFUSAL],
    );
    let secrets = [
        "kv",
        "import-vault",
        "-k",
        "--from",
        &from,
        "--mount",
        "secret",
    ];
    assert_output(&importer.kes(&secrets), 3, &[REFUSAL]);

    set_policy(policy());
}

/// A cluster whose keys are in a keystore imports nothing, so no key may become exportable for it.
fn refuse_an_import_in_front_of_a_keystore(bao: &SharedBao, front: &Node) {
    front.run.set_variable("BAO_TOKEN", &bao.token);
    let from = bao.cut_off.url();
    let import = [
        "key",
        "import-vault",
        "-k",
        "--from",
        &from,
        "--make-exportable",
        "theirs",
    ];

    for options in [&["--dry-run"][..], &[]] {
        let output = front.kes(&[&import[..], options].concat());
        assert_output(&output, 1, &["a cluster that stores its keys itself"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn every_move_copies_all_keys_and_leaves_other_entries_alone() {
    let bao = SharedBao::start();
    bao.fill();
    let before = bao.foreign_entries();

    let (front, importer) = (start_cluster(&bao.store).await, start_cluster("").await);
    refuse_moves_with_limited_listings(&bao, &front.nodes[0], &importer.nodes[0]);
    refuse_an_import_in_front_of_a_keystore(&bao, &front.nodes[0]);

    copy_without_a_server(&bao);
    migrate_into_a_cluster(&bao, &front.nodes[0]).await;
    import(&bao, &importer.nodes[0]);
    migrate_a_single_server(&bao);

    assert_eq!(bao.foreign_entries(), before);
}

#[test]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
fn a_small_migration_stays_below_a_quota_that_would_block_the_clients() {
    let run = TestDirectory::new();
    let bao = Bao::start(&run);
    bao.mount("kv", "2");
    let role = bao.app_role(documented_block("hcl"), &usual_role());
    for number in 0..150 {
        let name = format!("k{number}");
        bao.put(
            &format!("kv/data/kes/{name}"),
            &json!({"data": {&name: new_stored_key()}}),
        );
    }
    // After one request too many, the migration could not end during this test.
    let quota = json!({"path": "kv/", "rate": 50, "block_interval": "1h"});
    bao.put("sys/quotas/rate-limit/kv", &quota);

    let server = start_migrating_server(&documented_store(&bao, &role), &run);
    wait_for("the copy", WAIT_TIMEOUT, || {
        (server.stderr() + &server.stdout())
            .contains("all keys copied")
            .then_some(())
    });
    bao.root_request("GET", "kv/data/kes/k0", &Value::Null);
}
