//! Tests the rules on constructed reports.
//!
//! The cluster has the members `a`, `b` and `c`. Most tests start from [`healthy`] reports, and
//! move one fact across the threshold of its rule.

use keswick_wire::diagnosis::{
    AuditFacts, ClientProblemKind, ClientProblemSummary, FolderFacts, LoadedSecrets, MemberFacts,
    NodeReport, ScheduledSnapshots, SecretFacts, Survey, SurveyedMember, Usage,
};

use super::*;
use crate::Severity::{Critical, Note, Warning};

const NOW: i64 = 1_800_000_000;
const DAY: i64 = 86_400;

/// Returns a report without findings. Its memory, open files, disk space and certificate are just
/// short of a warning.
fn healthy(name: &str) -> NodeReport {
    let usage = Usage {
        used: 79,
        limit: Some(100),
    };
    NodeReport {
        name: name.to_owned(),
        version: "1".to_owned(),
        time: Some(NOW),
        certificate_expires: Some(NOW + 15 * DAY),
        memory: usage.clone(),
        open_files: usage,
        settings: [("tls.auth".to_owned(), "on".to_owned())].into(),
        cluster: Some(MemberFacts {
            cluster_id: "a".to_owned(),
            voter: true,
            level: Some(2),
            supported_level: 2,
            free_bytes: 300,
            needed_bytes: 100,
            ..MemberFacts::default()
        }),
        ..NodeReport::default()
    }
}

/// Returns the survey of `server`. `others` has the name of each other voter, and its report if it
/// responds.
fn survey(server: NodeReport, others: [(&str, Option<NodeReport>); 2]) -> Survey {
    let member = |(name, report): (&str, _)| SurveyedMember {
        name: name.to_owned(),
        voter: true,
        report,
        ..SurveyedMember::default()
    };
    Survey {
        server,
        members: others.map(member).into(),
    }
}

/// Returns the findings, without the notes that every healthy cluster has.
fn findings_of<const N: usize>(surveys: [Survey; N]) -> Vec<Finding> {
    let responses = surveys.map(|survey| ("address".to_owned(), Ok(survey)));
    let mut findings = diagnose(&Observations::new(&responses, NOW));
    findings.retain(|finding| {
        !matches!(
            (finding.severity, finding.code),
            (Note, "failure_tolerance" | "snapshot_age")
        )
    });
    findings
}

fn codes(findings: &[Finding]) -> Vec<(Severity, &str)> {
    findings
        .iter()
        .map(|finding| (finding.severity, finding.code))
        .collect()
}

fn facts(report: &mut NodeReport) -> &mut MemberFacts {
    report.cluster.as_mut().expect("a member")
}

fn set_phase(report: &mut NodeReport, phase: &str) {
    report.not_ready.insert(phase.to_owned(), String::new());
}

fn add_client(report: &mut NodeReport, kind: ClientProblemKind, count: u64, age: u64) {
    report.clients.push(ClientProblemSummary {
        kind,
        count,
        age,
        ..ClientProblemSummary::default()
    });
}

/// Asserts the findings of a cluster in which `change` is applied to one member, and that the
/// manual has them.
#[track_caller]
fn assert_findings(expected: &[(Severity, &str)], change: impl FnOnce(&mut NodeReport)) {
    let mut changed = healthy("c");
    change(&mut changed);
    let findings = findings_of([survey(
        healthy("a"),
        [("b", Some(healthy("b"))), ("c", Some(changed))],
    )]);
    assert_eq!(codes(&findings), expected);
    for Finding { code, action, .. } in findings {
        assert!(
            include_str!("../docs/repair/diagnosis.md").contains(&format!("`{code}`")),
            "{code}"
        );
        // If the action ends with "'HEADING' in PAGE", that page must have the heading.
        if let Some((before, page)) = action.rsplit_once("' in ") {
            let heading = before.rsplit('\'').next().expect("a heading");
            let text =
                std::fs::read_to_string(format!("{}/../docs/{page}", env!("CARGO_MANIFEST_DIR")));
            assert!(
                text.expect(page).contains(&format!("# {heading}\n")),
                "{action}"
            );
        }
    }
}

#[test]
fn each_fact_about_a_node_yields_its_finding_and_no_other() {
    assert_findings(&[], |_| ());
    assert_findings(&[(Warning, "memory")], |node| node.memory.used = 80);
    assert_findings(&[(Warning, "open_files")], |node| node.open_files.used = 80);
    assert_findings(&[(Warning, "process_paused")], |node| {
        node.paused_seconds = 5;
    });
    assert_findings(&[(Warning, "slow_disk")], |node| {
        facts(node).slow_fsyncs = 8;
    });
    assert_findings(&[(Warning, "disk_space")], |node| {
        facts(node).free_bytes = 299;
    });

    assert_findings(&[(Note, "server_certificate")], |node| {
        node.is_certificate_announced = true;
    });
    assert_findings(&[(Warning, "server_certificate")], |node| {
        node.certificate_expires = Some(NOW + 13 * DAY);
    });
    assert_findings(&[(Critical, "server_certificate")], |node| {
        node.certificate_expires = Some(NOW + DAY);
    });
    assert_findings(&[(Critical, "node_certificate")], |node| {
        facts(node).certificate_expires = Some(NOW + DAY);
    });

    // Three recent crashes are a loop. The first two cases have only two, because a restart doesn't
    // count if it is a day old, or if it has followed a shutdown.
    assert_findings(&[(Note, "restarted")], |node| {
        node.restarts.times = vec![NOW - DAY, NOW, NOW];
    });
    assert_findings(&[(Note, "restarted")], |node| {
        node.restarts.times = vec![NOW; 5];
        node.restarts.after_shutdown = vec![NOW; 3];
    });
    assert_findings(&[(Critical, "crash_loop")], |node| {
        node.restarts.times = vec![NOW; 3];
    });

    assert_findings(&[(Critical, "cannot_restart")], |node| {
        facts(node).restart_problem = Some(String::new());
    });
    assert_findings(&[(Warning, "unseal_service")], |node| {
        facts(node).unseal_errors.push(String::new());
    });
    assert_findings(&[(Critical, "duplicate_cluster")], |node| {
        facts(node).duplicate = Some(String::new());
    });

    assert_findings(&[(Note, "partial_report")], |node| node.time = None);
}

#[test]
fn a_voter_that_fails_without_a_finding_of_its_own_is_a_warning() {
    assert_findings(&[(Warning, "failure_tolerance")], |node| {
        facts(node).rejects_leader = true;
    });
}

#[test]
fn each_reason_for_not_serving_gets_its_own_finding() {
    for phase in ["sealed", "outdated", "starting", "restoring"] {
        assert_findings(&[(Critical, phase)], |node| set_phase(node, phase));
    }
    assert_findings(&[(Critical, "not_ready")], |node| {
        set_phase(node, "of a newer release");
    });

    assert_findings(&[(Critical, "reads_stopped")], |node| {
        set_phase(node, "stale");
    });
    assert_findings(&[(Critical, "rejects_leader")], |node| {
        set_phase(node, "stale");
        facts(node).rejects_leader = true;
    });

    assert_findings(
        &[(Critical, "disk_full"), (Critical, "audit_not_writable")],
        |node| {
            set_phase(node, "disk full");
            set_phase(node, "audit log not writable");
            node.audit = Some(AuditFacts {
                error: Some(String::new()),
                ..AuditFacts::default()
            });
        },
    );
}

#[test]
fn differences_between_members_are_found() {
    assert_findings(&[], |node| node.time = Some(NOW - 30));
    assert_findings(&[(Warning, "clock")], |node| node.time = Some(NOW - 31));
    assert_findings(&[(Critical, "clock")], |node| node.time = Some(NOW - DAY));

    assert_findings(&[(Warning, "settings_differ")], |node| {
        node.settings.values_mut().for_each(String::clear);
    });
    assert_findings(&[(Note, "releases_differ")], |node| node.version.clear());
    assert_findings(&[(Warning, "feature_level")], |node| {
        facts(node).supported_level = 3;
    });

    assert_findings(&[(Warning, "member_lags")], |node| {
        facts(node).lags = [("a".to_owned(), 1001)].into();
    });
    assert_findings(&[(Warning, "slow_network")], |node| {
        facts(node).round_trips_ms = [("a".to_owned(), 200)].into();
    });
    for (severity, changes) in [(Note, 3), (Warning, 4)] {
        assert_findings(&[(severity, "leader_changes")], |node| {
            facts(node).former_leaders = vec!["a".to_owned(); changes];
        });
    }
}

#[test]
fn the_limits_of_keys_memory_and_secrets_are_announced() {
    // The warning begins at 80% of the maximum of one million keys.
    assert_findings(&[(Warning, "key_limit")], |node| facts(node).keys = 800_000);

    // The cluster enforces the smallest of the `memory_limits`, even if that member has sent no
    // report. Above that limit, it refuses new keys, which is critical.
    for (severity, needed) in [(Warning, 80), (Critical, 101)] {
        assert_findings(&[(severity, "memory_limit")], |node| {
            facts(node).needed_memory = Some(needed);
            facts(node).memory_limits = [("absent".to_owned(), 100), ("c".to_owned(), 200)].into();
        });
    }
    // A limit that is not among the `memory_limits` is not enforced, so exceeding it only warns.
    assert_findings(&[(Warning, "memory_limit")], |node| {
        facts(node).needed_memory = Some(11);
        node.memory = Usage {
            used: 1,
            limit: Some(10),
        };
    });

    assert_findings(&[(Warning, "kv_limit")], |node| {
        facts(node).kv_limit = Some("full".to_owned());
    });
}

#[test]
fn a_single_mistake_of_a_client_or_a_past_problem_is_a_note() {
    use ClientProblemKind::{Denied, RemovedKey};
    for (severity, kind, count, age_seconds) in [
        // Fewer than three denials may be a typing error.
        (Note, Denied, 2, 0),
        (Warning, Denied, 3, 0),
        // The use of a removed key is no such mistake, so even one is critical.
        (Critical, RemovedKey, 1, 0),
        // A problem is past after 300 seconds without a repetition.
        (Note, RemovedKey, 9, 301),
    ] {
        assert_findings(&[(severity, kind.as_str())], |node| {
            add_client(node, kind, count, age_seconds);
        });
    }
}

#[test]
fn a_denial_is_counted_for_its_client_and_not_taken_for_a_missing_rule() {
    let mut node = healthy("a");
    node.clients.push(ClientProblemSummary {
        kind: ClientProblemKind::Denied,
        client: "billing".to_owned(),
        count: 5,
        ..ClientProblemSummary::default()
    });
    let others = ["b", "c"].map(|name| (name, Some(healthy(name))));

    let denial = &findings_of([survey(node, others)])[0];
    assert!(denial.message.contains("denied 5 times, for any path"));
    assert!(denial.action.contains("change no policy"));
}

#[test]
fn a_client_certificate_of_an_unknown_or_expired_ca_needs_no_renewal() {
    for (message, action) in [
        ("x509: certificate signed by unknown authority", "`tls.ca`"),
        (
            "this is the date of a CA in the client's chain",
            "replace that CA's certificate",
        ),
    ] {
        let mut node = healthy("a");
        node.clients.push(ClientProblemSummary {
            kind: ClientProblemKind::RejectedCertificate,
            message: message.to_owned(),
            ..ClientProblemSummary::default()
        });
        let others = ["b", "c"].map(|name| (name, Some(healthy(name))));

        let rejection = &findings_of([survey(node, others)])[0];
        assert!(rejection.action.contains(action), "{message}");
    }
}

#[test]
fn a_missing_backup_and_a_failed_voter_are_not_routine() {
    let shown = |third: Option<NodeReport>| {
        let survey = survey(healthy("a"), [("b", Some(healthy("b"))), ("c", third)]);
        let responses = [("address".to_owned(), Ok(survey))];
        let mut diagnosis = Diagnosis::new(diagnose(&Observations::new(&responses, NOW)));
        diagnosis.remove_routine_notes();
        diagnosis.findings
    };

    assert_eq!(codes(&shown(Some(healthy("c")))), [(Note, "snapshot_age")]);

    let findings = shown(None);
    assert!(findings[0].action.contains("Replace a node"));
    assert!(codes(&findings).contains(&(Note, "failure_tolerance")));
}

#[test]
fn the_wrong_clock_is_named_even_if_its_node_responds() {
    let wrong = NodeReport {
        time: Some(NOW + 10_800),
        ..healthy("a")
    };
    let findings = findings_of([survey(
        wrong,
        ["b", "c"].map(|name| (name, Some(healthy(name)))),
    )]);
    assert_eq!(Vec::from_iter(&findings[0].nodes), ["a"]);
    assert!(findings[0].message.contains("3h0m0s ahead"), "{findings:?}");
}

#[test]
fn wrong_clocks_replace_the_advice_to_renew_certificates() {
    // The clocks of all nodes are ahead by `offset`. Only `a` has a certificate, which is valid for
    // another 3000 days, and so seems expired with the larger offset. The rules for clocks need no
    // cluster facts.
    for (offset, expected) in [
        (60, &[(Note, "clock")][..]),
        (
            7000 * DAY,
            &[(Critical, "server_certificate"), (Warning, "clock")],
        ),
    ] {
        let node = |name| NodeReport {
            time: Some(NOW + offset),
            certificate_expires: (name == "a").then_some(NOW + 3000 * DAY),
            cluster: None,
            ..healthy(name)
        };
        let mut findings = findings_of([survey(
            node("a"),
            ["b", "c"].map(|name| (name, Some(node(name)))),
        )]);
        findings.retain(|finding| ["clock", "server_certificate"].contains(&finding.code));

        assert_eq!(codes(&findings), expected);
        assert!(
            findings
                .iter()
                .all(|finding| !finding.action.contains("renew"))
        );
    }
}

#[test]
fn in_a_partition_the_larger_side_decides_about_the_quorum() {
    let isolated_survey = survey(healthy("a"), [("b", None), ("c", None)]);
    assert_eq!(findings_of([isolated_survey.clone()])[0].code, "no_quorum");
    let mut majority_survey = survey(healthy("b"), [("a", None), ("c", Some(healthy("c")))]);
    assert_eq!(
        findings_of([majority_survey.clone(), isolated_survey.clone()])[0].code,
        "member_unreachable"
    );
    facts(&mut majority_survey.server).cluster_id.push('b');
    assert_eq!(
        findings_of([majority_survey, isolated_survey])[0].code,
        "different_clusters"
    );
}

#[test]
fn scheduled_snapshots_are_reported_if_they_are_overdue_fail_or_have_lost_keys() {
    let on_time = || ScheduledSnapshots {
        interval: 3600,
        latest: Some(NOW - 7200),
        ..ScheduledSnapshots::default()
    };
    let overdue = ScheduledSnapshots {
        latest: Some(NOW - DAY),
        ..on_time()
    };
    let failing = ScheduledSnapshots {
        error: Some("full".to_owned()),
        ..on_time()
    };
    let with_lost_keys = ScheduledSnapshots {
        files_with_lost_keys: 1,
        ..on_time()
    };
    // The bucket encrypts the snapshots with a key of this cluster, which they are meant to save.
    let encrypted_by_cluster = ScheduledSnapshots {
        bucket_encryption: Some(keswick_wire::diagnosis::BucketEncryption {
            key: Some("minio-default".to_owned()),
        }),
        ..on_time()
    };

    for (snapshots, expected) in [
        (encrypted_by_cluster, Some((Warning, "snapshot_bucket"))),
        (on_time(), None),
        (
            ScheduledSnapshots {
                cleanup_error: Some("denied".to_owned()),
                ..on_time()
            },
            Some((Warning, "snapshot_cleanup")),
        ),
        (overdue, Some((Warning, "snapshot_age"))),
        (failing, Some((Warning, "snapshot_failing"))),
        (with_lost_keys, Some((Critical, "snapshot_has_lost_keys"))),
    ] {
        assert_findings(expected.as_slice(), |report| {
            facts(report).snapshots = Some(snapshots);
        });
    }
}

#[test]
fn a_silent_member_is_reported_as_paused_or_as_stopped() {
    let findings = |cause: &str| {
        let mut survey_of_a = survey(healthy("a"), [("b", None), ("c", Some(healthy("c")))]);
        facts(&mut survey_of_a.server).required_release = Some("0.2.0".to_owned());
        let silent_member = &mut survey_of_a.members[0];
        silent_member.error = "no response".to_owned();
        silent_member.cause = cause.to_owned();
        silent_member.paused_seconds = 60;
        // Two surveys that report the same member must not duplicate its findings.
        findings_of([survey_of_a.clone(), survey_of_a])
    };

    let paused = findings("other");
    assert_eq!(
        codes(&paused),
        [(Warning, "member_unreachable"), (Warning, "process_paused")]
    );

    let stopped = findings("stopped");
    assert_eq!(codes(&stopped), [(Warning, "member_stopped")]);
    // The cluster has a `required_release`, but nothing shows that the member is too old for it.
    assert!(!stopped[0].message.contains("release"));
}

#[test]
fn unreachable_addresses_are_findings_only_if_silent_members_do_not_explain_them() {
    let warnings = |addresses: &[&str]| {
        let first_survey = survey(healthy("a"), [("b", None), ("c", Some(healthy("c")))]);
        let failure = SurveyFailure::Unreachable("refused".to_owned().into());
        let responses = addresses
            .iter()
            .map(|address| ((*address).to_owned(), Err(failure.clone())))
            .chain([("a:1".to_owned(), Ok(first_survey))])
            .collect::<Vec<_>>();
        let mut findings = diagnose(&Observations::new(&responses, NOW));
        findings.retain(|finding| finding.severity != Note);
        findings
    };

    // One silent member explains one unreachable address.
    let explained = warnings(&["b:1"]);
    assert_eq!(codes(&explained), [(Warning, "member_unreachable")]);
    assert!(explained[0].facts.contains("b:1 (refused)"));

    // With two addresses, it is unknown which one belongs to the silent member, so both get their
    // own finding.
    let codes = warnings(&["b:1", "c:1"])
        .iter()
        .map(|finding| finding.code)
        .collect::<Vec<_>>();
    assert_eq!(
        codes,
        [
            "member_unreachable",
            "server_unreachable",
            "server_unreachable"
        ]
    );
}

#[test]
fn keys_without_a_backup_are_unknown_unless_all_snapshots_are_verified() {
    // The cluster has three keys, and `a` has one of them in a scheduled snapshot. `b` reports the
    // number of keys that it has `saved` in a scheduled snapshot, and of those that were only
    // `downloaded`. `c` responds if `all_respond` is set. `expected` is the number of keys without
    // a backup, or `None` if it is unknown.
    for (saved, downloaded, all_respond, expected) in [
        // The download has no more keys than the snapshot of `a`, so it can't change the result.
        (Some(0), Some(1), true, Some(2)),
        // The most complete snapshot counts, which is that of `b`.
        (Some(2), Some(0), true, Some(1)),
        // `b` has saved all keys, so the silent `c` doesn't matter.
        (Some(3), Some(0), false, Some(0)),
        // The silent `c` may have saved the third key.
        (Some(2), Some(0), false, None),
        // The download has more keys than any snapshot, but it is unknown whether it was stored.
        (Some(0), Some(3), true, None),
    ] {
        let node = |name, saved, downloaded| {
            let mut report = healthy(name);
            let facts = facts(&mut report);
            (facts.keys, facts.snapshot_downloaded) = (3, Some(NOW));
            (facts.keys_with_backup, facts.keys_only_downloaded) = (saved, downloaded);
            report
        };
        let others = [
            ("b", Some(node("b", saved, downloaded))),
            ("c", all_respond.then(|| healthy("c"))),
        ];

        let first_survey = survey(node("a", Some(1), Some(0)), others);
        let backup = KeyBackup::of(&Observations::new(
            &[(String::new(), Ok(first_survey))],
            NOW,
        ));
        assert_eq!(
            backup.without_backup(),
            expected,
            "{saved:?} {downloaded:?}"
        );
    }
}

#[test]
fn kept_snapshots_are_a_note_until_space_is_short() {
    // A node keeps the snapshots that it can't compare with the cluster, and reports them as
    // unverified. Space is short below `low_bytes`.
    for (free_bytes, expected) in [
        (2, &[(Note, "snapshots_kept")][..]),
        (1, &[(Warning, "folder_space"), (Warning, "snapshots_kept")]),
    ] {
        assert_findings(expected, |node| {
            facts(node).snapshots = Some(ScheduledSnapshots {
                unverified_files: 1,
                latest: Some(NOW),
                ..ScheduledSnapshots::default()
            });
            node.folders.push(FolderFacts {
                kind: FolderFacts::SNAPSHOTS.to_owned(),
                path: String::new(),
                free_bytes,
                low_bytes: 2,
                lacks_inodes: false,
                unresponsive: false,
            });
        });
    }
}

#[test]
fn the_limits_of_versions_are_announced() {
    assert_findings(&[(Warning, "version_limit")], |node| {
        facts(node).keys_near_version_limit.push("k".to_owned());
    });
    assert_findings(&[(Warning, "version_limit")], |node| {
        facts(node).versions = Usage {
            used: 8,
            limit: Some(10),
        }
    });
}

#[test]
fn an_interrupted_rotation_is_a_warning() {
    for (runs_rotation, severity) in [(true, Note), (false, Warning)] {
        assert_findings(&[(severity, "root_key_rotation")], |node| {
            facts(node).secrets = Some(SecretFacts {
                rotation_is_unfinished: true,
                runs_rotation,
                ..SecretFacts::default()
            });
        });
    }
}

#[test]
fn the_next_step_follows_from_the_root_keys_of_all_members() {
    // `files` has the root keys of each member in their order, one letter for each key: `A` is the
    // active key, `N` a new one, and `F` a former one. `advice` is a part of the expected action.
    // Its steps are those of 'Rotate the root key' in operate/root-key.md.
    for (files, advice) in [
        (["AN", "A", "A"], "step 2"),
        (["AN", "AN", "AN"], "step 3"),
        (["AN", "NA", "AN"], "put it first on the other nodes"),
        // The new key is first everywhere, so only the rotation itself is left.
        (["NA", "NA", "NA"], "one, run 'kes cluster root-key rotate"),
        (["AF", "A", "A"], "step 6"),
        (["FA", "FA", "FA"], "a rotation has replaced the first key"),
    ] {
        let [a, b, c] = [0, 1, 2].map(|index| {
            let mut node = healthy(["a", "b", "c"][index]);
            let root_keys = LoadedSecrets {
                loaded: files[index].chars().map(String::from).collect(),
                former: vec!["F".to_owned()],
            };
            facts(&mut node).secrets = Some(SecretFacts {
                active_root_key: "A".to_owned(),
                root_keys,
                ..SecretFacts::default()
            });
            node
        });

        let findings = findings_of([survey(a, [("b", Some(b)), ("c", Some(c))])]);
        assert!(
            matches!(&findings[..], [finding] if finding.action.contains(advice)),
            "{files:?}: {findings:?}"
        );
    }
}

#[test]
fn a_node_without_a_cluster_gets_no_advice_about_the_network_or_snapshots() {
    let mut server = healthy("a");
    *facts(&mut server) = MemberFacts::default();
    let reason = "mount the volumes";
    server
        .not_ready
        .insert("starting".to_owned(), reason.to_owned());
    let survey = Survey {
        server,
        members: Vec::new(),
    };
    let findings = diagnose(&Observations::new(&[(String::new(), Ok(survey))], NOW));
    assert_eq!(codes(&findings), [(Critical, "starting")]);
    assert_eq!(findings[0].message, reason);
    assert!(!findings[0].action.contains("contact"), "{findings:?}");
}

#[test]
fn a_hung_disk_folder_or_name_server_is_named() {
    assert_findings(&[(Critical, "disk_not_responding")], |node| {
        set_phase(node, "disk not responding");
    });
    assert_findings(&[(Warning, "name_lookup")], |node| {
        node.lookup_problems.push("slow".to_owned());
    });
    assert_findings(&[(Warning, "folder_not_responding")], |node| {
        node.folders.push(FolderFacts {
            unresponsive: true,
            ..FolderFacts::default()
        });
    });
}

#[test]
fn failed_lookups_get_advice_about_name_servers() {
    let mut isolated_survey = survey(healthy("a"), [("b", None), ("c", None)]);
    for member in &mut isolated_survey.members {
        member.error = format!("the lookup of the name '{}' has failed", member.name);
        member.cause = "lookup".to_owned();
        isolated_survey
            .server
            .lookup_problems
            .push(member.error.clone());
    }

    let findings = findings_of([isolated_survey]);
    assert_eq!(
        codes(&findings),
        [
            (Critical, "no_quorum"),
            (Warning, "member_unreachable"),
            (Warning, "member_unreachable")
        ]
    );
    assert!(
        findings
            .iter()
            .all(|finding| finding.action.starts_with("check the name servers"))
    );
}

#[test]
fn the_leader_is_named_too_if_a_follower_reaches_another_follower() {
    let mut follower = healthy("c");
    set_phase(&mut follower, "no quorum");
    facts(&mut follower).leader = Some("a".to_owned());

    // If `c` reaches the follower `b`, its own network works, so the leader `a` is a suspect too.
    for (other, expected_nodes) in [(Some(healthy("b")), &["a", "c"][..]), (None, &["c"])] {
        let findings = findings_of([survey(
            follower.clone(),
            [("a", Some(healthy("a"))), ("b", other)],
        )]);
        assert_eq!(findings[0].code, "node_without_quorum");
        assert!(findings[0].nodes.iter().eq(expected_nodes));
    }
}

#[test]
fn a_voter_without_a_quorum_because_of_its_slow_disk_counts_as_failed() {
    let expected = [
        (Critical, "node_without_quorum"),
        (Warning, "failure_tolerance"),
        (Warning, "slow_disk"),
    ];
    assert_findings(&expected[2..], |node| {
        facts(node).slow_write_seconds = Some(4);
    });
    assert_findings(&expected, |node| {
        facts(node).slow_write_seconds = Some(4);
        set_phase(node, "no quorum");
    });
}

#[test]
fn stopped_reads_name_the_disks_to_free() {
    // All nodes have stopped reads, and the disks of the nodes in `full` are full.
    let findings_with_full_disks = |full: &[&str]| {
        let [a, b, c] = ["a", "b", "c"].map(|name| {
            let mut report = healthy(name);
            facts(&mut report).leader = Some("a".to_owned());
            set_phase(&mut report, "stale");
            if full.contains(&name) {
                set_phase(&mut report, "disk full");
            }
            report
        });
        findings_of([survey(a, [("b", Some(b)), ("c", Some(c))])])
    };
    let blames_disks_for_quorum =
        |finding: &Finding| finding.code == "no_quorum" && finding.action.starts_with("free space");
    let messages_about_reads = |findings: Vec<Finding>| {
        findings
            .into_iter()
            .filter(|finding| finding.code == "reads_stopped")
            .map(|finding| finding.message)
            .collect::<Vec<_>>()
    };

    // Two full disks cost the quorum, so they explain the stopped reads of every node.
    let findings = findings_with_full_disks(&["b", "c"]);
    assert!(findings.iter().any(blames_disks_for_quorum));
    let messages = messages_about_reads(findings);
    assert_eq!(messages.len(), 3);
    assert!(messages.iter().all(|text| text.ends_with("full on b, c")));

    // One full disk explains only its own node. `a` keeps the standard message for stopped reads.
    let findings = findings_with_full_disks(&["c"]);
    assert!(!findings.iter().any(blames_disks_for_quorum));
    let messages = messages_about_reads(findings);
    let (about_a, about_c) = (&messages[0], &messages[2]);
    assert!(about_a.contains("no quorum"));
    assert!(about_c.ends_with("full on c"));
}
