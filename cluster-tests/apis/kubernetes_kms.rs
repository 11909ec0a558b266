//! Tests the Kubernetes KMS provider by calling it as an API server would. The messages are defined again here, from
//! the interface definition.

use std::collections::HashMap;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use crate::harness::clients::certs::{api_key, client_pem};
use crate::harness::clients::keys::rotate;
use crate::harness::clients::requests::send_ok;
use crate::harness::cluster::Cluster;
use crate::harness::server::TestDirectory;
use crate::harness::server::reload::renew_server_certificate;
use crate::harness::wait::{WAIT_TIMEOUT, Wait, wait_for};

#[derive(Clone, PartialEq, prost::Message)]
struct StatusRequest {}

#[derive(Clone, PartialEq, prost::Message)]
struct StatusResponse {
    #[prost(string, tag = "1")]
    version: String,
    #[prost(string, tag = "2")]
    healthz: String,
    #[prost(string, tag = "3")]
    key_id: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PlaintextMessage {
    #[prost(bytes = "vec", tag = "1")]
    plaintext: Vec<u8>,
    #[prost(string, tag = "2")]
    uid: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct EncryptResponse {
    #[prost(bytes = "vec", tag = "1")]
    ciphertext: Vec<u8>,
    #[prost(string, tag = "2")]
    key_id: String,
    #[prost(map = "string, bytes", tag = "3")]
    annotations: HashMap<String, Vec<u8>>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct DecryptRequest {
    #[prost(bytes = "vec", tag = "1")]
    ciphertext: Vec<u8>,
    #[prost(string, tag = "2")]
    uid: String,
    #[prost(string, tag = "3")]
    key_id: String,
}

/// A running provider, and a connection to it like that of an API server.
struct Provider {
    process: Child,
    run: Arc<TestDirectory>,
    channel: Channel,
}

impl Provider {
    /// Starts a provider that uses the key `key` on the servers at `ports`.
    fn start(ports: &[u16], key: &str) -> Self {
        let run = TestDirectory::new();
        run.set_variable("MINIO_KES_API_KEY", &api_key("admin"));
        Self::start_in(run, ports, &["-k", "--key", key])
    }

    /// Starts a provider with the environment of `run` and the arguments `more`.
    fn start_in(run: Arc<TestDirectory>, ports: &[u16], more: &[&str]) -> Self {
        let servers = ports
            .iter()
            .map(|port| format!("127.0.0.1:{port}"))
            .collect::<Vec<_>>()
            .join(",");
        let socket = run.path("kms.sock");
        let log = std::fs::File::create(run.path("err")).expect("a file");
        let args = [&["kubernetes-kms", "--socket", "kms.sock"], more].concat();
        let mut command = run.command(&args);
        command
            .env("MINIO_KES_SERVER", servers)
            .stdout(Stdio::null())
            .stderr(log);
        let process = command.spawn().expect("a process");
        wait_for("a socket", WAIT_TIMEOUT, || socket.exists().then_some(()));
        let channel = Endpoint::from_static("http://kms")
            .connect_with_connector_lazy(tower::service_fn(move |_| connect(socket.clone())));
        Self {
            process,
            run,
            channel,
        }
    }

    async fn call<Q, A>(&self, name: &str, request: Q) -> Result<A, Status>
    where
        Q: prost::Message + 'static,
        A: prost::Message + Default + 'static,
    {
        let mut client = tonic::client::Grpc::new(self.channel.clone());
        client.ready().await.expect("a connection");
        let path = format!("/v2.KeyManagementService/{name}");
        let path = PathAndQuery::try_from(path).expect("a path");
        let codec = tonic_prost::ProstCodec::<Q, A>::default();
        let mut request = Request::new(request);
        // The timeout that an API server uses.
        request.set_timeout(Duration::from_secs(3));
        client
            .unary(request, path, codec)
            .await
            .map(tonic::Response::into_inner)
    }

    async fn health(&self) -> Result<StatusResponse, Status> {
        self.call("Status", StatusRequest {}).await
    }

    async fn encrypt(&self, plaintext: &[u8]) -> EncryptResponse {
        let request = PlaintextMessage {
            plaintext: plaintext.to_vec(),
            uid: "1".to_owned(),
        };
        self.call("Encrypt", request).await.expect("a ciphertext")
    }

    async fn decrypt(&self, encrypted: &EncryptResponse) -> Result<Vec<u8>, Status> {
        let request = DecryptRequest {
            ciphertext: encrypted.ciphertext.clone(),
            uid: "2".to_owned(),
            key_id: encrypted.key_id.clone(),
        };
        let answer: PlaintextMessage = self.call("Decrypt", request).await?;
        Ok(answer.plaintext)
    }

    /// Waits until `Status` and `Encrypt` report the same key ID, which is not in `former`, and returns it. An API
    /// server does the same after a key change, polling every ten seconds.
    async fn until_new_key_id(&self, former: &[&str]) -> String {
        let wait = Wait::up_to(WAIT_TIMEOUT);
        loop {
            match self.health().await {
                Ok(health) if !former.contains(&&*health.key_id) => {
                    assert_eq!((&*health.version, &*health.healthz), ("v2", "ok"));
                    let encrypted = self.encrypt(b"seed").await;
                    assert!((1..=1024).contains(&encrypted.ciphertext.len()));
                    if encrypted.key_id == health.key_id {
                        return health.key_id;
                    }
                }
                other => wait.assert_time_left(format!("{other:?}")),
            }
            wait.pause().await;
        }
    }
}

impl Drop for Provider {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

async fn connect(
    socket: PathBuf,
) -> std::io::Result<hyper_util::rt::TokioIo<tokio::net::UnixStream>> {
    tokio::net::UnixStream::connect(socket)
        .await
        .map(hyper_util::rt::TokioIo::new)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_api_servers_notice_a_rotated_key_and_survive_a_node_failure() {
    let mut cluster = Cluster::start(3).await;
    let dials = cluster.dials();
    send_ok(&dials[0], "PUT", "/v1/key/create/k8s", &Value::Null).await;
    let ports: Vec<_> = cluster.nodes.iter().map(|node| node.port).collect();
    // One provider for each of two control-plane nodes.
    let (one, other) = (
        Provider::start(&ports, "k8s"),
        Provider::start(&ports[1..], "k8s"),
    );
    let first = one.until_new_key_id(&[]).await;
    assert_eq!(other.until_new_key_id(&[]).await, first);
    let secret = one.encrypt(b"a secret").await;
    assert_eq!(other.decrypt(&secret).await.expect("a text"), b"a secret");

    rotate(&dials[2], "k8s").await;
    let second = one.until_new_key_id(&[&first]).await;
    assert_eq!(other.until_new_key_id(&[&first]).await, second);
    assert_eq!(other.decrypt(&secret).await.expect("a text"), b"a secret");

    // Calls succeed even if a node refuses connections or hangs.
    cluster.nodes[0].kill();
    assert_eq!(one.health().await.expect("two nodes").key_id, second);
    cluster.nodes[0].start();
    cluster.until_all_ready().await;
    cluster.nodes[1].server().pause();
    for _ in 0..3 {
        let health = one.health().await.expect("two nodes");
        assert_eq!(health.key_id, second);
        assert_eq!(other.decrypt(&secret).await.expect("a text"), b"a secret");
    }
    cluster.resume_all();
    cluster.until_all_ready().await;
    let mut damaged = secret.clone();
    damaged.ciphertext[20] ^= 1;
    let refused = one.decrypt(&damaged).await.expect_err("damaged");
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused:?}");

    // A deleted key makes the provider unhealthy. A new key with the same name gets a different ID.
    send_ok(&dials[1], "DELETE", "/v1/key/delete/k8s", &Value::Null).await;

    let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(20));
    let gone = loop {
        match one.health().await {
            Ok(health) => wait.retry(format!("{health:?}")).await,
            Err(error) => break error,
        }
    };

    assert_eq!(gone.code(), Code::NotFound, "{gone:?}");
    send_ok(&dials[1], "PUT", "/v1/key/create/k8s", &Value::Null).await;
    one.until_new_key_id(&[&first, &second]).await;
    let log = one.run.read("err");
    for told in [
        "key does not exist",
        "can be used again",
        &format!("went back from {second}"),
        "failed to decrypt with k8s/",
    ] {
        assert!(log.contains(told), "{told}: {log}");
    }

    let (mut one, socket) = (one, "kms.sock");
    kill_process(Pid::from_child(&one.process), Signal::TERM).expect("a signal");
    let status = wait_for("its end", WAIT_TIMEOUT, || {
        one.process.try_wait().expect("a process")
    });
    assert_eq!(status.code(), Some(0));
    assert!(!one.run.path(socket).exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_provider_uses_a_renewed_client_certificate_and_ca() {
    let mut cluster = Cluster::start(1).await;
    let node = &mut cluster.nodes[0];
    node.until_key_exists("predefined-key").await;
    let run = TestDirectory::new();
    let use_identity = |name| {
        let (certificate, key) = client_pem(name);
        run.write("client.key", key);
        run.write("client.crt", certificate);
    };
    use_identity("admin");
    run.set_variable("MINIO_KES_KEY_FILE", "client.key");
    run.set_variable("MINIO_KES_CERT_FILE", "client.crt");
    run.set_variable(
        "SSL_CERT_FILE",
        &node.run.path("server.crt").display().to_string(),
    );
    let provider = Provider::start_in(Arc::clone(&run), &[node.port], &["--key", "predefined-key"]);
    provider.until_new_key_id(&[]).await;
    let secret = provider.encrypt(b"a secret").await;

    for (identity, code) in [("empty", Some(Code::PermissionDenied)), ("admin", None)] {
        let outcome = async || {
            provider
                .decrypt(&secret)
                .await
                .err()
                .map(|status| status.code())
        };
        let before = outcome().await;
        use_identity(identity);
        renew_server_certificate(&node.run);
        assert_eq!(outcome().await, before, "the open connection");
        // The restart ends the connection that was made with the former files.
        node.stop();
        node.start();
        node.until_ready().await;

        let wait = Wait::up_to(WAIT_TIMEOUT);
        loop {
            let actual = outcome().await;
            if actual == code {
                break;
            }

            wait.retry(format!("{identity}: {actual:?}")).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_a_provider_keeps_running_after_sighup() {
    let cluster = Cluster::start(1).await;
    cluster.nodes[0].until_key_exists("predefined-key").await;
    let mut provider = Provider::start(&[cluster.nodes[0].port], "predefined-key");
    kill_process(Pid::from_child(&provider.process), Signal::HUP).expect("a signal");
    provider.until_new_key_id(&[]).await;
    assert_eq!(provider.process.try_wait().expect("a status"), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_the_largest_plaintext_is_decrypted_again() {
    let cluster = Cluster::start(1).await;
    send_ok(
        &cluster.dials()[0],
        "PUT",
        "/v1/key/create/k8s",
        &Value::Null,
    )
    .await;
    let provider = Provider::start(&[cluster.nodes[0].port], "k8s");
    provider.until_new_key_id(&[]).await;

    let encrypt = async |bytes| {
        let request = PlaintextMessage {
            plaintext: vec![0; bytes],
            uid: "1".to_owned(),
        };
        provider
            .call::<_, EncryptResponse>("Encrypt", request)
            .await
            .ok()
            .map(|_| Value::Null)
    };
    let (bytes, _) = super::largest_inputs::largest(749_950, encrypt).await;

    let encrypted = provider.encrypt(&vec![0; bytes]).await;
    assert!(provider.decrypt(&encrypted).await.expect("a plaintext") == vec![0; bytes]);
}
