//! Runs every command in the manual verbatim, except those listed in `SKIPPED_BLOCKS`.

mod cluster;
mod getting_started;
mod reader;
mod server;

use self::reader::Manual;

/// Command blocks that are not run here: page, start of the block, and reason.
const SKIPPED_BLOCKS: &[(&str, &str, &str)] = &[
    (
        "auto-unseal.md",
        "sudo install -d",
        "needs systemd: scripts/packages/check-start-order.sh",
    ),
    (
        "auto-unseal.md",
        "as_kes ",
        "needs systemd: scripts/packages/check-start-order.sh",
    ),
    (
        "installation.md",
        "",
        "installs programs and services: scripts/packages/check.sh",
    ),
    (
        "key-shares.md",
        "sudo -u kes kes cluster root-key combine",
        "asks people at a terminal: `key_shares.rs`",
    ),
    (
        "key-shares.md",
        "kes cluster unseal",
        "asks people at a terminal: `key_shares.rs`",
    ),
    (
        "keys-at-risk.md",
        "cp -aT /mnt/node3/kes",
        "needs disks that were put back: `procedures.rs`",
    ),
    (
        "keys-at-risk.md",
        "value=$(bao",
        "needs OpenBao: `external_stores/openbao.rs`",
    ),
    (
        "keystores.md",
        "vault secrets",
        "needs OpenBao: `external_stores/openbao.rs`",
    ),
    (
        "kubernetes.md",
        "",
        "needs Kubernetes: scripts/helm/check.sh",
    ),
    (
        "metrics.md",
        "curl",
        "needs curl: `prometheus.rs` reads the same",
    ),
    (
        "object-storage.md",
        "",
        "needs MinIO or Docker: scripts/object-store/manual.sh, `docker.rs`, scripts/docker-test.sh",
    ),
    (
        "security.md",
        "sudo systemd-creds",
        "needs systemd and a TPM",
    ),
];

#[test]
fn every_command_of_the_manual_works() {
    let manual = Manual::open();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            getting_started::follow(&manual);
            server::follow(&manual);
        });
        scope.spawn(|| cluster::follow(&manual));
    });
    let overwriting = manual.overwriting_blocks();
    assert!(
        overwriting.is_empty(),
        "pasted a second time, these commands overwrite files: {overwriting:#?}"
    );
    let mut left = manual.untested_blocks();
    for (page, start, why) in SKIPPED_BLOCKS {
        let before = left.len();
        left.retain(|(of, line)| of != page || !line.starts_with(start));
        assert!(
            left.len() < before,
            "{page} has no commands '{start}' that are not run here: {why}"
        );
    }
    assert!(left.is_empty(), "nobody has followed {left:#?}");
}
