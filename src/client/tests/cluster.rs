//! Tests of the cluster calls: their requests, retries, choice of server and file handling.
//!
//! With `force`, `save_snapshot` replaces an existing file even if that is not a snapshot.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use keswick_wire::cluster::{ClusterHealth, JoinRequest, RESTORE_CHUNK_BYTES_MAX};

use super::*;
use crate::test_server::{Request, Server, http_response, json};

const SNAPSHOT: &str = "application/octet-stream";

/// Responds to every request with success.
fn respond_with_success(_: usize, request: &Request) -> Vec<u8> {
    match request.line.as_str() {
        "GET /v1/cluster/status" => json(200, "{\"node\":\"n1\",\"health\":\"degraded\"}\n"),
        "POST /v1/cluster/root-key/rotate"
        | "POST /v1/cluster/root-key/rotate?allow_former_key" => {
            json(200, "{\"epoch\":2,\"key_id\":\"ab\",\"resealed\":9}\n")
        }
        "GET /v1/cluster/snapshot" => http_response(200, SNAPSHOT, "sealed"),
        "POST /v1/cluster/restore/begin" => json(200, "{\"id\":\"a/7\"}\n"),
        "POST /v1/cluster/restore/commit/a%2F7" => {
            json(200, "{\"keys\":3,\"policies\":2,\"identities\":1}\n")
        }
        _ => http_response(200, "text/plain", ""),
    }
}

/// A temporary directory for a test's files.
struct TestDir(tempfile::TempDir);

impl TestDir {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a directory"))
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn names(&self) -> Vec<String> {
        std::fs::read_dir(self.0.path())
            .expect("a directory")
            .map(|entry| entry.expect("an entry").file_name())
            .map(|name| name.to_string_lossy().into_owned())
            .collect()
    }
}

fn content(path: &Path) -> String {
    std::fs::read_to_string(path).expect("a file")
}

#[tokio::test]
async fn calls_are_sent_as_documented() {
    let server = Server::start(respond_with_success).await;
    let (client, _) = client(&[&server]);

    let status = client.cluster_status().await.expect("status");
    assert_eq!(
        (&*status.node, status.health),
        ("n1", ClusterHealth::Degraded)
    );

    let request = JoinRequest {
        name: "n4".to_owned(),
        address: "h:7374".to_owned(),
        learner: false,
    };
    client.join_member(&request).await.expect("join");
    client
        .promote_member("n4", /* force */ false)
        .await
        .expect("promote");
    client
        .remove_member("a/b", /* force */ true)
        .await
        .expect("remove");
    client
        .leave_cluster(/* force */ false)
        .await
        .expect("leave");
    let rotation = client
        .rotate_root_key(/* allow_former */ false)
        .await
        .expect("rotate");
    assert_eq!((rotation.epoch, rotation.resealed), (2, 9));

    assert_eq!(
        server.request_lines(),
        [
            "GET /v1/cluster/status",
            "POST /v1/cluster/join",
            "POST /v1/cluster/promote/n4",
            "POST /v1/cluster/remove/a%2Fb",
            "POST /v1/cluster/leave",
            "POST /v1/cluster/root-key/rotate",
        ]
    );

    assert_eq!(server.requests()[3].body, "{\"force\":true}\n");
    assert_eq!(server.requests()[2].body, "{\"force\":false}\n");
    let join = &server.requests()[1];
    assert!(join.head.contains("content-type: application/json"));
    assert_eq!(
        join.body,
        "{\"name\":\"n4\",\"address\":\"h:7374\",\"learner\":false}\n"
    );

    let error = client
        .remove_member("..", /* force */ false)
        .await
        .expect_err("dots");
    assert!(error.is_api(
        400,
        "member name '..' is empty, too long or contains invalid characters"
    ));
}

#[tokio::test]
async fn non_idempotent_requests_are_not_retried() {
    let server = Server::start(|_, request| match request.line.as_str() {
        "POST /v1/cluster/leave" => refusal(503, "no leader"),
        _ => Vec::new(), // Close the connection without a response.
    })
    .await;
    let (client, retry_pauses) = client(&[&server]);
    let error = client
        .leave_cluster(/* force */ false)
        .await
        .expect_err("503");
    assert!(error.is_api(503, "no leader"));
    let error = client
        .rotate_root_key(/* allow_former */ false)
        .await
        .expect_err("broken");
    assert!(error.is_connection());
    assert_eq!(server.request_lines().len(), 2);
    assert_eq!(retry_pauses.load(Ordering::Relaxed), 0);

    // In contrast, a promotion is idempotent, and is therefore retried.
    client
        .promote_member("n4", /* force */ false)
        .await
        .expect_err("broken");
    assert_eq!(
        server.request_lines().len(),
        2 + 3,
        "a promotion is tried three times"
    );
}

#[tokio::test]
async fn leave_is_rejected_if_several_servers_are_configured() {
    let first = Server::start(respond_with_success).await;
    let second = Server::start(respond_with_success).await;
    let (client, _) = client(&[&first, &second]);
    let error = client
        .leave_cluster(/* force */ false)
        .await
        .expect_err("several servers");
    assert_eq!(
        error.to_string(),
        "kes: the operation requires a single server, but 2 are configured"
    );
    assert_eq!(
        first.request_lines().len() + second.request_lines().len(),
        0
    );
}

#[tokio::test]
async fn a_root_key_rotation_is_sent_to_a_responsive_server() {
    let down = Server::start(|_, _| refusal(500, "broken")).await;
    let up = Server::start(respond_with_success).await;
    let (client, _) = client(&[&down, &up]);
    client
        .rotate_root_key(/* allow_former */ true)
        .await
        .expect("rotate");
    let is_rotation = |line: &String| line.contains("root-key/rotate");
    assert!(!down.request_lines().iter().any(is_rotation));
    assert_eq!(
        up.request_lines().last().map(String::as_str),
        Some("POST /v1/cluster/root-key/rotate?allow_former_key")
    );
}

#[tokio::test]
async fn a_snapshot_file_is_readable_only_by_its_owner() {
    let server = Server::start(respond_with_success).await;
    let (client, _) = client(&[&server]);
    let dir = TestDir::new();
    let path = dir.file("backup");
    // An empty file, as `mktemp` creates it.
    std::fs::write(&path, "").expect("written");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).expect("changed");
    assert_eq!(
        client
            .save_snapshot(&path, /* force */ false)
            .await
            .expect("saved")
            .bytes,
        6
    );
    assert_eq!(content(&path), "sealed");
    let mode = std::fs::metadata(&path)
        .expect("a file")
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
    assert_eq!(dir.names(), ["backup"]);
}

#[tokio::test]
async fn a_failed_snapshot_download_keeps_the_existing_file() {
    let server = Server::start(|count, _| match count {
        0 => b"HTTP/1.1 200 X\r\nContent-Type: application/octet-stream\r\n\
               Content-Length: 99\r\nConnection: close\r\n\r\nsea"
            .to_vec(),
        1 => http_response(200, "text/html", "<html>"),
        2 => http_response(200, SNAPSHOT, ""),
        _ => refusal(403, error::NOT_ALLOWED),
    })
    .await;
    let (client, _) = client(&[&server]);
    let dir = TestDir::new();
    let path = dir.file("backup");
    std::fs::write(&path, "older").expect("written");

    let mut problems = Vec::new();
    for _ in 0..4 {
        let error = client
            .save_snapshot(&path, /* force */ true)
            .await
            .expect_err("no snapshot");
        problems.push(error.to_string());
    }

    assert!(
        problems[0].starts_with("kes: connection error: Get ")
            && problems[0].contains("read too slowly"),
        "{problems:?}"
    );
    assert_eq!(
        problems[1..],
        [
            "kes: invalid server response: expected a snapshot, not 'text/html'",
            "EOF",
            "not authorized: insufficient permissions",
        ]
    );
    assert_eq!(content(&path), "older");
    assert_eq!(dir.names(), ["backup"]);
}

#[tokio::test]
async fn a_snapshot_replaces_only_regular_files() {
    let server = Server::start(respond_with_success).await;
    let (client, _) = client(&[&server]);
    let dir = TestDir::new();
    for (path, problem) in [
        (dir.0.path().to_owned(), "not a regular file"),
        (dir.file("no/backup"), "no such file or directory"),
    ] {
        let error = client
            .save_snapshot(&path, /* force */ false)
            .await
            .expect_err(problem);
        let expected = format!("open {}: {problem}", path.display());
        assert_eq!(error.to_string(), expected);
    }
    assert!(dir.names().is_empty());
}

#[tokio::test]
async fn a_restore_sends_the_chunks_in_order() {
    let server = Server::start(respond_with_success).await;
    let (client, _) = client(&[&server]);
    let dir = TestDir::new();
    let path = dir.file("backup");
    let text = "s".repeat(RESTORE_CHUNK_BYTES_MAX) + "rest";
    std::fs::write(&path, &text).expect("written");

    let summary = client.restore_snapshot(&path).await.expect("restored");
    assert_eq!(
        (summary.keys, summary.policies, summary.identities),
        (3, 2, 1)
    );

    assert_eq!(
        server.request_lines(),
        [
            "POST /v1/cluster/restore/begin",
            "PUT /v1/cluster/restore/data/a%2F7/0",
            "PUT /v1/cluster/restore/data/a%2F7/524288",
            "POST /v1/cluster/restore/commit/a%2F7",
        ]
    );

    let sent: String = server
        .requests()
        .into_iter()
        .map(|request| request.body)
        .collect();
    assert_eq!(sent, text);
}

#[tokio::test]
async fn a_restore_sends_all_requests_to_the_same_server() {
    let down = Server::start(|_, _| refusal(500, "broken")).await;
    let up = Server::start(|count, request| match request.line.as_str() {
        // The first attempt to send a chunk fails. The commit fails too, and is not retried.
        "PUT /v1/cluster/restore/data/a%2F7/0" if count == 1 => Vec::new(),
        "POST /v1/cluster/restore/commit/a%2F7" => refusal(503, "no quorum"),
        _ => respond_with_success(count, request),
    })
    .await;
    let (client, retry_pauses) = client(&[&down, &up]);
    let dir = TestDir::new();
    let path = dir.file("backup");
    std::fs::write(&path, "sealed").expect("written");
    let error = client.restore_snapshot(&path).await.expect_err("503");
    assert!(error.is_api(503, "no quorum"));
    assert!(down.request_lines().len() <= 1);
    assert_eq!(up.request_lines().len(), 4);
    assert_eq!(retry_pauses.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn an_invalid_backup_file_is_not_uploaded() {
    let server = Server::start(respond_with_success).await;
    let (client, _) = client(&[&server]);
    let dir = TestDir::new();
    std::fs::write(dir.file("empty"), "").expect("written");
    for (path, expected) in [
        (dir.file("none"), "open {}: no such file or directory"),
        (dir.0.path().to_owned(), "read {}: not a regular file"),
        (dir.file("empty"), "read {}: file is empty"),
    ] {
        let error = client.restore_snapshot(&path).await.expect_err(expected);
        let expected = expected.replace("{}", &path.display().to_string());
        assert_eq!(error.to_string(), expected);
    }
    assert!(server.request_lines().is_empty());
}
