//! Tests that a server uses renewed certificates for its connection to OpenBao, without a signal.

use keswick_test_services::bao::Bao;

use super::openbao::{assert_recovers, create_uncached_keys, set_up, usual_role, witness};
use crate::harness::clients::certs::{client_pem, server_pem};
use crate::harness::clients::load::BLOCKED_THRESHOLD;
use crate::harness::server::{Server, TestDirectory};
use crate::harness::wait::WAIT_TIMEOUT;

/// Replaces the certificate of OpenBao, and the client certificate with the first of `clients`.
///
/// New connections keep working until OpenBao restarts: the server also trusts OpenBao's former certificate, and OpenBao also
/// accepts the later `clients`.
fn renew_certificates(run: &TestDirectory, clients: &[(String, String)]) {
    let (former, bao) = (run.read("bao.crt"), server_pem());
    run.write("bao-ca.crt", former + &bao.0);
    run.write(
        "bao-clients.crt",
        clients
            .iter()
            .map(|(certificate, _)| certificate.as_str())
            .collect::<String>(),
    );
    for (name, (certificate, key)) in [("bao", &bao), ("bao-client", &clients[0])] {
        run.write(&format!("{name}.key"), key);
        run.write(&format!("{name}.crt"), certificate);
    }
}

/// Restarts `bao`, which ends all connections. It then has its new certificate, and rejects former client certificates.
fn restart(bao: &mut Bao) {
    bao.kill();
    bao.launch();
    bao.unseal();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs OpenBao (KES_TEST_OPENBAO)"]
async fn a_renewed_client_certificate_and_ca_are_used() {
    let (run, mut bao, config) = set_up(&usual_role());
    let port = bao.add_tls_listener("bao.crt", "bao.key", Some("bao-clients.crt"));
    let config = config.replace(&bao.url(), &format!("https://127.0.0.1:{port}"));
    let config = format!(
        "{config}    tls: {{ key: bao-client.key, cert: bao-client.crt, ca: bao-ca.crt }}\n"
    );
    let clients = ["admin", "empty", "unknown"].map(client_pem);
    run.write("bao.crt", "");
    renew_certificates(&run, &clients);
    restart(&mut bao);
    let server = Server::with_config(&run, "server.yml", &config);
    let uncached = create_uncached_keys(&server, 4).await;
    for (next, names) in (1..).zip(uncached.chunks(2)) {
        let witness = witness(&server, "predefined-key");
        renew_certificates(&run, &clients[next..]);
        assert_recovers(&server, &names[..1], WAIT_TIMEOUT).await;
        witness
            .assert_served("during a renewal", BLOCKED_THRESHOLD)
            .await;
        restart(&mut bao);
        assert_recovers(&server, &names[1..], WAIT_TIMEOUT).await;
    }
}
