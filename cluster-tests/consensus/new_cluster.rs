//! Tests the first moments of a cluster: the addresses that it stores, and the requests that a script sends immediately.

use crate::harness::clients::aws::AwsClient;
use crate::harness::cluster::Cluster;
use crate::harness::cluster::setups::found_again;
use crate::harness::server::api_settings::AWS_KMS_API;
use crate::harness::server::free_port;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

async fn single_node(section: &str) -> Cluster {
    let mut cluster = Cluster::prepare(1);
    cluster.remove_predefined_keys();
    cluster.append_config_section(section);
    cluster.start_all();
    cluster.until_all_ready().await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_has_all_features_at_once_even_if_it_holds_its_level() {
    let mut cluster = single_node("").await;
    cluster.add_cluster_setting("raise_level_after: never");
    let node = &mut cluster.nodes[0];
    for path in ["/v1/key/create/app", "/v1/key/rotate/app"] {
        let response = node.call("PUT", path).await;
        assert_eq!(response.status, 200, "{}", response.text());
    }
    node.kes_ok("cluster snapshot save file");
    for command in ["restore", "merge", "restore"] {
        found_again(node).await;
        node.kes_ok(&format!("cluster snapshot {command} file"));
    }
    found_again(node).await;
    node.call("PUT", "/v1/key/create/brief").await;
    node.call("DELETE", "/v1/key/delete/brief").await;
    node.kes_ok("key restore brief");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_replaces_only_the_unused_key_for_aws_secrets() {
    let mut cluster = single_node(AWS_KMS_API).await;
    let node = &mut cluster.nodes[0];
    node.until_key_exists("aws-kms-clients").await;
    let client = AwsClient::named(node.port, "allowall").await;
    node.kes_ok("key create app");
    node.kes_ok("cluster snapshot save file");

    found_again(node).await;
    node.until_key_exists("aws-kms-clients").await;
    node.kes_ok("cluster snapshot restore file");
    node.kes_ok("key info app");
    assert_eq!(AwsClient::named(node.port, "allowall").await, client);

    node.replace_in_config(AWS_KMS_API, "keys:\n  - name: app\n");
    found_again(node).await;
    node.until_key_exists("app").await;
    let error = node.kes_error("cluster snapshot restore file");
    assert!(error.contains("the cluster is not empty"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn only_a_single_node_starts_with_a_wildcard_address_and_a_corrected_file_replaces_it() {
    let mut cluster = Cluster::prepare(1);
    cluster.add("node2", free_port(), "");
    let [first, second] = &mut cluster.nodes[..] else {
        panic!("two nodes")
    };
    second.replace_in_config("advertise: 127.0.0.1", "advertise: 0.0.0.0");
    let error = second.try_start().expect_err("rejected");
    assert!(error.contains("stands for all interfaces"), "{error}");
    second.replace_in_config("advertise: 0.0.0.0", "advertise: 127.0.0.1");
    second.start();

    let [right, wrong] =
        [": 127.0.0.1", ": 0.0.0.0"].map(|host| format!("{host}:{}\n", first.cluster_port));
    for setting in ["advertise", "node1"] {
        first.replace_in_config(&format!("{setting}{right}"), &format!("{setting}{wrong}"));
    }
    first.start();
    first.until_ready().await;
    first.server().until_logged(&["stands for all interfaces"]);
    let join = format!("cluster join node2 {}", second.cluster_address());
    let error = first.kes_error(&join);
    assert!(error.contains("'node1' has the address 0.0.0.0"), "{error}");
    first.stop();
    first.replace_in_config(&wrong, &right);
    first.start();
    first.until_ready().await;
    wait_for("the corrected address", WAIT_TIMEOUT, || {
        first
            .kes_ok("cluster status --json")
            .contains(&first.cluster_address())
            .then_some(())
    });
    first.kes_ok(&join);
}
