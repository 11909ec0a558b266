//! Tests a cluster in front of a Key Vault that keeps deleted secrets.

use keswick_test_services::{RunningFake, azure};

use super::azure_race::start_cluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn only_a_deletion_through_the_cluster_leads_to_a_purge() {
    let vault = RunningFake::<azure::State>::start();
    let mut cluster = start_cluster(&vault).await;
    let [first, second, _] = &mut cluster.nodes[..] else {
        panic!("three nodes")
    };
    first.until_key_exists("predefined-key").await;
    first.kes_ok("key create app");

    vault.state().deleted.insert("predefined-key".to_owned());
    first.stop();
    first.start();
    first.server().until_logged(&[
        "'predefined-key' is not created",
        "az keyvault secret recover",
    ]);
    assert!(
        first
            .kes_error("key create predefined-key")
            .contains("recover it")
    );
    assert!(vault.state().deleted.remove("predefined-key"));
    first.kes_ok("key dek predefined-key");

    first.kes_ok("key dek app");
    vault.state().may_purge = false;
    let removed = first.kes(&["key", "rm", "-k", "app"]);
    let has_warning = String::from_utf8_lossy(&removed.stderr).contains("deleted but not purged");
    assert!(removed.status.success() && has_warning, "{removed:?}");
    assert!(first.kes_error("key dek app").contains("does not exist"));
    vault.state().may_purge = true;
    second.kes_ok("key create app");

    let refused = first.call("PUT", "/v1/key/create/my_key").await;
    assert!(
        refused.status == 400 && refused.text().contains("no '_'"),
        "{}",
        refused.text()
    );
}
