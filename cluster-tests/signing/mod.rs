//! Tests signing keys. The rig `signing` tests them with real clients.

mod lifecycle;
mod requests;

use serde_json::{Value, json};

use crate::harness::clients::transit::post;
use crate::harness::inspection::json::with;

/// Signs with `key` through the transit API. Returns a request that verifies the signature.
async fn sign(port: u16, key: &str) -> Value {
    let input = json!({"input": "aGk="});
    let signed = post(port, &format!("sign/{key}"), &input)
        .await
        .expect("signed");
    with(&input, "signature", &signed["signature"])
}

async fn is_valid(port: u16, key: &str, signed: &Value) -> bool {
    let verified = post(port, &format!("verify/{key}"), signed).await;
    verified.expect("verified")["valid"]
        .as_bool()
        .expect("a result")
}
