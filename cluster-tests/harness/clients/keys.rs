//! Uses and rotates keys through the KES API.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::clients::requests::{send, send_ok};
use crate::harness::cluster::Node;
use crate::harness::http::{ClientSettings, Response};
use crate::harness::wait::pace;

/// Rotates `key` and returns the new version.
pub(crate) async fn rotate(dial: &ClientSettings, key: &str) -> u64 {
    let answer = send_ok(dial, "PUT", &format!("/v1/key/rotate/{key}"), &Value::Null).await;
    answer["version"].as_u64().expect("a number")
}

pub(crate) async fn encrypt(dial: &ClientSettings, key: &str) -> Value {
    let path = format!("/v1/key/encrypt/{key}");
    let body = json!({"plaintext": "aGVsbG8=", "context": "Y29udGV4dA=="});
    send_ok(dial, "PUT", &path, &body).await["ciphertext"].clone()
}

pub(crate) async fn decrypt(dial: &ClientSettings, key: &str, ciphertext: &Value) -> Response {
    let path = format!("/v1/key/decrypt/{key}");
    let body = json!({"ciphertext": ciphertext, "context": "Y29udGV4dA=="});
    send(dial, "PUT", &path, &body).await
}

pub(crate) async fn assert_decrypts(dial: &ClientSettings, key: &str, ciphertext: &Value) {
    let answer = decrypt(dial, key, ciphertext).await;
    assert_eq!(answer.json()["plaintext"], "aGVsbG8=", "{}", answer.text());
}

/// Returns the key version that is encoded in a ciphertext.
pub(crate) fn version_of(ciphertext: &[u8]) -> u32 {
    let (rest, number) = ciphertext.split_last_chunk::<4>().expect("a nonce");
    if rest.ends_with(b"kes-vers") {
        u32::from_be_bytes(*number)
    } else {
        1
    }
}

pub(crate) async fn hmac(node: &Node, name: &str) -> (u16, Value) {
    let answer = node.call("PUT", &format!("/v1/key/hmac/{name}")).await;
    (answer.status, answer.json()["hmac"].clone())
}

/// Encrypts and decrypts until `is_over` is set. Returns the number of rounds.
pub(crate) async fn use_key(dial: ClientSettings, is_over: Arc<AtomicBool>) -> u64 {
    let mut uses = 0;
    while !is_over.load(Ordering::Relaxed) {
        let ciphertext = encrypt(&dial, "k").await;
        assert_decrypts(&dial, "k", &ciphertext).await;
        uses += 1;
        pace(Duration::from_millis(5)).await;
    }
    uses
}
