//! Shared fault-handling tests for REST-based keystores.
//!
//! `server.inject(&fault, n)` makes the fake server respond to its next `n` requests with `fault`.
//! A keystore retries failed requests, so a fault only reaches the caller if it is injected for
//! [`ALL_ATTEMPTS`].

use std::path::PathBuf;
use std::time::{Duration, Instant};

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_base::testing::paused_clock::with_paused_clock;
use keswick_base::testing::polling;
use keswick_http_client::{CIRCUIT_FAILURES, CircuitPhase};
use keswick_test_services::pki::TempCertificateDirectory;
use keswick_test_services::server::{FakeResponse, FakeServer, Fault};

use crate::{KeyStore, StoreError};

/// Number of attempts that a keystore makes for one request.
const ALL_ATTEMPTS: usize = 3;

/// Time after which a keystore gives up on a request, including all attempts.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub fn name(name: &str) -> KeyName<'_> {
    KeyName::parse(name).expect("a name")
}

pub async fn create(store: &impl KeyStore, key: &str, value: &str) -> Result<(), StoreError> {
    let value = SecretBytes::new(value.as_bytes().to_vec());
    store.create(name(key), value).await
}

pub async fn get(store: &impl KeyStore, key: &str) -> Result<String, StoreError> {
    let value = store.get(name(key)).await?;
    Ok(String::from_utf8(value.expose().to_vec()).expect("a text"))
}

/// Returns the error text of `result`. Panics on success, `Exists` or `NotFound`.
pub fn failure<T>(result: Result<T, StoreError>) -> String {
    match result.err().expect("an error") {
        StoreError::Exists | StoreError::NotFound => panic!("an answer of the store"),
        error => error.to_string(),
    }
}

/// Checks that a fault is never reported as "not found", and that a retried create doesn't conflict
/// with its own first attempt.
///
/// `open` opens a keystore on `server`, which must be empty. `invalid_responses` are specific to
/// the service, and are injected in addition to the common faults.
pub async fn check<S: KeyStore>(
    server: &FakeServer,
    invalid_responses: &[FakeResponse],
    open: impl AsyncFn() -> S,
) {
    let store = open().await;
    create(&store, "there", "value").await.expect("created");
    check_reads(server, invalid_responses, &store, &open).await;
    check_retried_creates(server, &open).await;
}

/// Checks how reads handle faults. Also suitable for keystores whose create takes several requests.
/// `store` must contain a key named `there`.
pub async fn check_reads<S: KeyStore>(
    server: &FakeServer,
    invalid_responses: &[FakeResponse],
    store: &S,
    open: &impl AsyncFn() -> S,
) {
    check_faults_are_not_missing_keys(server, invalid_responses, open).await;
    check_transient_faults_are_retried(server, store).await;
    check_timeouts(server, &open().await).await;
}

/// Checks that the circuit breaker opens when the service keeps failing, and closes when it
/// recovers. `error_prefix` is how the keystore's errors begin, such as `"gcp: "`.
pub async fn check_circuit(server: &FakeServer, store: &impl KeyStore, error_prefix: &str) {
    create(store, "circuit", "value").await.expect("created");

    // Fail a few more reads than it takes to open the circuit breaker.
    for _ in 0..CIRCUIT_FAILURES + 3 {
        server.inject(&Fault::Reset, ALL_ATTEMPTS);
        let result = get(store, "circuit").await;
        assert!(matches!(result, Err(StoreError::Unreachable { .. })));
    }
    assert_eq!(
        store.circuit().map(|circuit| circuit.phase),
        Some(CircuitPhase::Open)
    );

    // While the circuit breaker is open, a read fails at once.
    let began = Instant::now();
    let expected = format!("{error_prefix}keystore unreachable: circuit breaker open");
    loop {
        let sent_at = Instant::now();
        let text = failure(get(store, "circuit").await);
        if text.starts_with(&expected) && sent_at.elapsed() < Duration::from_millis(500) {
            break;
        }
        // The circuit breaker lets a trial request through after a pause, which may already have
        // passed on a slow machine.
        assert!(began.elapsed() < Duration::from_secs(5), "{text}");
        server.inject(&Fault::Reset, ALL_ATTEMPTS);
    }

    // The circuit breaker closes after the service has recovered.
    server.clear_faults();
    store
        .status()
        .await
        .expect("the status check bypasses the circuit breaker");
    while get(store, "circuit").await.is_err() {
        assert!(
            began.elapsed() < Duration::from_secs(5),
            "the circuit breaker stays open"
        );
        polling::pause().await;
    }
}

async fn check_faults_are_not_missing_keys<S: KeyStore>(
    server: &FakeServer,
    invalid_responses: &[FakeResponse],
    open: &impl AsyncFn() -> S,
) {
    let common = [429, 500, 502, 503, 302, 410].map(FakeResponse::empty);
    let responses = invalid_responses
        .iter()
        .chain(&common)
        .cloned()
        .map(Fault::Answer);
    for fault in responses.chain([Fault::Reset, Fault::Truncate]) {
        // Open a new keystore for each fault, so that an open circuit breaker doesn't hide the
        // fault.
        let store = open().await;
        server.inject(&fault, ALL_ATTEMPTS);
        let read = store.get(name("absent")).await;
        let text = failure(read);
        server.clear_faults();
        server.inject(&fault, ALL_ATTEMPTS);
        failure(store.list("", None, 10).await);
        server.clear_faults();
        let absent = store.get(name("absent")).await;
        assert!(
            matches!(absent, Err(StoreError::NotFound)),
            "{fault:?}: {text}"
        );
        assert_eq!(get(&store, "there").await.expect("a value"), "value");
    }
}

async fn check_transient_faults_are_retried(server: &FakeServer, store: &impl KeyStore) {
    let responses = [429, 500, 503].map(|status| Fault::Answer(FakeResponse::empty(status)));
    let other_faults = [
        Fault::Reset,
        Fault::Truncate,
        Fault::Delay(Duration::from_millis(100)),
    ];
    for fault in responses.into_iter().chain(other_faults) {
        server.inject(&fault, 1);
        let value = get(store, "there").await;
        assert_eq!(
            value.unwrap_or_else(|error| panic!("{fault:?}: {error}")),
            "value"
        );
    }
}

async fn check_retried_creates<S: KeyStore>(server: &FakeServer, open: &impl AsyncFn() -> S) {
    let store = open().await;
    let cases = [
        // The service executes the create, but the response is lost or cut off.
        (Fault::ResetAfter, 1),
        (Fault::ResetAfter, ALL_ATTEMPTS),
        (Fault::Truncate, 1),
        // The first attempt doesn't reach the service.
        (Fault::Reset, 1),
    ];
    for (index, (fault, times)) in cases.into_iter().enumerate() {
        // In spite of the fault, the create of a new key succeeds.
        let key = format!("mine-{index}");
        server.inject(&fault, times);
        create(&store, &key, "mine")
            .await
            .unwrap_or_else(|error| panic!("{fault:?} {times}: {error}"));
        server.clear_faults();
        assert_eq!(get(&store, &key).await.expect("a value"), "mine");
        let again = create(&store, &key, "mine").await;
        assert!(matches!(again, Err(StoreError::Exists)));

        // In spite of the fault, the create of an existing key fails.
        server.inject(&fault, times);
        let other = create(&store, &key, "another").await;
        server.clear_faults();
        assert!(
            matches!(other, Err(StoreError::Exists)),
            "{fault:?} {times}"
        );
        assert_eq!(get(&store, &key).await.expect("a value"), "mine");
    }

    // The first attempt succeeds without a response, and the retry is refused for another reason.
    let store = open().await;
    server.inject(&Fault::ResetAfter, 1);
    server.inject(&Fault::Answer(FakeResponse::empty(418)), 1);
    create(&store, "refused", "mine")
        .await
        .expect("created by the first attempt");
    server.clear_faults();

    // No attempt reaches the service, so the create must not report success.
    let store = open().await;
    server.inject(&Fault::Reset, ALL_ATTEMPTS);
    let unknown = create(&store, "nobody", "value").await;
    server.clear_faults();
    assert!(matches!(unknown, Err(StoreError::Unreachable { .. })));
    let absent = store.get(name("nobody")).await;
    assert!(matches!(absent, Err(StoreError::NotFound)));
}

/// Checks that requests time out when the connection stays open but no response arrives.
async fn check_timeouts(server: &FakeServer, store: &impl KeyStore) {
    server.inject(&Fault::Hang, 1);
    // The read can succeed only if its first attempt ends before the whole request times out.
    assert_eq!(get(store, "there").await.expect("a value"), "value");

    server.inject(&Fault::Hang, ALL_ATTEMPTS);
    let (result, duration) = with_paused_clock(store.get(name("there"))).await;
    assert!(matches!(result, Err(StoreError::Unreachable { .. })));
    let margin = Duration::from_secs(3);
    assert!(duration < REQUEST_TIMEOUT + margin, "{duration:?}");
    server.clear_faults();
    assert_eq!(get(store, "there").await.expect("a value"), "value");
}

/// Checks that all operations fail as unreachable once the server has stopped, and that the errors
/// name the keystore.
pub async fn check_unreachable(store: &impl KeyStore, error_prefix: &str) {
    let outcomes = [
        store.get(name("key")).await.err(),
        create(store, "key", "value").await.err(),
        store.list("", None, 10).await.err(),
        store.delete(name("key")).await.err(),
        store.status().await.err(),
    ];
    for error in outcomes {
        let error = error.expect("an error");
        assert!(matches!(error, StoreError::Unreachable { .. }), "{error}");
        assert!(error.to_string().starts_with(error_prefix), "{error}");
    }
}

/// Checks that the keystore honors `tls.ca` and sends no request to a server with an unknown CA.
/// `open` tries to open the keystore at the given URL and returns the error text.
///
/// The server responds to everything with 418, so this status in the text shows that TLS works.
pub async fn check_ca_verification(open: impl AsyncFn(String, Option<PathBuf>) -> String) {
    let pki = TempCertificateDirectory::generate();
    let server = FakeServer::start_tls(pki.server(false), |_| FakeResponse::empty(418));
    let unknown = open(server.url(), None).await;
    assert!(
        unknown.contains(".endpoint: ") && unknown.contains("UnknownIssuer"),
        "{unknown}"
    );
    assert!(server.log().is_empty());
    let known = open(server.url(), Some(pki.path("ca.pem"))).await;
    assert!(known.contains("418"), "{known}");
    let missing = open(server.url(), Some(pki.path("missing.pem"))).await;
    assert!(
        missing.contains(".tls.ca: ") && missing.contains("missing.pem"),
        "{missing}"
    );
}
