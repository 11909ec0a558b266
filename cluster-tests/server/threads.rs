//! Tests that a server's threads fit its machine.

use crate::harness::http::ClientSettings;
use crate::harness::server::{Server, TestDirectory, free_port, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// Starts a server after the shell command `first`. Returns its output as the error if it exits.
fn start_after(first: &str) -> Result<Server, String> {
    let run = TestDirectory::new();
    let port = free_port();
    run.write(
        "server.yml",
        run.fill_placeholders(recorded_config("http.yml"), port),
    );

    let args = ["server", "--config", "server.yml"].map(str::to_owned);
    Server::try_command(&run, port, run.shell_command(first, &args))
}

fn workers(server: &Server) -> usize {
    std::fs::read_dir(format!("/proc/{}/task", server.pid()))
        .expect("threads")
        .flatten()
        .flat_map(|thread| std::fs::read_to_string(thread.path().join("comm")))
        .filter(|name| name.starts_with("actix-rt"))
        .count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_sees_all_processors_and_uses_as_many_as_fit() {
    let processors = match std::env::var("KES_TEST_PROCESSORS") {
        Ok(simulated) => simulated.parse().expect("a number"),
        Err(_) => std::thread::available_parallelism()
            .expect("a number")
            .get(),
    };

    for (first, expected) in [
        ("ulimit -n 64", 1),
        ("ulimit -n 256", processors.min(4)),
        ("export KES_WORKERS=5", 5),
    ] {
        let server = start_after(first).expect("a server");
        let status = ClientSettings::named(server.port, "admin")
            .get("/v1/status")
            .await;

        assert_eq!(
            status.expect("a response").json()["num_cpu_used"],
            processors
        );
        wait_for(first, WAIT_TIMEOUT, || {
            (workers(&server) == expected).then_some(())
        });
    }
}

#[test]
fn workers_that_cannot_fit_are_an_error() {
    let output = start_after("ulimit -n 128; export KES_WORKERS=64")
        .err()
        .expect("an exit");
    assert!(
        output.contains("open files is 128") && !output.contains("panicked"),
        "{output}"
    );
}

#[test]
fn a_server_uses_no_huge_pages() {
    let server = Server::with_recorded_config("http.yml");
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid()));
    assert!(!status.expect("a status").contains("THP_enabled:\t1"));
}
