//! Tests root keys that an external service unwraps. The services are other KES servers, each with its own key.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::harness::clients::keys::{assert_decrypts, encrypt, use_key};
use crate::harness::clients::requests::send_ok;
use crate::harness::cluster::root_keys::{PLAIN_ROOT_KEY, rotate_root_key, service_settings};
use crate::harness::cluster::{Cluster, Node};
use crate::harness::inspection::stored_secrets::has_root_key;
use crate::harness::server::Server;
use crate::harness::server::edge::{central, restart_central};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// Returns the root key settings with `services` as unseal services.
pub(super) fn services(services: &[(&str, &Server)]) -> String {
    let mut settings = format!("{PLAIN_ROOT_KEY}    unseal:\n");
    for (name, server) in services {
        settings.push_str(&service_settings(name, server));
    }
    settings
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_waits_for_its_unseal_service_while_the_others_serve() {
    let mut service = central();
    let mut cluster = Cluster::prepare(3);
    let settings = services(&[("other", &service)]);
    for node in &mut cluster.nodes {
        node.replace_in_config(PLAIN_ROOT_KEY, &settings);
    }

    assert!(has_root_key(&cluster.nodes[0], &cluster.root_key));
    let wrapped = cluster.nodes[0].wrapped_root_key("wrap", "other");
    assert!(wrapped.starts_with("kes:wrapped:v1:"), "{wrapped}");
    for node in &cluster.nodes {
        node.run.write("root.key", &wrapped);
    }

    cluster.start_all();
    cluster.until_all_ready().await;
    let dials = cluster.dials();
    send_ok(&dials[0], "PUT", "/v1/key/create/k", &Value::Null).await;
    let ciphertext = encrypt(&dials[0], "k").await;

    service.kill();
    // A reload doesn't need the service for a root key that is already in memory.
    cluster.nodes[0].reload();

    let mut away = cluster.nodes.pop().expect("a node");
    away.kill();
    let (run, log) = (Arc::clone(&away.run), format!("{}.err", away.port));
    let starting = std::thread::spawn(move || {
        away.start();
        away
    });
    wait_for("a node that waits", WAIT_TIMEOUT, || {
        run.read(&log).contains("the node waits").then_some(())
    });
    for dial in &dials[..2] {
        assert_decrypts(dial, "k", &ciphertext).await;
    }

    let _service = restart_central(&service.run, service.port);
    let back = tokio::task::spawn_blocking(|| starting.join().expect("a node"));
    cluster.nodes.push(back.await.expect("a node"));
    cluster.until_all_ready().await;
    assert_decrypts(&dials[2], "k", &ciphertext).await;
    for node in &cluster.nodes {
        assert!(!has_root_key(node, &cluster.root_key), "{}", node.name);
    }
}

/// A node that waits for its unseal service must stop on SIGTERM.
#[test]
fn a_node_that_waits_for_its_unseal_service_can_be_stopped() {
    let mut service = central();
    let mut cluster = Cluster::prepare(1);
    let node = &mut cluster.nodes[0];
    node.replace_in_config(PLAIN_ROOT_KEY, &services(&[("other", &service)]));
    let wrapped = node.wrapped_root_key("wrap", "other");
    node.run.write("root.key", &wrapped);
    service.kill();
    let log = std::fs::File::create(node.run.path("waiting.err")).expect("a file");
    let mut command = node.run.command(&["server", "--config", "server.yml"]);
    let mut waiting = command.stderr(log).spawn().expect("a process");
    wait_for("a node that waits", WAIT_TIMEOUT, || {
        let log = node.run.read("waiting.err");
        log.contains("the node waits").then_some(())
    });
    let pid = Pid::from_child(&waiting);
    kill_process(pid, Signal::TERM).expect("a signal");
    let status = wait_for("its end", WAIT_TIMEOUT, || {
        waiting.try_wait().expect("a process")
    });
    assert_eq!(status.code(), Some(0));
}

/// Follows the manual to switch from a plaintext root key to an unseal service, and then to a second service.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_service_is_changed_while_clients_use_keys() {
    let (first, second) = (central(), central());
    let mut cluster = Cluster::start(3).await;
    let dials = cluster.dials();
    send_ok(&dials[0], "PUT", "/v1/key/create/k", &Value::Null).await;
    let ciphertext = encrypt(&dials[0], "k").await;

    let is_over = Arc::new(AtomicBool::new(false));
    let users: Vec<_> = dials
        .iter()
        .map(|dial| tokio::spawn(use_key(dial.clone(), Arc::clone(&is_over))))
        .collect();

    let mut settings = PLAIN_ROOT_KEY.to_owned();
    let mut current = cluster.root_key.clone();
    let plain = current.clone();
    let both = [("first", &first), ("second", &second)];
    for (name, during) in [("first", &both[..1]), ("second", &both)] {
        let (before, during) = (settings, services(during));
        let after = match name {
            "first" => during.clone(),
            _ => services(&both[1..]),
        };
        for node in &mut cluster.nodes {
            node.replace_in_config(&before, &during);
        }

        let new = cluster.nodes[0].wrapped_root_key("new", name);
        rotate_root_key(&mut cluster, &current, &new);
        for node in &mut cluster.nodes {
            node.run.write("root.key", &new);
            node.replace_in_config(&during, &after);
            node.reload();
        }
        (settings, current) = (after, new);
    }

    is_over.store(true, Ordering::Relaxed);
    for user in users {
        assert!(user.await.expect("no failed request") > 0);
    }

    // The cluster must restart without the first service and without the plaintext root key.
    drop(first);
    Node::kill_together(&mut cluster.nodes);
    cluster.start_all();
    cluster.until_all_ready().await;
    for (node, dial) in cluster.nodes.iter().zip(&dials) {
        assert_decrypts(dial, "k", &ciphertext).await;
        assert!(!has_root_key(node, &plain), "{}", node.name);
    }
}
