//! Tests against a project with quotas and delayed listings, in scaled time.

use std::time::Duration;

use keswick_keystore::StoreError;
use keswick_keystore::testing::contract::{self, AcceptedNames, AcceptedValues};
use keswick_test_services::limits::{Quota, scale_time};
use tokio::time::sleep;

use super::{create, get};
use crate::gcp::test_service::FakeGcp;

#[tokio::test(start_paused = true)]
async fn passes_the_contract_tests() {
    scale_time();
    let values = AcceptedValues {
        large: contract::LARGE,
        text_only: false,
    };
    let lag = Duration::from_secs(60);
    let start = || {
        let gcp = FakeGcp::start();
        gcp.state().apply_limits(lag);
        gcp
    };
    let open = async |gcp: &'static FakeGcp| gcp.open().await;
    contract::check_remote_with_lag(values, AcceptedNames::All, lag, start, open).await;
}

/// The quota runs out after the secret is created, and before its version is added.
#[tokio::test(start_paused = true)]
async fn a_create_that_reaches_the_quota_never_reports_a_missing_key_as_existing() {
    scale_time();
    let gcp = FakeGcp::start();
    let (store, other_server) = (gcp.open().await, gcp.open().await);
    gcp.state().write_quota = Quota::new(1, 10);
    let created = create(&store, "key", "first").await;
    assert!(created.is_err_and(|error| error.is_throttled()));
    sleep(Duration::from_secs(10)).await;
    gcp.state().write_quota = Quota::default();

    // Another server doesn't know that the empty secret is left over, and must retry later. The
    // server that created the secret completes it at once.
    let other_create = create(&other_server, "key", "other").await;
    assert!(other_create.is_err_and(|error| error.is_throttled()));
    assert!(matches!(
        get(&store, "key").await,
        Err(StoreError::NotFound)
    ));
    create(&store, "key", "second").await.expect("created");
    assert_eq!(get(&other_server, "key").await.expect("a value"), "second");
    let again = create(&store, "key", "third").await;
    assert!(matches!(again, Err(StoreError::Exists)));
}
