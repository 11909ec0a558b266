//! Migrates keys from OpenBao into a cluster and back, while they are in use and the copying node is killed.

use keswick_test_services::bao::Bao;
use serde_json::json;

use super::openbao::{documented_block, documented_store};
use crate::harness::migration::cluster::ClusterMigration;
use crate::harness::server::TestDirectory;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn keys_move_into_the_cluster_and_back_while_they_are_used() {
    let run = TestDirectory::new();
    let bao = Bao::start(&run);
    bao.mount("kv", "2");
    let settings = json!({ "token_policies": "kes", "token_ttl": "20m" });
    // Also allow a second prefix, for the migration back.
    let policy = documented_block("hcl");
    let policy = format!("{policy}\n{}", policy.replace("/kes", "/back"));
    let role = bao.app_role(&policy, &settings);
    let from = documented_store(&bao, &role);
    let back = from.replace("prefix: kes", "prefix: back");
    assert_ne!(from, back);
    let mut journey = ClusterMigration::start(&from).await;

    journey.configure(&from, true);
    journey.run_migrate_step("into-cluster");
    journey.kill_copying_node(None).await;
    journey.until_complete().await;
    journey.until_more_client_rounds().await;
    journey.run_migrate_step("cut-over");
    journey.configure("", false);
    // OpenBao is not needed after the cut-over.
    bao.seal();
    journey.until_more_client_rounds().await;
    bao.unseal();

    journey.configure(&back, true);
    journey.run_migrate_step("to-keystore");
    journey.kill_copying_node(None).await;
    journey.until_complete().await;
    journey.until_more_client_rounds().await;
    journey.run_migrate_step("cut-over");
    journey.configure(&back, false);
    journey.until_more_client_rounds().await;

    let (_cluster, names) = journey.finish().await;
    let listed = bao.root_request("GET", "kv/metadata/back?list=true", &json!(null));
    let listed = listed["data"]["keys"].as_array().expect("names");
    let listed: std::collections::BTreeSet<String> = listed
        .iter()
        .map(|name| name.as_str().expect("text").to_owned())
        .collect();
    assert_eq!(listed, names);
}
