//! Checks whether a server accepts its configuration and finishes starting.

use std::process::Output;
use std::sync::Arc;

use crate::harness::http::{ClientSettings, Request};
use crate::harness::server::{Server, TestDirectory, free_port, output_within};
use crate::harness::wait::WAIT_TIMEOUT;

/// Runs the check on the configuration file `name`. Returns the exit code, standard output and standard error.
pub(crate) fn check_config(run: &TestDirectory, name: &str) -> (Option<i32>, String, String) {
    let args = ["server", "--config", name, "--check"];
    let Output {
        status,
        stdout,
        stderr,
    } = output_within(&mut run.command(&args), WAIT_TIMEOUT);
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("a text");
    (status.code(), text(stdout), text(stderr))
}

/// Asserts that the server rejects `config`, and returns its error output.
pub(crate) fn startup_error(run: &Arc<TestDirectory>, config: &str) -> String {
    let port = free_port();
    run.write("refused.yml", run.fill_placeholders(config, port));

    let address = format!("127.0.0.1:{port}");
    let mut command = run.command(&["server", "--config", "refused.yml", "--addr", &address]);
    let output = output_within(&mut command, WAIT_TIMEOUT);
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{said}");
    said
}

/// Asserts that `server` is live, and rejects readiness checks and requests for keys because it waits for `what`.
pub(crate) async fn assert_waits_for(server: &Server, what: &str) {
    let dial = ClientSettings::named(server.port, "admin");
    assert_eq!(dial.get("/v1/live").await.expect("a response").status, 200);
    for path in ["/v1/ready", "/v1/key/describe/any-key"] {
        let response = dial.get(path).await.expect("a response");
        assert_eq!(response.status, 503, "{path}: {}", response.text());
        assert_eq!(
            response.json()["message"],
            format!("server is starting: waiting for {what}"),
            "{path}"
        );
    }
}

/// Asserts that `server` has started and has the predefined key.
pub(crate) async fn assert_serves(server: &Server) {
    server.until_up();

    let request = Request::new("PUT", "/v1/key/generate/predefined-key").body("{}");
    let response = ClientSettings::named(server.port, "admin")
        .request(&request)
        .await
        .expect("a response");
    assert_eq!(response.status, 200, "{}", response.text());
}
