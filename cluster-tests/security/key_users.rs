//! Compares `kes access ls --key` and `--kv` with real requests, for random policies.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::harness::clients::certs::{api_key, identity};
use crate::harness::clients::requests::{post, send, send_ok};
use crate::harness::clients::{aws::AwsClient, kv::KvClient};
use crate::harness::cluster::setups::start_with_inactive_kv_rules;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::http::ClientSettings;
use crate::harness::random::rng::Rng;
use crate::harness::random::seed::fault_seed;
use crate::harness::server::api_settings::{AWS_KMS_API, KV_API};

/// Number of policies that are written before level 6, and also of those that are written after it.
const POLICIES: usize = 12;

/// The test identity that gets each policy in turn.
const CLIENT: &str = "unknown";

const CLIENTS_KEY: &str = "aws-kms-clients";
const KEYS: [&str; 4] = ["a", "ab", "b", CLIENTS_KEY];
const SECRETS: [&str; 3] = ["a", "a/b", "b"];

/// The key of the alias `alias/ba`. Other patterns match it than the name of the alias.
const KEY_OF_ALIAS: &str = "ab";

/// The operations that an alias can name, in the AWS KMS API and in the output.
const ALIAS_OPERATIONS: [(&str, &str); 3] = [
    ("DescribeKey", "describe"),
    ("Encrypt", "encrypt"),
    ("GenerateDataKey", "generate"),
];

/// The operations that the output shows, by the name of the policy.
type Shown = BTreeMap<String, BTreeSet<String>>;

/// Returns the method and the path of each route that names one key, according to the server.
async fn key_routes(node: &Node) -> Vec<(String, String)> {
    let routes = send_ok(&node.dial(), "GET", "/v1/api", &Value::Null).await;
    let text = |value: &Value| value.as_str().expect("a text").to_owned();
    routes
        .as_array()
        .expect("routes")
        .iter()
        .map(|route| (text(&route["method"]), text(&route["path"])))
        .filter(|(_, path)| path.starts_with("/v1/key/"))
        .filter(|(_, path)| !["list", "deleted"].contains(&operation_of(path)))
        .collect()
}

/// Returns the operation that allows `route`. A variant such as `create-signing` has none of its own.
fn operation_of(route: &str) -> &str {
    let name = route.rsplit('/').nth(1).expect("an operation");
    name.split_once('-')
        .map_or(name, |(operation, _)| operation)
}

/// Returns a path of a real request, or a pattern for some start of it.
fn random_rule(rng: &mut Rng, routes: &[(String, String)]) -> String {
    let (route, name) = if rng.chance(60) {
        let common = ["describe", "encrypt", "generate"].map(|name| format!("/v1/key/{name}/"));
        let route = if rng.chance(50) {
            rng.pick(&common)
        } else {
            &rng.pick(routes).1
        };
        (route.clone(), (*rng.pick(&KEYS)).to_owned())
    } else {
        let right = rng.pick(&["read", "list", "write", "delete"]);
        (
            format!("/v1/kv/{right}/"),
            format!("secret/{}", rng.pick(&SECRETS)),
        )
    };

    let path = [&*route, &*name].concat();
    match rng.below(5) {
        0 => path,
        1 => format!("{}*", &path[..rng.below(route.len())]),
        _ => format!("{}*", &path[..route.len() + rng.below(name.len() + 1)]),
    }
}

async fn write_random_policies(node: &Node, rng: &mut Rng) -> Vec<String> {
    let routes = key_routes(node).await;
    let names = (0..POLICIES)
        .map(|number| format!("random-{number}"))
        .collect::<Vec<_>>();
    for name in &names {
        let counts = [2 + rng.below(8), rng.below(3)];
        let [allow, deny] = counts.map(|count| {
            (0..count)
                .map(|_| random_rule(rng, &routes))
                .collect::<BTreeSet<_>>()
        });
        let rules = json!({"allow": allow, "deny": deny});
        eprintln!("{name}: {rules}");
        post(&node.dial(), &format!("/v1/policy/write/{name}"), &rules).await;
    }
    names
}

fn report(node: &Node, target: &str) -> Value {
    let report: Value =
        serde_json::from_str(&node.kes_ok(&format!("access ls --json {target}"))).expect("JSON");
    assert!(
        report["complete"] == true && report["node"] == *node.name,
        "{report}"
    );
    report
}

fn shown(node: &Node, target: &str) -> Shown {
    let report = report(node, target);
    report["users"]
        .as_array()
        .expect("users")
        .iter()
        .map(|user| {
            let name = user["name"].as_str().expect("a name").to_owned();
            (
                name,
                serde_json::from_value(user["operations"].clone()).expect("operations"),
            )
        })
        .collect()
}

/// Counts the requests that agree with the output.
#[derive(Default, Debug)]
struct Comparison {
    allowed: usize,
    denied: usize,
}

impl Comparison {
    #[track_caller]
    fn add(&mut self, shown: &Shown, user: &str, operation: &str, is_allowed: bool, request: &str) {
        let is_shown = shown
            .get(user)
            .is_some_and(|operations| operations.contains(operation));
        assert_eq!(is_shown, is_allowed, "{user}: {request}: {shown:?}");
        self.allowed += usize::from(is_allowed);
        self.denied += usize::from(!is_allowed);
    }
}

/// Gives the test identity the policy `user`, or makes it that admin.
async fn become_user(node: &Node, user: &str) {
    let client = identity(CLIENT);
    node.call("DELETE", &format!("/v1/identity/delete/{client}"))
        .await;
    if user == "(admin:alice)" {
        std::fs::create_dir_all(node.run.path("alice-access")).expect("a directory");
        node.run.write("alice-access/apikey", api_key(CLIENT));
        node.kes_ok("access grant alice --preset admin --reuse");
    } else {
        post(
            &node.dial(),
            &format!("/v1/policy/assign/{user}"),
            &json!({ "identity": client }),
        )
        .await;
    }
}

async fn compare_alias(node: &Node, shown: &Shown, user: &str, comparison: &mut Comparison) {
    let client = AwsClient::named(node.port, CLIENT).await;
    let body = json!({"KeyId": "alias/ba", "Plaintext": "AA==", "KeySpec": "AES_256"});
    for (name, operation) in ALIAS_OPERATIONS {
        let response = client.send(node.port, name, &body).await;
        comparison.add(
            shown,
            user,
            operation,
            response.status == 200,
            &response.text(),
        );
    }
}

async fn compare_secret(
    node: &Node,
    shown: &Shown,
    user: &str,
    secret: &str,
    comparison: &mut Comparison,
) {
    let client = KvClient::with_token(node, &api_key(CLIENT));
    let folder = secret.rsplit_once('/').map_or("", |(folder, _)| folder);
    for (operation, line) in [
        ("read", format!("GET data/{secret}")),
        ("list", format!("LIST metadata/{folder}")),
        ("write", format!("POST data/{secret}")),
        ("delete", format!("DELETE data/{secret}")),
    ] {
        comparison.add(
            shown,
            user,
            operation,
            client.status(&line).await != 403,
            &line,
        );
    }
}

async fn compare_key(
    node: &Node,
    shown: &Shown,
    user: &str,
    key: &str,
    comparison: &mut Comparison,
) {
    let client = ClientSettings::named(node.port, CLIENT);
    for (method, route) in key_routes(node).await {
        let path = [&*route, key].concat();
        let body = if method == "GET" || method == "DELETE" {
            Value::Null
        } else {
            json!({})
        };
        let response = send(&client, &method, &path, &body).await;

        let is_allowed = !response.text().contains("not authorized");
        let request = format!("{path}: {}", response.text());
        comparison.add(shown, user, operation_of(&route), is_allowed, &request);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_users_of_a_key_or_secret_are_those_whose_requests_are_allowed() {
    let mut rng = Rng::new(fault_seed());
    let mut cluster = Cluster::prepare(1);
    cluster.remove_predefined_keys();
    let node = &mut cluster.nodes[0];
    start_with_inactive_kv_rules(node).await;
    node.stop();
    cluster.append_config_section(&[AWS_KMS_API, KV_API].concat());
    let node = &mut cluster.nodes[0];
    node.start();
    node.until_key_exists(CLIENTS_KEY).await;
    let mut users = write_random_policies(node, &mut rng).await;
    users.extend(["app", "old-wide", "old-mixed"].map(str::to_owned));
    users.push("(admin:alice)".to_owned());

    node.kes_ok("key create a ab b");
    let admin = AwsClient::named(node.port, "admin").await;
    let alias = json!({"AliasName": "alias/ba", "TargetKeyId": KEY_OF_ALIAS});
    assert_eq!(
        admin.send(node.port, "CreateAlias", &alias).await.status,
        200
    );

    become_user(node, "(admin:alice)").await;
    let of_alias = shown(node, "--key alias/ba");
    let of_keys = KEYS.map(|key| shown(node, &format!("--key {key}")));
    let of_secrets = SECRETS.map(|secret| shown(node, &format!("--kv secret/{secret}")));

    let notes = report(node, "--kv secret/data/a")["notes"].to_string();
    assert!(notes.contains("leave out 'data/'"), "{notes}");

    let [mut aliases, mut secrets, mut keys] = [(); 3].map(|()| Comparison::default());
    for user in &users {
        become_user(node, user).await;
        compare_alias(node, &of_alias, user, &mut aliases).await;
        for (secret, shown) in SECRETS.iter().zip(&of_secrets) {
            compare_secret(node, shown, user, secret, &mut secrets).await;
        }
    }

    // These requests come last, because they disable and remove the keys.
    for user in &users {
        become_user(node, user).await;
        for (key, shown) in KEYS.iter().zip(&of_keys) {
            compare_key(node, shown, user, key, &mut keys).await;
        }
    }

    println!("aliases: {aliases:?}, secrets: {secrets:?}, keys: {keys:?}");
    assert!(
        [aliases, secrets, keys]
            .iter()
            .all(|counts| counts.allowed > 0 && counts.denied > 0)
    );
}
