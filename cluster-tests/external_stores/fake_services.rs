//! Tests `kes server` against fakes of external keystores, each with its documented configuration, through the whole
//! lifecycle of a server and its keys.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use keswick_test_services::server::{FakeRequest, FakeResponse, FakeServer, Fault};
use keswick_test_services::{RunningFake, Service as _, azure, entrust, fortanix, gcp, keysecure};
use rcgen::{KeyPair, PKCS_RSA_SHA256};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::runtime::Handle;

use super::openbao::{assert_recovers, config, create, send_request};
use crate::harness::clients::certs::{hex, server_tls};
use crate::harness::http::{ClientSettings, Request};
use crate::harness::inspection::audit_log::requests;
use crate::harness::server::documented::keystore_block;
use crate::harness::server::startup::startup_error;
use crate::harness::server::{Server, TestDirectory};
use crate::harness::services::otlp::{Receiver, Span};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, pace};

/// A faked keystore service and its configuration.
pub(super) struct Case {
    /// Heading of the keystore's section in the documentation.
    heading: &'static str,
    /// Text to replace in the documented configuration, and a function that builds the replacement from the fake's URL.
    address: (&'static str, fn(&str) -> String),
    /// Starts the fake.
    pub(super) play: fn(&TestDirectory) -> Box<dyn FakeHandle>,
    /// Environment variables that the documented configuration or the service needs.
    environment: Vec<(&'static str, String)>,
    /// Name and value of a variable that makes the credentials invalid, and the expected error message.
    wrong: (&'static str, &'static str, &'static str),
}

/// A running fake service.
pub(super) trait FakeHandle {
    fn server(&self) -> &FakeServer;
}

impl<S> FakeHandle for RunningFake<S> {
    fn server(&self) -> &FakeServer {
        &self.server
    }
}

/// Starts a fake service over TLS, with `{RUN}/server.crt` as its certificate.
fn start_fake_over_tls<S: keswick_test_services::Service + Default>(
    run: &TestDirectory,
) -> Box<dyn FakeHandle> {
    let tls = server_tls(&run.read("server.crt"), &run.read("server.key"));
    Box::new(RunningFake::<S>::start_with_tls(Some(tls)))
}

pub(super) fn cases() -> Vec<Case> {
    let key = KeyPair::generate_for(&PKCS_RSA_SHA256)
        .expect("a key")
        .serialize_pem()
        .replace("\r\n", "\n")
        .replace('\n', "\\n");
    let text = str::to_owned;
    vec![
        Case {
            heading: "GCP Secret Manager",
            address: ("project_id:", |url| {
                format!("endpoint: {url}\n      project_id:")
            }),
            play: |_| Box::new(RunningFake::<gcp::State>::start()),
            environment: vec![
                ("GCP_CLIENT_EMAIL", text(gcp::ACCOUNT)),
                ("GCP_CLIENT_ID", text("1234")),
                ("GCP_PRIVATE_KEY_ID", text("key")),
                ("GCP_PRIVATE_KEY", key),
            ],
            wrong: (
                "GCP_CLIENT_EMAIL",
                "other@my-project.iam.gserviceaccount.com",
                "keystore.gcp.secretmanager.credentials: ",
            ),
        },
        Case {
            heading: "Azure Key Vault",
            address: ("https://my-vault.vault.azure.net", text),
            play: |_| Box::new(RunningFake::<azure::State>::start()),
            environment: vec![
                ("AZURE_TENANT", text("tenant")),
                ("AZURE_CLIENT", text("client")),
                ("AZURE_SECRET", text(azure::CLIENT_SECRET)),
            ],
            wrong: (
                "AZURE_SECRET",
                "wrong",
                "keystore.azure.keyvault.credentials: failed to log in: ",
            ),
        },
        Case {
            heading: "Fortanix SDKMS",
            address: ("https://sdkms.example.org", text),
            play: start_fake_over_tls::<fortanix::State>,
            environment: vec![("FORTANIX_API_KEY", text(fortanix::API_KEY))],
            wrong: (
                "FORTANIX_API_KEY",
                "d3Jvbmc6d3Jvbmc=",
                "keystore.fortanix.sdkms.credentials.key: failed to log in: ",
            ),
        },
        Case {
            heading: "Thales CipherTrust Manager",
            address: ("https://ciphertrust.example.org", text),
            play: start_fake_over_tls::<keysecure::State>,
            environment: vec![("CIPHERTRUST_REFRESH_TOKEN", text(keysecure::REFRESH_TOKEN))],
            wrong: (
                "CIPHERTRUST_REFRESH_TOKEN",
                "wrong",
                "keystore.gemalto.keysecure.credentials: failed to log in: ",
            ),
        },
        Case {
            heading: "Entrust KeyControl",
            address: ("https://keycontrol.example.org", text),
            play: start_fake_over_tls::<entrust::State>,
            environment: vec![("KEYCONTROL_PASSWORD", text(entrust::PASSWORD))],
            wrong: (
                "KEYCONTROL_PASSWORD",
                "wrong",
                "keystore.entrust.keycontrol.credentials or vault_id: failed to log in: log in: HTTP 401: Invalid username",
            ),
        },
    ]
}

/// Returns the documented configuration, pointed at `service`.
pub(super) fn documented_config(case: &Case, service: &FakeServer) -> String {
    let block = keystore_block(case.heading, "yaml");
    let (documented, address) = case.address;
    assert!(block.contains(documented), "{}", case.heading);
    let block = block.replace(documented, &address(&service.url()));
    let of_authority = |line: &str| match line.split_once("ca: /etc/kes/") {
        Some((before, _)) => format!("{before}ca: {{RUN}}/server.crt"),
        None => line.to_owned(),
    };
    let lines: Vec<String> = block.lines().map(of_authority).collect();
    config(&(lines.join("\n") + "\n"))
}

/// Sets the environment variables that the documented configuration of `case` needs.
pub(super) fn set_environment(run: &TestDirectory, case: &Case, service: &FakeServer) {
    run.set_variable("AZURE_AUTHORITY_HOST", &service.url());
    for (name, value) in &case.environment {
        run.set_variable(name, value);
    }
}

async fn generate(server: &Server, name: &str) -> Value {
    let answer = send_request(server, "PUT", &format!("/v1/key/generate/{name}")).await;
    assert_eq!(answer.status, 200, "{name}: {}", answer.text());
    answer.json()
}

async fn assert_decrypts(server: &Server, name: &str, data_key: &Value) {
    let body = json!({ "ciphertext": data_key["ciphertext"] }).to_string();
    let decrypt = Request::new("PUT", &format!("/v1/key/decrypt/{name}")).body(body);
    let dial = ClientSettings::named(server.port, "admin");
    let answer = dial.request(&decrypt).await.expect("an answer");
    assert_eq!(answer.status, 200, "{name}: {}", answer.text());
    assert_eq!(answer.json()["plaintext"], data_key["plaintext"], "{name}");
}

async fn list_keys(server: &Server) -> Value {
    let answer = send_request(server, "GET", "/v1/key/list/*").await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.json()["names"].clone()
}

/// Injects `fault` into all requests to the keystore and requests an uncached key until the response has `status`. The
/// response must never be 404.
async fn assert_outage_status(server: &Server, service: &FakeServer, fault: &Fault, status: u16) {
    service.inject(fault, 10_000);

    let wait = Wait::up_to(WAIT_TIMEOUT);
    loop {
        let answer = send_request(server, "PUT", "/v1/key/generate/cold").await;
        assert!([502, 503].contains(&answer.status), "{}", answer.text());
        let create = send_request(server, "PUT", "/v1/key/create/other").await;
        assert!(create.status >= 500, "{}", create.text());
        if answer.status == status {
            break;
        }
        let text = answer.text();
        wait.retry(format!("never {status}: {text}")).await;
    }

    service.clear_faults();
}

async fn run_lifecycle(case: &Case) {
    let run = TestDirectory::new();
    let service = (case.play)(&run);
    let service = service.server();
    let config = documented_config(case, service);
    set_environment(&run, case, service);
    let (variable, wrong, expected) = case.wrong;
    let (_, right) = case
        .environment
        .iter()
        .find(|(name, _)| *name == variable)
        .expect("a variable that is set");
    run.set_variable(variable, wrong);
    let said = startup_error(&run, &config);
    assert!(said.contains(expected), "{}: {said}", case.heading);
    assert!(
        !said.contains(right) || variable == "GCP_CLIENT_EMAIL",
        "{said}"
    );
    run.set_variable(variable, right);

    let server = Server::with_config(&run, "server.yml", &config);
    create(&server, "first").await;
    create(&server, "cold").await;
    let again = send_request(&server, "PUT", "/v1/key/create/first").await;
    assert_eq!(again.status, 400, "{}: {}", case.heading, again.text());
    let data_key = generate(&server, "first").await;
    drop(server);

    let server = Server::with_config(&run, "server.yml", &config);
    assert_decrypts(&server, "first", &data_key).await;
    let all = json!(["cold", "first", "predefined-key"]);
    assert_eq!(list_keys(&server).await, all, "{}", case.heading);
    let unavailable = Fault::Answer(FakeResponse::empty(503));
    for (fault, status) in [(&unavailable, 503), (&Fault::Reset, 502)] {
        // Load the key into the cache, which the previous iteration may have cleared.
        assert_decrypts(&server, "first", &data_key).await;
        assert_outage_status(&server, service, fault, status).await;
        // Cached keys were not affected, and uncached keys are available again soon.
        assert_decrypts(&server, "first", &data_key).await;
        assert_recovers(&server, &["cold".to_owned()], WAIT_TIMEOUT).await;
        server.reload();
    }

    let deleted = send_request(&server, "DELETE", "/v1/key/delete/first").await;
    assert_eq!(deleted.status, 200, "{}: {}", case.heading, deleted.text());
    let gone = send_request(&server, "PUT", "/v1/key/generate/first").await;
    assert_eq!(gone.status, 404, "{}: {}", case.heading, gone.text());
    let left = json!(["cold", "predefined-key"]);
    assert_eq!(list_keys(&server).await, left, "{}", case.heading);
    let told: Arc<TestDirectory> = Arc::clone(&server.run);
    drop(server);
    let logs = std::fs::read_dir(told.dir()).expect("a directory");
    for entry in logs.map(|entry| entry.expect("an entry")) {
        let name = entry.file_name().into_string().expect("text");
        if name.ends_with(".out") || name.ends_with(".err") {
            let text = told.read(&name);
            assert!(!text.contains("panicked at"), "{name}: {text}");
        }
    }
}

/// A fake service that also records the `traceparent` header of each request.
struct TraceRecordingFake(FakeServer);

impl FakeHandle for TraceRecordingFake {
    fn server(&self) -> &FakeServer {
        &self.0
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keystore_requests_carry_the_trace_context_of_the_client_request() {
    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
    let case = cases().swap_remove(1);
    let (state, noted) = (
        Mutex::new(azure::State::default()),
        Arc::new(Mutex::new(Vec::new())),
    );
    let noting = Arc::clone(&noted);
    let service = TraceRecordingFake(FakeServer::start(move |request: &FakeRequest| {
        if let Some(place) = request.header("traceparent") {
            noting.lock().expect("a lock").push(place.to_owned());
        }
        state.lock().expect("a lock").respond(request)
    }));

    let receiver = Receiver::grpc().await;
    let config = format!(
        "{}\ntelemetry:\n  traces:\n    endpoint: http://127.0.0.1:{}\n    protocol: grpc\n    sampling: 0\n",
        documented_config(&case, service.server()),
        receiver.port
    );
    let run = TestDirectory::new();
    set_environment(&run, &case, service.server());
    let server = Server::with_config(&run, "server.yml", &config);
    noted.lock().expect("a lock").clear();

    let traceparent = format!("00-{TRACE}-00f067aa0ba902b7-01");
    let create = Request::new("PUT", "/v1/key/create/traced").header("traceparent", &traceparent);
    let answer = ClientSettings::named(server.port, "admin")
        .request(&create)
        .await;
    assert_eq!(answer.expect("an answer").status, 200);

    let has_root = |spans: &[Span]| spans.iter().any(|span| span.name.starts_with("PUT "));
    let spans = receiver.trace(TRACE, has_root).await;
    let noted = noted.lock().expect("a lock").clone();
    assert!(!noted.is_empty(), "{spans:#?}");

    for place in noted {
        let parts: Vec<&str> = place.split('-').collect();
        assert_eq!(
            (parts[0], parts[1], parts[3]),
            ("00", TRACE, "01"),
            "{place}"
        );
        let sent = spans
            .iter()
            .find(|span| hex(&span.id) == parts[2])
            .unwrap_or_else(|| panic!("{place} is of no span: {spans:#?}"));
        let above = spans.iter().find(|span| span.id == sent.parent);
        assert_eq!(above.map(|span| &*span.name), Some("keystore create"));
    }
}

/// A slow create still gets an audit record if the node shuts down and disconnects the client in the meantime.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_create_that_completes_during_shutdown_gets_an_audit_record() {
    let case = cases().swap_remove(1);
    let run = TestDirectory::new();
    let service = (case.play)(&run);
    let service = service.server();
    set_environment(&run, &case, service);
    let audit = "\naudit:\n  file:\n    path: {RUN}/audit.jsonl\n";
    let config = documented_config(&case, service) + audit;
    let mut server = Server::with_config(&run, "server.yml", &config);

    // A create in Azure waits 2 s after its write, so with this delay it takes 4 s. Shutdown waits less than that for
    // clients, but much longer for pending changes.
    let is_create =
        |request: &FakeRequest| request.method == "PUT" && request.path.ends_with("/late");
    service.inject_for(is_create, &Fault::Delay(Duration::from_secs(2)), 1);
    let client = ClientSettings::named(server.port, "admin");
    let client = tokio::spawn(async move {
        let create = Request::new("PUT", "/v1/key/create/late");
        client.request(&create).await.map(|answer| answer.status)
    });

    // Wait for this specific create: the predefined key may also be created after the server is ready.
    while service.count("PUT /secrets/late") == 0 {
        pace(Duration::from_millis(5)).await;
    }

    server.signal(Signal::TERM);
    let answer = client.await.expect("a task");
    assert!(answer.is_err(), "its client was answered: {answer:?}");
    let limit = Duration::from_secs(30);
    assert!(server.wait_for_exit(limit).success(), "{}", server.stderr());

    let found = requests(&run);
    let records = found.get("/v1/key/create/late").expect("a record");
    assert_eq!(records.len(), 1, "{records:?}");
    assert_eq!(records[0]["outcome"], "allowed", "{records:?}");
}

/// Each case runs on its own thread, because starting or reloading a server blocks and would delay the other cases and
/// their fake services.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_documented_keystore_survives_a_restart_and_outages() {
    let (cases, runtime) = (cases(), Handle::current());
    std::thread::scope(|scope| {
        for case in &cases {
            scope.spawn(|| runtime.block_on(run_lifecycle(case)));
        }
    });
}
