//! Follows the manual for a single server: key files, migration from MinIO KES, encrypted key files and root keys.

use super::reader::{Manual, Reader};
use crate::harness::server::free_port;

pub(super) fn follow(manual: &Manual) {
    let mut reader = Reader::new(manual);
    let port = free_port();
    for address in ["127.0.0.1", "0.0.0.0"] {
        let place = format!("127.0.0.1:{port}");
        reader.places.push((format!("{address}:7373"), place));
    }
    reader.run_block("deploy/keystores.md", "umask 077");
    reader.until_servers_run();
    reader.run_block("deploy/keystores.md", "export KES_SERVER");
    read_metrics(&mut reader);
    // Don't require the exit code 0, because a busy machine can cause warnings.
    for (page, start) in [
        ("repair/diagnosis.md", "kes diagnose"),
        ("repair/diagnosis.md", "kes diagnose --bundle"),
        ("guide/run.md", "kes overview"),
    ] {
        let output = reader.try_run_block(page, start);
        assert!(
            !output.stdout.is_empty() && output.stderr.is_empty(),
            "{output:?}"
        );
    }

    reader.run_block("operate/monitoring.md", "kes log level");

    let page = "deploy/from-minio-kes.md";
    reader.assert_works("kes key create kes-root; cp server.crt central.crt");
    reader.places.push(("./kes ".to_owned(), "kes ".to_owned()));
    reader.places.push(("/etc/kes/".to_owned(), String::new()));
    reader.run_block(page, "./kes server");
    reader.run_block(page, "kes key ls >keys-before.txt");
    reader.stop_servers();
    reader.run_block("deploy/keystores.md", "(umask 077; set -C; head -c 32");
    reader.until_servers_run();
    let printed = reader.run_block(page, "kes key ls | diff");
    let (decrypted, saved) = printed.split_at(44);
    assert_eq!(decrypted, saved.trim());
    reader.assert_works(
        "cp config.yml old.yml; sed 's/encrypted-keys/copied-keys/' encrypted.yml >new.yml",
    );
    reader.run_block("operate/migration.md", "kes migrate");
    reader.stop_servers();
    reader.start_server("config.yml");
    reader.until_servers_run();
    root_keys(&mut reader, port);
    migrate_into_cluster(&mut reader);
}

/// Gives Prometheus an identity and a policy, and reads the metrics with that identity.
fn read_metrics(reader: &mut Reader<'_>) {
    let page = "operate/monitoring.md";
    reader.run_block(page, "kes identity new");
    let policy = reader.manual.block(page, "policy:");
    let (policy, _example_identity) = policy.rsplit_once("- ").expect("an identity");
    let identity = reader.assert_works("kes identity of prometheus.crt");
    let config = reader.run.read("here/config.yml");
    reader
        .run
        .write("here/config.yml", format!("{policy}- {identity}\n{config}"));
    reader.assert_works("kes reload");
    let metrics = reader.run_block(page, "curl");
    assert!(metrics.contains("kes_client_problems_total{"), "{metrics}");
}

/// Makes the server a cluster of one node, and moves its key files into that cluster.
fn migrate_into_cluster(reader: &mut Reader<'_>) {
    reader.stop_servers();
    let address = format!("'127.0.0.1:{}'", free_port());
    let cluster = format!(
        "cluster: {{name: a, path: data, address: {address}, members: {{a: {address}}}, root_key: {{file: a.key}}, migrate: true}}"
    );
    reader.assert_works(&format!(
        "kes cluster root-key new --out a.key; echo \"{cluster}\" >>config.yml"
    ));

    reader.start_server("config.yml");
    reader.until_cluster_status("Level *6");
    reader.assert_works("until kes status --check ready; do sleep 0.1; done");

    reader.run_block("operate/migration.md", "kes cluster migrate into-cluster");
    reader.until_cluster_status(": complete");
    reader.run_block("operate/migration.md", "kes cluster migrate cut-over");
    reader.run_block("operate/migration.md", "(set -C; kes key ls");
    assert!(
        reader
            .run
            .read("here/moved-keys.txt")
            .lines()
            .any(|name| name == "my-key")
    );

    // Only keys in a cluster can be rotated.
    reader.assert_works("kes key rotate my-key");
}

/// Uses the running server as the unseal service for another server's root key.
fn root_keys(reader: &mut Reader<'_>, port: u16) {
    let page = "deploy/auto-unseal.md";
    let services = reader.manual.block(
        page,
        "cluster:\n  root_key:\n    file: /etc/kes/root.key\n    unseal:\n      frankfurt",
    );
    // Drop the AWS service from the example: one service is enough, and the remaining one is really running.
    let is_other = |line: &&str| line.contains("frankfurt:") || line.contains("aws:");
    let services: Vec<&str> = services.lines().filter(|line| !is_other(line)).collect();
    let services = services.join("\n").replace(
        "cluster:",
        "cluster:\n  name: node1\n  advertise: localhost:1\n  path: data",
    );

    reader.places.extend([
        (
            "https://kes.example.org:7373".to_owned(),
            format!("https://127.0.0.1:{port}"),
        ),
        (
            "--service ireland".to_owned(),
            "--service office".to_owned(),
        ),
    ]);
    let services = reader.apply_replacements(&services);
    reader.assert_works(&format!(
        "export KES_UNSEAL_API_KEY=$KES_API_KEY\nsed '/^keystore:/,$d' config.yml >unseal.yml\ncat >>unseal.yml <<'EOF'\n{services}\nEOF"
    ));

    reader.places.insert(
        0,
        ("/etc/kes/config.yml".to_owned(), "unseal.yml".to_owned()),
    );
    reader.places.insert(
        0,
        (
            "--out /etc/kes/root.key".to_owned(),
            "--out wrapped.key".to_owned(),
        ),
    );

    reader.run_block(page, "kes cluster root-key new --out root.key");
    reader.run_block(page, "kes cluster root-key wrap --key root.key");
    reader.run_block(page, "kes cluster root-key new --out new.key");

    for start in [
        "kes cluster root-key split --shares 5 --threshold 3 --out",
        "kes cluster root-key split --shares 5 --threshold 3 --config",
    ] {
        reader.assert_works("rm -f root.key new.key");
        let printed = reader.run_block("deploy/key-shares.md", start);
        assert_eq!(printed.matches("kes:share:").count(), 5, "{printed}");
    }
}
