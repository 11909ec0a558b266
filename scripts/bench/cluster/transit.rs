//! Requests for the Vault transit API, which both OpenBao and Keswick serve.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};

use crate::client::Http1;
use crate::operation::EncodedRequest;
use crate::{Failure, KEY_NAME};

/// A typical context that an object store binds to a data key, in base64.
const CONTEXT: &str = "eyJiZW5jaC1idWNrZXQiOiJiZW5jaC1idWNrZXQvcGF0aC90by9vYmplY3QtMDAwMSJ9";

/// Returns a request that decrypts a data key with the key [`KEY_NAME`], which must exist.
pub(super) async fn decrypt_request(
    server: &mut Http1,
    token: &str,
) -> Result<Arc<EncodedRequest>, Failure> {
    // 32 zero bytes in base64.
    let plaintext = format!("{}=", "A".repeat(43));
    let plaintext = json!({ "plaintext": plaintext, "context": CONTEXT });
    let encrypt = request(
        token,
        "PUT",
        &format!("transit/encrypt/{KEY_NAME}"),
        &plaintext,
    );
    let reply = server.exchange(&encrypt).await?;
    reply.expect_ok()?;
    let encrypted: Value = serde_json::from_slice(reply.body)?;
    let ciphertext = &encrypted["data"]["ciphertext"];
    let ciphertext = json!({ "ciphertext": ciphertext, "context": CONTEXT });
    let decrypt = request(
        token,
        "PUT",
        &format!("transit/decrypt/{KEY_NAME}"),
        &ciphertext,
    );
    server.exchange(&decrypt).await?.expect_ok()?;
    Ok(Arc::new(EncodedRequest {
        http1: decrypt,
        http2: http::Request::new(()),
        body: Bytes::new(),
    }))
}

pub(super) fn request(token: &str, method: &str, path: &str, body: &Value) -> Vec<u8> {
    let body = match body {
        Value::Null => String::new(),
        body => body.to_string(),
    };
    let length = body.len();
    format!(
        "{method} /v1/{path} HTTP/1.1\r\nhost: localhost\r\nx-vault-token: {token}\r\n\
         content-length: {length}\r\n\r\n{body}"
    )
    .into_bytes()
}
