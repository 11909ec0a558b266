//! Cases in which an application must not get a new key, policy or API key.

use super::*;

#[test]
fn no_key_is_created_for_a_minio_that_may_have_one() {
    const MAY_HAVE_KEY: &str = "may have a key already";
    let cases: &[Case] = &[
        (
            "a static key",
            |site| _ = site.set(&static_key("a", 2)),
            MAY_HAVE_KEY,
        ),
        ("a KES", |site| _ = site.set(OLD_KES), MAY_HAVE_KEY),
        (
            "a comment",
            |site| site.minio[1].append(DEFAULTS_FILE, "# MINIO_KMS_SECRET_KEY=a:b"),
            MAY_HAVE_KEY,
        ),
        (
            "the process",
            |site| site.minio[1].append("minio/running", OLD_KES),
            MAY_HAVE_KEY,
        ),
        (
            "a drop-in that is not loaded",
            |site| site.minio[1].append("minio/definition", "Environment=MINIO_KMS_SECRET_KEY=a:b"),
            MAY_HAVE_KEY,
        ),
        (
            "credentials",
            |site| {
                site.grant(Application::Backup).minio[1]
                    .append("/etc/kes-access/minio/apikey", "a");
            },
            MAY_HAVE_KEY,
        ),
        (
            "other snapshots",
            |site| site.grant(Application::Backup).backup.add("copies:other"),
            MAY_HAVE_KEY,
        ),
        (
            "a removed key",
            |site| site.cluster.has_removed_default_key = true,
            "kes key restore",
        ),
        (
            "an unseen backup",
            |site| site.backup.is_down = true,
            "needs b",
        ),
        (
            "an unseen host",
            |site| site.request.dead = vec!["m2".to_owned()],
            "needs m2",
        ),
        (
            "a policy",
            |site| site.granted().cluster.with_directory.clear(),
            "--out minio-access",
        ),
    ];
    check_all(cases, |name, _, reported| {
        assert!(
            !reported.lines().any(|line| line == "grant minio"),
            "{name}: {reported}"
        );
    });

    let mut site = Site::new();
    site.set("MINIO_KMS_AUTO_ENCRYPTION=off")
        .backup
        .add("copies:ours");
    assert!(site.run().starts_with("grant minio"));
}

#[test]
fn no_grant_blocks_a_restore() {
    const LOST: &str = "would block the restore";
    let cases: &[Case] = &[
        (
            "a prepared restore",
            |site| site.cluster.awaits_restore = true,
            "awaits its restore",
        ),
        (
            "other snapshots",
            |site| site.backup.add("copies:other"),
            LOST,
        ),
        (
            "a directory",
            |site| site.cluster.with_directory = vec![Application::Backup],
            LOST,
        ),
        (
            "the job's credentials",
            |site| site.backup.append("/etc/kes-access/backup/apikey", "a"),
            LOST,
        ),
        (
            "MinIO's credentials",
            |site| site.minio[0].append("/etc/kes-access/minio/apikey", "a"),
            LOST,
        ),
    ];
    check_all(cases, |name, site, _| {
        assert!(!site.cluster.has_any_policy, "{name}");
    });
}

#[test]
fn the_backup_job_keeps_its_credentials_and_fails_alone() {
    let cases: &[Case] = &[
        (
            "a revoked job",
            |site| {
                site.deployed().cluster.granted = vec![Application::Minio];
                site.cluster.with_directory = vec![Application::Minio];
            },
            "b FAILS: The backup job is left alone: a host has /etc/kes-access/backup",
        ),
        (
            "the job of another cluster",
            |site| {
                site.deployed()
                    .backup
                    .append("/etc/kes-access/backup/apikey", "other");
            },
            "backs up another cluster",
        ),
    ];
    check_all(cases, |name, site, _| {
        site.files.insert("sidecar.yml", "more nodes".to_owned());
        assert!(site.run().contains("m2: reload the sidecar"), "{name}");
    });
}
