//! Tests what the snapshot commands do about other snapshots, and about signals.

use std::process::Stdio;

use keswick_test_services::server::{FakeRequest, FakeResponse, FakeServer};
use rustix::process::{Pid, Signal, kill_process};

use crate::commands::new_cluster::NewCluster;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_restore_warns_only_if_the_snapshot_directory_has_a_newer_file() {
    let (cluster, mut server) = NewCluster::init_with_snapshots(1, &[]).start_single_node();
    cluster.succeeds("kes key create k; kes cluster snapshot save saved");
    let id = cluster.succeeds(r#"kes cluster status | grep -Eom1 '[0-9a-f]{32}'"#);
    for (year, is_newer) in [(2020, true), (2022, false)] {
        server.kill();
        cluster.succeeds(&format!(
            r#"rm -rf "$1"/node1/{{data,snapshots/*}}; touch -d {year}-01-01 saved
            cp saved "$1"/node1/snapshots/kes-{}-20210101T000000Z.snapshot"#,
            id.trim()
        ));
        server = cluster.start(1);
        let printed =
            cluster.succeeds("kes cluster bootstrap; kes cluster snapshot restore saved 2>&1");
        assert!(printed.contains("20210101T000000Z.snapshot"), "{printed}");
        assert_eq!(
            printed.contains("has a newer snapshot"),
            is_newer,
            "{printed}"
        );
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_snapshot_that_is_named_in_the_future_gets_a_warning() {
    let (cluster, mut server) = NewCluster::init_with_snapshots(1, &[]).start_single_node();
    cluster.succeeds("kes key create k; kes cluster snapshot save saved");
    let id = cluster.succeeds(r#"kes cluster status | grep -Eom1 '[0-9a-f]{32}'"#);

    for (year, is_future) in [(2021, false), (2999, true)] {
        let name = format!("kes-{}-{year}0101T000000Z.snapshot", id.trim());
        server.kill();
        cluster.succeeds(&format!(
            r#"rm -rf "$1"/node1/{{data,snapshots/*}}; cp saved {name}"#
        ));
        server = cluster.start(1);
        cluster.succeeds("kes cluster status --wait");

        for command in [r#"show --key "$1"/node1/root.key"#, "restore"] {
            let printed = cluster.succeeds(&format!("kes cluster snapshot {command} {name} 2>&1"));
            assert_eq!(printed.contains("is named after"), is_future, "{printed}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn a_signal_aborts_the_upload_of_a_large_snapshot() {
    let store = FakeServer::start(|request: &FakeRequest| match request.method.as_str() {
        _ if !request.signs_aws_headers() => FakeResponse::empty(403),
        "GET" => FakeResponse::text(
            200,
            "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>",
        ),
        "POST" => FakeResponse::text(
            200,
            "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>",
        ),
        "PUT" => FakeResponse::empty(503),
        _ => FakeResponse::empty(204),
    });

    let (cluster, _server) = NewCluster::running();
    let rules = (0..170)
        .map(|number| format!("/v1/key/describe/{number:063}"))
        .collect::<Vec<_>>();
    cluster.run.write(
        "large.json",
        serde_json::json!({ "allow": rules }).to_string(),
    );
    cluster.succeeds("seq 700 | xargs -P 4 -I N kes policy create pN large.json");

    let save = format!(
        "AWS_ENDPOINT_URL={} AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b exec kes cluster snapshot save s3://backups/one",
        store.url()
    );
    let mut child = cluster
        .shell(&save)
        .stderr(Stdio::null())
        .spawn()
        .expect("a process");
    wait_for("the first part", WAIT_TIMEOUT, || {
        (store.count("PUT") > 0).then_some(())
    });

    kill_process(Pid::from_child(&child), Signal::INT).expect("a signal");
    assert_eq!(child.wait().expect("a status").code(), Some(1));
    assert_eq!(store.count("DELETE"), 1);
}
