//! Tests that a client's identity depends only on the key of its first certificate, which the handshake proves.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rcgen::{
    KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ECDSA_P521_SHA512, PKCS_ED25519,
    PKCS_RSA_SHA256, SignatureAlgorithm,
};
use rustls::AlertDescription;
use rustls::pki_types::CertificateDer;

use crate::harness::clients::certs::{
    CertificateVariant, Credentials, api_key, certificate, client_pem, identity, key_of_api_key,
};
use crate::harness::http::{ClientSettings, ConnectionEnd, Request};
use crate::harness::server::{Server, TestDirectory, output_within, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, Wait};

const SELF: &str = "/v1/identity/self/describe";

/// Returns a variant of `dial` for each of the two TLS versions.
fn tls_version_variants(dial: &ClientSettings) -> [(&'static str, ClientSettings); 2] {
    [("TLS 1.3", dial.clone()), ("TLS 1.2", dial.clone().tls12())]
}

fn key_types() -> [(&'static str, &'static SignatureAlgorithm); 5] {
    [
        ("Ed25519", &PKCS_ED25519),
        ("P-256", &PKCS_ECDSA_P256_SHA256),
        ("P-384", &PKCS_ECDSA_P384_SHA384),
        ("P-521", &PKCS_ECDSA_P521_SHA512),
        ("RSA", &PKCS_RSA_SHA256),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_key_type_has_the_identity_of_its_public_key() {
    let clients = key_types().map(|(name, kind)| (name, Credentials::generate(kind)));
    let ids: Vec<String> = clients
        .iter()
        .map(|(_, client)| format!("    - {}\n", client.identity))
        .collect();
    let policy = format!(
        "  by-key:\n    allow: [ /v1/status ]\n    identities:\n{}",
        ids.concat()
    );
    let config = recorded_config("http.yml").replace("policy:\n", &format!("policy:\n{policy}"));
    let server = Server::with_config(&TestDirectory::new(), "server.yml", &config);

    let mut wrong = Vec::new();
    for (name, client) in clients {
        for (tls, dial) in
            tls_version_variants(&ClientSettings::with(server.port, Arc::clone(&client)))
        {
            let status = dial.get("/v1/status").await.map(|answer| answer.status);
            if status != Ok(200) {
                wrong.push(format!("{name}, {tls}: /v1/status: {status:?}"));
            }
            let described = dial.get(SELF).await.map(|answer| answer.json());
            let found = described.as_ref().map(|json| json["identity"].clone());
            if found != Ok(client.identity.clone().into()) {
                wrong.push(format!("{name}, {tls}: self-describe: {described:?}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Asserts that the client `name` is not treated as the admin.
///
/// TLS proves possession of the first certificate's key only. A client that sends its own CA certificate followed by
/// another client's certificate must not get that client's identity.
async fn assert_not_admin(server: &Server, name: &str) {
    let dial = ClientSettings::named(server.port, name);
    let admin = identity("admin");
    let mut ways = tls_version_variants(&dial).to_vec();
    ways.push(("HTTP/2", dial.clone().alpn(&["h2"])));
    for (way, dial) in ways {
        for path in [SELF, "/v1/key/list/*", "/v1/metrics", "/v1/policy/list/*"] {
            let request = Request::new("GET", path);
            let answer = match way {
                "HTTP/2" => dial.h2_request(&request).await,
                _ => dial.request(&request).await,
            };
            // A refused handshake also passes.
            if let Ok(answer) = answer {
                let text = answer.text();
                assert!(!text.contains(&admin), "{name}, {way}, {path}: {text}");
                assert_ne!(answer.status, 200, "{name}, {way}, {path}: {text}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leading_ca_certificate_does_not_get_the_identity_of_the_next_one() {
    let server = Server::with_recorded_config("http.yml");
    assert_not_admin(&server, "forged").await;
    let answer = ClientSettings::named(server.port, "forged")
        .get("/v1/status")
        .await;
    if let Ok(answer) = answer {
        assert_eq!(answer.status, 400);
        assert_eq!(
            answer.text(),
            "{\"message\":\"tls: client certificate is required\"\n}"
        );
    }
    let create = Request::new("PUT", "/v1/key/create/stolen");
    let _ = ClientSettings::named(server.port, "forged")
        .request(&create)
        .await;
    let admin = ClientSettings::named(server.port, "admin");
    let stolen = admin
        .get("/v1/key/describe/stolen")
        .await
        .expect("describe");
    assert_eq!(stolen.status, 404, "a forged admin created a key");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forged_chain_is_not_admin_where_certificates_are_optional() {
    // This configuration has routes without authentication, but the ones below require it.
    let server = Server::with_recorded_config("http-skip.yml");
    let admin = identity("admin");
    for (way, dial) in tls_version_variants(&ClientSettings::named(server.port, "forged")) {
        for path in [SELF, "/v1/key/list/*", "/v1/policy/list/*"] {
            if let Ok(answer) = dial.get(path).await {
                let text = answer.text();
                assert!(
                    answer.status >= 400 && !text.contains(&admin),
                    "{way}, {path}: {text}"
                );
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_client_certificates_are_refused_but_trailing_ca_certificates_are_accepted() {
    let server = Server::with_recorded_config("http.yml");
    for (way, dial) in tls_version_variants(&ClientSettings::named(server.port, "two")) {
        let answer = dial.get("/v1/status").await.expect("answer");
        let text = answer.text();
        assert_eq!(answer.status, 400, "{way}: {text}");
        assert_eq!(
            text,
            "{\"message\":\"tls: received more than one client certificate\"\n}"
        );
    }

    for name in ["chain", "old"] {
        for (way, dial) in tls_version_variants(&ClientSettings::named(server.port, name)) {
            let answer = dial
                .get(SELF)
                .await
                .unwrap_or_else(|end| panic!("{name}, {way}: {end}"));
            assert_eq!(
                answer.json()["identity"],
                identity("admin"),
                "{name}, {way}"
            );
            assert_eq!(answer.json()["admin"], true, "{name}, {way}");
        }
    }
    assert_not_admin(&server, "adminca").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_certificate_the_handshake_fails() {
    let server = Server::with_recorded_config("http.yml");
    let required = AlertDescription::CertificateRequired;
    // RFC 5246 defines only handshake_failure, but the TLS library sends the newer alert with TLS 1.2 too.
    let allowed = [
        &[required][..],
        &[required, AlertDescription::HandshakeFailure],
    ];
    for ((way, dial), allowed) in tls_version_variants(&ClientSettings::anonymous(server.port))
        .into_iter()
        .zip(allowed)
    {
        match dial.get("/version").await.map(|answer| answer.status) {
            Err(ConnectionEnd::Alert(alert)) => {
                assert!(allowed.contains(&alert), "{way}: {alert:?}");
            }
            other => panic!("{way}: {other:?}"),
        }
    }

    assert_eq!(
        ClientSettings::named(server.port, "unknown")
            .get("/version")
            .await
            .expect("v")
            .status,
        200
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_without_its_key_is_refused() {
    let server = Server::with_recorded_config("http.yml");
    let admin = certificate(
        &key_of_api_key(&api_key("admin")),
        CertificateVariant::Usual,
    )
    .der()
    .clone();
    let own = KeyPair::generate_for(&PKCS_ED25519).expect("key");
    let thief = Credentials::new(&own, vec![admin]);
    for (way, dial) in tls_version_variants(&ClientSettings::with(server.port, thief)) {
        let answer = dial.get("/version").await.map(|answer| answer.status);
        assert!(answer.is_err(), "{way}: {answer:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_certificates_only_cause_an_error() {
    let server = Server::with_recorded_config("http.yml");
    let own = KeyPair::generate_for(&PKCS_ED25519).expect("key");
    let good = certificate(&own, CertificateVariant::Usual).der().to_vec();
    let mut cut = good.clone();
    cut.truncate(good.len() / 2);
    let mut junk = vec![0x30, 0x84, 0xff, 0xff, 0xff, 0xff];
    junk.extend_from_slice(&[0x41; 3000]);

    for der in [cut, junk, b"not a certificate".to_vec(), vec![0x30, 0]] {
        let length = der.len();
        let chain = vec![
            CertificateDer::from(der),
            CertificateDer::from(good.clone()),
        ];
        for (way, dial) in tls_version_variants(&ClientSettings::with(
            server.port,
            Credentials::new(&own, chain),
        )) {
            let answer = dial.get("/v1/status").await.map(|answer| answer.status);
            assert!(
                !matches!(answer, Ok(200)),
                "{way}, {length} bytes: {answer:?}"
            );
        }
    }

    assert_eq!(
        ClientSettings::named(server.port, "admin")
            .get("/v1/status")
            .await
            .expect("s")
            .status,
        200
    );
}

/// `openssl req -x509` creates CA certificates by default.
#[test]
fn use_of_a_ca_certificate_is_reported_to_client_and_operator() {
    let server = Server::with_recorded_config("http.yml");
    let run = &server.run;
    let authority = certificate(
        &key_of_api_key(&api_key("admin")),
        CertificateVariant::Authority,
    );
    run.write("ca.crt", authority.pem());
    let mut command = run.command(&["key", "ls", "-k"]);
    command
        .env("KES_SERVER", server.address().to_string())
        .env("KES_CLIENT_KEY", run.path("admin.key"))
        .env("KES_CLIENT_CERT", "ca.crt");
    let output = output_within(&mut command, WAIT_TIMEOUT);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        stderr.contains("'ca.crt' is the certificate of a CA (CA:TRUE)"),
        "{stderr}"
    );
    server.until_logged(&["the client's certificate is that of a CA (CA:TRUE)"]);
}

/// `SSL_CERT_FILE` may name a UTF-16 file from Windows, and may contain the quotes that `docker run --env-file` leaves
/// in place.
#[test]
fn the_client_trusts_the_certificates_in_ssl_cert_file() {
    let server = Server::with_recorded_config("http.yml");
    let run = &server.run;
    let utf16 = format!("\u{feff}{}", run.read("server.crt"));
    let utf16: Vec<u8> = utf16.encode_utf16().flat_map(u16::to_le_bytes).collect();
    run.write("windows.crt", utf16);
    let list_keys = |file: &str| {
        run.set_variable("SSL_CERT_FILE", file);
        let output = run.kes(server.port, &api_key("admin"), &["key", "ls"]);
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        (output.status.success(), stderr)
    };
    for file in ["server.crt", "windows.crt", "\"server.crt\" "] {
        assert_eq!(list_keys(file), (true, String::new()), "{file}");
    }
    let (_, stderr) = list_keys("nofile.crt");
    let cause = "unknown authority: failed to read SSL_CERT_FILE: open nofile.crt: no such file \
                 or directory";
    assert!(stderr.contains(cause), "{stderr}");
}

/// A route without authentication makes client certificates optional, but certificates forwarded by a proxy are still
/// verified.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_certificates_are_verified_although_a_route_is_open() {
    let run = TestDirectory::new();
    let ((proxy, _), (client, _)) = (client_pem("unknown"), client_pem("admin"));
    let verified = "  auth: on\n  ca: {RUN}/ca.pem\n  proxy:\n";
    let config = recorded_config("extra-proxy.yml").replace("  proxy:\n", verified);
    let config = format!("{config}\napi:\n  /v1/live:\n    skip_auth: true\n");
    let header = utf8_percent_encode(&client, NON_ALPHANUMERIC).to_string();
    let as_admin = Request::new("GET", "/v1/metrics").header("X-Tls-Client-Cert", &header);
    for (ca, status) in [(proxy.clone(), 403), (format!("{proxy}{client}"), 200)] {
        run.write("ca.pem", ca);
        let server = Server::with_config(&run, "server.yml", &config);
        let answer = ClientSettings::named(server.port, "unknown")
            .request(&as_admin)
            .await
            .expect("an answer");
        assert_eq!(answer.status, status, "{}", answer.text());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_connection_is_refused_once_its_certificate_has_expired() {
    let run = TestDirectory::new();
    let key = key_of_api_key(&api_key("admin"));
    let config = recorded_config("http-auth.yml")
        .replace("  auth: on\n", "  auth: on\n  ca: {RUN}/ca.pem\n");
    let authority = KeyPair::generate().expect("a key");
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    run.write(
        "ca.pem",
        params.self_signed(&authority).expect("a CA").pem(),
    );
    let issuer = rcgen::Issuer::new(params, authority);
    let server = Server::with_config(&run, "server.yml", &config);

    // On a busy machine, the certificate can expire before its first request.
    let status = Request::new("GET", "/v1/status");
    let wait = Wait::up_to(WAIT_TIMEOUT);
    let (mut connection, mut log) = loop {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.not_after = (SystemTime::now() + Duration::from_secs(3)).into();
        let chain = vec![
            params
                .signed_by(&key, &issuer)
                .expect("a certificate")
                .into(),
        ];
        let client = ClientSettings::with(server.port, Credentials::new(&key, chain));

        if let Ok(mut log) = client.connect().await
            && let Ok(mut connection) = client.connect().await
            && connection
                .exchange(&status)
                .await
                .is_ok_and(|response| response.status == 200)
        {
            log.send(b"GET /v1/log/error HTTP/1.1\r\nHost: x\r\n\r\n")
                .await;
            break (connection, log);
        }
        wait.retry("the certificate is not accepted").await;
    };

    let refusal = loop {
        let response = connection
            .exchange(&status)
            .await
            .expect("an open connection");
        if response.status != 200 {
            break response.text();
        }
        wait.retry("the expired certificate is accepted").await;
    };
    assert!(refusal.contains("no longer trusted"), "{refusal}");

    // A log stream ends too.
    let deadline = std::time::Instant::now() + WAIT_TIMEOUT;
    log.read_all(deadline.into()).await;
    assert!(
        std::time::Instant::now() < deadline,
        "the stream is still open"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_names_the_faulty_part_of_a_chain() {
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let [root_key, issuer_key] = [(); 2].map(|()| KeyPair::generate().expect("a key"));
    let run = TestDirectory::new();
    run.write("ca.pem", params.self_signed(&root_key).expect("a CA").pem());
    let root = rcgen::Issuer::new(params.clone(), root_key);
    let config = recorded_config("http-auth.yml")
        .replace("  auth: on\n", "  auth: on\n  ca: {RUN}/ca.pem\n");
    let server = Server::with_config(&run, "server.yml", &config);

    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, "issuer");
    params.not_after = (SystemTime::now() - Duration::from_secs(60)).into();
    let expired = params.signed_by(&issuer_key, &root).expect("a CA");
    let issuer = rcgen::Issuer::new(params, issuer_key);
    let key = key_of_api_key(&api_key("admin"));
    let issued_by = |issuer| {
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.signed_by(&key, issuer).expect("a certificate")
    };

    for (chain, logged) in [
        (
            [issued_by(&issuer), expired],
            "this is the date of a CA in the client's chain",
        ),
        (
            [issued_by(&root), issued_by(&root)],
            "the client sends several certificates of its own",
        ),
    ] {
        let chain = chain.map(Into::into).to_vec();
        let client = ClientSettings::with(server.port, Credentials::new(&key, chain));
        if let Ok(mut connection) = client.connect().await {
            let response = connection
                .exchange(&Request::new("GET", "/v1/status"))
                .await;
            assert!(!response.is_ok_and(|response| response.status == 200));
        }
        server.until_logged(&[logged]);
    }
}

/// `openssl x509 -req` creates X.509 version 1 certificates by default.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_of_version_1_is_verified() {
    const IDENTITY: &str = "b5be7e958faf2522e8a5c9eca7a55507adb0f5d854f5ab44c14ec5af119171e3";
    let run = TestDirectory::new();
    run.write(
        "client.pem",
        include_str!("../../src/crypto/testdata/pem/v1-issued.pem"),
    );
    let policy =
        format!("policy:\n  old:\n    allow: [ /v1/status ]\n    identities: [ {IDENTITY} ]\n");
    let config = recorded_config("http-auth.yml").replace("policy:\n", &policy);
    let with_ca = config.replace("  auth: on\n", "  auth: on\n  ca: {RUN}/ca.pem\n");
    run.write(
        "ca.pem",
        include_str!("../../src/crypto/testdata/pem/v1-ca.pem"),
    );

    for (config, is_known) in [(&with_ca, true), (&config, false)] {
        let server = Server::with_config(&run, "server.yml", config);
        let mut command = run.command(&["identity", "info", "-k"]);
        command
            .env("KES_SERVER", server.address().to_string())
            .env("KES_CLIENT_KEY", run.path("client.pem"))
            .env("KES_CLIENT_CERT", run.path("client.pem"));
        let output = output_within(&mut command, WAIT_TIMEOUT);
        let text = String::from_utf8_lossy(&output.stdout);
        assert_eq!(text.contains(IDENTITY), is_known, "{output:?}");
    }
}
