//! The durable audit log on a disk of its own that fills up, turns read-only, or loses the file: no
//! success without a record.
//!
//! Only root may mount: for another user the tests run in namespaces of their own, where that user is root.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use rustix::process::geteuid;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::audit::{config_at, requests_in};
use crate::harness::http::{Dial, Request};
use crate::harness::server::{Run, Server, output_within};
use crate::harness::wait::{LIMIT, pace, wait_for};
use crate::isolation::assert_isolated;

/// Whether the test `name` is done, because it has passed in a user and mount namespace of its own.
fn has_passed_in_namespace(name: &str) -> bool {
    if geteuid().is_root() {
        return false;
    }
    let mut command = Command::new("unshare");
    command
        .args(["--user", "--map-root-user", "--mount"])
        .arg(std::env::current_exe().expect("this program"))
        .args(["--exact", name, "--nocapture"]);
    let output = output_within(&mut command, 15 * LIMIT);
    let told = [output.stdout, output.stderr].concat();
    let told = String::from_utf8_lossy(&told);
    assert!(
        told.contains("running "),
        "this test mounts file systems, and this host does not let an ordinary user create the namespaces for that: \
         run the test as root, or allow them (sysctl user.max_user_namespaces, kernel.unprivileged_userns_clone, \
         kernel.apparmor_restrict_unprivileged_userns): {told}"
    );
    // A name that no test has would pass, too.
    let has_passed = output.status.success() && told.contains("1 passed");
    assert!(has_passed, "{name}, in a namespace of its own: {told}");
    eprintln!("{told}");
    true
}

/// A file system in memory; it goes with this.
struct Mount(PathBuf);

impl Mount {
    fn new(at: &Path, options: &str) -> Self {
        assert_isolated();
        let mut command = Command::new("mount");
        command
            .args(["-t", "tmpfs", "-o", options, "tmpfs"])
            .arg(at);
        let output = output_within(&mut command, LIMIT);
        assert!(
            output.status.success(),
            "this test mounts file systems, and this host does not allow it; run the test as root, in a container \
             with CAP_SYS_ADMIN: {output:?}"
        );
        Self(at.to_owned())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let mut command = Command::new("umount");
        output_within(command.arg("--lazy").arg(&self.0), LIMIT);
    }
}

/// Clients that ask on, and what they saw.
struct Load {
    clients: JoinSet<Vec<String>>,
    is_over: Arc<AtomicBool>,
    served: Arc<AtomicUsize>,
    refused: Arc<AtomicUsize>,
}

impl Load {
    /// With `filler`, each client also asks for what is refused, and leaves a long record.
    fn start(port: u16, filler: Option<&str>) -> Self {
        let mut load = Self {
            clients: JoinSet::new(),
            is_over: Arc::default(),
            served: Arc::default(),
            refused: Arc::default(),
        };
        for client in 0..4 {
            let dial = Dial::named(port, "admin");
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

    /// Waits for fifty more of `count`.
    async fn until_more(what: &str, count: &AtomicUsize) {
        let enough = count.load(Ordering::Relaxed) + 50;
        // A disk is full after more than 10 MiB of records.
        let deadline = Instant::now() + 3 * LIMIT;
        while count.load(Ordering::Relaxed) < enough {
            assert!(Instant::now() < deadline, "{what}");
            pace(Duration::from_millis(20)).await;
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

/// The metrics, which are told also when nothing else is done; and so is the phase.
async fn tell(port: u16) -> String {
    let admin = Dial::named(port, "admin");
    let status = admin.get("/v1/status").await.expect("an answer");
    assert_eq!(status.status, 200, "{}", status.text());
    let is_told = status.text().contains("audit log not writable");
    assert!(is_told, "{}", status.text());
    let ready = admin.get("/v1/ready").await.expect("an answer");
    assert_eq!(ready.status, 503, "{}", ready.text());
    admin.get("/v1/metrics").await.expect("metrics").text()
}

/// Each has its one record, the last ones a moment after they were answered.
fn assert_all_recorded(dir: &Path, seen: &[String]) {
    wait_for("a record of every success", LIMIT, || {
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
async fn a_disk_that_fills_up_costs_no_record_and_heals_when_there_is_room() {
    let name = "audit_disk::a_disk_that_fills_up_costs_no_record_and_heals_when_there_is_room";
    if has_passed_in_namespace(name) {
        return;
    }
    let run = Run::new();
    let disk = run.path("disk");
    std::fs::create_dir(&disk).expect("directory");
    // The server sets aside 24 MiB, and as much again when half of it is used.
    let _mount = Mount::new(&disk, "size=52m");
    std::fs::write(disk.join("ballast"), vec![0; 20 << 20]).expect("ballast");
    let text = config_at("required", "{RUN}/disk/audit.jsonl");
    let server = Server::with_config(&run, "server.yml", &text);
    let filler = format!("/v1/key/describe/{}", "x".repeat(600));
    let load = Load::start(server.port, Some(&filler));
    load.until_refused("a full disk").await;
    std::fs::remove_file(disk.join("ballast")).expect("room");
    load.until_served("with room again").await;
    load.until_refused("full once more").await;
    let told = tell(server.port).await;
    assert!(told.contains("kes_audit_writable 0"), "{told}");
    let seen = load.end().await;
    // While the disk is full: nothing waits for room.
    assert_all_recorded(&disk, &seen);
    eprintln!("{} successes, each with its record", seen.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_that_is_moved_away_or_lost_to_a_read_only_disk_costs_no_record() {
    let name = "audit_disk::a_file_that_is_moved_away_or_lost_to_a_read_only_disk_costs_no_record";
    if has_passed_in_namespace(name) {
        return;
    }
    let run = Run::new();
    let disk = run.path("disk");
    std::fs::create_dir(&disk).expect("directory");
    let text = config_at("required", "{RUN}/disk/audit.jsonl");
    let server = Server::with_config(&run, "server.yml", &text);
    let log = disk.join("audit.jsonl");
    let load = Load::start(server.port, None);
    load.until_served("at first").await;

    std::fs::rename(&log, disk.join("audit.jsonl.0-moved")).expect("moved");
    load.until_served("with a new file").await;
    // It comes with the next group.
    wait_for("a new file", LIMIT, || log.exists().then_some(()));
    // The kernel refuses to remount what has a file open: a read-only one goes on top.
    std::fs::rename(&log, disk.join("audit.jsonl.0-before")).expect("moved");
    let read_only = Mount::new(&disk, "ro");
    load.until_refused("read-only").await;
    drop(read_only);
    load.until_served("writable again").await;
    let seen = load.end().await;
    assert_all_recorded(&disk, &seen);
    eprintln!("{} successes, each with its record", seen.len());
}
