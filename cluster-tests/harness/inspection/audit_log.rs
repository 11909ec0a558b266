//! Configures the audit log of a server and reads its records.

use std::collections::HashMap;
use std::path::Path;

use serde_json::Value;

use crate::harness::server::{TestDirectory, recorded_config};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

pub(crate) const AUDIT: &str = "\naudit:\n  file:\n    path: {RUN}/audit.jsonl\n";

/// Waits until the audit log has `count` records for `path`, and returns them.
pub(crate) fn records_of(run: &TestDirectory, path: &str, count: usize) -> Vec<Value> {
    wait_for(path, WAIT_TIMEOUT, || {
        let log = run.read("audit.jsonl");
        let records: Vec<_> = log
            .lines()
            .flat_map(serde_json::from_str::<Value>)
            .filter(|record| record["path"] == path)
            .collect();
        (records.len() == count).then_some(records)
    })
}

/// Returns the recorded `http.yml` configuration with an audit log at `path`. Rotated files are not compressed, so that
/// tests can read them at any time.
pub(crate) fn config_with_audit_log(mode: &str, path: &str) -> String {
    let file = format!("    path: {path}\n    compress: none\n");
    let audit = format!("audit:\n  mode: {mode}\n  file:\n{file}");
    format!("{}{audit}", recorded_config("http.yml"))
}

/// Returns the request records in the audit log of `run`, by path.
pub(crate) fn requests(run: &TestDirectory) -> HashMap<String, Vec<Value>> {
    requests_in(run.dir())
}

/// Returns the request records in the audit log in `dir`, by path.
pub(crate) fn requests_in(dir: &Path) -> HashMap<String, Vec<Value>> {
    let mut found: HashMap<String, Vec<Value>> = HashMap::new();
    for entry in std::fs::read_dir(dir).expect("directory") {
        let name = entry
            .expect("entry")
            .file_name()
            .to_string_lossy()
            .into_owned();
        let is_log = name == "audit.jsonl" || name.starts_with("audit.jsonl.0");
        let text = if is_log {
            std::fs::read_to_string(dir.join(&name)).expect("the log")
        } else {
            String::new()
        };

        for line in text.lines() {
            // A line may be incomplete if the server was killed while writing it.
            let Ok(record) = serde_json::from_str::<Value>(line) else {
                continue;
            };
            if record["type"] == "request" {
                let path = record["path"].as_str().expect("a path").to_owned();
                found.entry(path).or_default().push(record);
            }
        }
    }
    found
}
