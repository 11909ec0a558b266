//! Tests nodes on unusual file systems, and commands with unusually large or odd input.

use std::fmt::Write as _;
use std::fs;

use crate::commands::backups::backup;
use crate::commands::new_cluster::{DIRECTORY, NewCluster};
use crate::harness::machine::mount::{Mount, rerun_in_namespace};

const CHECK: &str = r#"kes server --check --config "$1/node1/config.yml""#;

/// Writes the files of one node, whose data directory and audit log are on a new tmpfs with `options`.
fn node_on_tmpfs(options: &str) -> (NewCluster, Mount) {
    let cluster = NewCluster::init(1);
    let disk = cluster.run.path("disk");
    fs::create_dir(&disk).expect("created");
    let volume = Mount::tmpfs(&disk, options);
    cluster.succeeds(
        r#"sed -i -e "s|^  path: .*/node1/data.*|  path: $PWD/disk/data|" \
            -e "s|^    path: .*audit.*|    path: $PWD/disk/audit.log|" "$1/node1/config.yml""#,
    );
    (cluster, volume)
}

#[test]
#[ignore = "needs a mount namespace"]
fn a_file_system_that_reports_no_size_is_not_full() {
    if rerun_in_namespace() {
        return;
    }
    let (cluster, _volume) = node_on_tmpfs("size=0");
    let (cluster, _server) = cluster.start_single_node();

    cluster.succeeds("kes key create k");
    cluster.until_printed("cat disk/audit.log", "/v1/key/create/k");
}

#[test]
#[ignore = "needs a mount namespace"]
fn a_lack_of_inodes_is_reported_while_the_node_runs_and_at_its_start() {
    if rerun_in_namespace() {
        return;
    }
    let (cluster, _volume) = node_on_tmpfs("size=1g,nr_inodes=200");
    let (cluster, server) = cluster.start_single_node();
    let fill = "touch disk/filler-{1..200} || true";

    cluster.succeeds(fill);
    cluster.until_printed(
        "kes diagnose",
        "disk/data is on a disk with almost no free inodes",
    );

    drop(server);
    cluster.succeeds(fill);
    assert!(
        cluster
            .output(CHECK)
            .contains("disk/data' is on a disk with almost no free inodes")
    );
    let start = r#"timeout 2 kes server --config "$1/node1/config.yml""#;
    cluster.until_printed(
        start,
        "the directory is on a disk with almost no free inodes",
    );
}

/// An overlay has a device of its own, like a subvolume of btrfs.
#[test]
#[ignore = "needs a mount namespace"]
fn a_folder_on_another_device_can_share_the_space_of_the_data_directory() {
    if rerun_in_namespace() {
        return;
    }
    let (cluster, _volume) = node_on_tmpfs("size=150m");
    cluster.succeeds(
        r#"mkdir snapshots; fallocate -l 1M disk/filler
        sed -i "s|^cluster:|&\n  snapshots:\n    directory: $PWD/snapshots|" "$1/node1/config.yml""#,
    );
    let snapshots = cluster.run.path("snapshots");
    let needs_space_for_data = || cluster.output(CHECK).contains("should have 160 MiB");

    let other_disk = Mount::tmpfs(&snapshots, "size=150m");
    assert!(!needs_space_for_data());
    drop(other_disk);

    let _overlay = Mount::overlay(&cluster.run.path("disk"), &snapshots);
    assert!(needs_space_for_data());
}

#[test]
fn listings_have_many_identities_and_very_long_cells() {
    let cluster = NewCluster::init(1);
    let mut section = "policy:\n  large:\n    identities:\n".to_owned();
    for number in 1..=16_000 {
        writeln!(section, "    - '{number:064x}'").expect("written");
    }
    let config = cluster.run.path(&format!("{DIRECTORY}/node1/config.yml"));
    let plain = fs::read_to_string(&config).expect("a configuration");
    fs::write(&config, format!("{plain}{section}")).expect("written");
    let (cluster, server) = cluster.start_single_node();
    assert!(cluster.succeeds("kes ls --identity").len() > 16_000 * 64);

    // The identities of one policy are found without describing all others.
    cluster.succeeds(
        "kes access grant app --keys app; kes policy info app --identities; kes key create last",
    );
    cluster.until_printed(r#"cat "$1"/node1/audit*"#, "/v1/key/create/last");
    let described = r#"cat "$1"/node1/audit* | grep -c /v1/identity/describe/"#;
    let count: u32 = cluster.succeeds(described).trim().parse().expect("a count");
    assert!(count < 10, "{count}");

    drop(server);
    let mut section = "policy:\n  wide:\n    allow:\n".to_owned();
    for number in 0..1000 {
        writeln!(section, "    - /v1/key/decrypt/{number:080}").expect("written");
    }
    fs::write(&config, format!("{plain}{section}")).expect("written");
    let (cluster, _server) = cluster.start_single_node();
    assert!(cluster.succeeds("kes access ls").contains("wide"));
}

#[test]
fn paths_are_printed_as_text() {
    let (cluster, _server) = backup::single_node();
    let output = cluster.succeeds(
        r#"odd=$'\e[2J'; mv copies "$odd"; kes backup --check "$odd" --root-key "$1/node1/root.key"
        script -qec "kes backup '$odd'; kes cluster snapshot save '$odd.snapshot'" typescript"#,
    );
    assert!(!output.contains("\x1b[2J"), "{output}");
    assert_eq!(output.matches("'\\u{1b}[2J").count(), 3, "{output}");
}
