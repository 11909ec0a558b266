//! Tests where and how long the token of a login works.

use std::time::Duration;

use serde_json::{Value, json};

use super::{PEM_ISSUER, ROLE, check, claims, client, encrypt, log_in, section, start, token_of};
use crate::harness::clients::certs::identity;
use crate::harness::clients::requests::send_ok;
use crate::harness::cluster::Cluster;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::server::TestDirectory;
use crate::harness::server::single_node::generate_root_key;
use crate::harness::services::issuer::IssuerKey;
use crate::harness::wait::{WAIT_TIMEOUT, Wait, pace, wait_for};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_works_at_every_node_with_the_same_secret_while_its_policy_exists() {
    let (mut cluster, key) = (Cluster::prepare(3), IssuerKey::new("k", "ES256"));
    cluster.append_config_section(&section(PEM_ISSUER, &ROLE.replace("all", "stored")));
    generate_root_key(&cluster.nodes[0].run, "token.key");
    let secret = cluster.nodes[0].run.read("token.key");
    for node in &cluster.nodes {
        node.run.write("token.key", &secret);
        node.run.write("issuer.pem", key.public_pem());
    }
    cluster.start_all();
    cluster.until_all_ready().await;
    let [first, second, third] = &mut cluster.nodes[..] else {
        unreachable!()
    };
    first.until_key_exists("predefined-key").await;
    let jwt = key.sign(&claims());
    assert_eq!(log_in(first.port, &jwt).await.status, 400);
    first.until_printed("diagnose --json", "does not have the policy 'stored'");
    let rules = json!({"allow": ["/v1/key/encrypt/*", "/v1/key/create/*"]});
    send_ok(&first.dial(), "POST", "/v1/policy/write/stored", &rules).await;

    let token = token_of(&log_in(second.port, &jwt).await);
    client(first.port, &token)
        .send("POST", "transit/keys/own", &json!({}))
        .await;
    assert!(
        first
            .kes_ok("key info own --json")
            .contains("login:ci:app:job")
    );
    second.kill();
    second.start();
    for node in [&*second, first, third] {
        node.until_ready().await;
        assert_eq!(encrypt(node.port, &token).await, 200);
    }
    let bundle = first.call("GET", "/v1/diagnose/bundle").await.text();
    assert!(bundle.contains("transit.token_secrets: token.key") && !bundle.contains(secret.trim()));

    generate_root_key(&third.run, "other.key");
    third.replace_in_config("token.key", "other.key");
    third.reload();
    assert_eq!(encrypt(third.port, &token).await, 403);
    first.until_printed("diagnose --json", "`transit.token_secrets` differs");
    third.run.write("other.key", &cluster.root_key);
    let (has_passed, output) = check(&third.run);
    assert!(
        !has_passed && output.contains("must not sign tokens"),
        "{output}"
    );
    third.until_printed("diagnose --json", "would not start again");

    let in_use = first
        .call("DELETE", "/v1/policy/delete/stored?unused")
        .await;
    assert!(
        in_use.status == 409 && in_use.text().contains("login:ci:app:*"),
        "{}",
        in_use.text()
    );
    first.kes_ok("policy rm --force stored");
    assert_eq!(encrypt(first.port, &token).await, 403);
}

#[tokio::test]
async fn a_reload_ends_a_token_on_an_open_connection_only_if_its_role_or_secret_changes() {
    let (run, key) = (TestDirectory::new(), IssuerKey::new("k", "ES256"));
    run.write("issuer.pem", key.public_pem());
    generate_root_key(&run, "next.key");
    let server = start(&run, PEM_ISSUER, ROLE);
    let config = run.read("server.yml");

    let reload = |from: &str, to: &str| {
        assert!(config.contains(from), "{from}");
        run.write("server.yml", config.replace(from, to));
        server.reload();
    };

    let token = token_of(&log_in(server.port, &key.sign(&claims())).await);
    let request = Request::new("GET", "/v1/auth/token/lookup-self").header("X-Vault-Token", &token);
    for (from, to, status) in [
        ("subject: job", "subject: [job, other]", 403),
        ("audience: kms", "audience: other", 403),
        ("policy: all", "policy: my-app", 403),
        ("issuer.test", "other.test", 403),
        ("{ app:", "{ other:", 403),
        (" ci:", " other:", 403),
        ("token.key", "next.key", 403),
        ("policy: all", "policy: all, ttl: 1m", 200),
        ("token.key", "next.key, token.key", 200),
    ] {
        reload("", "");
        let mut connection = ClientSettings::anonymous(server.port)
            .connect()
            .await
            .expect("a connection");
        assert_eq!(
            connection
                .exchange(&request)
                .await
                .expect("a response")
                .status,
            200
        );

        reload(from, to);
        assert_eq!(
            connection
                .exchange(&request)
                .await
                .expect("a response")
                .status,
            status,
            "{to}"
        );
    }

    // The role changes while the server waits for the last byte of a body.
    let request =
        Request::new("PUT", "/v1/transit/encrypt/predefined-key").header("X-Vault-Token", &token);
    let bytes = request.body(r#"{"plaintext": ""}"#).encode();
    let mut connection = ClientSettings::anonymous(server.port)
        .connect()
        .await
        .expect("a connection");
    connection.send(&bytes[..bytes.len() - 1]).await;
    pace(Duration::from_millis(200)).await;
    reload("subject: job", "subject: other");
    pace(Duration::from_millis(200)).await;
    connection.send(b"}").await;
    let response = connection
        .read_head(tokio::time::Instant::now() + WAIT_TIMEOUT)
        .await;
    assert_eq!(response.expect("a response").status, 403);

    reload("token.key", "next.key, token.key");
    let signed_by_first = token_of(&log_in(server.port, &key.sign(&claims())).await);
    reload("token.key", "next.key");
    assert_eq!(encrypt(server.port, &signed_by_first).await, 200);

    reload(
        "enabled: true",
        "enabled: true\n  require_certificate: true",
    );
    assert_eq!(log_in(server.port, &key.sign(&claims())).await.status, 403);

    for (from, to, error) in [
        (
            "policy: all",
            "policy: none",
            "the policy 'none' of 'transit.login.ci.roles.app'",
        ),
        ("token.key", "", "needs 'transit.token_secrets'"),
        (
            "token.key",
            "issuer.pem",
            "transit.token_secrets: issuer.pem",
        ),
        (
            "issuer.pem",
            "server.key",
            "transit.login.ci.public_keys: server.key",
        ),
    ] {
        run.write("server.yml", config.replace(from, to));
        let (has_passed, output) = check(&run);
        assert!(!has_passed && output.contains(error), "{output}");
    }
}

#[tokio::test]
async fn a_token_is_audited_and_gains_neither_time_nor_rights() {
    let (run, key) = (TestDirectory::new(), IssuerKey::new("k", "ES256"));
    run.write("issuer.pem", key.public_pem());
    let server = start(
        &run,
        PEM_ISSUER,
        &ROLE.replace("job", &format!("[{}, 'a*']", identity("admin"))),
    );
    let token_for = async |subject: &str| {
        let mut claims = claims();
        claims["sub"] = json!(subject);
        token_of(&log_in(server.port, &key.sign(&claims)).await)
    };

    let like_admin = client(server.port, &token_for(&identity("admin")).await);
    assert_eq!(
        like_admin
            .send("POST", "transit/keys/aws-kms-clients", &json!({}))
            .await
            .status,
        403
    );
    assert_eq!(
        like_admin
            .send("GET", "key/describe/predefined-key", &Value::Null)
            .await
            .status,
        400
    );

    let parent = client(server.port, &token_for(r#"a"b\:c"#).await);
    let expiry = async |token: &str| {
        client(server.port, token)
            .send_ok("GET", "auth/token/lookup-self", &Value::Null)
            .await["expire_time"]
            .take()
    };
    assert!(expiry(&parent.token).await.is_string());

    for path in [
        "auth/token/create",
        "auth/token/renew-self",
        "auth/cert/login",
    ] {
        let response = parent
            .send("POST", path, &json!({"ttl": "24h", "increment": "24h"}))
            .await;
        assert_eq!(
            expiry(&token_of(&response)).await,
            expiry(&parent.token).await
        );
        assert!(matches!(
            response.json()["auth"]["lease_duration"].as_u64(),
            Some(600..=900)
        ));
    }

    let child = token_of(
        &parent
            .send("POST", "auth/token/create", &json!({"ttl": 1}))
            .await,
    );

    let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(100));
    while encrypt(server.port, &child).await != 403 {
        wait.retry("the token does not expire").await;
    }

    server.until_logged(&["the token of the client has expired"]);
    assert_eq!(encrypt(server.port, &parent.token).await, 200);
    for path in ["/v1/auth/ci/login", "/v1/key/encrypt/predefined-key"] {
        wait_for(path, WAIT_TIMEOUT, || {
            let log = run.read("audit.jsonl");
            log.lines()
                .filter_map(|line| serde_json::from_str::<Value>(line).ok())
                .find(|record| {
                    record["path"] == path && record["identity"] == r#"login:ci:app:a"b\:c"#
                })
        });
    }
}

#[tokio::test]
async fn a_token_near_its_end_is_refused_a_renewal_and_stays_valid() {
    for (ttl, status) in [(79, 200), (80, 400)] {
        let (run, key) = (TestDirectory::new(), IssuerKey::new("k", "ES256"));
        run.write("issuer.pem", key.public_pem());
        let server = start(&run, PEM_ISSUER, &format!("{ROLE}, ttl: {ttl}s"));
        let parent = client(
            server.port,
            &token_of(&log_in(server.port, &key.sign(&claims())).await),
        );

        let ending = token_of(
            &parent
                .send("POST", "auth/token/create", &json!({"ttl": 65}))
                .await,
        );
        let renewed = client(server.port, &ending)
            .send("POST", "auth/token/renew-self", &Value::Null)
            .await;
        assert_eq!(renewed.status, status, "{}", renewed.text());
        assert_eq!(encrypt(server.port, &ending).await, 200);
    }
}
