//! Requests for the Vault transit API, which both OpenBao and Keswick serve.

use std::sync::Arc;

use bytes::Bytes;
use keswick_base::text::base64;
use serde_json::{Value, json};

use super::comparison::Figure;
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
    let (_, ciphertext) = encrypt(server, token, 32).await?;
    Ok(put(token, &format!("decrypt/{KEY_NAME}"), &ciphertext))
}

/// Returns the transit request whose CPU time is `figure`, or `None` for other figures. Creates the key of a signature.
pub(super) async fn measured_request(
    server: &mut Http1,
    token: &str,
    figure: Figure,
) -> Result<Option<Arc<EncodedRequest>>, Failure> {
    const LARGE_BYTES: usize = 256 << 10;
    let decrypt = |body: &Value| put(token, &format!("decrypt/{KEY_NAME}"), body);
    Ok(Some(match figure {
        Figure::TransitCpu => decrypt_request(server, token).await?,
        Figure::BatchCpu => {
            // Without contexts, because OpenBao limits the number of strings in a request.
            let request = put(
                token,
                &format!("encrypt/{KEY_NAME}"),
                &json!({ "plaintext": base64::encode(&[7; 32]) }),
            );
            let item = json!({ "ciphertext": ciphertext(server, &request).await? });
            decrypt(&json!({ "batch_input": vec![item; 400] }))
        }
        Figure::LargeEncryptCpu => encrypt(server, token, LARGE_BYTES).await?.0,
        Figure::LargeDecryptCpu => decrypt(&encrypt(server, token, LARGE_BYTES).await?.1),
        Figure::P256Cpu => sign_request(server, token, "ecdsa-p256").await?,
        Figure::Ed25519Cpu => sign_request(server, token, "ed25519").await?,
        Figure::RsaCpu => sign_request(server, token, "rsa-2048").await?,
        _ => return Ok(None),
    }))
}

async fn sign_request(
    server: &mut Http1,
    token: &str,
    key_type: &str,
) -> Result<Arc<EncodedRequest>, Failure> {
    server
        .send(&put(
            token,
            &format!("keys/{key_type}"),
            &json!({ "type": key_type }),
        ))
        .await?;
    Ok(put(
        token,
        &format!("sign/{key_type}"),
        &json!({ "input": CONTEXT }),
    ))
}

/// Encrypts a plaintext of `bytes`. Returns that request, and the body of a request that decrypts the result.
async fn encrypt(
    server: &mut Http1,
    token: &str,
    bytes: usize,
) -> Result<(Arc<EncodedRequest>, Value), Failure> {
    let plaintext = base64::encode(&(0..=u8::MAX).cycle().take(bytes).collect::<Vec<_>>());
    let request = put(
        token,
        &format!("encrypt/{KEY_NAME}"),
        &json!({ "plaintext": plaintext, "context": CONTEXT }),
    );
    let body = json!({ "ciphertext": ciphertext(server, &request).await?, "context": CONTEXT });
    Ok((request, body))
}

async fn ciphertext(server: &mut Http1, request: &EncodedRequest) -> Result<Value, Failure> {
    let reply = server.exchange(&request.http1).await?;
    reply.expect_ok()?;
    Ok(serde_json::from_slice::<Value>(reply.body)?["data"]["ciphertext"].take())
}

pub(super) fn put(token: &str, path: &str, body: &Value) -> Arc<EncodedRequest> {
    Arc::new(EncodedRequest {
        http1: request(token, "PUT", &format!("transit/{path}"), body),
        http2: http::Request::new(()),
        body: Bytes::new(),
    })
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
