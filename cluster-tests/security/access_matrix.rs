//! Calls every route of every API as clients that must not get through, and on nodes that must not decide.
//!
//! The requests are generated from the route tables, so a new route is included.

use futures_util::future::join_all;
use keswick_access::Access;
use keswick_api::{FrontEnd, ListedRoute, all_routes};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::harness::clients::aws::AwsClient;
use crate::harness::clients::certs::{api_key, encode_base64, identity};
use crate::harness::clients::requests::{post, send_ok};
use crate::harness::cluster::{Cluster, Node};
use crate::harness::http::{ClientSettings, Request, Response};
use crate::harness::server::api_settings::{AWS_KMS_API, KV_API};
use crate::harness::wait::{WAIT_TIMEOUT, Wait};

/// Test identity whose rights are stored in the cluster.
const STORED: &str = "unknown";
/// Test identity whose rights are in the configuration file.
const CONFIGURED: &str = "allowall";
/// Name of the key, policy or pattern in every request.
const NAME: &str = "predefined-key";

/// Routes that change what the cluster has to coordinate or store, or that report the absence of such things.
const NEED_QUORUM: [&str; 12] = [
    "/v1/key/create/",
    "/v1/key/import/",
    "/v1/key/delete/",
    "/v1/policy/describe/",
    "/v1/policy/read/",
    "/v1/policy/list/",
    "/v1/policy/write/",
    "/v1/policy/assign/",
    "/v1/policy/delete/",
    "/v1/identity/describe/",
    "/v1/identity/list/",
    "/v1/identity/delete/",
];

/// Returns whether `route` needs a quorum for [`NAME`], which is an existing key in an external keystore.
fn needs_quorum(route: &ListedRoute) -> bool {
    match (route.front_end, route.policy_path) {
        // The key exists already. `CreateKey` of AWS KMS chooses another name.
        (FrontEnd::Kes | FrontEnd::Transit, "/v1/key/create/" | "/v1/key/import/") => false,
        // `ScheduleKeyDeletion` is rejected, because the keystore could not restore the key.
        (FrontEnd::Aws, "/v1/key/delete/") => false,
        (_, path) => NEED_QUORUM.contains(&path) || path.starts_with("/v1/kv/"),
    }
}

/// What a response says about the client's access, in any API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verdict {
    NotIdentified,
    Denied,
    Unavailable,
    /// The handler has run, and has responded with this status.
    Handled(u16),
}

/// A test identity with its credentials for all APIs, or an anonymous client.
struct Caller(Option<(&'static str, AwsClient)>);

impl Caller {
    async fn named(node: &Node, name: &'static str) -> Self {
        Self(Some((name, AwsClient::named(node.port, name).await)))
    }

    async fn call(&self, port: u16, route: &ListedRoute) -> Verdict {
        let body = body_for(route);
        let mut dial = ClientSettings::anonymous(port);
        let mut request = Request::new(route.method, &route.target.replace("NAME", NAME));
        if !matches!(route.method, "GET" | "LIST" | "DELETE") {
            request = request.body(body.to_string());
        }
        match (route.front_end, &self.0) {
            (FrontEnd::Kes, Some((name, _))) => dial = ClientSettings::named(port, name),
            (FrontEnd::Transit, Some((name, _))) => {
                request = request.header("X-Vault-Token", &api_key(name));
            }
            (FrontEnd::Aws, Some((_, client))) => request = client.request(&route.target, &body),
            (FrontEnd::Aws, None) => {
                request = request.header("X-Amz-Target", &format!("TrentService.{}", route.target));
                "/".clone_into(&mut request.path);
            }
            (FrontEnd::Kes | FrontEnd::Transit, None) => {}
        }

        let mut connection = dial.connect().await.expect("a connection");
        connection.send(&request.encode()).await;
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let mut response = connection.read_head(deadline).await.expect("a response");
        // The body of a successful response may be an endless stream.
        if matches!(response.status, 400 | 403) {
            response = connection
                .read_body(response, false, deadline)
                .await
                .expect("a body");
        }
        verdict_of(&response)
    }

    /// Calls all `routes` at the same time, because each may wait for a quorum.
    async fn call_all(&self, port: u16, routes: &[ListedRoute]) -> Vec<Verdict> {
        join_all(routes.iter().map(|route| self.call(port, route))).await
    }

    /// Asserts the verdict on each of `routes`.
    async fn expect(
        &self,
        column: &str,
        node: &Node,
        routes: &[ListedRoute],
        is_expected: impl Fn(usize, &ListedRoute, Verdict) -> bool,
    ) {
        let verdicts = self.call_all(node.port, routes).await;
        let wrong = routes
            .iter()
            .zip(verdicts)
            .enumerate()
            .filter(|(index, (route, verdict))| !is_expected(*index, route, *verdict))
            .map(|(_, (route, verdict))| format!("{} {}: {verdict:?}", route.method, route.target))
            .collect::<Vec<_>>();
        assert_eq!(wrong, [""; 0], "{column}");
    }

    /// Waits until `node` responds to a request for a data key with `verdict`.
    async fn until(&self, node: &Node, verdict: Verdict) {
        let routes = all_routes();
        let route = routes
            .iter()
            .find(|route| route.target == "/v1/key/generate/NAME");

        let wait = Wait::up_to(WAIT_TIMEOUT);
        while self.call(node.port, route.expect("a route")).await != verdict {
            wait.retry(format!("{}: not {verdict:?}", node.name)).await;
        }
    }
}

/// Returns a body that is valid for most routes.
fn body_for(route: &ListedRoute) -> Value {
    match (route.front_end, route.policy_path) {
        (FrontEnd::Aws, _) => json!({"KeyId": NAME, "Plaintext": "aGk=", "NumberOfBytes": 32}),
        (_, "/v1/key/import/") => json!({"key": encode_base64(&[1; 32]), "cipher": "AES256"}),
        (_, "/v1/key/encrypt/") => json!({"plaintext": "aGk="}),
        (_, "/v1/key/hmac/") => json!({"message": "aGk="}),
        (_, "/v1/policy/write/") => json!({"allow": ["/v1/status"]}),
        (_, "/v1/policy/assign/") => json!({"identity": "a".repeat(64)}),
        (_, "/v1/kv/write/" | "/v1/kv/delete/") => json!({"data": {}, "versions": [1]}),
        _ => json!({}),
    }
}

fn verdict_of(response: &Response) -> Verdict {
    let has = |text| response.text().contains(text);
    match response.status {
        400 if has("certificate is required") || has("InvalidSignatureException") => {
            Verdict::NotIdentified
        }
        400 if has("AccessDeniedException") => Verdict::Denied,
        // The routes are called at the same time, and one of them disables the key.
        403 if !has("key is disabled") => Verdict::Denied,
        503 => Verdict::Unavailable,
        status => Verdict::Handled(status),
    }
}

/// Returns the rules that allow every route for the names that match `pattern`.
fn rules(pattern: &str) -> Vec<String> {
    all_routes()
        .into_iter()
        .map(|route| {
            if route.policy_path.ends_with('/') {
                format!("{}{pattern}", route.policy_path)
            } else {
                route.policy_path.to_owned()
            }
        })
        .collect()
}

async fn grant(node: &Node, rules: &[String]) {
    let admin = node.dial();
    post(&admin, "/v1/policy/write/app", &json!({ "allow": rules })).await;
    post(
        &admin,
        "/v1/policy/assign/app",
        &json!({"identity": identity(STORED)}),
    )
    .await;
}

/// Starts three nodes that serve all APIs.
async fn start(has_external_keystore: bool) -> Cluster {
    let mut cluster = Cluster::prepare(3);
    cluster.add_cluster_setting("stale_reads: 3s");
    if has_external_keystore {
        cluster.share_directory();
    }
    cluster.append_config_section(&[AWS_KMS_API, KV_API].concat());
    let allowed = rules("*")
        .iter()
        .map(|rule| format!("    - {rule}\n"))
        .collect::<String>();
    for node in &mut cluster.nodes {
        node.replace_in_config("    - /*\n", &allowed);
    }
    cluster.start_all();
    cluster.until_all_ready().await;
    cluster.nodes[0].until_key_exists("aws-kms-clients").await;
    cluster.nodes[0].until_key_exists(NAME).await;
    cluster
}

/// Returns the routes that need a right, and the others.
fn guarded_and_open_routes() -> (Vec<ListedRoute>, Vec<ListedRoute>) {
    let is_guarded = |route: &ListedRoute| {
        matches!(
            route.access,
            Access::Authorized | Access::Admin | Access::ConfiguredAdmin
        )
    };
    all_routes().into_iter().partition(is_guarded)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_route_serves_a_client_without_the_right() {
    let cluster = start(false).await;
    let (node, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    let (guarded, open) = guarded_and_open_routes();
    let (anonymous, client) = (Caller(None), Caller::named(node, STORED).await);
    let denied = |_, _: &ListedRoute, verdict| verdict == Verdict::Denied;

    let unidentified = |_, route: &ListedRoute, verdict| match route.front_end {
        // Vault has one response for both cases.
        FrontEnd::Transit => verdict == Verdict::Denied,
        FrontEnd::Kes | FrontEnd::Aws => verdict == Verdict::NotIdentified,
    };
    anonymous
        .expect("no identity", node, &guarded, unidentified)
        .await;
    client.expect("no rights", node, &guarded, denied).await;
    let only_public = |_, route: &ListedRoute, verdict| {
        (route.access == Access::Public) == matches!(verdict, Verdict::Handled(200..300))
    };
    anonymous
        .expect("no identity", node, &open, only_public)
        .await;
    client.expect("no rights", node, &open, only_public).await;

    let mut for_other_key = rules("other");
    for_other_key.retain(|rule| rule.starts_with("/v1/key/"));
    grant(node, &for_other_key).await;
    let gets_nothing = |_, route: &ListedRoute, verdict| match &*route.target {
        // Vault's listing has only the other key, which does not exist.
        "/v1/transit/keys" => verdict == Verdict::Handled(404),
        _ => verdict == Verdict::Denied,
    };
    client
        .expect("rights for another key", node, &guarded, gets_nothing)
        .await;

    // Check that the same requests get through with the right.
    grant(node, &rules("*")).await;
    client.until(other, Verdict::Handled(200)).await;
    let handled = |_, route: &ListedRoute, verdict| match route.access {
        Access::Admin | Access::ConfiguredAdmin => verdict == Verdict::Denied,
        _ => matches!(verdict, Verdict::Handled(_)),
    };
    client.expect("all rights", node, &guarded, handled).await;

    send_ok(
        &node.dial(),
        "DELETE",
        "/v1/policy/delete/app",
        &Value::Null,
    )
    .await;
    client.expect("revoked", node, &guarded, denied).await;
    client.expect("revoked", node, &open, only_public).await;
    client.until(other, Verdict::Denied).await;
    client
        .expect("revoked at another node", other, &guarded, denied)
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_route_decides_for_the_cluster_on_a_removed_node_or_without_a_quorum() {
    let mut cluster = start(true).await;
    let (mut guarded, _) = guarded_and_open_routes();
    guarded.retain(|route| route.access == Access::Authorized);

    let stored = Caller::named(&cluster.nodes[0], STORED).await;
    let configured = Caller::named(&cluster.nodes[0], CONFIGURED).await;
    grant(&cluster.nodes[0], &rules("*")).await;
    for node in &cluster.nodes {
        stored.until(node, Verdict::Handled(200)).await;
    }

    let (changes, reads): (Vec<_>, Vec<_>) = guarded.iter().cloned().partition(needs_quorum);
    let usual = configured.call_all(cluster.nodes[0].port, &reads).await;
    let unavailable = |_, _: &ListedRoute, verdict| verdict == Verdict::Unavailable;

    let removed = cluster.nodes[0].kes(&["cluster", "remove", "-k", "node3"]);
    assert!(removed.status.success(), "{removed:?}");
    stored
        .expect("removed node", &cluster.nodes[2], &guarded, unavailable)
        .await;

    cluster.nodes[1].kill();
    let node = &cluster.nodes[0];
    stored.until(node, Verdict::Unavailable).await;

    let as_usual = |index: usize, _: &ListedRoute, verdict| verdict == usual[index];
    // A client that may run a diagnosis keeps the routes that only show the node's state.
    let shows_state = [
        "/v1/ready",
        "/v1/status",
        "/v1/metrics",
        "/v1/diagnose",
        "/v1/cluster/status",
        // A backup job gets the last snapshots.
        "/v1/cluster/backup/list",
    ];
    let as_monitor = |_, route: &ListedRoute, verdict| {
        if shows_state.contains(&&*route.target) {
            verdict == Verdict::Handled(200)
        } else if route.target == "/v1/cluster/backup/fetch" {
            // The request names no file.
            verdict == Verdict::Handled(400)
        } else {
            verdict == Verdict::Unavailable
        }
    };

    tokio::join!(
        stored.expect("no quorum", node, &guarded, as_monitor),
        configured.expect("no quorum, configured rights", node, &reads, as_usual),
        configured.expect("no quorum, configured rights", node, &changes, unavailable),
    );
}
