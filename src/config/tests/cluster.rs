//! Tests of the `cluster` section, including its exact error messages.
//!
//! Each file starts with the six lines of `HEAD`. In the tests' environment, `${PASSWORD}` is
//! `geheim`, `${NODE3}` is `node3:7374`, and `${EMPTY}` is empty.

use std::path::Path;
use std::time::Duration;

use super::{FS, HEAD, error, parsed, valid_file_with};
use crate::{ClusterConfig, KeystoreConfig, SharedSecretLocation};

/// The documented section with every key.
const FULL: &str = "cluster:
  name: node1
  address: 10.0.0.1:7374
  advertise: node1.example.org:7374
  api: https://node1.example.org:7373/
  path: /var/lib/kes
  root_key:
    file: /etc/kes/root.key
  members:
    node2: node2.example.org:7374
    node1: node1.example.org:7374
    node3: ${NODE3}
  routes:
    node3.example.org:7374: 192.0.2.3:17374
    node2.example.org:7374: ${NODE3}
  timing:
    heartbeat: 200ms
    election: 1s
  stale_reads: 0s
  id: 00000000000000000000000000000e10
";

/// The settings that every `cluster` section requires.
const REQUIRED_SETTINGS: &str = "name: n1, path: p, root_key: {value: '${PASSWORD}'}";

fn cluster(yaml: &str) -> ClusterConfig {
    let config = parsed(&format!("{HEAD}{yaml}"));
    config.cluster.expect("a cluster")
}

/// Returns the error for a section with the required settings plus `more`.
fn problem(more: &str) -> String {
    problem_of(&format!("{REQUIRED_SETTINGS}, {more}"))
}

fn problem_of(section: &str) -> String {
    let text = error(&format!("{HEAD}cluster: {{{section}}}\n"));
    match text.strip_prefix("kesconf: invalid cluster config: ") {
        Some(problem) => problem.to_owned(),
        None => panic!("{text}"),
    }
}

#[test]
fn the_documented_section_is_read_in_full() {
    let config = parsed(&format!("{HEAD}{}", FULL));
    assert_eq!(config.warnings, Vec::<String>::new());
    assert!(matches!(config.keystore, KeystoreConfig::Cluster));

    let cluster = config.cluster.expect("a cluster");
    assert_eq!(cluster.name, "node1");
    assert_eq!(cluster.address, "10.0.0.1:7374");
    assert_eq!(cluster.advertise, "node1.example.org:7374");
    assert_eq!(
        cluster.api.as_deref(),
        Some("https://node1.example.org:7373")
    );
    assert_eq!(cluster.path, Path::new("/var/lib/kes"));
    assert!(matches!(
        cluster.root_keys.place,
        SharedSecretLocation::File(path) if path == Path::new("/etc/kes/root.key")
    ));

    let names: Vec<&str> = cluster.members.iter().map(|(name, _)| &**name).collect();
    assert_eq!(names, ["node2", "node1", "node3"]);
    assert_eq!(cluster.members[2].1, "node3:7374");

    let routes = [
        ("node3.example.org:7374", "192.0.2.3:17374"),
        ("node2.example.org:7374", "node3:7374"),
    ];
    assert_eq!(
        cluster.routes,
        routes.map(|(address, dialed)| (address.to_owned(), dialed.to_owned()))
    );

    assert_eq!(cluster.heartbeat, Duration::from_millis(200));
    assert_eq!(cluster.election, Duration::from_secs(1));
    assert_eq!(cluster.stale_reads, Duration::ZERO);
    assert_eq!(cluster.id.map(|id| u128::from_be_bytes(id.0)), Some(0xe10));
}

#[test]
fn most_cluster_settings_are_optional() {
    let cluster = cluster(&format!(
        "cluster: {{{REQUIRED_SETTINGS}, members: {{n1: 'h:1'}}}}\n"
    ));
    assert_eq!(cluster.address, ":7374");
    assert_eq!(cluster.advertise, "h:1");
    assert_eq!(cluster.api, None);
    assert!(cluster.routes.is_empty());
    assert!(
        matches!(
            cluster.root_keys.place,
            SharedSecretLocation::Value(key) if key.expose() == "geheim"
        ),
        "from the environment"
    );
    assert_eq!(cluster.heartbeat, Duration::from_millis(100));
    assert_eq!(cluster.election, Duration::from_millis(600));
    assert_eq!(cluster.stale_reads, Duration::from_secs(300));
}

#[test]
fn a_node_that_joins_later_knows_only_itself() {
    let cluster = cluster(&format!(
        "cluster: {{{REQUIRED_SETTINGS}, advertise: 'h:1'}}\n"
    ));
    assert!(cluster.members.is_empty());
    assert_eq!(cluster.advertise, "h:1");
}

#[test]
fn a_cluster_may_use_an_external_keystore() {
    let config = parsed(&valid_file_with(&format!(
        "cluster: {{{REQUIRED_SETTINGS}, advertise: 'h:1'}}\n"
    )));
    assert!(config.cluster.is_some());
    assert!(matches!(config.keystore, KeystoreConfig::Fs(_)));
    for absent_section in ["", "cluster:\n", "cluster: ~\n"] {
        assert!(parsed(&valid_file_with(absent_section)).cluster.is_none());
        let missing = error(&format!("{HEAD}{absent_section}"));
        assert_eq!(missing, "kesconf: no keystore specified");
    }
    let incomplete = error(&format!("{HEAD}{}cluster: {{}}\n", FS.replace("/keys", "")));
    assert_eq!(
        incomplete,
        "kesconf: invalid fs keystore: no path specified"
    );
}

#[test]
fn missing_settings_are_reported() {
    for (section, expected) in [
        ("", "cluster.name: not specified"),
        (
            "name: n1",
            "cluster.advertise: required, because 'cluster.members' does not list 'n1'",
        ),
        (
            "name: n1, members: {n2: 'h:1'}",
            "cluster.advertise: required, because 'cluster.members' does not list 'n1'",
        ),
        (
            "name: n1, members: {n1: }",
            "cluster.members.n1: not specified",
        ),
        ("name: n1, advertise: 'h:1'", "cluster.path: not specified"),
        (
            "name: n1, advertise: 'h:1', path: p",
            "cluster.root_key: neither 'file' nor 'value' specified",
        ),
        (
            "name: n1, advertise: 'h:1', path: p, root_key: {value: '${EMPTY}'}",
            "cluster.root_key: neither 'file' nor 'value' specified",
        ),
        (
            "name: n1, advertise: 'h:1', path: p, root_key: {file: f, value: v}",
            "cluster.root_key: both 'file' and 'value' specified",
        ),
        (
            "name: n1, advertise: 'h:1', path: p, root_key: {value: v}, join_secret: {}",
            "cluster.join_secret: neither 'file' nor 'value' specified",
        ),
        (
            "name: n1, advertise: 'h:1', path: p, root_key: {value: v}, join_secret: {file: f, \
             value: v}",
            "cluster.join_secret: both 'file' and 'value' specified",
        ),
    ] {
        assert_eq!(problem_of(section), expected, "{section}");
    }
}

#[test]
fn invalid_settings_are_reported() {
    let timing = |timing: &str| problem(&format!("advertise: 'h:1', timing: {{{timing}}}"));

    assert_eq!(
        problem_of("name: a.b"),
        "cluster.name: 'a.b' is too long or contains invalid characters"
    );

    for (more, expected) in [
        (
            "address: node1",
            "cluster.address: 'node1' is not of the form IP:PORT",
        ),
        (
            "advertise: ':7374'",
            "cluster.advertise: ':7374' is not of the form HOST:PORT",
        ),
        (
            "members: {n1: 'h:1', n2: h}",
            "cluster.members.n2: 'h' is not of the form HOST:PORT",
        ),
        (
            "members: {n1: 'h:1', n.2: 'h:2'}",
            "cluster.members: 'n.2' is empty, too long or contains invalid characters",
        ),
        (
            "members: {n1: 'h:1', n2: 'H:1'}",
            "cluster.members.n2: 'H:1' is already used by member 'n1'",
        ),
        (
            "advertise: 'h:1', routes: {h: 'h:2'}",
            "cluster.routes: 'h' is not of the form HOST:PORT",
        ),
        (
            "advertise: 'h:1', routes: {'h:2': 'https://h:2'}",
            "cluster.routes.h:2: 'https://h:2' is not of the form HOST:PORT",
        ),
        (
            "advertise: 'h:1', routes: {'h:2': '${EMPTY}'}",
            "cluster.routes.h:2: not specified",
        ),
        (
            "advertise: 'h:1', routes: {'h:2': 'h:3', 'H:2': 'h:4'}",
            "cluster.routes.H:2: specified twice",
        ),
        (
            "members: {n1: 'h:1', n2: 'h:2'}, advertise: 'h:2'",
            "cluster.advertise: 'h:2' is already used by member 'n2'",
        ),
        (
            "advertise: 'h:1', api: 'http://h:7373'",
            "cluster.api: 'http://h:7373' is not of the form https://HOST[:PORT]",
        ),
        (
            "advertise: 'h:1', id: 3ddb",
            "cluster.id: '3ddb' is not the 32 hexadecimal digits that 'kes cluster status' shows",
        ),
        (
            "advertise: 'h:1', stale_reads: -1s",
            "cluster.stale_reads: '-1s' is negative",
        ),
    ] {
        assert_eq!(problem(more), expected, "{more}");
    }

    for (more, expected) in [
        (
            "heartbeat: -1s",
            "cluster.timing.heartbeat: '-1s' is negative",
        ),
        (
            "heartbeat: 0s",
            "cluster.timing.heartbeat: '0s' is less than 10ms",
        ),
        (
            "heartbeat: 201ms",
            "cluster.timing.election: '600ms' is less than three times the heartbeat of '201ms'",
        ),
        (
            "election: 299ms",
            "cluster.timing.election: '299ms' is less than three times the heartbeat of '100ms'",
        ),
    ] {
        assert_eq!(timing(more), expected, "{more}");
    }
}

#[test]
fn type_errors_and_unknown_keys_are_reported_with_line_numbers() {
    let with_cluster = |section: &str| format!("{HEAD}cluster:\n{section}");

    for (section, expected) in [
        ("  [a]\n", "line 8: cannot unmarshal !!seq into cluster"),
        (
            "  members: [a]\n",
            "line 8: cannot unmarshal !!seq into cluster.members",
        ),
        (
            "  members: {n1: [a]}\n",
            "line 8: cannot unmarshal !!seq into string",
        ),
        (
            "  routes: {'h:1': [a]}\n",
            "line 8: cannot unmarshal !!seq into string",
        ),
        (
            "  routes:\n    'h:1': a\n    'h:1': b\n",
            "line 10: mapping key \"h:1\" already defined at line 9",
        ),
        (
            "  members:\n    n1: a\n    n1: b\n",
            "line 10: mapping key \"n1\" already defined at line 9",
        ),
        (
            "  timing: {heartbeat: 100}\n",
            "line 8: cannot unmarshal !!int `100` into time.Duration; write a number with a unit, \
             such as 5m",
        ),
        // A wrongly indented root key.
        (
            "  root_key: kes:root:v1:geheim\n",
            "line 8: cannot unmarshal !!str into cluster.root_key",
        ),
    ] {
        let expected = format!("yaml: unmarshal errors:\n  {expected}");
        assert_eq!(error(&with_cluster(section)), expected, "{section}");
    }

    let section = format!("{FULL}  Path: x\n  data: y\n");
    assert_eq!(
        parsed(&format!("{HEAD}{section}")).warnings,
        [
            "line 27: unknown key 'cluster.Path' ignored; did you mean 'path'?",
            "line 28: unknown key 'cluster.data' ignored",
        ]
    );

    assert_eq!(
        error(&with_cluster("  name: ${MISSING}\n")),
        "kesconf: referenced env. variable 'MISSING' in line '8' not found"
    );
}

#[test]
fn migrate_requires_a_keystore_section() {
    assert_eq!(
        problem("advertise: 'h:1', migrate: true"),
        "cluster.migrate: needs the section `keystore`, to migrate to or from"
    );
    let both = parsed(&format!(
        "{HEAD}{FS}cluster: {{{REQUIRED_SETTINGS}, advertise: 'h:1', migrate: true}}\n"
    ));
    assert!(matches!(both.keystore, KeystoreConfig::Fs(_)));
    assert!(both.cluster.expect("a cluster").migrate);
    assert!(!cluster(FULL).migrate);
}
