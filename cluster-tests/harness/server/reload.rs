//! Prepares and observes reloads of a running server.

use rustix::process::Signal;

use crate::harness::clients::certs::server_pem;
use crate::harness::server::{Server, TestDirectory};
use crate::harness::wait::{WAIT_TIMEOUT, poll};

pub(crate) fn renew_server_certificate(run: &TestDirectory) {
    let (certificate, key) = server_pem();
    run.write("server.key", key);
    run.write("server.crt", certificate);
}

/// Sends SIGHUP, waits until the server reports that the reload failed, and returns its error output.
pub(crate) fn reload_refused(server: &Server) -> String {
    let before = server.stderr().matches("Failed to ").count();
    server.signal(Signal::HUP);

    let refused = || {
        let text = server.stderr();
        (text.matches("Failed to ").count() > before).then_some(text)
    };
    poll(WAIT_TIMEOUT, refused)
        .unwrap_or_else(|| panic!("no refusal on stderr:\n{}", server.stderr()))
}
