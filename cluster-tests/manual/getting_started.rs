//! Follows the first pages of the manual: one node, files, access for applications, growth to three nodes, new certificates
//! and a restore.

use super::cluster::{RESTORE, kept_places};
use super::reader::{Manual, Reader};
use crate::harness::ports::free_ports;

const PAGE: &str = "start/getting-started.md";

pub(super) fn follow(manual: &Manual) {
    let mut reader = Reader::new(manual);
    // Each node takes its ports from the next ten.
    let init = format!("kes init --port {}", free_ports(30));
    reader.places.push(("kes init".to_owned(), init));
    reader.run_block(PAGE, "kes init");
    reader.until_servers_run();
    reader.assert_works(". kes-cluster/admin.env");
    reader.until_cluster_status("Level *6");
    let printed = reader.run_block(PAGE, ". kes-cluster/admin.env\nkes key create");
    assert!(printed.ends_with("hello\n"), "{printed}");
    reader.run_block(PAGE, "kes access grant");
    let printed = reader.run_block(PAGE, ". my-app-access/env");
    assert_eq!(printed.matches("plaintext").count(), 2, "{printed}");
    reader.run_block("deploy/auto-unseal.md", "kes key create kes-root");
    encrypt_files(&mut reader);
    give_access(&mut reader);

    // The documented commands wait for the nodes, whose files must therefore exist first.
    reader.assert_works("kes cluster add --files-only node2; kes cluster add --files-only node3");
    reader.run_block(PAGE, "kes server --config kes-cluster/node2");
    reader.run_block(PAGE, "kes cluster add");
    let printed = reader.run_block(PAGE, ". kes-cluster/admin.env\nkes cluster status");
    assert_eq!(printed.matches(" yes ").count(), 3, "{printed}");
    assert_eq!(printed.matches("added the server").count(), 2, "{printed}");
    renew_certificates(&mut reader);
    restore(&mut reader);
}

const USE_KEY: &str = "(. my-app-access/env; kes key dek my-app-key)";

fn renew_certificates(reader: &mut Reader<'_>) {
    let page = "operate/certificates.md";
    // These commands replace files each time, and keep the former ones.
    let run = |start| reader.assert_works(&reader.manual.block(page, start));
    for start in [
        "kes cert renew",
        "kes cert renew --new-authority",
        "kes access grant",
        "kes cert renew --switch",
    ] {
        run(start);
        reader.assert_works(USE_KEY);
    }
    let drop_old = reader.manual.block(page, "kes cert renew --drop-old");
    reader.assert_works(&format!("until {}; do sleep 0.2; done", drop_old.trim()));
    run("kes access grant");
    assert_eq!(reader.run_block(page, "kes identity new"), "");
}

fn restore(reader: &mut Reader<'_>) {
    let page = "operate/restore.md";
    reader.assert_works("kes cluster save-id; kes cluster snapshot save saved");
    reader.stop_servers();
    reader.assert_works("mkdir kept; mv kes-cluster kept");
    reader.places = kept_places("saved");
    reader.run_block(page, "kes init --from");
    for node in 1..=3 {
        reader.start_server(&format!("kes-cluster/node{node}/config.yml"));
    }
    reader.assert_works("kes cluster status --wait");
    reader.run_block(page, RESTORE);
    reader.assert_works(USE_KEY);
}

fn encrypt_files(reader: &mut Reader<'_>) {
    let page = "use/files.md";
    reader.run_block(page, "kes key create");
    reader.assert_works("cmp report.txt copy.txt");
    assert_eq!(reader.run_block(page, "tar -c"), "report.txt\n");
    reader.run_block(page, "kes key encrypt");
}

fn give_access(reader: &mut Reader<'_>) {
    let page = "use/access.md";
    let use_key = "(. billing-access/env; kes key dek billing-1)";
    reader.assert_works("kes key create billing-1");
    reader.run_block(page, "kes access grant");
    let users = reader.run_block(page, "kes access ls --key");
    assert!(
        users.contains("decrypt,describe,encrypt,generate,rewrap"),
        "{users}"
    );
    reader.run_block(page, "kes access ls\n");
    reader.run_block(page, "kes access grant on-call");
    reader.run_block(page, "kes access grant audit");
    reader.run_block(page, "kes access grant alice");
    reader.assert_works(use_key);
    reader.run_block(page, "kes access revoke");
    reader.assert_works(&format!("if {use_key}; then exit 1; fi"));
    let printed = reader.run_block(page, "kes identity new");
    assert!(printed.contains("reports"), "{printed}");
}
