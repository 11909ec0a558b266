//! Runs `kes diagnose` and reads its findings.

use std::process::Output;

use serde_json::Value;

use crate::harness::clients::certs::api_key;
use crate::harness::server::Server;
use crate::harness::wait::{WAIT_TIMEOUT, poll};

pub(crate) fn kes(server: &Server, client: &str, command: &str) -> Output {
    let args = command.split(' ').chain(["-k"]).collect::<Vec<_>>();
    server.run.kes(server.port, &api_key(client), &args)
}

/// Returns what `command` prints for the admin, on both streams.
pub(crate) fn printed(server: &Server, command: &str) -> String {
    let output = kes(server, "admin", command);
    String::from_utf8([output.stdout, output.stderr].concat()).expect("text")
}

/// Returns the findings that `client` gets, after checking that the exit code agrees with them.
pub(crate) fn findings(server: &Server, client: &str) -> Vec<Value> {
    let output = kes(server, client, "diagnose --json");
    let diagnosis: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let findings = diagnosis["findings"].as_array().expect("findings");
    let is_ok = findings.iter().all(|finding| finding["severity"] == "note");
    assert_eq!(diagnosis["ok"], is_ok);
    assert_eq!(output.status.code(), Some(i32::from(!is_ok)));
    findings.clone()
}

/// Waits for a finding with `code` that contains `text`, and returns it.
#[track_caller]
pub(crate) fn until_finding(server: &Server, code: &str, text: &str) -> Value {
    let matches = |finding: &Value| finding["code"] == code && finding.to_string().contains(text);
    let found = poll(WAIT_TIMEOUT, || {
        findings(server, "admin").into_iter().find(matches)
    });
    found.unwrap_or_else(|| panic!("no {code} with {text:?}: {}", printed(server, "diagnose")))
}
