//! Tests of the commands that change a directory of `kes init`, and of `--wait`.

use std::process::Stdio;

use crate::commands::new_cluster::{DIRECTORY, NewCluster};
use crate::harness::wait::{WAIT_TIMEOUT, wait_for};

#[test]
fn one_command_adds_each_node() {
    let (cluster, mut first) = NewCluster::init_with_snapshots(1, &[]).start_single_node();
    let add = |node: u16| format!("kes cluster add --directory \"$1\" node{node}");
    cluster.succeeds("kes key create k; kes cluster save-id \"$1\"");

    let _others = [2, 3].map(|node| {
        let mut command = cluster.shell(&format!("exec {} >added{node}", add(node)));
        let mut adding = command.stdin(Stdio::null()).spawn().expect("a process");
        cluster.until_printed(&format!("cat added{node}"), "kes server --config");
        let server = cluster.start(node);
        let status = wait_for("the end of the command", WAIT_TIMEOUT, || {
            adding.try_wait().expect("a process")
        });
        assert!(status.success());
        server
    });

    let files =
        || cluster.succeeds("cd \"$1\"; cat admin.env servers.crt node?/{config.yml,root.key}");
    let before = files();
    cluster.succeeds(&format!(
        "{}; {}; kes cluster status --wait; kes status --wait",
        add(2),
        add(3)
    ));
    assert_eq!(files(), before);

    for node in 1..=3 {
        let config = cluster
            .run
            .read(&format!("{DIRECTORY}/node{node}/config.yml"));
        let member = |other| {
            config.contains(&format!(
                "    node{other}: \"127.0.0.1:{}\"",
                cluster.port_of(other) + 1
            ))
        };
        assert!(
            (1..=3).all(member) && config.contains("\n  id: "),
            "{config}"
        );
        assert_eq!(
            config.matches(&format!("/node{node}/")).count(),
            6,
            "{config}"
        );
    }

    // The directory of a member is missing. A join at another address would move that member.
    cluster.fails(
        &format!("mv \"$1/node2\" aside; {}", add(2)),
        "already has a member \"node2\"",
    );
    cluster.succeeds("mv aside \"$1/node2\"");

    first.kill();
    cluster.until_printed("kes key dek k", "plaintext");
    cluster.fails("kes cluster status --wait=1s", "timed out after 1s");
    cluster.fails("kes status --check ready --wait=1s", "timed out after 1s");
}

#[test]
fn a_node_on_another_machine_gets_its_own_certificate() {
    let cluster = NewCluster::init(1);
    let add = "kes cluster add --files-only node4";
    cluster.succeeds("kes init --hosts a.test,b.test,c.test");

    cluster.fails(add, "use '--host'");
    cluster.fails(&format!("{add} --host B.test"), "already has node2");
    cluster.succeeds(&format!("{add} --host 2001:db8::4; {add}"));
    cluster.fails(&format!("{add} --host d.test"), "on host \"2001:db8::4\"");

    let read = |name: &str| cluster.run.read(&format!("kes-cluster/{name}"));
    assert_eq!(read("node4/root.key"), read("node1/root.key"));
    assert_ne!(read("node4/server.key"), read("node1/server.key"));
    assert!(read("node4/server.crt").ends_with(&read("servers.crt")));
    let expected = read("node1/config.yml")
        .replace("name: node1", "name: \"node4\"")
        .replace("advertise: \"a.test", "advertise: \"[2001:db8::4]");
    assert_eq!(read("node4/config.yml"), expected);
    assert!(expected.ends_with("    node4: \"[2001:db8::4]:7374\"\n"));

    let servers = cluster.succeeds(". kes-cluster/admin.env; echo \"$KES_SERVER\"");
    assert!(
        servers.ends_with("c.test:7373,https://[2001:db8::4]:7373\n"),
        "{servers}"
    );

    // Without the key of the authority, clients need the node's own certificate.
    let add = "kes cluster add --files-only node5 --host e.test";
    cluster.succeeds(&format!("rm kes-cluster/authority.key; {add}; {add}"));
    assert_eq!(
        read("servers.crt")
            .matches(&read("node5/server.crt"))
            .count(),
        1
    );
}

#[test]
fn the_printed_commands_for_hosts_are_those_of_the_manual() {
    let manual = concat!(
        include_str!("../../../src/docs/guide/production.md"),
        include_str!("../../../src/docs/guide/run.md"),
    );
    let printed = NewCluster::init(1)
        .succeeds("kes init --hosts a.test --backup c.test --store d.test; kes cluster add --files-only --host b.test node2")
        .replace("=FILE", "=keswick.deb");
    assert!(!printed.contains("'data'"), "{printed}");

    // The other indented lines describe files.
    let commands = printed
        .lines()
        .filter(|line| line.starts_with("    ") && !line.starts_with("    kes-cluster/"))
        .map(|line| line.trim_end_matches("&&").trim())
        .collect::<Vec<_>>();
    assert_eq!(commands.len(), 5, "{printed}");
    for command in commands {
        let is_shown = ['\n', ' ']
            .iter()
            .any(|end| manual.contains(&format!("{command}{end}")));
        assert!(is_shown, "{command}");
    }
}

#[test]
fn a_node_on_another_host_is_refused_with_the_way_to_three_hosts() {
    let cluster = NewCluster::init_with_snapshots(1, &[]);
    cluster.fails(
        r#"ln -s "$1" kes-cluster; kes cluster add --files-only --host b.test node2"#,
        "'Move to three hosts'",
    );
}

#[test]
fn the_saved_id_prevents_another_cluster() {
    let (cluster, mut server) = NewCluster::init_with_snapshots(1, &[]).start_single_node();
    let (save, other_id) = ("kes cluster save-id \"$1\"", "0".repeat(32));
    cluster.fails(
        "kes init --hosts a.test; kes cluster save-id",
        "names no member",
    );
    cluster.fails(
        "kes cluster add --host b.test node2",
        "no node of the directory is a member",
    );
    let mode = cluster.succeeds(&format!("chmod 640 \"$1/node1/config.yml\"; {save} >&2; {save} >&2; stat -c %a \"$1/node1/config.yml\""));
    assert_eq!(mode, "640\n");
    cluster.fails(
        &format!("{save} --id {other_id}"),
        "only '--force' replaces",
    );

    server.kill();
    cluster.succeeds("mv \"$1/node1/data\" unmounted");
    let _server = cluster.start(1);
    cluster.until_printed("kes cluster status", "kes cluster bootstrap");
    cluster.fails(save, "no cluster yet");
    cluster.fails("kes cluster snapshot ls", "still starting");
}

#[test]
fn waiting_ends_with_the_start_or_with_a_final_error() {
    let cluster = NewCluster::init(1);
    let scripts = [
        "kes status --wait",
        "kes status --check ready --wait",
        "kes cluster status --wait",
    ];
    let spawn = |script| {
        cluster
            .shell(&format!("{script} && kes key create k$$"))
            .spawn()
            .expect("a process")
    };

    let mut waiting = scripts.map(spawn);
    let _server = cluster.start(1);
    for child in &mut waiting {
        assert!(
            wait_for("the end of the command", WAIT_TIMEOUT, || child
                .try_wait()
                .expect("a process"))
            .success()
        );
    }

    cluster.fails(
        "KES_API_KEY=$(kes identity) kes cluster status --wait=1d",
        "not authorized",
    );
}

#[test]
fn the_environment_file_works_after_its_directory_has_moved() {
    let (cluster, _server) = NewCluster::running();
    let loaded = |shell: &str, file: &str| {
        format!("KES_API_KEY= KES_CA_FILE= {shell} -euc '. \"$1\"; cd /; kes key ls' - {file}")
    };
    cluster.succeeds(&loaded("sh", "\"$1/admin.env\""));
    cluster.succeeds(&format!(
        "cp \"$1/admin.env\" alone.env; {}",
        loaded("bash", "./alone.env")
    ));
    cluster.succeeds(&format!(
        "mkdir moved; mv \"$1\"/{{admin.*,servers.crt}} moved; {}",
        loaded("bash", "moved/admin.env")
    ));
}
