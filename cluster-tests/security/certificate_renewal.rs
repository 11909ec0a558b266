//! Tests that servers use renewed certificates without a signal.

use crate::harness::clients::certs::{api_key, client_pem, server_pem};
use crate::harness::clients::load::{BLOCKED_THRESHOLD, BackgroundClient};
use crate::harness::cluster::Cluster;
use crate::harness::cluster::setups::cluster_with_all_apis;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::server::edge::{EDGE, central, edge_config, restart_central};
use crate::harness::server::reload::renew_server_certificate;
use crate::harness::server::{Server, TestDirectory, output_within};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};
use crate::security::lock_outs::{services_of, unseal_with};

/// Returns whether `kes key ls` succeeds at `server` if it trusts only the certificate in the server's directory.
fn lists_keys(server: &Server) -> bool {
    let mut command = server.run.command(&["key", "ls"]);
    command
        .env("SSL_CERT_FILE", "server.crt")
        .env("KES_API_KEY", api_key("admin"));
    command.env("KES_SERVER", server.address().to_string());
    output_within(&mut command, WAIT_TIMEOUT).status.success()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edge_and_its_central_server_use_renewed_certificates() {
    let mut central = central();
    let run = TestDirectory::new();
    let use_identity = |name: &str| {
        let (certificate, key) = client_pem(name);
        run.write("edge.key", key);
        run.write("edge.crt", certificate);
    };
    use_identity(EDGE);

    let trust = |certificates: &str| {
        run.write("next.crt", certificates);
        std::fs::rename(run.path("next.crt"), run.path("central.crt")).expect("renamed");
    };
    trust(&central.run.read("server.crt"));
    let ca = run.path("central.crt").display().to_string();
    let config = edge_config(&[central.port], &ca, "API-KEY");
    let (before, _) = config.split_once("    credentials:").expect("credentials");
    let config = format!("{before}    tls: {{ key: edge.key, cert: edge.crt, ca: {ca} }}\n");
    let edge = Server::with_config(&run, "edge.yml", &config);

    let generate = Request::new("PUT", "/v1/key/generate/predefined-key").body("{}");
    let client = BackgroundClient::start(ClientSettings::named(edge.port, "admin"), generate);

    for _ in 0..2 {
        use_identity(EDGE);

        // The central server needs up to a second to notice its new files. A client that connects
        // meanwhile must trust both certificates.
        let (certificate, key) = server_pem();
        trust(&(central.run.read("server.crt") + &certificate));
        central.run.write("server.key", key);
        central.run.write("server.crt", &certificate);
        renew_server_certificate(&edge.run);
        for server in [&central, &edge] {
            wait_for("the new certificate", WAIT_TIMEOUT, || {
                lists_keys(server).then_some(())
            });
        }
        trust(&certificate);
    }
    client
        .assert_served("during renewals", BLOCKED_THRESHOLD)
        .await;

    // A restart of the central server ends the connections that were made with the former files.
    for (identity, is_allowed) in [(EDGE, true), ("empty", false), (EDGE, true)] {
        use_identity(identity);
        central.kill();
        central = restart_central(&central.run, central.port);
        wait_for("a new connection", WAIT_TIMEOUT, || {
            (lists_keys(&edge) == is_allowed).then_some(())
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_waiting_node_trusts_the_renewed_certificate_of_each_kind_of_unseal_service() {
    let mut services = cluster_with_all_apis().await;
    let service = &mut services.nodes[0];
    let ca = service.run.path("server.crt").display().to_string();
    for settings in services_of(service) {
        let mut cluster = Cluster::start(1).await;
        let node = &mut cluster.nodes[0];
        // The AWS client has no setting for a CA.
        node.run.set_variable("SSL_CERT_FILE", &ca);
        unseal_with(node, &settings);
        node.stop();
        for _ in 0..2 {
            service.stop();
            let waiting = Server::start_blocked(&node.run, node.port);
            renew_server_certificate(&service.run);
            service.start();
            waiting.until_up();
        }
    }
}
