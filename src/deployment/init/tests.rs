//! Tests the files that `kes init` writes. `cluster-tests/commands/general/first_steps.rs` starts
//! servers with them.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use keswick_config as config;

use super::*;
use crate::directory::certificates::{read_certificates, verifies};

fn init_with(
    directory: &Path,
    hosts: &[&str],
    from: Option<&Path>,
    root_key: Option<&Path>,
) -> Result<String, String> {
    let request = Request {
        directory: directory.to_str().expect("UTF-8"),
        layout: Layout {
            nodes: None,
            hosts: &hosts.iter().map(ToString::to_string).collect::<Vec<_>>(),
            port: None,
        },
        audit: None,
        from,
        recovery_key: None,
        is_running: false,
        snapshot: None,
        root_key,
        backup: &[],
        store: &[],
        apis: Vec::new(),
    };
    run(&request, drop).map_err(|error| error.to_string())
}

fn init(directory: &Path, hosts: &[&str]) -> Result<String, String> {
    init_with(directory, hosts, None, None)
}

#[test]
fn services_share_the_root_key_and_have_their_own_private_keys() {
    let directory = tempfile::tempdir().expect("a directory");
    init(
        directory.path(),
        &["a.example.org, 192.0.2.2", "2001:db8::3"],
    )
    .expect("files");
    let read = |name: &str| fs::read(directory.path().join(name)).expect("a file");
    assert_eq!(read("node1/root.key"), read("node3/root.key"));
    assert_ne!(read("node1/server.key"), read("node3/server.key"));
    let config = config::load(&directory.path().join("node3/config.yml")).expect("a configuration");
    let cluster = config.cluster.expect("a cluster");
    assert_eq!(
        (&*cluster.advertise, cluster.members.len()),
        ("[2001:db8::3]:7374", 3)
    );
    for name in ["admin.apikey", "node2/root.key", "node2/server.key"] {
        let metadata = fs::metadata(directory.path().join(name)).expect("a file");
        assert_eq!(metadata.permissions().mode() & 0o777, 0o600, "{name}");
    }
}

#[test]
fn only_the_certificates_for_clients_are_public() {
    let directory = tempfile::tempdir().expect("a directory");
    let [first, restored] = ["first", "restored"].map(|name| directory.path().join(name));
    init(&first, &["keswick"]).expect("files");
    init_with(&restored, &[], Some(&first), None).expect("files");

    for root in [first, restored] {
        let modes = ["servers.crt", "authority.key", "admin.apikey", "."].map(|name| {
            let metadata = fs::metadata(root.join(name)).expect("a file");
            metadata.permissions().mode() & 0o777
        });
        assert_eq!(modes, [0o644, 0o600, 0o600, 0o700], "{}", root.display());
    }
}

#[test]
fn a_second_run_changes_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let root_key = || fs::read(directory.path().join("node1/root.key")).expect("a file");
    init(directory.path(), &[]).expect("files");
    let first = root_key();
    assert!(init(directory.path(), &[]).is_err_and(|error| error.contains("is not empty")));
    assert_eq!(root_key(), first);
}

#[test]
fn a_failure_leaves_nothing_behind() {
    let parent = tempfile::tempdir().expect("a directory");
    let root = parent.path().join("new");
    for (hosts, message) in [
        ("a,b", "two nodes"),
        ("a,b,A", "twice"),
        ("a:7373", "without a port"),
        ("", "no host"),
    ] {
        let error = init(&root, &[hosts]).expect_err(hosts);
        assert!(error.contains(message) && !root.exists(), "{error}");
    }

    // The second file cannot be written, because its folder is missing.
    let files =
        ["a", "missing/b"].map(|name| (root.join(name), SecretString::new("text".to_owned())));
    assert!(files::create_tree(std::slice::from_ref(&root), &files).is_err());
    assert!(!root.exists());
}

#[test]
fn a_cluster_for_a_restore_gets_the_given_root_key() {
    let parent = tempfile::tempdir().expect("a directory");
    let [old, new] = ["old", "new"].map(|name| parent.path().join(name));
    init(&old, &[]).expect("files");
    let error =
        init_with(&new, &[], None, Some(&old.join("admin.apikey"))).expect_err("no root key");
    assert!(error.contains("--root-key") && !new.exists(), "{error}");
    init_with(&new, &["a,b,c"], None, Some(&old.join("node1/root.key"))).expect("files");
    let read = |path| fs::read(path).expect("a file");
    assert_eq!(
        read(old.join("node1/root.key")),
        read(new.join("node3/root.key"))
    );
}

#[test]
fn a_restore_on_other_hosts_keeps_secrets_and_settings_and_never_invents_a_root_key() {
    let parent = tempfile::tempdir().expect("a directory");
    let path = |name: &str| parent.path().join(name);
    let read = |name: &str| fs::read_to_string(path(name)).expect("a file");
    let restore =
        |name: &str, host: &str| init_with(&path(name), &[host], Some(&path("old")), None);

    init(&path("old"), &["a,b,c"]).expect("files");
    // The restore must comment out `id` and `keys`, and must copy the file of the join secret. The
    // unset variable must not keep it from reading the configuration.
    let extra_settings = "  id: '00000000000000000000000000000007'
  join_secret:
    file: /etc/kes/join.secret
keys:
  - name: ${UNSET}
";
    fs::write(
        path("old/node1/config.yml"),
        read("old/node1/config.yml") + extra_settings,
    )
    .expect("written");
    fs::write(path("old/node1/join.secret"), "secret").expect("written");

    restore("new", "d").expect("files");

    for file in [
        "admin.apikey",
        "authority.key",
        "servers.crt",
        "node1/root.key",
        "node1/join.secret",
    ] {
        assert_eq!(
            read(&format!("new/{file}")),
            read(&format!("old/{file}")),
            "{file}"
        );
    }

    let config = config::load(&path("new/node1/config.yml")).expect("a configuration");
    let cluster = config.cluster.expect("a cluster");
    assert!(config.keys.is_empty() && cluster.id.is_none() && cluster.join_secrets.is_some());
    assert_eq!(cluster.members, [("node1".to_owned(), "d:7374".to_owned())]);

    // The new certificate is valid for the former host "a" and the new host "d", but for no other.
    let [trusted, chain] = ["old/servers.crt", "new/node1/server.crt"]
        .map(|file| read_certificates(&path(file)).expect("certificates"));
    let is_valid_for = |host: &str| verifies(&trusted, &chain, Some(host));
    assert!(is_valid_for("a"));
    assert!(is_valid_for("d"));
    assert!(!is_valid_for("e"));

    // Without the kept root key, the command fails instead of generating a new one.
    fs::remove_file(path("old/node1/root.key")).expect("removed");
    assert!(
        restore("third", "d").is_err_and(|error| error.contains("--root-key"))
            && !path("third").exists()
    );
}

fn init_with_groups(
    directory: &Path,
    groups: [&str; 3],
    from: Option<&Path>,
) -> Result<String, String> {
    let [hosts, backup, store] =
        groups.map(|list| Vec::from_iter((!list.is_empty()).then(|| list.to_owned())));
    let request = Request {
        directory: directory.to_str().expect("UTF-8"),
        layout: Layout {
            nodes: None,
            hosts: &hosts,
            port: None,
        },
        audit: None,
        from,
        recovery_key: None,
        is_running: false,
        snapshot: None,
        root_key: None,
        backup: &backup,
        store: &store,
        apis: Vec::new(),
    };
    run(&request, drop).map_err(|error| error.to_string())?;
    Ok(fs::read_to_string(directory.join(INVENTORY_FILE)).expect("an inventory"))
}

#[test]
fn a_restore_keeps_the_groups_that_it_does_not_replace() {
    let directory = tempfile::tempdir().expect("a directory");
    let first = directory.path().join("first");
    let written = init_with_groups(&first, ["a.invalid", "b", "m1, m2"], None).expect("files");
    let edited = format!("---\n{written}all:\n  vars:\n    ansible_user: ops\n");
    fs::write(first.join(INVENTORY_FILE), edited).expect("a file");

    for (name, groups, expected) in [
        ("same", ["", "", ""], ["a.invalid", "b", "m1 m2"]),
        ("moved", ["n.invalid", "", ""], ["n.invalid", "b", "m1 m2"]),
        ("other-backup", ["", "c", ""], ["a.invalid", "c", "m1 m2"]),
    ] {
        let text =
            init_with_groups(&directory.path().join(name), groups, Some(&first)).expect(name);
        let hosts = |group| {
            edit::keys(&text, &[group, "hosts"])
                .expect("YAML")
                .join(" ")
        };
        let node = edit::settings(&text, &["kes", "hosts", "node1"])
            .expect("YAML")
            .remove(0)
            .1;
        assert_eq!(
            [node, hosts(BACKUP_GROUP), hosts(STORE_GROUP)],
            expected,
            "{text}"
        );
        assert!(text.contains("ansible_user: ops"), "{text}");
    }
}

#[test]
fn unusable_hosts_of_a_backup_or_a_store_create_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    for (groups, problem) in [
        (["a", "A", ""], "must not be a node"),
        (["", "b", ""], "needs '--hosts'"),
        (["a", "b", "m:9000"], "without a port"),
        (["a", "b", "m,m"], "twice"),
        (["a", "b", ","], "no host"),
        (["a", "b", "node1"], "full name"),
    ] {
        let error = init_with_groups(directory.path(), groups, None).expect_err(problem);
        assert!(error.contains(problem), "{error}");
        assert!(!files::has_entries(directory.path()).expect("a directory"));
    }
}
