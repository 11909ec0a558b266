//! Runs every command in the manual verbatim, except those listed in `SKIPPED_BLOCKS`.

mod cluster;
mod getting_started;
mod key_shares;
mod kv;
mod reader;
mod server;
mod shares_and_services;
mod two_sites;
mod vault;

use self::reader::Manual;

const MOVE: &str = "needs hosts and MinIO: cluster-tests/rigs/object-store/three_hosts.py";
const PLAYBOOK: &str = "needs systemd: cluster-tests/rigs/ansible/check.sh";
const CLIENTS: &str = "needs hosts, hvac and boto3: cluster-tests/rigs/clients/grant.sh";
const MARIADB: &str = "needs MariaDB: cluster-tests/rigs/clients/mariadb.sh";
const SUCCESSOR: &str = "needs hosts and MinIO: cluster-tests/rigs/object-store/renewals.py";

/// Command blocks that are not run here: page, start of the block, and reason.
const SKIPPED_BLOCKS: &[(&str, &str, &str)] = &[
    ("guide/production.md", "", PLAYBOOK),
    (
        "guide/kubernetes.md",
        "",
        "needs Kubernetes: cluster-tests/rigs/containers/kubernetes.sh",
    ),
    ("guide/access.md", "", CLIENTS),
    ("guide/keys.md", "", CLIENTS),
    ("guide/run.md", "ansible-playbook", PLAYBOOK),
    ("guide/restore.md", "", PLAYBOOK),
    ("operate/backup.md", "for node in", PLAYBOOK),
    ("operate/backup.md", "folder=", PLAYBOOK),
    ("operate/root-key.md", "kes cluster root-key new", PLAYBOOK),
    ("operate/upgrades.md", "ansible-playbook", PLAYBOOK),
    (
        "deploy/auto-unseal.md",
        "sudo install -d",
        "needs systemd: cluster-tests/rigs/packages/check-start-order.sh",
    ),
    (
        "deploy/auto-unseal.md",
        "as_kes ",
        "needs systemd: cluster-tests/rigs/packages/check-start-order.sh",
    ),
    (
        "start/installation.md",
        "",
        "installs programs and services: cluster-tests/rigs/packages/check.sh",
    ),
    (
        "deploy/kubernetes.md",
        "",
        "needs Kubernetes: cluster-tests/rigs/containers/kubernetes.sh",
    ),
    (
        "deploy/minio-kubernetes.md",
        "",
        "needs Kubernetes: cluster-tests/rigs/containers/kubernetes.sh",
    ),
    (
        "deploy/sidecar.md",
        "",
        "needs object stores: clients/sidecar.sh and object-store/distributed.py in cluster-tests/rigs",
    ),
    (
        "deploy/minio.md",
        "",
        "needs MinIO: cluster-tests/rigs/object-store/manual.sh",
    ),
    (
        "repair/stores.md",
        "",
        "needs MinIO: cluster-tests/rigs/object-store/inspection.py",
    ),
    (
        "use/keys.md",
        "kes key ls --deleted --json",
        "needs jq and many keys: cluster-tests/rigs/object-store/memory.py",
    ),
    (
        "operate/backup.md",
        "kes cluster snapshot ls --config",
        "needs MinIO: cluster-tests/rigs/object-store/snapshots.sh",
    ),
    (
        "repair/outages.md",
        "kes cluster essential-key",
        "needs MinIO: cluster-tests/rigs/object-store/one-node.sh",
    ),
    (
        "deploy/two-sites.md",
        "kes cluster join",
        "needs MinIO and a slow link: cluster-tests/rigs/object-store/two-sites.sh",
    ),
    (
        "deploy/from-static-key.md",
        "",
        "needs MinIO: cluster-tests/rigs/object-store/manual.sh",
    ),
    (
        "guide/from-minio-kes.md",
        "",
        "needs MinIO: cluster-tests/rigs/object-store/move.py",
    ),
    (
        "deploy/from-vault.md",
        "",
        "needs SeaweedFS and Ceph: from-vault.sh and ceph.sh in cluster-tests/rigs/clients",
    ),
    (
        "connect/kubernetes-secrets.md",
        "etcdctl ",
        "needs etcd: cluster-tests/rigs/clients/kubernetes-secrets.sh",
    ),
    (
        "connect/kubernetes-secrets.md",
        "kubectl annotate",
        "needs Kubernetes: cluster-tests/rigs/clients/kubernetes-secrets.sh",
    ),
    (
        "connect/vault-transit.md",
        "terraform ",
        "needs Terraform: cluster-tests/rigs/clients/terraform-import.sh",
    ),
    (
        "connect/vault-transit.md",
        "bao operator unseal",
        "needs an OpenBao with data: cluster-tests/rigs/clients/openbao-seal.sh",
    ),
    ("connect/kv.md", "copy_keys", MARIADB),
    ("connect/kv.md", "export VAULT_TOKEN", MARIADB),
    ("connect/kv.md", "mariadb-backup", MARIADB),
    (
        "deploy/from-minio-kes.md",
        "grep -F -q Keswick",
        "needs systemd: cluster-tests/rigs/packages/beside-kes.sh",
    ),
    (
        "deploy/from-minio-kes.md",
        "test -L",
        "needs systemd: cluster-tests/rigs/packages/beside-kes.sh",
    ),
    (
        "use/signing.md",
        "",
        "needs cosign: cluster-tests/rigs/signing/check.sh",
    ),
    ("repair/recovery.md", "hosts=(", SUCCESSOR),
    ("repair/recovery.md", "admin=$(", SUCCESSOR),
    ("repair/recovery.md", ". kes-cluster/admin.env", SUCCESSOR),
    ("repair/recovery.md", "mkdir minio-access", SUCCESSOR),
    (
        "operate/certificates.md",
        "openssl req",
        "needs a CA: cluster-tests/rigs/object-store/renewals.py",
    ),
    (
        "operate/restore.md",
        "kes cluster snapshot save moved",
        MOVE,
    ),
    ("operate/restore.md", "mkdir kept", MOVE),
    ("operate/restore.md", ". kes-cluster/admin.env", MOVE),
    (
        "guide/one-machine.md",
        "",
        "needs Docker: cluster-tests/rigs/containers/one-machine.sh",
    ),
    (
        "deploy/containers.md",
        "",
        "needs Docker: cluster-tests/rigs/containers/compose.sh",
    ),
    (
        "design/security.md",
        "sudo systemd-creds",
        "needs systemd and a TPM",
    ),
];

#[test]
#[ignore = "needs a mount namespace, curl and OpenBao (KES_TEST_OPENBAO)"]
fn every_command_of_the_manual_works() {
    let manual = Manual::open();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            getting_started::follow(&manual);
            server::follow(&manual);
        });
        scope.spawn(|| two_sites::follow(&manual));
        scope.spawn(|| shares_and_services::follow(&manual));
        scope.spawn(|| cluster::follow(&manual));
        scope.spawn(|| {
            key_shares::follow(&manual);
            vault::follow(&manual);
            kv::follow(&manual);
        });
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
