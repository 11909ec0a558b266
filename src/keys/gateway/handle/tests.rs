//! Tests of the gateway: timeouts and keystore replacement.

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_keystore::command::{Change, ChangeOutcome, KeyCommand, KeyOrigin};
use keswick_keystore::testing::fault_store::{FaultStore, Operation};
use keswick_keystore::unavailable::is_cluster_outage;
use keswick_keystore::versions::StoredKey;

use super::*;
use crate::gateway::StoreCall;

fn gateway(store: &Arc<FaultStore>) -> KeystoreHandle {
    KeystoreHandle::new(store.clone(), Handle::current())
}

fn name(name: &str) -> KeyName<'_> {
    KeyName::parse(name).expect("a name")
}

fn value() -> SecretBytes {
    SecretBytes::new(b"value".to_vec())
}

async fn change(gateway: &KeystoreHandle, change: Change) -> Result<ChangeOutcome, StoreError> {
    gateway.change(&KeyCommand::new(name("key"), change)).await
}

async fn create(gateway: &KeystoreHandle) -> Result<ChangeOutcome, StoreError> {
    change(gateway, Change::Create(value(), KeyOrigin::Generated)).await
}

async fn get_from_store(gateway: &KeystoreHandle) -> Result<StoredKey, StoreError> {
    gateway.get_from(gateway.current(), name("key"), 1).await
}

#[tokio::test]
async fn a_keystore_without_versions_suggests_an_alternative() {
    let gateway = gateway(&FaultStore::new());
    create(&gateway).await.expect("created");
    let error = change(&gateway, Change::Rotate(value()))
        .await
        .expect_err("an error");
    assert!(matches!(error, StoreError::Unsupported { .. }));
    assert!(
        error
            .to_string()
            .contains("kes cluster migrate into-cluster"),
        "{error}"
    );
    gateway.probe_now().await.expect("online");
}

#[tokio::test]
async fn calls_reach_the_store() {
    let store = FaultStore::new();
    let gateway = gateway(&store);
    create(&gateway).await.expect("created");
    let result = create(&gateway).await;
    assert!(matches!(result, Err(StoreError::Exists)));
    let stored = get_from_store(&gateway).await;
    assert!(stored.expect("a key").value == value());
    let page = gateway.list("k", None, 10).await.expect("a page");
    assert_eq!(page.names, ["key"]);
    change(&gateway, Change::Delete).await.expect("deleted");
    let result = change(&gateway, Change::Delete).await;
    assert!(matches!(result, Err(StoreError::NotFound)));
    gateway.probe_now().await.expect("online");
}

#[tokio::test(start_paused = true)]
async fn a_store_that_hangs_gives_an_error() {
    let store = FaultStore::new();
    let gateway = gateway(&store);
    store.hold(true);
    let started = Instant::now();
    let created = create(&gateway).await;
    assert_eq!(
        created.expect_err("a timeout").to_string(),
        "kes: keystore unreachable: timed out after 15 s"
    );
    assert!(started.elapsed() < STORE_CALL_TIMEOUT + Duration::from_secs(1));
    let errors = [
        change(&gateway, Change::Delete).await.err(),
        gateway.list("", None, 1).await.err(),
        get_from_store(&gateway).await.err(),
        gateway.probe_now().await.err(),
    ];
    for error in errors {
        assert!(matches!(error, Some(StoreError::Unreachable { .. })));
    }
}

#[tokio::test(start_paused = true)]
async fn a_timeout_of_the_cluster_is_a_cluster_outage() {
    let store = FaultStore::described_as_cluster();
    let gateway = gateway(&store);
    store.hold(true);

    let errors = [
        create(&gateway).await.err(),
        get_from_store(&gateway).await.err(),
        gateway.list("", None, 1).await.err(),
        gateway.probe_now().await.err(),
    ];
    for error in errors {
        let error = error.expect("no response");
        assert!(is_cluster_outage(&error), "{error}");
    }
}

#[tokio::test]
async fn a_store_that_panics_is_an_error() {
    let store = FaultStore::new();
    let gateway = gateway(&store);
    let call = async { panic!("a bug") };
    let result: Result<(), _> = gateway.read(StoreCall::List, "list", None, call).await;
    assert!(matches!(
        result,
        Err(StoreError::Failed { store: "kes", .. })
    ));
}

#[tokio::test]
async fn an_offline_keystore_fails_with_the_kind_of_its_last_error() {
    let store = FaultStore::new();
    let gateway = gateway(&store);
    let sealed: Result<(), _> = Err(StoreError::Unavailable {
        store: "test",
        source: "sealed".into(),
    });
    let health = gateway.health();
    health.record_call(StoreCall::Status, &sealed, Duration::ZERO);
    gateway.publish_status(StoreStatus::Offline);
    let result = gateway.probe_now().await;
    assert!(matches!(result, Err(StoreError::Unavailable { .. })));
    assert_eq!(
        store.calls(Operation::Status),
        0,
        "the keystore is not queried"
    );
    gateway.list("", None, 1).await.expect("a page");
    gateway.probe_now().await.expect("online again");
}

#[tokio::test]
async fn case_sensitivity_follows_the_current_keystore() {
    let gateway = gateway(&FaultStore::new());
    assert!(!gateway.ignores_case());
    gateway.replace(FaultStore::ignoring_case());
    assert!(gateway.ignores_case());
    gateway.start_new_generation();
    assert!(gateway.ignores_case());
    gateway.replace(FaultStore::new());
    assert!(!gateway.ignores_case());
}
