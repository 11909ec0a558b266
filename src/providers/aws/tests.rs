//! Tests of the AWS keystore against a fake service: contract, faults, credentials and unusual
//! secrets.

mod bucket;
mod faults;
mod start;
mod values;

use std::time::Duration;

use keswick_keystore::KeyStore;
use keswick_keystore::testing::contract::{self, AcceptedNames, AcceptedValues};
use keswick_keystore::testing::fault_checks::{create, failure, get, name};
use keswick_test_services::limits::scale_time;

use super::test_service::FakeAws;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passes_the_contract_tests() {
    let values = AcceptedValues {
        large: contract::LARGE,
        text_only: false,
    };
    contract::check_remote(values, AcceptedNames::All, FakeAws::start, async |aws| {
        aws.open().await
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn passes_the_contract_tests_with_quotas_and_delayed_listings() {
    scale_time();
    let values = AcceptedValues {
        large: contract::LARGE,
        text_only: false,
    };
    let lag = Duration::from_secs(60);
    let start = || {
        let aws = FakeAws::start();
        aws.state().apply_limits(lag);
        aws
    };
    let open = async |aws: &'static FakeAws| aws.open().await;
    contract::check_remote_with_lag(values, AcceptedNames::All, lag, start, open).await;
}

#[tokio::test]
async fn thousands_of_keys_are_listed_page_by_page() {
    let aws = FakeAws::start();
    let store = aws.open().await;
    let names: Vec<String> = (0..5000).map(|number| format!("key-{number:04}")).collect();
    for name in &names {
        let secret = serde_json::json!({ "Name": name, "SecretString": "value" });
        aws.state().secrets.insert(name.clone(), secret);
    }
    let before = aws.server.count("POST /");
    let page = store.list("", None, usize::MAX).await.expect("a listing");
    assert_eq!(page.names, names);
    let pages = 1 + 50; // the first page is empty
    assert_eq!(aws.server.count("POST /") - before, pages);
    assert_eq!(aws.server.connections(), 1, "one connection is enough");
}

#[tokio::test]
async fn a_page_of_secrets_with_maximum_metadata_is_listed() {
    let aws = FakeAws::start();
    let store = aws.open().await;
    for number in 0..100 {
        let name = format!("key-{number:02}");
        let secret = serde_json::json!({ "Name": name, "SecretString": "value" });
        aws.state().secrets.insert(name, secret);
    }
    // The size of a description and 50 tags.
    aws.state().listed_bytes = 2048 + 50 * (128 + 256);
    let page = store.list("", None, usize::MAX).await.expect("a listing");
    assert_eq!(page.names.len(), 100);
}

#[tokio::test]
async fn the_banner_names_the_endpoint() {
    let aws = FakeAws::start();
    let store = aws.open().await;
    let expected = format!("AWS SecretsManager: {}", aws.server.url());
    assert_eq!(store.describe().to_string(), expected);
}
