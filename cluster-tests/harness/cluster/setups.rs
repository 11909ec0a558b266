//! Clusters with a special configuration or state.

use crate::harness::cluster::root_keys::rotate_single_node_root_key;
use crate::harness::cluster::{Cluster, Node};
use crate::harness::server::api_settings::{OTHER_APIS, TRANSIT_API};
use crate::harness::server::free_port;

pub(crate) const DECRYPT_WITHOUT_QUORUM: &str = "without_quorum: decrypt";

/// Starts a cluster of one node that serves all APIs.
pub(crate) async fn cluster_with_all_apis() -> Cluster {
    let mut cluster = Cluster::prepare(1);
    cluster.append_config_section(OTHER_APIS);
    cluster.start_all();
    cluster.until_founded().await;

    for name in ["predefined-key", "aws-kms-clients"] {
        cluster.nodes[0].until_key_exists(name).await;
    }

    cluster
}

/// Starts a cluster of one node with the transit API and without keys.
pub(crate) async fn cluster_with_transit() -> Cluster {
    let mut cluster = Cluster::prepare(1);
    cluster.remove_predefined_keys();
    cluster.append_config_section(TRANSIT_API);
    cluster.start_all();
    cluster.until_founded().await;
    cluster
}

/// Returns a two-node cluster whose second node is sealed: it lacks the current root key. `prepare` can modify that
/// node before it starts.
pub(crate) async fn cluster_with_sealed_member(prepare: impl FnOnce(&mut Node)) -> Cluster {
    let mut cluster = Cluster::start(1).await;
    rotate_single_node_root_key(&mut cluster.nodes[0]);

    let cluster_port = free_port();
    cluster.add("late", cluster_port, "");
    prepare(&mut cluster.nodes[1]);
    cluster.nodes[1].start();

    let address = format!("127.0.0.1:{cluster_port}");
    let join = ["cluster", "join", "-k", "--learner", "late", &address];
    let joined = cluster.nodes[0].kes(&join);
    assert!(joined.status.success(), "{joined:?}");
    cluster
}

/// Gives the only node of `cluster` the site `east`, and adds `learners` nodes of the site `west`.
pub(crate) async fn add_second_site(cluster: &mut Cluster, learners: usize, setting: &str) {
    let first = &mut cluster.nodes[0];
    let status = first.status().await.expect("a status");
    let id = format!("id: \"{}\"", status["cluster_id"].as_str().expect("an ID"));

    first.stop();
    first.replace_in_config(
        "\ncluster:\n",
        &format!("\ncluster:\n  {id}\n  site: east\n"),
    );
    first.start();
    first.until_ready().await;

    for _ in 0..learners {
        cluster
            .add_learner(&format!("{id}\n  site: west\n  {setting}"))
            .await;
    }
}

/// Replaces the cluster of `node` with a new one.
pub(crate) async fn found_again(node: &mut Node) {
    node.kill();
    std::fs::remove_dir_all(node.run.path("data")).expect("removed");

    node.start();
    node.until_ready().await;
}

/// Starts a single node, and restores the policies `app`, `old-wide` and `old-mixed` from a snapshot file. Release 0.6.0
/// has written them, so their KV rules are inactive.
pub(crate) async fn start_with_inactive_kv_rules(node: &mut Node) {
    let root_key = include_str!("../../data/inactive-kv-rules/root.key");
    node.run.write("root.key", root_key);
    let snapshot = include_bytes!("../../data/inactive-kv-rules/snapshot");
    node.run.write("old.snapshot", snapshot);

    node.start();
    node.until_ready().await;
    node.kes_ok("cluster snapshot restore old.snapshot");
}
