//! How MinIO's units, variables and servers are read.

use super::*;

#[test]
fn the_unit_and_the_address_are_those_that_minio_uses() {
    let mut host = Host::with_minio();
    host.add("unit:silo");
    host.add("silo/enabled");
    let unit_of = |host: &Host| {
        let report = Report::parse(&host.report().0).unwrap();
        Minio::find("", &report).map(|minio| (minio.unit.to_owned(), minio.address()))
    };
    for (line, address) in [
        ("", "127.0.0.1:9000"),
        ("MINIO_ADDRESS=0.0.0.0:443", "127.0.0.1:443"),
        (
            "MINIO_OPTS=\"--console-address :9001 --address m1:9100\"",
            "m1:9100",
        ),
        ("MINIO_OPTS=--address=[::1]:9200", "[::1]:9200"),
    ] {
        host.append(DEFAULTS_FILE, line);
        assert_eq!(
            unit_of(&host),
            Some(("minio".to_owned(), address.to_owned()))
        );
    }

    host.files.remove("minio/running");
    assert_eq!(unit_of(&host).unwrap().0, "silo");
    host.add("minio/enabled");
    assert_eq!(unit_of(&host), None);
}

#[test]
fn ranges_of_servers_are_expanded_as_in_minio() {
    for (volumes, expected) in [
        ("/disk{1...4}", ""),
        (
            "http://m{08...10}:9000/d{1...4}",
            "m08:9000 m09:9000 m10:9000",
        ),
        ("https://r{a...b}n{1...2}/d", "ran1 ran2 rbn1 rbn2"),
        ("http://a/1 http://a/2 http://b/1", "a b"),
    ] {
        let words = volumes.split(' ').map(str::to_owned).collect::<Vec<_>>();
        assert_eq!(Vec::from_iter(volumes::servers(&words)).join(" "), expected);
    }
    assert_eq!(
        volumes::servers(&["http://{1...99999999999}/d".to_owned()]).len(),
        10_000
    );
}

#[test]
fn the_handbook_has_the_settings_of_the_playbook() {
    let page = include_str!("../../../../docs/deploy/sidecar.md").replace("\n   ", "\n");
    assert!(page.contains(DROP_IN));
}
