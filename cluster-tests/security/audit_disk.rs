//! Tests the audit log on a separate disk that fills up, becomes read-only, or loses the file. No request may succeed
//! without a record.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;

use crate::harness::clients::requests::request_with_retries;
use crate::harness::cluster::Cluster;
use crate::harness::http::{ClientSettings, Request};
use crate::harness::inspection::audit_log::{config_with_audit_log, requests_in};
use crate::harness::machine::mount::{Mount, rerun_in_namespace};
use crate::harness::server::{Server, TestDirectory};
use crate::harness::wait::{WAIT_TIMEOUT, Wait, pace, wait_for};

/// Clients that send requests continuously, and the counts of their outcomes.
struct Load {
    clients: JoinSet<Vec<String>>,
    is_over: Arc<AtomicBool>,
    served: Arc<AtomicUsize>,
    refused: Arc<AtomicUsize>,
}

impl Load {
    /// Starts the clients. `filler` is an invalid path that each client also requests, to produce long audit records.
    fn start(port: u16, filler: Option<&str>) -> Self {
        let mut load = Self {
            clients: JoinSet::new(),
            is_over: Arc::default(),
            served: Arc::default(),
            refused: Arc::default(),
        };
        for client in 0..4 {
            let dial = ClientSettings::named(port, "admin");
            let is_over = Arc::clone(&load.is_over);
            let (served, refused) = (Arc::clone(&load.served), Arc::clone(&load.refused));
            let filler = filler.map(|path| Request::new("GET", path));
            load.clients.spawn(async move {
                let mut connection = dial.connect().await.expect("connect");
                let mut seen = Vec::new();
                for number in 0.. {
                    if is_over.load(Ordering::Relaxed) {
                        break;
                    }
                    if let Some(filler) = &filler {
                        let answer = connection.exchange(filler).await.expect("an answer");
                        assert!([400, 503].contains(&answer.status), "{}", answer.status);
                    }

                    let path = format!("/v1/key/list/load-{client}-{number}");
                    let answer = connection.exchange(&Request::new("GET", &path)).await;
                    match answer.expect("an answer").status {
                        200 => {
                            served.fetch_add(1, Ordering::Relaxed);
                            seen.push(path);
                        }
                        503 => {
                            refused.fetch_add(1, Ordering::Relaxed);
                            pace(Duration::from_millis(5)).await;
                        }
                        other => panic!("{path}: {other}"),
                    }
                }
                seen
            });
        }
        load
    }

    /// Waits until `count` has grown by 50.
    async fn until_more(what: &str, count: &AtomicUsize) {
        let enough = count.load(Ordering::Relaxed) + 50;
        // Allow extra time: filling the disk takes more than 10 MiB of records.
        let wait = Wait::up_to(3 * WAIT_TIMEOUT).every(Duration::from_millis(20));
        while count.load(Ordering::Relaxed) < enough {
            wait.retry(what).await;
        }
    }

    async fn until_refused(&self, what: &str) {
        Self::until_more(&format!("{what}: not refused"), &self.refused).await;
    }

    async fn until_served(&self, what: &str) {
        Self::until_more(&format!("{what}: not served"), &self.served).await;
    }

    async fn end(self) -> Vec<String> {
        self.is_over.store(true, Ordering::Relaxed);
        self.clients
            .join_all()
            .await
            .into_iter()
            .flatten()
            .collect()
    }
}

/// Checks that status and readiness report the unwritable audit log, and returns the metrics. These routes respond even
/// while other requests are rejected.
async fn assert_unwritable_is_reported(port: u16) -> String {
    let admin = ClientSettings::named(port, "admin");
    let status = admin.get("/v1/status").await.expect("an answer");
    assert_eq!(status.status, 200, "{}", status.text());
    let is_logged = status.text().contains("audit log not writable");
    assert!(is_logged, "{}", status.text());
    let ready = admin.get("/v1/ready").await.expect("an answer");
    assert_eq!(ready.status, 503, "{}", ready.text());
    admin.get("/v1/metrics").await.expect("metrics").text()
}

/// Asserts that each path in `seen` has exactly one record. Waits for the last records, which are written shortly after
/// the response.
fn assert_all_recorded(dir: &Path, seen: &[String]) {
    wait_for("a record of every success", WAIT_TIMEOUT, || {
        let found = requests_in(dir);
        seen.iter()
            .all(|path| found.contains_key(path))
            .then_some(())
    });
    let found = requests_in(dir);
    for path in seen {
        let records = found.get(path).map(Vec::len);
        assert_eq!(records, Some(1), "{path}: a success without a record");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a mount namespace"]
async fn a_full_disk_loses_no_record_and_recovers_when_space_is_freed() {
    if rerun_in_namespace() {
        return;
    }
    let run = TestDirectory::new();
    let disk = run.path("disk");
    std::fs::create_dir(&disk).expect("directory");
    // The server preallocates 24 MiB, and another 24 MiB when half of that is used.
    let _mount = Mount::tmpfs(&disk, "size=52m");
    std::fs::write(disk.join("ballast"), vec![0; 20 << 20]).expect("ballast");

    let text = config_with_audit_log("required", "{RUN}/disk/audit.jsonl");
    let server = Server::with_config(&run, "server.yml", &text);

    let filler = format!("/v1/key/describe/{}", "x".repeat(600));
    let load = Load::start(server.port, Some(&filler));
    load.until_refused("a full disk").await;

    std::fs::remove_file(disk.join("ballast")).expect("room");
    load.until_served("with room again").await;

    load.until_refused("full once more").await;
    let told = assert_unwritable_is_reported(server.port).await;
    assert!(told.contains("kes_audit_writable 0"), "{told}");

    let seen = load.end().await;
    // Check while the disk is still full: no record may be waiting for space.
    assert_all_recorded(&disk, &seen);
    eprintln!("{} successes, each with its record", seen.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a mount namespace"]
async fn a_moved_file_or_a_read_only_disk_loses_no_record() {
    if rerun_in_namespace() {
        return;
    }
    let run = TestDirectory::new();
    let disk = run.path("disk");
    std::fs::create_dir(&disk).expect("directory");
    let text = config_with_audit_log("required", "{RUN}/disk/audit.jsonl");
    let server = Server::with_config(&run, "server.yml", &text);
    let log = disk.join("audit.jsonl");
    let load = Load::start(server.port, None);
    load.until_served("at first").await;

    std::fs::rename(&log, disk.join("audit.jsonl.0-moved")).expect("moved");
    load.until_served("with a new file").await;
    // The next group of records creates the new file.
    wait_for("a new file", WAIT_TIMEOUT, || log.exists().then_some(()));
    // Mount a read-only file system on top, because the kernel refuses to remount one with open files.
    std::fs::rename(&log, disk.join("audit.jsonl.0-before")).expect("moved");
    let read_only = Mount::tmpfs(&disk, "ro");
    load.until_refused("read-only").await;
    drop(read_only);
    load.until_served("writable again").await;
    let seen = load.end().await;
    assert_all_recorded(&disk, &seen);
    eprintln!("{} successes, each with its record", seen.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a mount namespace"]
async fn a_node_with_a_read_only_disk_restarts_and_votes() {
    if rerun_in_namespace() {
        return;
    }
    let mut cluster = Cluster::prepare(2);
    cluster.append_config_section("audit:\n  file:\n    path: {RUN}/disk/audit.jsonl\n");
    for node in &cluster.nodes {
        std::fs::create_dir(node.run.path("disk")).expect("directory");
    }
    cluster.start_all();
    cluster.until_all_ready().await;
    let [healthy, node] = &mut cluster.nodes[..] else {
        panic!("two nodes");
    };
    // The log of a killed node is not closed, so the next start must append to it.
    node.kill();
    let disk = node.run.path("disk");
    let read_only = Mount::read_only(&disk);

    // A stop doesn't wait for the disk.
    node.start();
    node.server()
        .until_logged(&["failed to open the audit log", "ead-only"]);
    node.stop();
    node.start();
    // Two members have a quorum only together.
    let create = Request::new("PUT", "/v1/key/create/k");
    let (status, answer, was_retried) = request_with_retries(&healthy.dial(), &create).await;
    assert!(status == 200 || status == 400 && was_retried, "{answer}");
    assert_eq!(node.call("PUT", "/v1/key/generate/k").await.status, 503);
    let metrics = assert_unwritable_is_reported(node.port).await;
    assert!(metrics.contains("kes_audit_writable 0"), "{metrics}");

    drop(read_only);
    node.until_ready().await;
    assert_eq!(node.call("PUT", "/v1/key/generate/k").await.status, 200);
    let public_key = node.kes(&["audit", "key", "disk/audit.jsonl.key"]);
    assert!(public_key.status.success(), "{public_key:?}");
    let public_key = String::from_utf8_lossy(&public_key.stdout);
    node.server().until_logged(&[
        "audit log opened",
        public_key.trim(),
        "audit log is writable again",
    ]);
    node.stop();
    assert_all_recorded(&disk, &["/v1/key/generate/k".to_owned()]);
    let verified = node.kes(&["audit", "verify", "disk/audit.jsonl"]);
    assert!(verified.status.success(), "{verified:?}");
}
