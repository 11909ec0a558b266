//! Tests logins with a JWT. `cluster-tests/rigs/clients/login.sh` tests them with a real Kubernetes API server and real clients.

mod issuers;
mod jwt_checks;
mod tokens;
mod vault_habits;

use std::sync::Arc;

use serde_json::{Value, json};

use crate::harness::clients::transit::Client;
use crate::harness::http::Response;
use crate::harness::inspection::audit_log::config_with_audit_log;
use crate::harness::server::single_node::generate_root_key;
use crate::harness::server::{Server, TestDirectory, output_within};
use crate::harness::wait::WAIT_TIMEOUT;

/// Settings of a mount whose keys are in `issuer.pem`.
const PEM_ISSUER: &str = "method: jwt, issuer: 'https://issuer.test', public_keys: [issuer.pem]";

/// Settings of a role that admits [`claims`].
const ROLE: &str = "audience: kms, subject: job, policy: all";

/// Returns a `transit` section with the mount `ci` and its role `app`.
fn section(mount: &str, role: &str) -> String {
    format!(
        "transit:\n  enabled: true\n  token_secrets: [token.key]\n  login:\n    ci: {{ {mount}, roles: {{ app: {{ {role} }} }} }}\n"
    )
}

/// Starts a standalone server with that [`section`], an audit log and debug messages.
fn start(run: &Arc<TestDirectory>, mount: &str, role: &str) -> Server {
    generate_root_key(run, "token.key");
    let config =
        config_with_audit_log("required", "audit.jsonl").replace("error: on", "error: debug");
    Server::with_config(run, "server.yml", &(config + &section(mount, role)))
}

/// Runs `kes server --check`, and returns whether it passed, and its output.
fn check(run: &TestDirectory) -> (bool, String) {
    let output = output_within(
        &mut run.command(&["server", "--check", "--config", "server.yml"]),
        WAIT_TIMEOUT,
    );
    (
        output.status.success(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    )
}

fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}

fn claims() -> Value {
    json!({"iss": "https://issuer.test", "aud": "kms", "sub": "job", "exp": now() + 3600})
}

fn client(port: u16, token: &str) -> Client {
    Client {
        token: token.to_owned(),
        ..Client::admin(port)
    }
}

/// Logs in like a client that still sends its previous token, and has read `jwt` from a file.
async fn log_in(port: u16, jwt: &str) -> Response {
    let body = json!({"role": "app", "jwt": format!("{jwt}\n")});
    client(port, "stale")
        .send("POST", "auth/ci/login", &body)
        .await
}

#[track_caller]
fn token_of(response: &Response) -> String {
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()["auth"]["client_token"]
        .as_str()
        .expect("a token")
        .to_owned()
}

/// Returns the status of an encryption with `token`.
async fn encrypt(port: u16, token: &str) -> u16 {
    let body = json!({"plaintext": "aGk="});
    client(port, token)
        .send("PUT", "transit/encrypt/predefined-key", &body)
        .await
        .status
}
