//! Roll-backs in which the cluster has copies that don't belong in the keystore. None of them may be written there, and
//! each must remain restorable.

use serde_json::Value;

use super::last_copies::leave_the_cluster;
use super::site::Site;
use crate::external_stores::openbao::new_stored_key;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// Plays both cases. The keys must be in the cluster.
pub(super) async fn play(site: &mut Site<'_>) {
    leave_the_cluster(site).await;
    let _no_requests = site.clients.pause().await;
    let ours = site.prefix.clone().expect("a keystore");

    eprintln!("  roll-back after another server has deleted a key");
    let value = new_stored_key();
    site.keystore.put(&ours, "retired", &value);
    copy_into_cluster(site).await;
    site.keystore.remove(&ours, "retired");
    roll_back_without(site, "retired").await;

    // A deleted entry blocks the restore, which must not report that the kept key doesn't exist.
    site.keystore.put(&ours, "retired", &value);
    site.keystore.soft_delete(&ours, "retired");
    wait_for("the cause", WAIT_TIMEOUT, || {
        let error = site.cluster.nodes[0].kes_error("key restore retired");
        error.contains("has a deleted entry").then_some(())
    });
    site.keystore.remove(&ours, "retired");

    site.command(0, &["key", "restore", "retired"], Some("already exists"))
        .await;
    assert_eq!(site.keystore.get(&ours, "retired"), value);

    eprintln!("  roll-back after the configuration was corrected");
    let theirs = site.keystore.new_prefix();
    site.keystore.put(&theirs, "payroll", &new_stored_key());
    site.restart_all_with(theirs).await;
    copy_into_cluster(site).await;
    site.restart_all_with(ours).await;
    roll_back_without(site, "payroll").await;
}

async fn copy_into_cluster(site: &Site<'_>) {
    site.migrate("into-cluster", true).await;
    site.until_migration_is_complete().await;
}

/// Rolls back while only the cluster has the key `name`. That needs `--force`, which must not write the key.
async fn roll_back_without(site: &Site<'_>, name: &str) {
    let (node, prefix) = (
        &site.cluster.nodes[0],
        site.prefix.as_deref().expect("a keystore"),
    );
    let refusal = wait_for("the comparison", WAIT_TIMEOUT, || {
        Some(node.kes_error("cluster migrate roll-back"))
            .filter(|error| error.contains("only the cluster has"))
    });
    assert!(
        refusal.contains(&format!("keys: {name};")) && refusal.contains(prefix),
        "{refusal}"
    );

    let forced = ["cluster", "migrate", "roll-back", "--force"];
    site.command(0, &forced, Some("no migration in progress"))
        .await;
    site.until_status(|status: &Value| status["migration"].is_null())
        .await;

    assert!(
        !site.keystore.has(prefix, name),
        "violated: {name} was written"
    );
    node.until_printed("key ls --deleted", name);
}
