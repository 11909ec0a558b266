//! Tests nodes whose data directory disappears while they run.

use crate::harness::cluster::Cluster;
use crate::harness::command::diagnose::until_finding;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn no_change_is_acknowledged_and_a_snapshot_saves_the_keys() {
    for count in [1, 3] {
        let mut cluster = Cluster::start(count).await;
        for node in &cluster.nodes {
            node.until_key_exists("predefined-key").await;
        }

        for node in &cluster.nodes {
            std::fs::rename(node.run.path("data"), node.run.path("deleted")).expect("moved");
            std::fs::remove_dir_all(node.run.path("deleted")).expect("removed");
        }

        let node = &mut cluster.nodes[0];
        assert_eq!(node.call("PUT", "/v1/key/create/new").await.status, 503);
        until_finding(node.server(), "data_directory_lost", "snapshot save");
        assert_eq!(
            node.call("PUT", "/v1/key/generate/predefined-key")
                .await
                .status,
            200
        );

        node.kes_ok("cluster snapshot save file");
        let shown = node.kes(&["cluster", "snapshot", "show", "--key=root.key", "file"]);
        assert!(
            String::from_utf8_lossy(&shown.stdout).contains("predefined-key"),
            "{shown:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_other_members_continue_and_the_node_resumes_when_its_directory_is_back() {
    let mut cluster = Cluster::start(3).await;
    cluster.nodes[0].until_key_exists("predefined-key").await;
    let leader = cluster.leader().await;
    let [data, moved] = ["data", "moved"].map(|name| cluster.nodes[leader].run.path(name));
    std::fs::rename(&data, &moved).expect("moved");
    cluster.nodes[leader]
        .server()
        .until_logged(&["the data directory was deleted or moved"]);
    let rotate = |node: usize| {
        let rotated = cluster.nodes[node].kes(&["key", "rotate", "predefined-key", "-k"]);
        rotated.status.success().then_some(())
    };
    wait_for("a new leader", WAIT_TIMEOUT, || rotate((leader + 1) % 3));
    std::fs::rename(&moved, &data).expect("moved back");
    wait_for("the node to resume", WAIT_TIMEOUT, || rotate(leader));
}
