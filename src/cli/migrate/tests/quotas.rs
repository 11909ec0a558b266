//! Migrates 1,000 keys to and from the fakes of Azure and GCP with their limits: with
//! `kes migrate`, and with the live migration of a server. If `KES_TEST_LARGE_MIGRATIONS` is set,
//! each test also migrates 10,000 keys.
//!
//! The tests pause Tokio's clock, and `scale_time` advances it in small steps whenever all tasks
//! are idle. Waiting a minute for a quota therefore takes only milliseconds.

use std::sync::Arc;
use std::time::Duration;

use keswick_base::secret::SecretString;
use keswick_crypto::key_version::encoded_test_key;
use keswick_keystore::KeyStore;
use keswick_keystore::migration::{LiveMigration, check_usable};
use keswick_keystore::testing::memory::MemoryStore;
use keswick_providers::azure::{AzureAuthMethod, AzureConfig, AzureEnvironment, AzureStore};
use keswick_providers::gcp::{AmbientCredentials, GcpSettings, GcpStore};
use keswick_test_services::limits::scale_time;
use keswick_test_services::server::FakeServer;
use keswick_test_services::{RunningFake, azure, gcp};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use super::{OnConflict, migrate, name};

/// A fake service with the limits of its vendor.
enum Service {
    Azure(RunningFake<azure::State>),
    Gcp(RunningFake<gcp::State>),
}

impl Service {
    fn azure() -> Self {
        let fake = RunningFake::<azure::State>::start();
        fake.state().apply_limits();
        fake.state().may_purge = false;
        Self::Azure(fake)
    }

    fn gcp() -> Self {
        let fake = RunningFake::<gcp::State>::start();
        let listing_lag = Duration::from_secs(60);
        fake.state().apply_limits(listing_lag);
        Self::Gcp(fake)
    }

    fn server(&self) -> &FakeServer {
        match self {
            Self::Azure(fake) => &fake.server,
            Self::Gcp(fake) => &fake.server,
        }
    }

    async fn open(&self) -> Arc<dyn KeyStore> {
        let endpoint = self.server().url();
        if let Self::Azure(_) = self {
            let environment = AzureEnvironment {
                authority_host: Some(endpoint.clone()),
                ..AzureEnvironment::default()
            };
            let login = AzureAuthMethod::Client {
                tenant_id: "tenant".to_owned(),
                client_id: "client".to_owned(),
                client_secret: SecretString::new(azure::CLIENT_SECRET.to_owned()),
            };
            let store = AzureStore::open(AzureConfig { endpoint, login }, environment)
                .await
                .expect("a vault");
            return Arc::new(store);
        }
        let store = GcpStore::new(GcpSettings {
            project_id: gcp::PROJECT.to_owned(),
            endpoint,
            scopes: Vec::new(),
            locations: Vec::new(),
            service_account: None,
            ambient: AmbientCredentials {
                metadata_host: Some(self.server().address().to_string()),
                ..AmbientCredentials::default()
            },
        });
        let store = store.expect("a project");
        store.connect().await.expect("logged in");
        Arc::new(store)
    }

    /// Returns the number of listings of all secrets that were begun. Both fakes answer the first
    /// request of a listing with an empty page and the continuation token 0, so this counts the
    /// requests with that token.
    fn listings(&self) -> usize {
        let is_second_page = |line: &&String| {
            line.ends_with("/secrets?api-version=7.5&skiptoken=0") || line.contains("&pageToken=0&")
        };
        self.server().log().iter().filter(is_second_page).count()
    }
}

/// Way to migrate keys.
#[derive(Clone, Copy, Debug)]
enum Method {
    Command,
    Live,
}

impl Method {
    async fn migrate(self, from: &Arc<dyn KeyStore>, to: &Arc<dyn KeyStore>) {
        if let Self::Command = self {
            migrate(&**from, &**to, "*", OnConflict::Fail)
                .await
                .expect("migrated");
        } else {
            let live = LiveMigration::open(Arc::clone(from), Arc::clone(to), &Handle::current());
            let deadline = Instant::now() + Duration::from_secs(2 * 3600);
            while let Some(view) = live.view().filter(|view| !view.is_complete) {
                assert!(Instant::now() < deadline, "{view:?}");
                sleep(Duration::from_secs(1)).await;
            }
            live.cut_over(&**to).await.expect("cut over");
        }
    }
}

fn key_names(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("key-{number:05}"))
}

async fn keystore_with_keys(count: usize) -> Arc<dyn KeyStore> {
    let store = MemoryStore::new();
    for key in key_names(count) {
        store
            .create(name(&key), encoded_test_key(&key))
            .await
            .expect("created");
    }
    Arc::new(store)
}

/// Migrates `count` keys to `service` and back. Returns the number of requests in each direction.
async fn round_trip(service: &Service, method: Method, count: usize) -> [usize; 2] {
    let (source, destination) = (keystore_with_keys(count).await, keystore_with_keys(0).await);
    let remote = service.open().await;
    let mut requests = [0; 2];
    for (direction, (from, to)) in [(&source, &remote), (&remote, &destination)]
        .into_iter()
        .enumerate()
    {
        let (requests_before, listings) = (service.server().count(""), service.listings());
        method.migrate(from, to).await;
        requests[direction] = service.server().count("") - requests_before;
        let listings = service.listings() - listings;
        // The number of listings must stay small, however many keys there are.
        assert!((1..=6).contains(&listings), "{listings} listings");
        // Wait until the quotas are renewed, and the listings show all keys.
        sleep(Duration::from_secs(61)).await;
        check_usable(&**to).await.expect("complete");
    }
    for key in key_names(count) {
        let copy = destination.get(name(&key)).await.expect("a copy");
        assert!(copy == encoded_test_key(&key), "{key}");
    }
    let kind = remote.describe().kind;
    eprintln!("{kind}, {method:?}, {count} keys: {requests:?} requests to it and from it");
    requests
}

/// Checks that `method` needs fewer than 12 requests for each key in either direction, and that ten
/// times the keys need at most twelve times the requests.
async fn check(start: fn() -> Service, method: Method) {
    scale_time();
    let small = round_trip(&start(), method, 1000).await;
    assert!(small.iter().all(|requests| *requests < 12_000), "{small:?}");
    if std::env::var_os("KES_TEST_LARGE_MIGRATIONS").is_some() {
        let large = round_trip(&start(), method, 10_000).await;
        let is_proportional = large[0] <= 12 * small[0] && large[1] <= 12 * small[1];
        assert!(is_proportional, "{small:?}, then {large:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: .ci/run runs it"]
async fn the_command_migrates_to_and_from_azure() {
    check(Service::azure, Method::Command).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: .ci/run runs it"]
async fn the_command_migrates_to_and_from_gcp() {
    check(Service::gcp, Method::Command).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: .ci/run runs it"]
async fn a_server_migrates_to_and_from_azure() {
    check(Service::azure, Method::Live).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: .ci/run runs it"]
async fn a_server_migrates_to_and_from_gcp() {
    check(Service::gcp, Method::Live).await;
}

#[tokio::test(start_paused = true)]
async fn merging_writes_only_the_missing_keys() {
    scale_time();
    let service = Service::gcp();
    let to = service.open().await;
    let (first_keys, all_keys) = (keystore_with_keys(20).await, keystore_with_keys(21).await);
    assert_eq!(
        migrate(&*first_keys, &*to, "key-*", OnConflict::Fail).await,
        Ok(20)
    );
    let before = service.server().count("POST /v1/");
    assert_eq!(
        migrate(&*all_keys, &*to, "key-*", OnConflict::Skip).await,
        Ok(1)
    );
    let writes = service.server().count("POST /v1/") - before;
    assert_eq!(writes, 2, "a secret and its version");
}
