//! Makes changes through all APIs during pauses and partitions, and compares what the responses and the audit logs say
//! with the final state.

use std::time::Duration;

use serde_json::json;
use tokio::task::JoinHandle;

use crate::harness::clients::aws::AwsClient;
use crate::harness::clients::certs::api_key;
use crate::harness::clients::requests::request_with_retries;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::http::{ClientSettings, Request, Response};
use crate::harness::inspection::audit_log::{AUDIT, requests};
use crate::harness::machine::proxy::{LinkMode, Network};
use crate::harness::random::rng::Rng;
use crate::harness::random::seed::fault_seed;
use crate::harness::server::api_settings::{AWS_KMS_API, KV_API};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, pace, wait_for};

/// Number of rounds after which the test fails if it still lacks an interesting case.
const ROUNDS_MAX: usize = 25;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Fault {
    PausedFollowers,
    PausedLeader,
    /// The leader's entries arrive, but not the acknowledgments.
    DeafLeader,
    /// Like `DeafLeader`, but the followers can't elect another leader either.
    MuteFollowers,
    IsolatedLeader,
    /// No node reaches another.
    Partition,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Kind {
    CreateKey,
    DeleteKey,
    RotateKey,
    WritePolicy,
    CreateTransitKey,
    WriteSecret,
    CreateAlias,
}

const KINDS: [Kind; 7] = [
    Kind::CreateKey,
    Kind::DeleteKey,
    Kind::RotateKey,
    Kind::WritePolicy,
    Kind::CreateTransitKey,
    Kind::WriteSecret,
    Kind::CreateAlias,
];

/// One change, for one node. No other change has its name.
#[derive(Debug)]
struct Change {
    kind: Kind,
    name: String,
    /// The ID of its trace, which identifies its audit record.
    trace: String,
    node: usize,
}

impl Change {
    fn needs_key(&self) -> bool {
        matches!(
            self.kind,
            Kind::DeleteKey | Kind::RotateKey | Kind::CreateAlias
        )
    }

    fn request(&self, aws: &AwsClient) -> Request {
        let request =
            |method, route: &str| Request::new(method, &format!("/v1/{route}/{}", self.name));
        let with_token = |request: Request| request.header("X-Vault-Token", &api_key("admin"));

        match self.kind {
            Kind::CreateKey => request("POST", "key/create"),
            Kind::DeleteKey => request("DELETE", "key/delete"),
            Kind::RotateKey => request("POST", "key/rotate"),
            Kind::WritePolicy => {
                request("POST", "policy/write").body(r#"{"allow": ["/v1/status"]}"#)
            }
            Kind::CreateTransitKey => with_token(request("POST", "transit/keys")).body("{}"),
            Kind::WriteSecret => with_token(request("POST", "secret/data")).body(r#"{"data": {}}"#),
            Kind::CreateAlias => {
                let alias = format!("alias/for-{}", self.name);
                aws.request(
                    "CreateAlias",
                    &json!({"AliasName": alias, "TargetKeyId": self.name}),
                )
            }
        }
    }

    /// Returns whether the state of the cluster has this change.
    async fn has_effect(&self, node: &Node, aws: &AwsClient) -> bool {
        let get = |route: &str| Request::new("GET", &format!("/v1/{route}/{}", self.name));
        let request = match self.kind {
            Kind::WritePolicy => get("policy/describe"),
            Kind::WriteSecret => get("secret/metadata").header("X-Vault-Token", &api_key("admin")),
            Kind::CreateAlias => aws.request("ListAliases", &json!({"KeyId": self.name})),
            Kind::RotateKey => get("transit/keys").header("X-Vault-Token", &api_key("admin")),
            _ => get("key/describe"),
        };

        let (status, body, _) = request_with_retries(&node.dial(), &request).await;
        assert!([200, 404].contains(&status), "{self:?}: {status} {body}");
        match self.kind {
            Kind::DeleteKey => status == 404,
            Kind::RotateKey => body["data"]["latest_version"] == 2,
            Kind::CreateAlias => body
                .to_string()
                .contains(&format!("alias/for-{}", self.name)),
            _ => status == 200,
        }
    }
}

/// A change, and its response if the connection has lasted.
type Attempt = (Change, Option<Response>);

struct Game {
    cluster: Cluster,
    network: Network,
    aws: AwsClient,
    rng: Rng,
    names: usize,
    /// Number of records that say that the result is unknown.
    unknown: usize,
    /// Number of failed changes that were made all the same.
    made_despite_failure: usize,
    /// Number of changes that were refused for lack of a leader.
    refused: usize,
}

impl Game {
    async fn start() -> Self {
        let mut rng = Rng::new(fault_seed());
        let mut cluster = Cluster::prepare(3);
        let network = cluster.route_through_proxies(&mut rng);
        cluster.append_config_section(&[AUDIT, AWS_KMS_API, KV_API].concat());
        cluster.start_all();
        cluster.until_founded().await;

        cluster.nodes[0].until_key_exists("aws-kms-clients").await;
        Self {
            aws: AwsClient::named(cluster.nodes[0].port, "admin").await,
            cluster,
            network,
            rng,
            names: 0,
            unknown: 0,
            made_despite_failure: 0,
            refused: 0,
        }
    }

    /// Returns a change of each kind for each node, and creates the keys that they need.
    async fn prepare(&mut self) -> Vec<Change> {
        let mut changes = Vec::new();
        for (node, kind) in (0..3).flat_map(|node| KINDS.map(|kind| (node, kind))) {
            self.names += 1;
            let name = format!("change-{:05}", self.names);
            let trace = format!("{:032x}", self.names);
            let change = Change {
                kind,
                name,
                trace,
                node,
            };
            if change.needs_key() {
                let create = Request::new("POST", &format!("/v1/key/create/{}", change.name));
                request_with_retries(&self.cluster.nodes[node].dial(), &create).await;
            }
            changes.push(change);
        }
        changes
    }

    /// Sends each change once, after a random time of up to `spread` milliseconds.
    fn send(&mut self, changes: Vec<Change>, spread: u64) -> Vec<(usize, JoinHandle<Attempt>)> {
        let send = |change: Change| {
            let dial = ClientSettings::named(self.cluster.nodes[change.node].port, "admin");
            let parent = format!("00-{}-0000000000000001-00", change.trace);
            let mut request = change.request(&self.aws).header("traceparent", &parent);
            request.timeout = WAIT_TIMEOUT;
            let (node, delay) = (change.node, self.rng.millis(0..spread));
            let attempt = async move {
                pace(delay).await;
                (change, dial.request(&request).await.ok())
            };
            (node, tokio::spawn(attempt))
        };
        changes.into_iter().map(send).collect()
    }

    /// Begins `fault`, and returns the nodes that it has paused.
    fn begin(&mut self, fault: Fault, leader: usize) -> Vec<usize> {
        let followers = [(leader + 1) % 3, (leader + 2) % 3];
        let mode = *self
            .rng
            .pick(&[LinkMode::Hold, LinkMode::Drop, LinkMode::Reset]);
        for follower in followers {
            match fault {
                Fault::DeafLeader => self.network.set(follower, leader, LinkMode::Hold),
                Fault::MuteFollowers => {
                    (0..3).for_each(|to| self.network.set(follower, to, LinkMode::Hold));
                }
                Fault::IsolatedLeader => self.network.set_both(follower, leader, mode),
                Fault::Partition => self.network.set_all(mode),
                Fault::PausedFollowers | Fault::PausedLeader => {}
            }
        }

        let paused = match fault {
            Fault::PausedFollowers => followers.to_vec(),
            Fault::PausedLeader => vec![leader],
            _ => Vec::new(),
        };
        for node in &paused {
            self.cluster.nodes[*node].server().pause();
        }
        paused
    }

    async fn play(&mut self, fault: Fault) {
        let changes = self.prepare().await;
        let hopeless = match fault {
            Fault::Partition => self.prepare().await,
            _ => Vec::new(),
        };
        let leader = self.cluster.leader().await;

        // Over slow links, many changes are in flight when the fault begins.
        let (mean, jitter) = (Duration::from_millis(40), Duration::from_millis(10));
        self.network.set_all(LinkMode::Delay { mean, jitter });
        let sent = self.send(changes, 300);
        pace(self.rng.millis(100..300)).await;
        let paused = self.begin(fault, leader);
        let (waiting, running): (Vec<_>, Vec<_>) = sent
            .into_iter()
            .partition(|(node, _)| paused.contains(node));
        let mut attempts = finish(running).await;

        if !hopeless.is_empty() {
            self.until_leaderless().await;
        }
        let refusals = finish(self.send(hopeless, 1)).await;
        for (change, response) in &refusals {
            let response = response.as_ref().expect("a response");
            assert!(
                response.header("kes-no-effect").is_some(),
                "{change:?}: {}",
                response.text()
            );
        }
        self.refused += refusals.len();

        self.network.set_all(LinkMode::Pass);
        self.cluster.resume_all();
        attempts.extend(refusals);
        attempts.extend(finish(waiting).await);
        self.check(fault, &attempts).await;
    }

    async fn until_leaderless(&self) {
        let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(100));
        for node in &self.cluster.nodes {
            while node.status().await.is_none_or(|status| {
                status["leader"]
                    .as_str()
                    .is_some_and(|name| !name.is_empty())
            }) {
                wait.retry(format!("{} still knows a leader", node.name))
                    .await;
            }
        }
    }

    async fn check(&mut self, fault: Fault, attempts: &[Attempt]) {
        // A new change through each node comes after all entries that the fault has delayed.
        for node in &self.cluster.nodes {
            let write = Request::new("POST", "/v1/policy/write/barrier").body("{}");
            assert_eq!(request_with_retries(&node.dial(), &write).await.0, 200);
        }

        for (change, response) in attempts {
            let node = &self.cluster.nodes[change.node];
            let has_effect = change.has_effect(node, &self.aws).await;
            // A paused node may have closed the connection before it read the request.
            let response = response.as_ref().filter(|response| response.status != 408);
            if response.is_none() && !has_effect {
                continue;
            }

            let record = wait_for(&format!("the record of {change:?}"), WAIT_TIMEOUT, || {
                requests(&node.run)
                    .into_values()
                    .flatten()
                    .find(|record| record["trace"] == change.trace)
            });
            let story = format!(
                "{fault:?}, {change:?}: {record}, {:?}",
                response.map(Response::text)
            );
            let is_unknown = record["result"] == "unknown";
            if is_unknown {
                self.unknown += 1;
                assert_eq!(record["outcome"], "failed", "{story}");
            } else {
                assert_eq!(record["outcome"] == "allowed", has_effect, "{story}");
            }

            if let Some(response) = response.filter(|response| response.status >= 300) {
                let says_unknown = response.text().contains("the result is unknown");
                let says_no_effect = response.header("kes-no-effect").is_some();
                assert!(says_unknown || !(has_effect || is_unknown), "{story}");
                assert!(
                    response.status < 500 || says_unknown != says_no_effect,
                    "{story}"
                );
                self.made_despite_failure += usize::from(has_effect);
            }
        }
    }
}

async fn finish(sent: Vec<(usize, JoinHandle<Attempt>)>) -> Vec<Attempt> {
    let mut attempts = Vec::new();
    for (_, task) in sent {
        attempts.push(task.await.expect("an attempt"));
    }
    attempts
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn the_audit_logs_agree_with_the_state_after_random_outages() {
    let mut game = Game::start().await;
    let mut faults = [
        Fault::PausedFollowers,
        Fault::PausedLeader,
        Fault::DeafLeader,
        Fault::MuteFollowers,
        Fault::IsolatedLeader,
        Fault::Partition,
    ];
    faults.sort_by_cached_key(|_| game.rng.next());

    for (round, fault) in faults.into_iter().cycle().enumerate() {
        if round >= faults.len() && game.made_despite_failure > 0 {
            break;
        }
        assert!(round < ROUNDS_MAX, "no failed change was made");
        game.play(fault).await;
    }
    println!(
        "{} changes: {} unknown, {} were made despite their failure, {} were refused without a leader",
        game.names, game.unknown, game.made_despite_failure, game.refused
    );

    let node = &game.cluster.nodes[0];
    let search = ["audit", "search", "--outcome", "unknown", "."];
    let searches = game
        .cluster
        .nodes
        .iter()
        .map(|node| node.kes(&search).stdout);
    let found = String::from_utf8_lossy(&searches.flatten().collect::<Vec<_>>()).into_owned();
    assert!(
        found.contains(" unknown ") && !found.contains(" failed "),
        "{found}"
    );
    assert!(
        node.kes(&["audit", "verify", "audit.jsonl"])
            .status
            .success()
    );
}
