//! Tests root keys that an external service unwraps. OpenBao, an AWS KMS (moto) and SoftHSM run as real programs; GCP
//! and Azure are faked.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use keswick_test_services::bao::Bao;
use keswick_test_services::server::{FakeResponse, Fault};
use keswick_test_services::{RunningFake, azure, gcp};
use rcgen::{KeyPair, PKCS_RSA_SHA256};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::harness::clients::keys::{assert_decrypts, encrypt, use_key};
use crate::harness::clients::requests::send_ok;
use crate::harness::cluster::root_keys::{PLAIN_ROOT_KEY, rotate_root_key};
use crate::harness::cluster::{Cluster, Node};
use crate::harness::inspection::stored_secrets::{contains_root_key, has_root_key};
use crate::harness::machine::tap::RecordingRelay;
use crate::harness::server::TestDirectory;
use crate::harness::services::moto::Moto;
use crate::harness::services::otlp::Receiver;
use crate::harness::services::soft_hsm::SoftHsm;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// An unseal service and the configuration that nodes need for it.
struct Service {
    name: &'static str,
    settings: String,
    /// Environment variables that the nodes need.
    variables: Vec<(&'static str, String)>,
    /// Makes the service reject or ignore requests (`true`), or serve them again (`false`).
    be_away: Box<dyn Fn(bool)>,
}

/// Returns the `unseal` settings for `services`.
fn settings(services: &[&Service]) -> String {
    let mut settings = format!("{PLAIN_ROOT_KEY}    unseal:\n");
    for service in services {
        settings.push_str(&format!(
            "      {}: {{ {} }}\n",
            service.name, service.settings
        ));
    }
    settings
}

/// Returns the signal that pauses (`is_away`) or resumes a process.
fn pause_or_resume_signal(is_away: bool) -> Signal {
    if is_away { Signal::STOP } else { Signal::CONT }
}

fn openbao(run: &Arc<TestDirectory>) -> Service {
    let bao = Bao::start(run);
    bao.put("sys/mounts/transit", &json!({ "type": "transit" }));
    bao.put("transit/keys/root", &json!({}));
    let policy = r#"path "transit/encrypt/root" { capabilities = ["update"] }
path "transit/decrypt/root" { capabilities = ["update"] }"#;
    let (id, secret) = bao.app_role(policy, &json!({ "token_policies": "kes" }));
    let url = bao.url();
    Service {
        name: "office",
        settings: format!(
            "vault: {{ endpoint: '{url}', approle: {{ id: {id}, secret: {secret} }}, transit: {{ key: root }} }}"
        ),
        variables: Vec::new(),
        be_away: Box::new(move |is_away| bao.signal(pause_or_resume_signal(is_away))),
    }
}

fn aws() -> Service {
    let moto = Moto::start();
    let (url, key) = (moto.url(), moto.create_kms_key());
    Service {
        name: "cloud",
        settings: format!(
            "aws: {{ region: eu-central-1, endpoint: '{url}', key: {key}, credentials: {{ accesskey: AKID, secretkey: x }} }}"
        ),
        variables: Vec::new(),
        be_away: Box::new(move |is_away| moto.signal(pause_or_resume_signal(is_away))),
    }
}

fn hsm() -> Service {
    let hsm = SoftHsm::start();
    Service {
        name: "safe",
        settings: hsm.settings("123456"),
        variables: vec![hsm.variable()],
        be_away: Box::new(move |is_away| hsm.set_unplugged(is_away)),
    }
}

/// Returns a switch that makes `service` respond to every request with `refusal`, or work again.
fn outage_switch<S: 'static>(service: RunningFake<S>, refusal: FakeResponse) -> Box<dyn Fn(bool)> {
    let refusal = Fault::Answer(refusal);
    Box::new(move |is_away| {
        if is_away {
            service.server.inject(&refusal, 10_000);
        } else {
            service.server.clear_faults();
        }
    })
}

/// Starts a fake GCP KMS that simulates an outage by reporting its key as disabled.
fn gcp() -> Service {
    let service = RunningFake::<gcp::State>::start();
    let key = KeyPair::generate_for(&PKCS_RSA_SHA256).expect("a key");
    let (url, account) = (service.server.url(), gcp::ACCOUNT);
    let disabled = gcp::error(
        400,
        "FAILED_PRECONDITION",
        "projects/p/locations/l/keyRings/r/cryptoKeys/k/cryptoKeyVersions/1 is not enabled, current state is: DISABLED.",
    );
    Service {
        name: "google",
        settings: format!(
            "gcp: {{ endpoint: '{url}', key: projects/p/locations/l/keyRings/r/cryptoKeys/k, credentials: \
             {{ client_email: {account}, client_id: '1', private_key_id: k, private_key: {:?} }} }}",
            key.serialize_pem().replace("\r\n", "\n")
        ),
        variables: Vec::new(),
        be_away: outage_switch(service, disabled),
    }
}

/// Starts a fake Azure Key Vault that simulates an outage by throttling requests.
fn azure() -> Service {
    let service = RunningFake::<azure::State>::start();
    let (url, secret) = (service.server.url(), azure::CLIENT_SECRET);
    let throttled = azure::error_response(429, "Throttled", None).header("Retry-After", "1");
    Service {
        name: "microsoft",
        settings: format!(
            "azure: {{ endpoint: '{url}', key: root, credentials: \
             {{ tenant_id: tenant, client_id: client, client_secret: '{secret}' }} }}"
        ),
        variables: vec![("AZURE_AUTHORITY_HOST", url)],
        be_away: outage_switch(service, throttled),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao, moto and SoftHSM (KES_TEST_OPENBAO, KES_TEST_MOTO, KES_TEST_SOFTHSM)"]
async fn the_root_key_moves_between_real_services() {
    let run = TestDirectory::new();
    move_root_key(&[openbao(&run), aws(), hsm()]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_root_key_moves_between_fake_services() {
    move_root_key(&[gcp(), azure()]).await;
}

/// Moves the root key from each service to the next under load, following the manual. After each move, restarts all
/// nodes while the service is unavailable.
async fn move_root_key(services: &[Service]) {
    let mut cluster = Cluster::prepare(3);
    for node in &cluster.nodes {
        for (name, value) in services.iter().flat_map(|service| &service.variables) {
            node.run.set_variable(name, value);
        }
    }

    let taps = cluster.record_traffic();
    let traces = Receiver::grpc().await;
    cluster.append_config_section(&format!(
        "telemetry:\n  traces:\n    endpoint: http://127.0.0.1:{}\n    protocol: grpc\n    sampling: 0.01\n",
        traces.port
    ));
    cluster.start_all();
    cluster.until_all_ready().await;

    let dials = cluster.dials();
    send_ok(&dials[0], "PUT", "/v1/key/create/k", &Value::Null).await;
    let ciphertext = encrypt(&dials[0], "k").await;

    let plain = cluster.root_key.clone();
    let (mut before, mut current) = (PLAIN_ROOT_KEY.to_owned(), plain.clone());
    let mut former: Option<&Service> = None;
    for service in services {
        let is_over = Arc::new(AtomicBool::new(false));
        let users: Vec<_> = dials
            .iter()
            .map(|dial| tokio::spawn(use_key(dial.clone(), Arc::clone(&is_over))))
            .collect();

        let during: Vec<&Service> = former.into_iter().chain([service]).collect();
        let (during, after) = (settings(&during), settings(&[service]));
        for node in &mut cluster.nodes {
            node.replace_in_config(&before, &during);
        }
        let new = cluster.nodes[0].wrapped_root_key("new", service.name);
        rotate_root_key(&mut cluster, &current, &new);
        for node in &mut cluster.nodes {
            node.run.write("root.key", &new);
            node.replace_in_config(&during, &after);
            node.reload();
        }

        is_over.store(true, Ordering::Relaxed);
        for user in users {
            assert!(
                user.await.expect("no failed request") > 0,
                "{}",
                service.name
            );
        }

        restart_during_outage(&mut cluster, service).await;
        for (node, dial) in cluster.nodes.iter().zip(&dials) {
            assert_decrypts(dial, "k", &ciphertext).await;
            assert!(!has_root_key(node, &plain), "{}", node.name);
        }
        (before, current, former) = (after, new, Some(service));
    }

    let traffic: Vec<Vec<u8>> = taps.iter().flat_map(RecordingRelay::recorded).collect();
    assert!(traffic.iter().any(|content| !content.is_empty()));
    for content in traffic.iter().chain([&traces.raw_trace_bytes()]) {
        assert!(!contains_root_key(content, &plain), "sent");
    }
}

/// Restarts all nodes during an outage of `service`, and checks that they wait for it and start once it is back.
async fn restart_during_outage(cluster: &mut Cluster, service: &Service) {
    Node::kill_together(&mut cluster.nodes);
    (service.be_away)(true);
    let logs: Vec<_> = cluster
        .nodes
        .iter()
        .map(|node| (Arc::clone(&node.run), format!("{}.err", node.port)))
        .collect();
    for (run, log) in &logs {
        run.write(log, "");
    }
    std::thread::scope(|scope| {
        let starting = scope.spawn(|| cluster.start_all());
        for (run, log) in &logs {
            wait_for("a node that waits", WAIT_TIMEOUT, || {
                run.read(log).contains("the node waits").then_some(())
            });
        }
        (service.be_away)(false);
        starting.join().expect("the nodes start");
    });
    cluster.until_all_ready().await;
}
