//! Follows the manual for a cluster whose root key is split into key shares.

use crate::harness::server::free_port;

use super::reader::{Manual, Reader};

const PAGE: &str = "deploy/key-shares.md";

pub(super) fn follow(manual: &Manual) {
    let mut reader = Reader::new(manual);
    let [api, peers] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let places = [
        (
            "node1.example.org:7373,node2.example.org:7373,node3.example.org:7373",
            &*api,
        ),
        ("/etc/kes/", "kes-cluster/node1/"),
        ("/dev/shm/", "kes-cluster/node1/temporary-"),
    ];
    reader
        .places
        .extend(places.map(|(text, replacement)| (text.to_owned(), replacement.to_owned())));

    let printed = reader.run_block(
        PAGE,
        "kes cluster root-key split --shares 5 --threshold 3 --out",
    );
    let shares = printed
        .split_whitespace()
        .filter(|word| word.starts_with("kes:share:"))
        .collect::<Vec<_>>();

    reader.assert_works(&format!(
        "kes init; cp root.key kes-cluster/node1/
         sed -i 's/127.0.0.1:7373/{api}/; s/127.0.0.1:7374/{peers}/' kes-cluster/node1/config.yml kes-cluster/admin.env
         . kes-cluster/admin.env"
    ));
    start_and_unseal(&mut reader, &shares[..3]);
    reader.assert_works("kes key create my-key");

    reader.stop_servers();
    reader.run_block_with_input(
        PAGE,
        "sudo -u kes kes cluster root-key combine",
        &shares[2..].join("\n"),
    );
    reader.assert_works(
        &reader.apply_replacements("kes cluster recover --config /dev/shm/recover.yml --alone"),
    );
    start_and_unseal(&mut reader, &shares[1..4]);
    reader.assert_works("kes key dek my-key");
    add_sealed_node(&mut reader, &shares[..3]);
}

/// Checks that `kes cluster add` says why it waits, and continues after the `shares` are entered.
fn add_sealed_node(reader: &mut Reader<'_>, shares: &[&str]) {
    let (api, peers) = (free_port(), free_port());
    reader.assert_works(&format!(
        r"kes cluster add --files-only node2
          sed -Ei '/^address/s/:[0-9]+/:{api}/; /^  (address|advertise)|^    node2/s/:[0-9]+/:{peers}/' kes-cluster/node2/config.yml"
    ));
    reader.start_server("kes-cluster/node2/config.yml");
    reader.assert_works(&format!(
        "kes cluster add node2 2>add.log &
         until grep -s 'Waiting for node2: server is sealed' add.log; do kill -0 $!; sleep 0.1; done
         kes cluster unseal --server 127.0.0.1:{api} <<<'{}'
         wait $!",
        shares.join("\n")
    ));
}

fn start_and_unseal(reader: &mut Reader<'_>, shares: &[&str]) {
    reader.start_server("kes-cluster/node1/config.yml");
    reader.assert_works(
        "until [[ $(kes status --check ready 2>&1) == *sealed* ]]; do sleep 0.1; done",
    );
    for share in shares {
        reader.run_block_with_input(PAGE, "kes cluster unseal", share);
    }
    reader.until_cluster_status("healthy");
}
