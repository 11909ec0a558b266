//! Tests an edge server whose central servers fail, or belong to different clusters.

use serde_json::Value;

use crate::harness::clients::certs::{api_key, identity};
use crate::harness::clients::keys::{assert_decrypts, decrypt, encrypt};
use crate::harness::clients::requests::{send, send_ok, status_as, until_status};
use crate::harness::http::{ClientSettings, Request};
use crate::harness::server::edge::{EDGE, central, central_config, edge_config};
use crate::harness::server::reload::reload_refused;
use crate::harness::server::single_node::single_node_config;
use crate::harness::server::{Server, TestDirectory};

/// Starts a cluster of one node at which the edge server has its documented rights, except for the optional listing.
fn start_cluster() -> Server {
    start_cluster_without("/v1/key/list/*,")
}

/// Starts a cluster of one node at which the edge server has its documented rights, except for `rule`.
fn start_cluster_without(rule: &str) -> Server {
    let run = TestDirectory::new();
    let (cluster, central) = (single_node_config(&run), central_config());
    let (_, section) = cluster.split_once("\ncluster:").expect("a cluster");
    let (before, _) = central.split_once("keystore:").expect("a keystore");
    assert!(before.contains(rule), "{before}");
    let config = format!("{before}cluster:{section}").replacen(rule, "", 1);
    Server::with_config(&run, "server.yml", &config)
}

fn config_for(centrals: &[&Server]) -> String {
    let ports: Vec<u16> = centrals.iter().map(|central| central.port).collect();
    edge_config(&ports, "{RUN}/centrals.pem", &api_key(EDGE))
}

fn start_edge(centrals: &[&Server]) -> (Server, ClientSettings) {
    let run = TestDirectory::new();
    let certificates = centrals
        .iter()
        .map(|central| central.run.read("server.crt"));
    run.write("centrals.pem", certificates.collect::<String>());
    let edge = Server::with_config(&run, "edge.yml", &config_for(centrals));
    let admin = ClientSettings::named(edge.port, "admin");
    (edge, admin)
}

/// Starts an edge server that lists two clusters, and waits until it has chosen one. It uses the cluster that responds
/// first, which is moved to the start of `clusters`.
fn start_edge_of_two(clusters: &mut [Server; 2]) -> (Server, ClientSettings) {
    let (edge, admin) = start_edge(&clusters.each_ref());
    edge.until_logged(&["is not used"]);
    let is_unused = |cluster: &Server| {
        let remark = format!("127.0.0.1:{} is not used", cluster.port);
        edge.stderr().contains(&remark)
    };
    clusters.sort_by_key(is_unused);
    assert_eq!(clusters.each_ref().map(is_unused), [false, true]);
    (edge, admin)
}

fn write_config(edge: &Server, config: &str) {
    edge.run
        .write("edge.yml", edge.run.fill_placeholders(config, edge.port));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_of_another_cluster_is_not_used() {
    let mut clusters = [start_cluster(), start_cluster()];
    let (edge, admin) = start_edge_of_two(&mut clusters);
    let [mut first, other] = clusters;
    send_ok(&admin, "PUT", "/v1/key/create/k", &Value::Null).await;
    let ciphertext = encrypt(&admin, "k").await;

    write_config(&edge, &config_for(&[&other]));
    let refusal = reload_refused(&edge);
    assert!(
        refusal.contains("belongs to another cluster than the keystore in use"),
        "{refusal}"
    );
    assert_decrypts(&admin, "k", &ciphertext).await;

    first.kill();
    let created = send(&admin, "PUT", "/v1/key/create/k", &Value::Null).await;
    for response in [decrypt(&admin, "k", &ciphertext).await, created] {
        assert!(
            response.status >= 500,
            "{} {}",
            response.status,
            response.text()
        );
    }
    let at_other = ClientSettings::named(other.port, "admin");
    assert_eq!(
        send(&at_other, "GET", "/v1/key/describe/k", &Value::Null)
            .await
            .status,
        404
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reload_while_the_first_cluster_is_down_does_not_switch_to_the_other_one() {
    let mut clusters = [start_cluster_without(""), start_cluster_without("")];
    let (edge, admin) = start_edge_of_two(&mut clusters);
    let [mut first, other] = clusters;
    send_ok(&admin, "PUT", "/v1/key/create/k", &Value::Null).await;

    let at_other = ClientSettings::named(other.port, "admin");
    until_status(200, async || {
        send(
            &at_other,
            "GET",
            "/v1/key/describe/predefined-key",
            &Value::Null,
        )
        .await
    })
    .await;

    first.kill();
    let refusal = reload_refused(&edge);
    assert!(
        refusal.contains("belongs to another cluster than the keystore in use"),
        "{refusal}"
    );

    let response = send(&admin, "GET", "/v1/key/describe/k", &Value::Null).await;
    assert!(
        response.status >= 500,
        "{} {}",
        response.status,
        response.text()
    );
}

/// A snapshot is restored into a new cluster, which has another ID.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_replaces_all_central_servers_is_used() {
    let mut central = start_cluster();
    let (edge, admin) = start_edge(&[&central]);

    central.kill();
    std::fs::remove_dir_all(central.run.path("data")).expect("removed");
    let args = [
        "server",
        "--config",
        "server.yml",
        "--addr",
        &central.address().to_string(),
    ]
    .map(str::to_owned);
    let _central = Server::try_start(&central.run, central.port, &args).expect("a server");

    until_status(200, async || {
        send(
            &admin,
            "GET",
            "/v1/key/describe/predefined-key",
            &Value::Null,
        )
        .await
    })
    .await;
    edge.until_logged(&["all central servers now belong to cluster"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_right_is_withdrawn_while_the_central_server_is_down() {
    let mut central = central();
    let (edge, _) = start_edge(&[&central]);
    let config = config_for(&[&central]);
    central.kill();
    assert_eq!(status_as(&edge, "app").await, 200);
    write_config(&edge, &config.replace(&identity("app"), &"0".repeat(64)));
    let refusal = reload_refused(&edge);
    assert!(
        refusal.contains("failed to connect") && refusal.contains("all other settings are applied"),
        "{refusal}"
    );
    assert_eq!(status_as(&edge, "app").await, 403);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denials_of_the_central_server_do_not_flood_the_log() {
    let central = start_cluster();
    let (edge, admin) = start_edge(&[&central]);
    let mut connection = admin.connect().await.expect("a connection");
    let list = Request::new("GET", "/v1/key/list/*");
    for _ in 0..200 {
        assert_eq!(
            connection.exchange(&list).await.expect("a response").status,
            502
        );
    }
    edge.until_logged(&["further requests failed"]);
    let lines = edge
        .stderr()
        .matches("access denied by the central server")
        .count();
    assert!(lines < 100, "{lines}");
}
