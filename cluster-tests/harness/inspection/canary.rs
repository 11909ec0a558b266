//! Passes known secrets through a cluster, so that tests can search its output for them.

use serde_json::{Value, json};

use crate::harness::clients::certs::{decode_base64, hex};
use crate::harness::cluster::{Cluster, Node};
use crate::harness::http::Request;
use crate::harness::inspection::files::contains_bytes;

/// Key material that is imported.
pub(crate) const CANARY: &str = "Q2FuYXJ5IGtleSBieXRlcywgZWFzeSB0byBmaW5kISE=";

/// Plaintext that is encrypted with the imported key.
const PLAINTEXT: &str = "QSBwbGFpbnRleHQsIGFzIGVhc3kgdG8gZmluZCBhZ2Fpbg==";

/// Header value that makes the server trace every use of the key.
const TRACEPARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

/// A secret in all the encodings in which it could leak.
pub(crate) struct Secret {
    pub(crate) what: &'static str,
    pub(crate) forms: Vec<(String, Vec<u8>)>,
}

impl Secret {
    fn new(what: &'static str, raw: &[u8]) -> Self {
        let part = &raw[..16];
        let digits = hex(part);
        let decimals: Vec<String> = part.iter().map(u8::to_string).collect();
        let mut forms = vec![
            ("its first half".to_owned(), part.to_owned()),
            (
                "its second half".to_owned(),
                raw[raw.len() - 16..].to_owned(),
            ),
            ("hexadecimal".to_owned(), digits.clone().into_bytes()),
            ("HEXADECIMAL".to_owned(), digits.to_uppercase().into_bytes()),
            ("a list".to_owned(), decimals.join(", ").into_bytes()),
            ("a dense list".to_owned(), decimals.join(",").into_bytes()),
        ];
        // Inside longer data, the base64 encoding of the secret depends on its offset.
        for offset in 0..3 {
            let text = base64(&[&vec![0; offset], raw].concat());
            // Drop the characters that depend on the neighboring bytes.
            let text = &text[4..text.len() - 4];
            forms.push((format!("base64 at {offset}"), text.as_bytes().to_owned()));

            let url = text.replace('+', "-").replace('/', "_");
            forms.push((format!("base64url at {offset}"), url.into_bytes()));
        }

        Self { what, forms }
    }

    /// Returns a description of the encoding in which `content` contains the secret, if any.
    pub(crate) fn found_in(&self, content: &[u8]) -> Option<String> {
        self.forms
            .iter()
            .find(|(_, form)| contains_bytes(content, form))
            .map(|(form, _)| format!("{} as {form}", self.what))
    }
}

pub(crate) fn base64(bytes: &[u8]) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

    let mut text = String::new();
    for three in bytes.chunks(3) {
        let mut bits = 0_u32;
        for index in 0..3 {
            bits = bits << 8 | u32::from(three.get(index).copied().unwrap_or(0));
        }

        for index in 0..=three.len() {
            let letter = usize::try_from(bits >> (18 - 6 * index) & 63).expect("six bits");
            text.push(char::from(LETTERS[letter]));
        }

        (three.len()..3).for_each(|_| text.push('='));
    }

    text
}

async fn call(node: &Node, path: &str, body: &Value) -> Value {
    let request = Request::new("PUT", path)
        .header("traceparent", TRACEPARENT)
        .body(body.to_string());
    let answer = node.dial().request(&request).await.expect("an answer");
    assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    match answer.text().as_str() {
        "" => Value::Null,
        _ => answer.json(),
    }
}

pub(crate) async fn import(node: &Node, name: &str) {
    let import = json!({"key": CANARY, "cipher": "AES256"});
    call(node, &format!("/v1/key/import/{name}"), &import).await;
}

/// Uses the key once through each node. Returns the secrets that must not appear in any output.
pub(crate) async fn use_key_and_collect_secrets(cluster: &Cluster) -> Vec<Secret> {
    let nodes = &cluster.nodes;
    let encrypt = json!({"plaintext": PLAINTEXT});
    let encrypted = call(&nodes[0], "/v1/key/encrypt/canary", &encrypt).await;

    let decrypt = json!({"ciphertext": encrypted["ciphertext"]});
    let decrypted = call(&nodes[1], "/v1/key/decrypt/canary", &decrypt).await;
    assert_eq!(decrypted["plaintext"], PLAINTEXT);

    let data_key = call(&nodes[2], "/v1/key/generate/canary", &json!({})).await;
    let data_key = data_key["plaintext"].as_str().expect("a data key");

    let root_key = cluster
        .root_key
        .trim()
        .rsplit(':')
        .next()
        .expect("a root key")
        .as_bytes();
    vec![
        Secret::new("the imported key", &decode_base64(CANARY)),
        Secret::new("the plaintext", &decode_base64(PLAINTEXT)),
        Secret::new("the data key", &decode_base64(data_key)),
        Secret {
            what: "the root key",
            forms: vec![("as in its file".to_owned(), root_key.to_owned())],
        },
    ]
}
