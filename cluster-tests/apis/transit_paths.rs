//! Tests that a path of the Vault API means the same as in OpenBao, however a client spells it.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use keswick_test_services::bao::Bao;
use serde_json::{Value, json};

use crate::harness::clients::certs::{api_key, identity};
use crate::harness::clients::requests::send_ok;
use crate::harness::clients::transit::Client;
use crate::harness::cluster::Cluster;
use crate::harness::http::ClientSettings;
use crate::harness::random::rng::Rng;
use crate::harness::random::seed::fault_seed;

const MOUNTS: &str =
    "transit:\n  enabled: true\n  mount: [transit-prod, teams/transit]\n  kv_mount: [team/kv]\n";

/// Requests in which `NAME` stands for a key or a secret.
const REQUESTS: [(&str, &str); 8] = [
    ("PUT", "transit-prod/encrypt/NAME"),
    ("PUT", "teams/transit/encrypt/NAME"),
    ("PUT", "teams/transit/datakey/wrapped/NAME"),
    ("PUT", "transit-prod/hmac/NAME/sha2-256"),
    ("GET", "teams/transit/keys/NAME"),
    ("GET", "team/kv/data/a+b/NAME"),
    ("GET", "team/kv/metadata/a+b/NAME"),
    ("GET", "sys/internal/ui/mounts/team/kv/a+b/NAME"),
];

const ALLOWED: &str = "open-key";
const DENIED: &str = "closed-key";

const SPELLINGS: usize = 2000;

fn body(method: &str) -> Value {
    match method {
        "PUT" => json!({"plaintext": "aGk=", "input": "aGk="}),
        _ => Value::Null,
    }
}

/// Starts a cluster with both keys and both secrets. Also returns a client whose policy has `deny` rules for [`DENIED`].
async fn start() -> (Cluster, Client) {
    let mut cluster = Cluster::prepare(1);
    cluster.append_config_section(MOUNTS);
    cluster.start_all();
    cluster.until_all_ready().await;

    let port = cluster.nodes[0].port;
    let admin = Client::admin(port);
    for name in [ALLOWED, DENIED] {
        let secret = json!({"data": {"name": name}});
        admin
            .send_ok("PUT", &format!("teams/transit/keys/{name}"), &json!({}))
            .await;
        admin
            .send_ok("PUT", &format!("team/kv/data/a+b/{name}"), &secret)
            .await;
    }

    let deny = [
        "key/encrypt",
        "key/generate",
        "key/hmac",
        "key/describe",
        "kv/read/team/kv/a+b",
    ]
    .map(|right| format!("/v1/{right}/{DENIED}"));
    let policy = json!({"allow": ["/v1/key/*", "/v1/kv/read/*"], "deny": deny});
    let dial = ClientSettings::named(port, "admin");
    send_ok(&dial, "POST", "/v1/policy/write/app", &policy).await;
    let assignment = json!({"identity": identity("unknown")});
    send_ok(&dial, "POST", "/v1/policy/assign/app", &assignment).await;

    let token = api_key("unknown");
    (cluster, Client { token, ..admin })
}

/// Returns `path` with random escapes. Some spellings also get further segments, or escapes of escapes.
fn spell(path: &str, rng: &mut Rng) -> String {
    let mut segments = path.split('/').collect::<Vec<_>>();
    if rng.chance(40) {
        let detour = *rng.pick(&["", ".", "x/..", "open-key/..", ".."]);
        segments.insert(rng.below(segments.len()), detour);
    }

    let mut spelled = String::new();
    let percent = *rng.pick(&[0, 5, 30, 100]);
    for byte in segments.join("/").bytes() {
        match rng.below(100) {
            _ if !rng.chance(percent) => write!(spelled, "{}", char::from(byte)),
            0 => write!(spelled, "%25{byte:02X}"),
            1..50 => write!(spelled, "%{byte:02x}"),
            _ => write!(spelled, "%{byte:02X}"),
        }
        .expect("text");
    }
    spelled
}

/// Sends a request, and follows a redirect as the clients of Vault do. Returns the status and the data.
async fn follow(client: &Client, method: &str, path: &str) -> (u16, Value) {
    let mut response = client.send(method, path, &body(method)).await;
    if let Some(location) = response.header("location").map(str::to_owned) {
        assert_eq!(response.status, 307, "{path}");
        let path = location.strip_prefix("/v1/").expect("a path of the API");
        response = client.send(method, path, &body(method)).await;
    }
    (response.status, response.json()["data"].take())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_spelling_gets_past_a_deny_rule() {
    let (_cluster, client) = start().await;
    let rng = &mut Rng::new(fault_seed());

    let mut statuses = BTreeMap::<_, usize>::new();
    for _ in 0..SPELLINGS {
        // The last request describes only the mount, which no rule denies.
        let (method, path) = rng.pick(&REQUESTS[..REQUESTS.len() - 1]);
        let path = spell(&path.replace("NAME", DENIED), rng);
        let (status, _) = follow(&client, method, &path).await;
        assert!(matches!(status, 400 | 403 | 404), "{path}: {status}");
        *statuses.entry(status).or_default() += 1;
    }

    println!("statuses: {statuses:?}");
    assert!(statuses[&403] > SPELLINGS / 2, "{statuses:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_path_does_not_lead_to_another_api() {
    let (_cluster, mut client) = start().await;
    client.dial = ClientSettings::named(client.dial.port, "admin");
    for path in [
        "transit-prod/../key/describe/open-key",
        "transit%2Dprod/../status",
        "transit-prod/%2e%2e/key/describe/open-key",
        "team/kv/data/..%2F..%2F..%2Fstatus",
        "other/../key/describe/open-key",
        "sys/../../version",
        "auth/../..",
    ] {
        let response = client.send("GET", path, &Value::Null).await;
        assert_eq!(response.status, 400, "{path}");
        assert!(response.json()["errors"].is_array(), "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn each_spelling_has_the_same_meaning_as_in_openbao() {
    let (cluster, client) = start().await;
    let bao = Bao::start(&cluster.nodes[0].run);
    bao.mount("team/kv", "2");
    for mount in ["transit-prod", "teams/transit"] {
        bao.put(&format!("sys/mounts/{mount}"), &json!({"type": "transit"}));
        bao.put(&format!("{mount}/keys/{ALLOWED}"), &json!({}));
    }
    let secret = json!({"data": {"name": ALLOWED}});
    bao.put(&format!("team/kv/data/a+b/{ALLOWED}"), &secret);

    let rng = &mut Rng::new(fault_seed());
    let mut counts = BTreeMap::<_, usize>::new();
    for _ in 0..SPELLINGS {
        let (method, path) = rng.pick(&REQUESTS);
        let path = spell(&path.replace("NAME", ALLOWED), rng);
        let ours = client.send(method, &path, &body(method)).await;
        let (status, text) = bao
            .try_root_request(method, &path, &body(method))
            .expect("a response");
        *counts.entry((status, ours.status)).or_default() += 1;

        let has_empty_segment = path.to_lowercase().replace("%2f", "/").contains("//");
        match status {
            // Some of OpenBao's handlers drop an empty segment that the decoding reveals. Here, a handler never sees
            // another path than the policies.
            200 if has_empty_segment && ours.status == 400 => {}
            200 => {
                assert_eq!(ours.status, 200, "{path}: {}", ours.text());
                let theirs: Value = serde_json::from_str(&text).expect("JSON");
                for field in ["/data/name", "/data/data", "/data/path"] {
                    assert_eq!(ours.json().pointer(field), theirs.pointer(field), "{path}");
                }
            }
            // OpenBao also redirects to paths outside of its API.
            307 if ours.status == 400 => assert!(path.starts_with("../"), "{path}"),
            307 => assert_eq!(ours.status, 307, "{path}"),
            // The error statuses differ, because a 404 would make a KV client replace its key.
            _ => assert!(
                matches!(ours.status, 400 | 404),
                "{path}: {status}, {}",
                ours.status
            ),
        }
    }

    println!("statuses of OpenBao and Keswick: {counts:?}");
    assert!(
        counts[&(200, 200)] > SPELLINGS / 3 && counts[&(307, 307)] > 0,
        "{counts:?}"
    );
}
