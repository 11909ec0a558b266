//! Finds the largest input that each operation accepts, and checks that the server takes its result back.

use serde_json::{Value, json};

use crate::apis::transit::single_node_server;
use crate::apis::transit_keys::cluster_and_edge;
use crate::harness::clients::aws::AwsClient;
use crate::harness::cluster::setups::cluster_with_all_apis;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::server::TestDirectory;
use crate::harness::wait::WAIT_TIMEOUT;

/// Returns the largest size that `attempt` accepts, and its result. The search takes few steps if `guess` is close.
pub(super) async fn largest(
    guess: usize,
    attempt: impl AsyncFn(usize) -> Option<Value>,
) -> (usize, Value) {
    let mut accepted: Option<(usize, Value)> = None;
    let mut rejected = None;
    let mut size = guess;
    let mut step = 1;
    loop {
        match attempt(size).await {
            Some(result) => accepted = Some((size, result)),
            None => rejected = Some(size),
        }

        size = match (&accepted, rejected) {
            (Some((low, _)), Some(high)) if low + 1 == high => return accepted.expect("a result"),
            (Some((low, _)), Some(high)) => low.midpoint(high),
            (Some(_), None) => size + step,
            (None, _) => size.checked_sub(step).expect("an accepted size"),
        };
        step *= 2;
    }
}

/// Returns `groups` groups of base64, which need no escapes.
fn base64(groups: usize) -> String {
    "AAAA".repeat(groups)
}

/// A client of the KES or transit API, whose JSON has the longest escapes for `+` and `/`.
struct Client {
    port: u16,
    /// `key` or `transit`.
    api: &'static str,
    /// Expected limit for a body with plaintexts.
    body_bytes: usize,
    /// Number of items in each request. One item is sent without a batch.
    items: usize,
}

impl Client {
    fn body(&self, items: &[Value]) -> String {
        let text = match self.items {
            1 => items[0].to_string(),
            _ => json!({ "batch_input": items }).to_string(),
        };
        text.replace('+', "\\u002B").replace('/', "\\u002F")
    }

    /// Returns the array of results, or the reason for the failure.
    async fn send(&self, path: &str, items: &[Value]) -> Result<Value, String> {
        let method = if path.starts_with("rewrap") {
            "POST"
        } else {
            "PUT"
        };
        let mut request =
            Request::new(method, &format!("/v1/{}/{path}", self.api)).body(self.body(items));
        request.timeout = WAIT_TIMEOUT;

        let response = ClientSettings::named(self.port, "admin")
            .request(&request)
            .await
            .map_err(|error| error.to_string())?;
        match (response.status, self.api, self.items) {
            (200, "key", _) => Ok(json!([response.json()])),
            (200, _, 1) => Ok(json!([response.json()["data"].take()])),
            (200, ..) => Ok(response.json()["data"]["batch_results"].take()),
            (status, ..) => Err(format!("{status} {:.300}", response.text())),
        }
    }

    /// Enlarges `field` of `item` as far as `path` accepts it. Returns that item, and the results.
    async fn largest(&self, path: &str, item: &Value, field: &str) -> (Value, Value) {
        let with_size = |groups| {
            let mut item = item.clone();
            item[field] = base64(groups).into();
            item
        };
        let overhead = self.body(&vec![with_size(0); self.items]).len();
        let guess = (self.body_bytes - overhead) / self.items / 4;

        let attempt = async |groups| {
            self.send(path, &vec![with_size(groups); self.items])
                .await
                .inspect_err(|reason| eprintln!("{path} with {groups} groups: {reason}"))
                .ok()
        };
        let (groups, results) = largest(guess, attempt).await;
        eprintln!(
            "{}/{path}: {} times {} bytes of {field}",
            self.api,
            self.items,
            3 * groups
        );
        (with_size(groups), results)
    }

    /// Sends `item` with the `field` of each of the `results`.
    async fn send_back(&self, path: &str, item: &Value, field: &str, results: &Value) -> Value {
        let items = (0..self.items).map(|index| {
            let mut item = item.clone();
            item[field] = results[index][field].clone();
            if let Some(version) = results[index]
                .get("version")
                .filter(|_| field == "signature")
            {
                item["version"] = version.clone();
            }
            item
        });
        let items: Vec<_> = items.collect();
        self.send(path, &items).await.expect(path)
    }

    async fn check_decryption(&self, path: &str, item: Value, field: &str) {
        let (item, encrypted) = self.largest(path, &item, field).await;
        let plaintext = item.get("plaintext").unwrap_or(&encrypted[0]["plaintext"]);
        let context = json!({ "context": item["context"] });

        let rewrapped = self
            .send_back("rewrap/k", &context, "ciphertext", &encrypted)
            .await;
        let decrypted = self
            .send_back("decrypt/k", &context, "ciphertext", &rewrapped)
            .await;
        assert!(plaintext.is_string());
        assert!((0..self.items).all(|index| decrypted[index]["plaintext"] == *plaintext));
    }

    async fn check_verification(&self, operation: &str, key: &str, input: &str, output: &str) {
        let (item, signed) = self
            .largest(&format!("{operation}/{key}"), &json!({}), input)
            .await;
        let verified = self
            .send_back(&format!("verify/{key}"), &item, output, &signed)
            .await;
        assert!((0..self.items).all(|index| verified[index]["valid"] == true));
    }

    /// Checks every operation with single items.
    async fn check_all(&self) {
        let (data_key, input) = match self.api {
            "key" => ("generate/k", "message"),
            _ => ("datakey/plaintext/k", "input"),
        };

        self.check_decryption("encrypt/k", json!({}), "plaintext")
            .await;
        self.check_decryption("encrypt/k", json!({"plaintext": "AAAA"}), "context")
            .await;
        self.check_decryption(data_key, json!({}), "context").await;
        self.check_verification("sign", "signer", input, "signature")
            .await;
        if self.api == "transit" {
            self.check_verification("hmac", "k", input, "hmac").await;
        }
    }
}

/// Creates the keys with the longest ciphertexts and signatures.
async fn create_keys(port: u16) {
    let client = crate::harness::clients::transit::Client::admin(port);
    let signer = json!({"type": "mldsa-87"});
    client.send_ok("POST", "transit/keys/k", &json!({})).await;
    client
        .send_ok("POST", "transit/keys/k/rotate", &json!({}))
        .await;
    client.send_ok("POST", "transit/keys/signer", &signer).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn the_kes_api_and_edge_servers_take_their_results_back() {
    let (central, edge) = cluster_and_edge().await;
    create_keys(central.port).await;

    for (port, api) in [
        (central.port, "key"),
        (edge.port, "key"),
        (edge.port, "transit"),
    ] {
        Client {
            port,
            api,
            body_bytes: 1_000_000,
            items: 1,
        }
        .check_all()
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn the_transit_api_takes_its_results_back() {
    let server = single_node_server(&TestDirectory::new());
    create_keys(server.port).await;
    let client = |items| Client {
        port: server.port,
        api: "transit",
        body_bytes: 32 << 20,
        items,
    };

    client(1).check_all().await;
    client(10_000)
        .check_decryption("encrypt/k", json!({"context": "AAAA"}), "plaintext")
        .await;
    client(10_000)
        .check_verification("hmac", "k", "input", "hmac")
        .await;
    client(1000)
        .check_verification("sign", "signer", "input", "signature")
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_aws_api_takes_its_results_back() {
    const KEY: &str = "predefined-key";
    let cluster = cluster_with_all_apis().await;
    let port = cluster.nodes[0].port;
    let admin = AwsClient::named(port, "admin").await;
    let send = async |operation: &str, body: Value| {
        let request = admin.request(operation, &body);
        let response = ClientSettings::anonymous(port)
            .request(&request)
            .await
            .ok()?;
        (response.status == 200).then(|| response.json())
    };
    let context = |bytes| json!({"name": "a".repeat(bytes)});

    let longest = json!(base64(1365) + "AA==");
    for (operation, field, value) in [
        ("Encrypt", "Plaintext", &longest),
        ("GenerateDataKey", "NumberOfBytes", &json!(1024)),
    ] {
        let encrypt = async |bytes| {
            send(
                operation,
                json!({"KeyId": KEY, field: value, "EncryptionContext": context(bytes)}),
            )
            .await
        };
        let (source, encrypted) = largest(60_000, encrypt).await;

        let encrypt_again = async |bytes| {
            let body = json!({
                "CiphertextBlob": encrypted["CiphertextBlob"],
                "SourceEncryptionContext": context(source),
                "DestinationKeyId": KEY,
                "DestinationEncryptionContext": context(bytes),
            });
            send("ReEncrypt", body).await
        };
        let (destination, again) = largest(2 * source, encrypt_again).await;
        assert!(destination >= source);

        for (bytes, result) in [(source, &encrypted), (destination, &again)] {
            let body = json!({"CiphertextBlob": result["CiphertextBlob"], "EncryptionContext": context(bytes)});
            let decrypted = send("Decrypt", body).await.expect("a plaintext");
            assert_eq!(
                &decrypted["Plaintext"],
                encrypted.get("Plaintext").unwrap_or(value)
            );
        }
    }
}
