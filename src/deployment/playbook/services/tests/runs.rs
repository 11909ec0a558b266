//! What first, repeated and interrupted runs change.

use super::*;

#[test]
fn a_first_run_does_the_five_steps_in_order_and_a_check_shows_the_same() {
    let mut site = Site::new();
    let reported = site.run();
    let steps = reported
        .lines()
        .filter(|line| !line.starts_with("m2") && !line.starts_with("NOTE"));
    assert_eq!(
        steps.collect::<Vec<_>>(),
        [
            "grant minio",
            "grant backup",
            "b: install the package",
            "b: install the credentials in /etc/kes-access/backup",
            "b: start the backup timer",
            "m1: install the package",
            "m1: install the credentials in /etc/kes-access/minio",
            "m1: start the sidecar",
            "m1: write /etc/systemd/system/minio.service.d/keswick.conf",
            "m1: edit /etc/default/minio",
            "m1: restart minio",
        ]
    );
    assert!(reported.contains("NOTE: To undo this switch"));
    assert_eq!(site.run(), "");

    let mut checked = Site::new();
    checked.request.is_check = true;
    assert_eq!(checked.run(), reported);
}

#[test]
fn the_backup_must_catch_up_only_before_the_first_switch() {
    let mut site = Site::new();
    let awaits = |site: &mut Site| {
        site.plan(Stage::Backup).hosts["b"]
            .input
            .0
            .contains("await-backup")
    };
    assert!(awaits(&mut site));
    assert!(!awaits(site.deployed()));
}

#[test]
fn a_move_keeps_the_former_variables_as_comments() {
    let cases: &[Case] = &[
        (
            "a static key",
            |site| {
                _ = site
                    .granted()
                    .set(&static_key("minio-default", CLUSTER_KEY));
            },
            "m2: restart minio",
        ),
        (
            "a KES",
            |site| site.granted().set(OLD_KES).give_data_key(CLUSTER_KEY),
            "m2: restart minio",
        ),
        (
            "a key file",
            |site| {
                for host in &mut site
                    .granted()
                    .set("  export MINIO_KMS_SECRET_KEY_FILE='/k'\r")
                    .minio
                {
                    host.append(
                        "/k",
                        static_key("minio-default", CLUSTER_KEY)
                            .split_once('=')
                            .unwrap()
                            .1,
                    );
                }
            },
            "m2: restart minio",
        ),
    ];
    check_all(cases, |name, site, _| {
        let (comments, active): (Vec<_>, Vec<_>) = site.minio[0].files[DEFAULTS_FILE]
            .lines()
            .filter(|line| line.contains("MINIO_"))
            .partition(|line| line.starts_with('#'));
        assert_eq!(
            active,
            [
                VOLUMES.trim(),
                "MINIO_KMS_KES_ENDPOINT=https://127.0.0.1:7370"
            ],
            "{name}"
        );
        assert!(!comments.is_empty(), "{name}");

        site.request.old_data_key.clear();
        assert_eq!(site.run(), "", "{name}");
    });
}

#[test]
fn an_interrupted_run_continues_after_a_reboot() {
    let mut finished = Site::new();
    let former_key = static_key("minio-default", CLUSTER_KEY);
    finished.granted().set(&former_key).deployed();

    for stage in [
        Stage::Sidecars,
        Stage::Settings,
        Stage::Restart,
        Stage::Wait,
    ] {
        for is_second_host_behind in [false, true] {
            let mut site = Site::new();
            site.granted().set(&former_key).stop_at = Some(stage);
            let untouched = site.minio[1].clone();
            site.run();
            site.minio[0].start_minio();
            if is_second_host_behind {
                site.minio[1] = untouched;
            }

            site.stop_at = None;
            let reported = site.run();
            assert!(!reported.contains("FAILS"), "{stage:?}: {reported}");
            let had_settings = matches!(stage, Stage::Restart | Stage::Wait);
            assert_eq!(
                reported.contains("m1: restart minio"),
                !had_settings,
                "{stage:?}"
            );
            assert!(
                site.minio
                    .iter()
                    .all(|host| host.files == finished.minio[0].files)
            );
        }
    }
}

#[test]
fn a_later_run_does_the_least_that_is_needed() {
    // Each row has a change after the first run, and all that a run then does on the first host:
    // without `kes_restart_store`, and afterwards with it.
    type Row = (fn(&mut Site), &'static str, &'static str);
    let cases: &[Row] = &[
        (
            |site| _ = site.files.insert("sidecar.yml", "more nodes".to_owned()),
            "write /etc/kes-access/minio/sidecar.yml, reload the sidecar",
            "",
        ),
        (
            |site| site.minio[0].add("pending:reload"),
            "reload the sidecar",
            "",
        ),
        (
            |site| _ = site.files.insert("sidecar.crt", "new".to_owned()),
            "",
            "write /etc/kes-access/minio/sidecar.crt, restart the sidecar, restart minio",
        ),
        (
            |site| site.minio[0].add("pending:restart"),
            "",
            "restart the sidecar, restart minio",
        ),
        (
            |site| _ = site.minio[0].facts.remove("sidecar"),
            "",
            "restart the sidecar",
        ),
        (
            |site| _ = site.minio[0].files.remove("minio/running"),
            "",
            "restart minio",
        ),
        (
            |site| {
                _ = site.minio[0]
                    .files
                    .insert(DEFAULTS_FILE.to_owned(), VOLUMES.trim().to_owned());
            },
            "",
            "edit /etc/default/minio",
        ),
        (
            |site| {
                site.minio[0].files.remove("minio/running");
                site.request.dead = vec!["m2".to_owned(), "b".to_owned()];
            },
            "",
            "restart minio",
        ),
    ];
    for (change, without_restart, with_restart) in cases {
        let mut site = Site::new();
        change(site.deployed());
        for (may_restart, expected) in [(false, without_restart), (true, with_restart), (true, &"")]
        {
            site.request.may_restart = may_restart;
            let reported = site.run();
            let changes = reported
                .lines()
                .filter_map(|line| line.strip_prefix("m1: "));
            assert_eq!(
                changes.collect::<Vec<_>>().join(", "),
                *expected,
                "{reported}"
            );
            let is_undone = !may_restart && !with_restart.is_empty();
            assert_eq!(
                reported.contains("kes_restart_store=true"),
                is_undone,
                "{reported}"
            );
        }
    }
}

#[test]
fn a_changed_sidecar_that_reaches_no_node_is_restarted() {
    let mut site = Site::new();
    site.deployed().minio[0].facts.remove("sidecar-ready");
    site.files.insert("sidecar.yml", "other nodes".to_owned());

    let reported = site.run();
    assert!(
        reported.contains("m1: restart the sidecar") && reported.contains("m2: reload the sidecar")
    );
    assert!(!reported.contains("restart minio"));
}

#[test]
fn only_an_upgrade_replaces_a_package() {
    let upgraded = |site: &mut Site, stage| {
        let hosts = site.plan(stage).hosts.into_iter();
        hosts
            .filter(|(_, tasks)| tasks.needs_package)
            .map(|(name, _)| name)
            .collect::<Vec<_>>()
    };
    let mut site = Site::new();
    site.deployed();
    assert!(
        upgraded(&mut site, Stage::Backup).is_empty()
            && upgraded(&mut site, Stage::Sidecars).is_empty()
    );
    assert_eq!(upgraded(&mut site, Stage::Upgrade), ["b", "m1", "m2"]);
    site.request.may_restart = false;
    assert_eq!(upgraded(&mut site, Stage::Upgrade), ["b"]);

    site.minio[1].is_down = true;
    assert!(
        site.run_from(Stage::BeforeUpgrade)
            .contains("kes_dead_hosts=m2")
    );
}

#[test]
fn a_restore_stops_minio_only_for_empty_nodes_of_a_lost_cluster() {
    let mut site = Site::new();
    site.request.are_nodes_empty = true;
    assert_eq!(site.run_from(Stage::Stop), "");

    site.deployed().minio[1].is_down = true;
    site.minio[0].facts.remove("sidecar-ready");
    assert_eq!(site.run_from(Stage::Stop), "m1: stop minio and its sidecar");
    site.minio[0].add("sidecar-ready");
    assert!(
        site.run_from(Stage::Stop)
            .starts_with("FAILS: the sidecar on m1")
    );
    site.request.are_nodes_empty = false;
    assert_eq!(site.run_from(Stage::Stop), "");
}
