//! Tests `kes backup` against real nodes, which pause for only a second before an early snapshot.

use std::fs;

use serde_json::Value;

use crate::commands::new_cluster::NewCluster;
use crate::harness::machine::mount::{Mount, rerun_in_namespace};
use crate::harness::server::Server;
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

/// Runs the job with the credentials of its preset.
pub(in crate::commands) const JOB: &str = ". job-access/env; kes backup copies";

/// Writes the files of a cluster with scheduled snapshots.
pub(in crate::commands) fn init(nodes: u16) -> NewCluster {
    let cluster = NewCluster::init_with_snapshots(nodes, &["--audit"]);
    cluster
        .run
        .set_variable("KES_TEST_EARLY_PAUSE_SECONDS", "1");
    cluster
}

pub(in crate::commands) fn grant(cluster: &NewCluster) {
    cluster.until_printed("kes cluster status", "Level      6");
    cluster.succeeds("kes cluster status --wait; kes access grant job --preset backup");
}

/// Starts one node with the key `first`, and copies a snapshot with that key.
pub(in crate::commands) fn single_node() -> (NewCluster, Server) {
    let cluster = init(1);
    let server = cluster.start(1);
    grant(&cluster);
    cluster.succeeds("kes key create first");
    until_complete(&cluster);
    (cluster, server)
}

/// Repeats the job until the newest copy lacks nothing, and returns the path of that copy.
pub(in crate::commands) fn until_complete(cluster: &NewCluster) -> String {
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
            kes policy create --force wide -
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

    // A damaged copy of the right size is set aside, and fetched again.
    cluster.succeeds(&format!(
        "cp {newest} good; printf junk | dd of={newest} bs=1 seek=100 conv=notrunc"
    ));
    let printed = cluster.succeeds(&format!(
        "{JOB} 2>&1; cmp good {newest}; ls {newest}.*.damaged"
    ));
    assert!(printed.contains("is damaged"), "{printed}");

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
    cluster.until_printed(&job, "lacks changes from");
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

/// The job's unit hides the node's directory, so only the listing can tell how much the node needs.
#[test]
#[ignore = "needs a mount namespace"]
fn the_job_leaves_more_space_on_the_disk_of_a_large_node() {
    if rerun_in_namespace() {
        return;
    }
    let cluster = init(1);
    let disk = cluster.run.path("disk");
    fs::create_dir(&disk).expect("created");
    let _volume = Mount::tmpfs(&disk, "size=700m");
    cluster.succeeds(
        r#"sed -i "s|^  path: .*/node1/data.*|  path: $PWD/disk/data|" "$1/node1/config.yml""#,
    );
    let _server = cluster.start(1);
    grant(&cluster);
    cluster.succeeds("kes backup disk/copies; truncate -s 1G disk/data/snapshots/large");

    cluster.until_printed(
        "rm -rf disk/copies; kes backup disk/copies",
        "would be left on the disk",
    );
}

#[test]
fn a_quiet_cluster_adds_no_file_to_the_folder() {
    let cluster = init(1);
    cluster.succeeds(r#"sed -i 's/^  snapshots:/&\n    interval: 1s/' "$1/node1/config.yml""#);
    let _server = cluster.start(1);
    grant(&cluster);
    cluster.succeeds("kes key create first");
    until_complete(&cluster);

    let count = |folder: &str| {
        cluster
            .succeeds(&format!("ls {folder}/*.snapshot"))
            .lines()
            .count()
    };
    let (copies, files) = (count("copies"), count(r#""$1"/node1/snapshots"#));
    wait_for("further snapshots", WAIT_TIMEOUT, || {
        cluster.succeeds(&format!("kes key dek first; {JOB}"));
        (count(r#""$1"/node1/snapshots"#) > files + 2).then_some(())
    });
    assert_eq!(count("copies"), copies);

    // The equal files are not fetched later either.
    cluster.succeeds("kes key create second");
    until_complete(&cluster);
    assert_eq!(count("copies"), copies + 1);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn every_member_knows_of_a_silent_job_while_its_policy_exists() {
    let cluster = init(3);
    let mut servers = [1, 2, 3].map(|node| cluster.start(node));
    grant(&cluster);
    let status = |node| format!("kes cluster status -s 127.0.0.1:{}", cluster.port_of(node));
    cluster.until_printed("kes diagnose", "would be lost with the members");

    // A job that reports no copy is shown as unconfirmed.
    cluster.succeeds(&format!(
        "cd job-access; curl -sf --cacert servers.crt --cert client.crt --key client.key \
         https://127.0.0.1:{}/v1/cluster/backup/list",
        cluster.port_of(1)
    ));
    cluster.until_printed(&status(2), "its copy is unconfirmed");

    // The time outlasts a restart of all members, and the loss of the one that the job has called.
    cluster.succeeds(&format!("{JOB} -s 127.0.0.1:{}", cluster.port_of(3)));
    cluster.until_printed(&status(1), "overdue: a backup job");
    servers.iter_mut().for_each(Server::kill);
    cluster.succeeds(r#"rm -rf "$1"/node3/{data,snapshots/*}"#);
    let _servers = [1, 2, 3].map(|node| cluster.start(node));
    cluster.until_printed("kes cluster replace node3 && echo replaced", "replaced");
    for node in 1..=3 {
        cluster.until_printed(&status(node), "overdue: a backup job");
    }
    cluster.until_printed("kes diagnose", "the backup is overdue");

    cluster.succeeds("kes access revoke job || [ $? = 3 ]");
    cluster.until_printed(&status(3), "Backup     a backup job");
}

#[test]
fn the_check_and_a_restore_name_an_outdated_setting() {
    let (cluster, _server) = single_node();
    cluster.succeeds(&format!(
        r#"mkdir -p safe/node1; cp "$1"/*.* safe; cp "$1"/node1/*.* safe/node1
        kes backup --check copies --from safe
        printf 'transit:\n  enabled: true\n' >>"$1/node1/config.yml"; kes reload; {JOB}"#
    ));
    cluster.fails("kes backup --check copies --from safe", "`transit.mount`");
    cluster.succeeds(r#"kes backup --check copies --from "$1""#);

    let printed = cluster.succeeds("kes init --from safe --snapshot copies new 2>&1");
    for warning in ["`transit.mount`", "the former cluster may still run"] {
        assert!(printed.contains(warning), "{printed}");
    }
}

#[test]
fn the_check_notices_a_missing_file_a_marked_file_and_a_replaced_authority() {
    let (cluster, _server) = single_node();
    let older = until_complete(&cluster);
    cluster.succeeds(r#"mkdir -p safe/node1; cp "$1"/*.* safe; cp "$1"/node1/*.* safe/node1; kes key create second"#);
    let newest = until_complete(&cluster);
    let check = "kes backup --check copies --from safe";

    cluster.succeeds(&format!("mv {newest} aside"));
    cluster.fails(check, "lacks its newest snapshot");
    let printed = cluster.succeeds(&format!(
        "mv aside {newest}; mv {older}{{,.unverified}}; {check} 2>&1"
    ));
    assert!(printed.contains(".unverified' may have keys"), "{printed}");

    cluster.succeeds("kes init other; cp other/servers.crt safe");
    cluster.fails(check, "another certificate authority");
}
