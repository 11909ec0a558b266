//! Tests servers that start before something that they depend on.

use std::process::Stdio;

use rustix::process::Signal;

use crate::harness::clients::certs::api_key;
use crate::harness::cluster::Cluster;
use crate::harness::cluster::root_keys::{PLAIN_ROOT_KEY, service_settings};
use crate::harness::machine::mount::{Mount, rerun_in_namespace};
use crate::harness::server::edge::{EDGE, central, edge_config, restart_central};
use crate::harness::server::startup::{assert_serves, assert_waits_for};
use crate::harness::server::{Server, TestDirectory, free_port, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edge_server_waits_for_its_central_server() {
    let mut central = central();
    let (run, port) = (TestDirectory::new(), free_port());
    let ca = central.run.path("server.crt").display().to_string();
    let config = edge_config(&[central.port], &ca, &api_key(EDGE));
    run.write("server.yml", run.fill_placeholders(&config, port));
    central.kill();
    let edge = Server::start_blocked(&run, port);
    assert_waits_for(&edge, "the keystore").await;
    let status = run.kes(port, &api_key("admin"), &["status", "-k"]);
    assert!(
        String::from_utf8_lossy(&status.stdout).contains("failed to connect"),
        "{status:?}"
    );
    edge.signal(Signal::HUP);
    edge.until_logged(&["reloaded when the server has started"]);

    let _central = restart_central(&central.run, central.port);
    assert_serves(&edge).await;
    wait_for("the reload", WAIT_TIMEOUT, || {
        edge.stdout()
            .contains("SIGHUP signal completed")
            .then_some(())
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_node_is_live_and_uses_a_corrected_unseal_service() {
    let service = central();
    let mut cluster = Cluster::prepare(1);
    let node = &mut cluster.nodes[0];
    let settings = service_settings("other", &service);
    node.replace_in_config(
        PLAIN_ROOT_KEY,
        &format!("{PLAIN_ROOT_KEY}    unseal:\n{settings}"),
    );
    node.run
        .write("root.key", node.wrapped_root_key("wrap", "other"));
    node.replace_in_config(&api_key(EDGE), &api_key("empty"));
    node.write_current_config();
    let server = Server::start_blocked(&node.run, node.port);
    assert_waits_for(&server, "a service that unwraps the root key").await;

    node.replace_in_config(&api_key("empty"), &api_key(EDGE));
    node.write_current_config();
    assert_serves(&server).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a mount namespace"]
async fn a_node_waits_for_disk_space() {
    if rerun_in_namespace() {
        return;
    }
    let mut cluster = Cluster::prepare(1);
    let node = &mut cluster.nodes[0];
    let disk = node.run.path("disk");
    std::fs::create_dir(&disk).expect("a directory");
    let _mount = Mount::tmpfs(&disk, "size=120m");
    node.replace_in_config("{RUN}/data", "{RUN}/disk/data");
    node.start();
    node.until_key_exists("predefined-key").await;
    node.kill();
    std::fs::write(disk.join("ballast"), vec![0; 120 << 20]).expect_err("a full disk");

    let server = Server::start_blocked(&node.run, node.port);
    assert_waits_for(&server, "disk space").await;
    std::fs::remove_file(disk.join("ballast")).expect("removed");
    assert_serves(&server).await;
}

#[test]
fn a_server_starts_before_the_host_has_its_address() {
    let run = TestDirectory::new();
    run.write(
        "server.yml",
        run.fill_placeholders(recorded_config("http.yml"), 7373),
    );

    // The address is reserved for documentation, so no host has it.
    let mut command = run.command(&[
        "server",
        "--config",
        "server.yml",
        "--addr",
        "192.0.2.7:7373",
    ]);
    let [stdout, stderr] = ["out", "err"]
        .map(|name| Stdio::from(std::fs::File::create(run.path(name)).expect("a file")));
    let mut server = command
        .stdout(stdout)
        .stderr(stderr)
        .spawn()
        .expect("a process");

    let has_started = wait_for("the start or the exit", WAIT_TIMEOUT, || {
        match server.try_wait().expect("a process") {
            Some(_) => Some(false),
            None => (run.read("out").contains("up and running")
                && run.read("err").contains("does not have"))
            .then_some(true),
        }
    });

    let _ = server.kill();
    server.wait().expect("an exit");
    assert!(has_started, "{}", run.read("err"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_has_had_keys_waits_for_its_key_directory() {
    let (run, port) = (TestDirectory::new(), free_port());
    let keys = run.path("volume/keys");
    let config = format!(
        "address: 127.0.0.1:{port}\nadmin: {{identity: disabled}}\ntls: {{key: server.key, cert: server.crt}}\n\
         keys: [{{name: a}}]\nkeystore: {{fs: {{path: '{}'}}}}\n",
        keys.display()
    );
    run.write("server.yml", config);
    Server::start_without_waiting(&run, port).until_logged(&["was created"]);

    std::fs::rename(run.path("volume"), run.path("unmounted")).expect("renamed");
    let server = Server::start_without_waiting(&run, port);
    server.until_logged(&["has had keys"]);
    assert!(!keys.exists());

    std::fs::rename(run.path("unmounted"), run.path("volume")).expect("renamed");
    wait_for("the start", WAIT_TIMEOUT, || {
        server.stdout().contains("up and running").then_some(())
    });
}
