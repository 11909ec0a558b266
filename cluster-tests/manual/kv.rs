//! Follows the manual for KV secrets. `rigs/clients` tests the settings of the clients.

use keswick_test_services::bao::Bao;

use super::reader::{Manual, Reader};
use crate::harness::ports::free_ports;

const PAGE: &str = "connect/kv.md";

pub(super) fn follow(manual: &Manual) {
    let mut reader = Reader::new(manual);
    let bao = Bao::start(&reader.run);
    reader.run.install_bao(&bao, "bin");
    let port = free_ports(10);
    reader.places.extend([
        (
            "kms.example.org:7373".to_owned(),
            format!("127.0.0.1:{port}"),
        ),
        ("https://vault.example.org:8200".to_owned(), bao.url()),
    ]);

    reader
        .run
        .write("here/kv.yml", manual.block(PAGE, "transit:"));
    reader.assert_works(&format!("kes init --port {port}"));
    reader.start_server("kes-cluster/node1/config.yml");
    reader.until_servers_run();
    reader.assert_works(". kes-cluster/admin.env; cat kv.yml >>kes-cluster/node1/config.yml; kes cluster status --wait; kes reload");

    // The new engine rejects requests for a moment.
    reader.assert_works("bao secrets enable -path=secret kv-v2; timeout 60 sh -c 'until bao kv put secret/ceph/key1 key=old; do :; done'");
    reader.assert_works("bao kv put secret/hr/payroll password=x");
    reader.run_block(PAGE, "kes kv import-vault --dry-run");
    assert!(!reader.assert_works("kes kv ls").contains("ceph/key1"));
    reader.run_block(PAGE, "kes kv import-vault --from");

    // The shell still points `bao` at the source, whose newer version must survive.
    reader.assert_works("bao kv put secret/ceph/key1 key=new");
    reader.run_block(PAGE, "BAO_TOKEN=");
    assert!(!reader.assert_works("kes kv ls").contains("ceph/key1"));
    assert_eq!(
        reader.assert_works("bao kv get -field=key secret/ceph/key1"),
        "new"
    );
    let source = format!("--from {} --mount secret ceph/", bao.url());
    reader.assert_works(&format!("kes kv import-vault --include-removed {source}"));

    let secrets = reader.run_block(PAGE, "kes access grant mariadb");
    assert!(
        secrets.contains("secret/ceph/key1") && !secrets.contains("payroll"),
        "{secrets}"
    );
    reader.run_block(PAGE, "kes access grant rustfs");

    // This test has no load balancer, so `bao` must trust the node.
    reader.places.extend([
        ("kms.example.org".to_owned(), "localhost".to_owned()),
        (
            "=kms.crt".to_owned(),
            "=mariadb-access/servers.crt".to_owned(),
        ),
    ]);
    reader.run_block(PAGE, "kes identity new");
    reader.run_block(PAGE, "export BAO_CACERT");
    reader.run_block(PAGE, "printf %s");
    reader.assert_works(&format!(
        "export BAO_ADDR=https://127.0.0.1:{port}; bao kv metadata delete mariadb/1"
    ));
    reader.run_block(PAGE, "kes kv ls --deleted");
    assert_eq!(
        reader
            .assert_works("bao kv get -field=data mariadb/1")
            .len(),
        64
    );
}
