//! Tests `kes backup` against real nodes, which pause for only a second before an early snapshot.

use std::fs;

use serde_json::Value;

use super::new_cluster::NewCluster;
use crate::harness::machine::mount::{Mount, rerun_in_namespace};
use crate::harness::server::Server;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// Runs the job with the credentials of its preset.
pub(super) const JOB: &str = ". job-access/env; kes backup copies";

/// Writes the files of a cluster with scheduled snapshots.
pub(super) fn init(nodes: u16) -> NewCluster {
    let cluster = NewCluster::init_with_snapshots(nodes, &["--audit"]);
    cluster
        .run
        .set_variable("KES_TEST_EARLY_PAUSE_SECONDS", "1");
    cluster
}

pub(super) fn grant(cluster: &NewCluster) {
    cluster.until_printed("kes cluster status", "Level      6");
    cluster.succeeds("kes cluster status --wait; kes access grant job --preset backup");
}

/// Starts one node with the key `first`, and copies a snapshot with that key.
pub(super) fn single_node() -> (NewCluster, Server) {
    let cluster = init(1);
    let server = cluster.start(1);
    grant(&cluster);
    cluster.succeeds("kes key create first");
    until_complete(&cluster);
    (cluster, server)
}

/// Repeats the job until the newest copy lacks nothing, and returns the path of that copy.
pub(super) fn until_complete(cluster: &NewCluster) -> String {
    let list = "kes backup copies --json";
    wait_for("a complete copy", WAIT_TIMEOUT, || {
        let report: Value = serde_json::from_str(&cluster.succeeds(list)).expect("JSON");
        (report["lag_seconds"] == 0).then(|| report["newest"].as_str().expect("a path").to_owned())
    })
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn the_job_copies_from_all_members_and_needs_a_quorum_but_no_single_member() {
    let cluster = init(3);
    let mut servers = [1, 2, 3].map(|node| cluster.start(node));
    grant(&cluster);
    cluster.succeeds("kes key create first");
    let newest = until_complete(&cluster);
    assert_eq!(
        cluster.succeeds(&format!("{JOB} 2>&1")),
        "",
        "nothing is new"
    );

    // Each node relays the file, whichever node has it.
    for node in 1..=3 {
        let port = cluster.port_of(node);
        cluster.succeeds(&format!(
            ". job-access/env; kes backup via{node} -s 127.0.0.1:{port}; cmp {newest} {}",
            newest.replace("copies", &format!("via{node}"))
        ));
    }

    // The member with the newest file dies.
    let name = newest.trim_start_matches("copies/");
    let holder = cluster.succeeds(&format!(r#"cd "$1"; ls node?/snapshots/{name} | cut -c 5"#));
    let holder = holder.trim().parse::<usize>().expect("a number") - 1;
    servers[holder].kill();
    cluster.succeeds(&format!("{JOB} --metrics job.prom"));
    let metric = cluster.run.read("job.prom");
    assert!(metric.contains("{folder=\"copies\"} 1"), "{metric}");

    // Without a quorum, the job still copies what the last node has.
    let holder = cluster.succeeds(
        r#"cd "$1"; ls node?/snapshots/*.snapshot | sort -t / -k 3 | tail -n 1 | cut -c 5"#,
    );
    let survivor = holder.trim().parse::<usize>().expect("a number") - 1;
    for (_, server) in (0..).zip(&mut servers).filter(|(at, _)| *at != survivor) {
        if server.exit_status().is_none() {
            server.kill();
        }
    }
    servers[survivor].until_logged(&["is not in sync with a quorum"]);
    cluster.fails(
        ". job-access/env; kes backup last --timeout 0s --metrics job.prom",
        "the backup is not complete",
    );
    cluster.succeeds("ls last/*.snapshot");
    assert_eq!(cluster.run.read("job.prom"), metric);
}

#[test]
fn only_exact_rules_grant_the_routes_and_they_serve_only_listed_files() {
    let (cluster, _server) = single_node();
    let policy = cluster.succeeds("kes policy show job; kes access ls");
    assert_eq!(policy.matches("/v1/").count(), 2, "{policy}");
    cluster.fails(". job-access/env; kes key ls", "not authorized");
    cluster.fails(
        ". job-access/env; kes cluster snapshot save x",
        "not authorized",
    );
    cluster.fails(
        "kes access grant other --preset backup --keys k",
        "uses no keys",
    );

    cluster.succeeds(
        r#"kes access grant wide --keys k
        echo '{"allow": ["/*", "/v1/cluster/*", "/v1/cluster/backup/*", "/v1/cluster/backup/list*"]}' |
            kes policy create wide -
        kes access grant alice --preset admin; (. alice-access/env; kes backup alice)"#,
    );
    cluster.fails(". wide-access/env; kes backup wide", "not authorized");

    cluster.succeeds(r#"echo secret >"$1/node1/snapshots/notes""#);
    for name in ["notes", "..%2Froot.key", "%2Fetc%2Fhostname"] {
        let status = cluster.succeeds(&format!(
            "cd job-access; curl -s -o ../body -w '%{{http_code}}' --cacert servers.crt --cert client.crt \
             --key client.key 'https://127.0.0.1:{}/v1/cluster/backup/fetch?member=node1&name={name}'",
            cluster.port_of(1)
        ));
        assert_eq!(status, "404", "{name}");
    }
    for route in ["list", "fetch"] {
        cluster.until_printed(
            r#"cat "$1"/node1/audit*.jsonl"#,
            &format!("/v1/cluster/backup/{route}"),
        );
    }
}

#[test]
fn the_job_says_why_a_backup_is_not_complete() {
    let cluster = init(1);
    let _server = cluster.start(1);
    cluster.until_printed("kes cluster status", "Level      6");
    cluster.fails(
        "kes backup copies --metrics job.prom",
        "the cluster is empty",
    );
    assert!(cluster.run.read("job.prom").ends_with("} 0\n"));

    grant(&cluster);
    let newest = until_complete(&cluster);

    // A damaged copy is neither accepted nor replaced, but followed by a new snapshot.
    cluster.succeeds(&format!("truncate -s 10 {newest}"));
    cluster.fails(&format!("{JOB} --timeout 0s"), "differs from the member's");
    cluster.succeeds(&format!("{JOB}; test $(stat -c %s {newest}) = 10"));

    let future = format!("{}29990101T000000Z.snapshot", &newest[..44]);
    cluster.fails(&format!("touch {future}; {JOB}"), "in the future");
    cluster.succeeds(&format!("rm {future}"));

    // The node can't write, so a revocation stays unsaved for longer than the limit.
    cluster.succeeds("kes access grant app --keys k");
    until_complete(&cluster);
    cluster.succeeds(
        r#"id=$(grep -o '"[0-9a-f]\{16\}"' copies/*.names.json | tr -d '"')
        mkdir "$1/node1/snapshots/.kes-$id.tmp"; kes access revoke app"#,
    );
    let job = format!("{JOB} --timeout 0s");
    cluster.until_printed(&job, "lacks keys or changes of access");
    cluster.until_printed(&job, "; node1: directory");

    cluster.succeeds(r#"sed -i '/^  snapshots:/,+1d' "$1/node1/config.yml"; kes reload"#);
    cluster.until_printed(&job, "no member writes scheduled snapshots");
}

#[test]
fn marked_files_and_changed_names_are_added_beside_the_former_files() {
    let (cluster, _server) = single_node();
    let records = || cluster.succeeds("cat copies/*.names.json");
    assert_eq!(records().matches("admins").count(), 1);

    cluster.succeeds(&format!(
        "kes access grant alice --preset admin; ({JOB}); ({JOB})"
    ));
    cluster.succeeds(&format!("kes access revoke alice; {JOB}"));
    assert_eq!(records().matches("admins").count(), 3);
    assert_eq!(records().matches("alice").count(), 1);

    let regular = cluster.succeeds("cd copies; ls *Z.snapshot");
    let regular = regular.trim();
    cluster.succeeds(&format!(
        r#"cd "$1/node1/snapshots"; mv {regular}{{,.lost-keys}}"#
    ));
    cluster.until_printed(JOB, "has keys that the cluster has lost");
    cluster.succeeds(&format!("cmp copies/{regular}{{,.lost-keys}}"));
    cluster.fails(
        r#"kes backup --check copies --from "$1""#,
        "merge the marked one",
    );
}

#[test]
fn the_check_uses_only_the_root_keys_that_it_is_given() {
    let (cluster, _server) = single_node();
    cluster.fails("kes backup --check copies", "needs a root key file");
    let opened = cluster.succeeds(r#"kes backup --check copies --from "$1""#);
    assert!(opened.contains("Keys       1"), "{opened}");
    cluster.succeeds(r#"kes backup --check copies --key "$1/node1/root.key""#);

    // The configuration has the right key, but the archive doesn't.
    cluster.succeeds(
        r#"mkdir -p archive/node1; cp "$1/node1/config.yml" archive/node1
        kes cluster root-key new --out archive/node1/root.key"#,
    );
    let check = r#"kes backup --check copies --from archive --config "$1/node1/config.yml""#;
    cluster.fails(check, "needs root key");
    cluster.succeeds(&format!(
        r#"mkdir archive/root-keys; cp "$1/node1/root.key" archive/root-keys/former; {check}"#
    ));

    let newest = until_complete(&cluster);
    cluster.fails(
        &format!("truncate -s -1 {newest}; {check}"),
        "failed to open snapshot",
    );
}

#[test]
#[ignore = "needs a mount namespace"]
fn the_job_leaves_the_reserve_of_a_node_free() {
    if rerun_in_namespace() {
        return;
    }
    let (cluster, _server) = single_node();
    let disk = cluster.run.path("disk");
    fs::create_dir(&disk).expect("created");
    let _volume = Mount::tmpfs(&disk, "size=257m");

    cluster.succeeds("fallocate -l 1M disk/filler");
    cluster.fails("kes backup disk/copies", "would be left on the disk");
    assert_eq!(cluster.succeeds("ls -A disk/copies"), ".gitignore\n");
    cluster.succeeds("rm disk/filler; kes backup disk/copies");
}
