//! Cases in which MinIO's hosts must not change.

use super::*;

#[test]
fn each_refusal_leaves_all_of_minios_hosts_alone() {
    let cases: &[Case] = &[
        (
            "unreachable",
            |site| site.minio[1].is_down = true,
            "m2 is unreachable",
        ),
        (
            "more servers",
            |site| _ = site.set("MINIO_VOLUMES=http://m{1...2}/d http://n{1...2}/d"),
            "names 4 servers",
        ),
        (
            "two single servers",
            |site| _ = site.set("MINIO_VOLUMES=/data"),
            "names 1 servers",
        ),
        (
            "two stores",
            |site| site.minio[1].append(DEFAULTS_FILE, "MINIO_VOLUMES=http://n{1...2}/d"),
            "differs from that on m1",
        ),
        (
            "servers in a file",
            |site| _ = site.set("MINIO_OPTS='--config=/etc/minio.yml'"),
            "'--config'",
        ),
        (
            "different variables",
            |site| site.granted().minio[1].append(DEFAULTS_FILE, OLD_KES),
            "differ from those on m1",
        ),
        (
            "no unit",
            |site| _ = site.minio[1].facts.remove("unit:minio"),
            "must have one systemd service",
        ),
        (
            "a script",
            |site| _ = site.minio[1].facts.remove("minio/program:minio"),
            "a script or a container",
        ),
        (
            "another file",
            |site| _ = site.minio[1].facts.remove("minio/reads:/etc/default/minio"),
            "does not read",
        ),
        (
            "MinIO KMS",
            |site| _ = site.set("MINIO_KMS_SERVER=https://kms"),
            "has MINIO_KMS_SERVER",
        ),
        (
            "variables in MinIO's own file",
            |site| {
                site.set("MINIO_CONFIG_ENV_FILE=/c").minio[1]
                    .append("/c", "export MINIO_KMS_SECRET_KEY=a:b");
            },
            "KMS variables in MINIO_CONFIG_ENV_FILE",
        ),
        (
            "a static key in the unit",
            |site| {
                for host in &mut site.granted().minio {
                    host.append(
                        "minio/environment",
                        &static_key("minio-default", CLUSTER_KEY),
                    );
                }
            },
            "is set in the unit",
        ),
        (
            "name of a static key",
            |site| _ = site.granted().set(&static_key("old", CLUSTER_KEY)),
            "--default-key old",
        ),
        (
            "name of a KES key",
            |site| _ = site.granted().set(&(OLD_KES.to_owned() + "2")),
            "--default-key minio-default2",
        ),
        (
            "a later change of the name",
            |site| {
                *site.deployed().files.get_mut("service.env").unwrap() +=
                    "MINIO_KMS_KES_KEY_NAME=new\n";
            },
            "has the default key 'minio-default'",
        ),
        (
            "another static key",
            |site| _ = site.granted().set(&static_key("minio-default", 2)),
            "is not the static key",
        ),
        (
            "another static key, only in the process",
            |site| site.granted().minio[1].append("minio/running", &static_key("minio-default", 2)),
            "is not the static key on m2",
        ),
        (
            "a missing key file",
            |site| _ = site.granted().set("MINIO_KMS_SECRET_KEY_FILE=key"),
            "absolute path",
        ),
        (
            "no data key",
            |site| _ = site.granted().set(OLD_KES),
            "-e kes_old_data_key=dek.json",
        ),
        (
            "a foreign data key",
            |site| site.granted().set(OLD_KES).give_data_key(2),
            "does not decrypt",
        ),
        (
            "the sidecar of another cluster",
            |site| {
                site.deployed().files.insert("apikey", "second".to_owned());
                site.files
                    .insert("service.env", VARIABLES.replace("first", "second"));
            },
            "uses another KES",
        ),
        (
            "a failed node",
            |site| site.cluster.health_problem = Some("node3 is down".to_owned()),
            "needs a healthy cluster",
        ),
        (
            "a failed backup",
            |site| site.granted().backup.add("node"),
            "Repair the backup job on b",
        ),
        (
            "no backup",
            |site| site.has_backup_group = false,
            "group 'kes_backup'",
        ),
        (
            "a host left out",
            |site| site.granted().request.dead = vec!["m2".to_owned()],
            "all hosts at once",
        ),
        (
            "a replaced API key",
            |site| site.deployed().cluster.revoked = vec![Application::Minio],
            "Use the latest copy",
        ),
        (
            "a revoked policy",
            |site| {
                site.deployed().cluster.revoked = vec![Application::Minio];
                site.cluster.granted = vec![Application::Backup];
            },
            "is gone too",
        ),
        (
            "a missing directory",
            |site| site.deployed().cluster.with_directory.clear(),
            "'minio-access' is not beside",
        ),
        (
            "a line on the host",
            |site| site.deployed().minio[1].append(SERVICE_FILE, "MINIO_ROOT_USER=a"),
            "has MINIO_ROOT_USER",
        ),
        (
            "no package",
            |site| site.granted().request.package.clear(),
            "kes_package=FILE",
        ),
    ];
    check_all(cases, |name, _, reported| {
        assert!(
            reported.contains("FAILS: MinIO's hosts are left alone"),
            "{name}: {reported}"
        );
        let changes_minio = reported
            .lines()
            .any(|line| line.starts_with("m1:") || line.starts_with("m2:"));
        assert!(!changes_minio, "{name}: {reported}");
    });
}

#[test]
fn a_refusal_is_a_note_until_minio_uses_the_cluster_or_may_restart() {
    let mut moving = Site::new();
    moving.set(OLD_KES).request.may_restart = false;
    let reported = moving.run();
    assert!(reported.contains("b: start the backup timer\nNOTE: MinIO's hosts are left alone"));
    assert!(!reported.contains("FAILS"));

    let mut site = Site::new();
    site.deployed().request.may_restart = false;
    site.minio[1].is_down = true;
    assert!(site.run().starts_with("FAILS"));
}

#[test]
fn a_failed_sidecar_prevents_the_settings() {
    let mut site = Site::new();
    site.stop_at = Some(Stage::Settings);
    site.run();

    site.stop_at = None;
    site.minio[0].is_down = true;
    assert!(site.run_from(Stage::Settings).starts_with("FAILS"));
}
