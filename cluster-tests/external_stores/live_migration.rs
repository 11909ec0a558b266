//! Migrates keys from OpenBao to files and back, while they are in use and the server is killed. moto is not used,
//! because it can't list secrets while others are being created.

use keswick_test_services::bao::Bao;
use serde_json::json;

use super::openbao::{documented_block, documented_store};
use crate::harness::migration::blocker::MigrationBlocker;
use crate::harness::migration::standalone::StandaloneMigration;
use crate::harness::server::TestDirectory;

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn keys_move_to_another_service_and_back_while_they_are_used() {
    let run = TestDirectory::new();
    let bao = Bao::start(&run);
    bao.mount("kv", "2");
    let settings = json!({ "token_policies": "kes", "token_ttl": "20m" });
    // Also allow a second prefix, for the migration back.
    let policy = documented_block("hcl");
    let policy = format!("{policy}\n{}", policy.replace("/kes", "/back"));
    let role = bao.app_role(&policy, &settings);
    let first = documented_store(&bao, &role);
    let back = first.replace("prefix: kes", "prefix: back");
    assert_ne!(first, back);
    let files = "keystore:\n  fs:\n    path: {RUN}/files\n";

    let mut journey = StandaloneMigration::start(&run, &first).await;
    let directory = run.path("files");
    let obstacle = || MigrationBlocker::in_target(&directory);
    journey.move_keys(&first, files, obstacle).await;
    // OpenBao is not needed until the migration back.
    bao.seal();
    journey.until_more_client_rounds().await;
    bao.unseal();
    let obstacle = || MigrationBlocker::in_source(&directory);
    journey.move_keys(files, &back, obstacle).await;
    let (_server, names) = journey.finish().await;
    let listed = bao.root_request("GET", "kv/metadata/back?list=true", &json!(null));
    let listed = listed["data"]["keys"].as_array().expect("names");
    let listed: std::collections::BTreeSet<String> = listed
        .iter()
        .map(|name| name.as_str().expect("text").to_owned())
        .collect();
    assert_eq!(listed, names);
}
