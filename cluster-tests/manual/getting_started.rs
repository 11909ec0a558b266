//! Follows the first pages of the manual: one node, files, access for applications, growth to three nodes, new certificates
//! and a restore.

use super::cluster::{RESTORE, kept_places};
use super::reader::{Manual, Reader};
use crate::harness::ports::free_ports;

const PAGE: &str = "guide/try.md";

pub(super) fn follow(manual: &Manual) {
    let mut reader = Reader::new(manual);
    // Each node takes its ports from the next ten.
    let init = format!("kes init --port {}", free_ports(30));
    reader.places.push(("kes init".to_owned(), init));
    reader.run_block(PAGE, "kes init");
    reader.until_servers_run();
    reader.assert_works(". kes-cluster/admin.env");
    reader.until_cluster_status("Level *6");
    reader.run_block(PAGE, ". kes-cluster/admin.env\nkes cluster status");
    let printed = reader.run_block(PAGE, "echo hello");
    assert!(printed.ends_with("hello\n"), "{printed}");

    act_as_application(&mut reader);
    reader.run_block("deploy/auto-unseal.md", "kes key create kes-root");
    encrypt_files(&mut reader);
    give_access(&mut reader);
    grow_to_three_nodes(&mut reader);
    renew_certificates(&mut reader);
    restore(&mut reader);
}

/// Uses a key with an application's credentials, and then finds its requests in the audit log as the admin.
fn act_as_application(reader: &mut Reader<'_>) {
    reader.run_block(PAGE, "kes access grant");
    let data_key = reader.run_block(PAGE, ". my-app-access/env");
    let decrypted = reader.assert_works(&format!(
        "kes key decrypt my-app-key \"$(jq -r .ciphertext <<<'{data_key}')\""
    ));
    assert!(decrypted.contains("plaintext"), "{decrypted}");

    let removal = reader.try_run_block(PAGE, "kes key rm");
    let errors = String::from_utf8_lossy(&removal.stderr);
    assert!(errors.contains("not authorized"), "{errors}");

    let records = reader.run_block(PAGE, ". kes-cluster/admin.env\nkes audit search");
    assert!(records.contains("denied"), "{records}");
}

fn grow_to_three_nodes(reader: &mut Reader<'_>) {
    // Without `--files-only`, the command waits for the node, whose files must therefore exist first.
    reader.assert_works("kes cluster add --files-only node2; kes cluster add --files-only node3");
    for node in 2..=3 {
        reader.start_server(&format!("kes-cluster/node{node}/config.yml"));
    }
    reader.assert_works("kes cluster add node2; kes cluster add node3");

    let status = reader.assert_works(". kes-cluster/admin.env; kes cluster status --wait");
    assert_eq!(status.matches(" yes ").count(), 3, "{status}");
    let changes = reader.assert_works("kes cluster save-id; kes access grant my-app");
    assert_eq!(changes.matches("added the server").count(), 2, "{changes}");
}

const USE_KEY: &str = "(. my-app-access/env; kes key dek my-app-key)";

fn renew_certificates(reader: &mut Reader<'_>) {
    let page = "operate/certificates.md";
    // These commands replace files each time, and keep the former ones.
    let run = |start| reader.assert_works(&reader.manual.block(page, start));
    reader.assert_works(&reader.manual.block("guide/run.md", "kes cert renew"));
    reader.assert_works(USE_KEY);
    for start in [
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
    reader.assert_works("kes cluster save-id; kes cluster snapshot save saved");
    reader.stop_servers();
    reader.assert_works("mkdir kept; mv kes-cluster kept");
    reader.places = kept_places("saved");
    reader.run_block("operate/restore.md", "kes init --from kept");
    for node in 1..=3 {
        reader.start_server(&format!("kes-cluster/node{node}/config.yml"));
    }
    reader.assert_works("kes cluster status --wait");
    reader.run_block("operate/restore.md", RESTORE);
    reader.assert_works(USE_KEY);
}

fn encrypt_files(reader: &mut Reader<'_>) {
    let page = "use/files.md";
    reader.run_block(page, "kes key create");
    reader.assert_works("cmp report.txt copy.txt");
    assert_eq!(reader.run_block(page, "tar -c"), "report.txt\n");
    reader.assert_works("kes key encrypt backups --in report.txt");
    reader.assert_works("kes key hmac backups --in report.txt");
}

fn give_access(reader: &mut Reader<'_>) {
    let (guide, page) = ("guide/access.md", "use/access.md");
    let use_key = "(. billing-access/env; kes key dek billing-invoices)";
    reader.run_block(guide, ". kes-cluster/admin.env");
    let users = reader.run_block(guide, "kes access ls");
    assert!(
        users.contains("decrypt,describe,encrypt,generate,rewrap"),
        "{users}"
    );
    reader.run_block(guide, "kes key create receipts");
    reader.run_block(page, "kes access grant on-call");
    reader.run_block(page, "kes access grant alice");
    reader.assert_works(use_key);
    reader.run_block(guide, "kes access revoke");
    reader.assert_works(&format!("if {use_key}; then exit 1; fi"));
    let printed = reader.run_block(page, "kes identity new");
    assert!(printed.contains("reports"), "{printed}");
}
