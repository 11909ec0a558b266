//! Compares the cost of a decryption with a login token and with an API key.

use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use keswick_crypto::at_rest::RootKey;
use rcgen::{KeyPair, SigningKey as _};
use serde_json::{Value, json};

use super::nodes::Nodes;
use super::{reads, transit};
use crate::Failure;

const SUBJECT: &str = "system:serviceaccount:rook-ceph:rook-ceph-rgw";

/// Writes the files of a login mount to `directory`. Returns the configuration, and a JWT that can log in.
pub(super) fn prepare(directory: &Path) -> Result<(String, String), Failure> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ED25519)?;
    std::fs::write(directory.join("issuer.pem"), key.public_key_pem())?;
    std::fs::write(
        directory.join("token.key"),
        RootKey::generate()?.to_text().expose(),
    )?;
    let role = json!({"audience": "kms", "subject": SUBJECT, "policy": "app", "ttl": "24h"});
    let mount = json!({"issuer": "bench", "public_keys": [directory.join("issuer.pem")], "roles": {"app": role}});
    let transit = json!({"enabled": true, "token_secrets": [directory.join("token.key")], "login": {"jwt": mount}});
    let policy = json!({"app": {"allow": ["/v1/key/encrypt/*", "/v1/key/decrypt/*"]}});
    let claims = json!({"iss": "bench", "aud": "kms", "sub": SUBJECT, "exp": u32::MAX});
    let message = [json!({"alg": "EdDSA"}), claims]
        .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let signature = URL_SAFE_NO_PAD.encode(key.sign(message.as_bytes())?);
    Ok((
        format!("transit: {transit}\npolicy: {policy}\n"),
        format!("{message}.{signature}"),
    ))
}

pub(super) async fn measure(
    nodes: &Nodes,
    jwt: &str,
    rounds: u32,
    length: Duration,
) -> Result<(), Failure> {
    let leader = nodes.until_healthy().await?;
    let mut connection = nodes.targets[leader].connect_http1().await?;

    let login = transit::request(
        "",
        "PUT",
        "auth/jwt/login",
        &json!({"role": "app", "jwt": jwt}),
    );
    let response: Value = serde_json::from_slice(connection.exchange(&login).await?.body)?;
    let token = response["auth"]["client_token"]
        .as_str()
        .ok_or("the login failed")?;

    let with_key = transit::decrypt_request(&mut connection, nodes.admin_key.expose()).await?;
    let with_token = transit::decrypt_request(&mut connection, token).await?;
    reads::compare(
        nodes,
        [
            ("API key", leader, &with_key),
            ("login token", leader, &with_token),
        ],
        rounds,
        length,
    )
    .await
}
