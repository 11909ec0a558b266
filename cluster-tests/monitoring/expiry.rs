//! Tests that expiring certificates and filling folders are announced, and that a wrong clock doesn't distort a key's last use.

use std::sync::Arc;

use crate::harness::clients::certs::{api_key, client_pem, client_pem_for_days, identity};
use crate::harness::cluster::Cluster;
use crate::harness::command::diagnose::until_finding;
use crate::harness::inspection::audit_log::config_with_audit_log;
use crate::harness::machine::mount::{Mount, rerun_in_namespace};
use crate::harness::machine::prerequisite::faketime_library;
use crate::harness::server::edge::{EDGE, central, edge_config};
use crate::harness::server::{Server, TestDirectory, output_within};
use crate::harness::wait::WAIT_TIMEOUT;

/// Returns the JSON of `kes diagnose` for the admin with this `certificate`.
fn diagnose_with(server: &Server, certificate: &str) -> String {
    server.run.write("admin.crt", certificate);
    server.run.write("admin.key", client_pem("admin").1);
    let mut command = server.run.command(&[
        "diagnose",
        "-k",
        "--json",
        "--server",
        &server.address().to_string(),
    ]);
    command
        .env("KES_CLIENT_CERT", "admin.crt")
        .env("KES_CLIENT_KEY", "admin.key");
    let output = output_within(&mut command, WAIT_TIMEOUT);
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn certificates_in_the_files_of_any_section_are_announced() {
    let (central, run) = (central(), TestDirectory::new());
    run.write("trusted.crt", central.run.read("server.crt"));
    let edge = Server::with_config(
        &run,
        "edge.yml",
        &edge_config(&[central.port], "trusted.crt", &api_key(EDGE)),
    );

    for (file, code, setting) in [
        (
            "trusted.crt",
            "trusted_certificate",
            "'keystore.kes.tls.ca'",
        ),
        ("server.crt", "server_issuer", "'tls.cert'"),
    ] {
        run.write(file, run.read(file) + &client_pem_for_days("ops", -300..20));
        until_finding(&edge, code, setting);
        edge.until_logged(&[&format!("{setting} expires at")]);
    }

    let checked = output_within(
        &mut run.command(&["server", "--config", "edge.yml", "--check"]),
        WAIT_TIMEOUT,
    );
    assert!(checked.status.success(), "{checked:?}");
    assert_eq!(
        String::from_utf8_lossy(&checked.stderr)
            .matches("expires at")
            .count(),
        2
    );
}

#[test]
fn a_verified_client_certificate_is_announced_until_it_is_renewed() {
    let run = TestDirectory::new();
    let [old, renewed] = [-88..2, -1..5].map(|days| client_pem_for_days("admin", days));
    run.write("trusted.crt", format!("{old}{renewed}"));
    let config = config_with_audit_log("required", "{RUN}/audit.jsonl")
        .replace("tls:\n", "tls:\n  auth: on\n  ca: trusted.crt\n");
    let server = Server::with_config(&run, "server.yml", &config);
    let found = diagnose_with(&server, &old);
    assert!(
        found.contains("client_certificate") && found.contains(&identity("admin")),
        "{found}"
    );
    let found = diagnose_with(&server, &renewed);
    assert!(found.contains("\"ok\":true"), "{found}");
}

#[test]
fn the_generated_certificate_of_an_api_key_needs_no_renewal() {
    let server = central();
    for (days, is_reported) in [(-91..-1, false), (-31..-1, true)] {
        let found = diagnose_with(&server, &client_pem_for_days("admin", days));
        assert_eq!(
            found.contains("expired_certificate"),
            is_reported,
            "{found}"
        );
    }
}

#[test]
#[ignore = "needs a mount namespace"]
fn a_filling_audit_disk_is_announced_while_requests_still_succeed() {
    if rerun_in_namespace() {
        return;
    }
    let run = TestDirectory::new();
    std::fs::create_dir(run.path("log")).expect("a directory");
    let _disk = Mount::tmpfs(&run.path("log"), "size=110m");
    let server = Server::with_config(
        &run,
        "server.yml",
        &config_with_audit_log("required", "{RUN}/log/audit.jsonl"),
    );
    let succeeds = |args: &[&str]| {
        run.kes(server.port, &api_key("admin"), args)
            .status
            .success()
    };
    assert!(succeeds(&["diagnose", "-k"]));
    run.write("log/older", vec![1; 40 << 20]);
    until_finding(&server, "folder_space", "audit folder");
    assert!(succeeds(&["key", "create", "-k", "k"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs libfaketime"]
async fn the_last_use_has_the_time_of_most_members() {
    let mut cluster = Cluster::prepare(3);
    let run = Arc::clone(&cluster.nodes[2].run);
    run.write("clock", "+0");
    run.set_variable("LD_PRELOAD", &faketime_library());
    run.set_variable(
        "FAKETIME_TIMESTAMP_FILE",
        &run.path("clock").to_string_lossy(),
    );
    run.set_variable("FAKETIME_NO_CACHE", "1");
    run.set_variable("FAKETIME_DONT_FAKE_MONOTONIC", "1");

    cluster.start_all();
    cluster.until_all_ready().await;

    for (key, offset) in [("ahead", "+10h"), ("behind", "-10h")] {
        cluster.nodes[0].kes_ok(&format!("key create {key}"));
        run.write("clock", offset);
        cluster.nodes[2].kes_ok(&format!("key dek {key}"));

        let info = format!("key info --json {key}");
        cluster.nodes[0].until_printed(&info, "last_use");
        let info: serde_json::Value =
            serde_json::from_str(&cluster.nodes[0].kes_ok(&info)).expect("JSON");
        let at: jiff::Timestamp = info["last_use"]["at"]
            .as_str()
            .expect("a time")
            .parse()
            .expect("a time");
        assert!(
            at.as_second().abs_diff(jiff::Timestamp::now().as_second()) < 2 * 3600,
            "{info}"
        );
    }
}
