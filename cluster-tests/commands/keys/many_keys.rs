//! Tests commands that read many keys or identities. The suite `commands` measures them with larger numbers.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::commands::new_cluster::{NewCluster, until_exit};
use crate::harness::command::pty::Terminal;
use crate::harness::machine::proxy::{LinkMode, Network};
use crate::harness::random::rng::Rng;
use crate::harness::server::Server;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// Number of keys, and of identities.
const COUNT: usize = 200;

/// Starts a proxy in front of `server` that delays each direction by half of `round_trip`.
fn distant_link(server: &Server, round_trip: Duration) -> Network {
    let network = Network::start(&[server.port], &mut Rng::new(1));
    network.set_all(LinkMode::Delay {
        mean: round_trip / 2,
        jitter: Duration::ZERO,
    });
    network
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs an idle machine, because it bounds real time"]
async fn timed_no_command_waits_one_round_trip_for_each_name() {
    const ROUND_TRIP: Duration = Duration::from_millis(150);
    let (cluster, server) = NewCluster::running();
    cluster.succeeds(&format!(
        "kes key create key-{{1..{COUNT}}}
        kes access grant app --keys 'key-*'
        kes policy assign app $(printf '%064d ' {{1..{COUNT}}})"
    ));
    let network = distant_link(&server, ROUND_TRIP);
    let distant = format!("KES_SERVER=127.0.0.1:{}", network.port(0, 0));

    for command in ["key ls --long", "identity ls --long"] {
        let began = Instant::now();
        let printed = cluster.succeeds(&format!("{distant} kes {command}"));

        // Eight requests at a time would take 25 round trips.
        let round_trips = began.elapsed().div_duration_f32(ROUND_TRIP);
        assert!(round_trips < 25.0, "{command}: {round_trips}");
        assert_eq!(printed, cluster.succeeds(&format!("kes {command}")));
        assert!(printed.lines().count() > COUNT, "{printed}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_list_is_printed_in_parts_and_shows_its_progress() {
    let (cluster, server) = NewCluster::running();
    cluster.succeeds(&format!("kes key create key-{{1..{COUNT}}}"));
    let network = distant_link(&server, Duration::from_millis(600));
    let port = network.port(0, 0);
    let list = format!("KES_SERVER=127.0.0.1:{port} kes key ls --long --json >list.json");

    // Hold the remaining responses once the first keys are in the file.
    cluster.run.write("list.json", "");
    let mut terminal = Terminal::spawn(&mut cluster.shell(&list));
    wait_for("the first keys", WAIT_TIMEOUT, || {
        cluster
            .run
            .read("list.json")
            .contains("key-1")
            .then_some(())
    });
    network.set_all(LinkMode::Hold);
    let total = format!(" of {COUNT}");
    wait_for("the progress line", WAIT_TIMEOUT, || {
        terminal.output_so_far().contains(&total).then_some(())
    });

    network.set_all(LinkMode::Pass);
    until_exit(&mut terminal);
    assert_eq!(terminal.finish(), "");
    let keys: Vec<Value> = serde_json::from_str(&cluster.run.read("list.json")).expect("JSON");
    assert_eq!(keys.len(), COUNT);
    assert!(keys.is_sorted_by_key(|key| key["name"].as_str()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_progress_line_erases_nothing_that_went_through_a_pipe() {
    let (cluster, server) = NewCluster::running();
    cluster.succeeds(&format!("kes key create key-{{1..{COUNT}}}"));
    let network = distant_link(&server, Duration::from_millis(600));
    let port = network.port(0, 0);

    let list = format!("KES_SERVER=127.0.0.1:{port} kes key ls --long --json | cat");
    let mut terminal = Terminal::spawn(&mut cluster.shell(&list));
    until_exit(&mut terminal);

    // Connecting and listing take several round trips, which have no progress of their own.
    let shown = terminal.finish_with_notices();
    let (before, list) = shown.split_once("[{").expect("a list");
    assert!(before.contains("Working ... "), "{before:?}");
    assert!(!list.contains("\x1b[2K"), "{list:?}");
}

#[test]
fn a_change_of_several_keys_stops_at_the_first_failure() {
    let (cluster, _server) = NewCluster::running();
    cluster.succeeds("kes key create first last; kes key create --type ed25519 signer");

    let printed = cluster.output("kes key rotate first signer missing last");
    for text in [
        "\"first\" has version 2",
        "each version of \"signer\"",
        "rotate key \"missing\"",
    ] {
        assert!(printed.contains(text), "{text}: {printed}");
    }
    assert!(!printed.contains("last"), "{printed}");
    assert!(!cluster.succeeds("kes key info last").contains("Version"));
}

/// The jitter entropy of AWS-LC would take most of a command's CPU time (decision 42).
#[test]
fn the_program_has_no_jitter_entropy() {
    let program = std::fs::read(env!("CARGO_BIN_EXE_kes")).expect("the program");
    let has = |symbol: &str| memchr::memmem::find(&program, symbol.as_bytes()).is_some();
    assert!(has("CRYPTO_sysrand") && !has("jent_read_entropy"));
}
