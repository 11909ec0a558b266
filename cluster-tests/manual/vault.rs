//! Follows the manual for a server that stores its keys in OpenBao.

use keswick_test_services::bao::Bao;

use super::reader::{Manual, Reader};
use crate::harness::server::free_port;

const PAGE: &str = "deploy/keystores.md";

pub(super) fn follow(manual: &Manual) {
    let mut reader = Reader::new(manual);
    let bao = Bao::start(&reader.run);
    reader.run.install_bao(&bao, "bin");
    reader.places.extend([
        (":7373".to_owned(), format!(":{}", free_port())),
        ("https://vault.example.org:8200".to_owned(), bao.url()),
        ("NAME".to_owned(), "my-key".to_owned()),
    ]);
    reader
        .run
        .write("here/kes.hcl", manual.block(PAGE, "path \"kv/data/kes/*\""));
    reader.run_block(PAGE, "vault secrets");
    for name in ["VAULT_ROLE_ID", "VAULT_SECRET_ID"] {
        let value = reader.assert_works(&format!("printenv {name}"));
        reader.run.set_variable(name, value.trim());
    }

    // Take the other settings from the example with key files.
    reader.run_block(PAGE, "umask 077");
    reader.until_servers_run();
    reader.stop_servers();
    let others = reader.assert_works("sed '/^keystore:/,$d' config.yml");
    let keystore = reader.apply_replacements(&manual.block(PAGE, "keystore:\n  vault:"));
    reader.run.write("here/config.yml", others + &keystore);
    reader.start_server("config.yml");
    reader.until_servers_run();
    reader.run_block(PAGE, "export KES_SERVER");

    reader.assert_works("kes key dek my-key >dek.json");
    reader.stop_servers();
    reader.assert_works(
        r#"bao kv metadata put -mount=kv -max-versions=1 -cas-required=false kes/my-key
           bao kv put -mount=kv kes/my-key my-key="$(bao kv get -mount=kv -field=my-key kes/my-key)"
           if bao kv get -mount=kv -version=1 kes/my-key; then exit 1; fi"#,
    );
    reader.run_block("repair/recovery.md", "value=$(bao");
    reader.start_server("config.yml");
    reader.until_servers_run();
    reader.assert_works(r#"kes key decrypt my-key "$(jq -r .ciphertext dek.json)""#);

    // Retire the keystore, which also has an entry of another team, and a key that can be undeleted.
    reader.assert_works("kes key create deleted; kes key ls -q >moved-keys.txt");
    reader.assert_works("bao kv put -mount=kv kes/theirs a=b; bao kv delete -mount=kv kes/deleted");
    reader.stop_servers();
    let left = reader.run_block("operate/migration.md", "address=");
    assert!(left.ends_with("----\ndeleted\ntheirs\n"), "{left}");
    reader.assert_works("test -s old-keystore.snap");
}
