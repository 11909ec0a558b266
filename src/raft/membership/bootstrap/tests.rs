//! Tests of the decision whether a founder bootstraps, joins or waits.

use super::*;

/// Returns the settings of the node `own`, with the founders `a`, `b` and `c`.
fn settings(own: &str) -> Settings {
    let founders = ["a", "b", "c"].map(|name| (name.to_owned(), format!("{name}:1")));
    Settings {
        name: own.to_owned(),
        cluster_address: format!("{own}:1"),
        api_address: String::new(),
        founders: founders.to_vec(),
        routes: Vec::new(),
        heartbeat: Duration::from_millis(100),
        election_timeout: Duration::from_millis(600),
        former_directory: None,
        stale_reads_max: Duration::from_secs(300),
        decrypts_without_quorum: false,
        enforces_memory_limit: true,
        site: String::new(),
        keep_deleted_hours: 0,
        rotate_every_hours: 0,
        level_age: Duration::ZERO,
        cluster_id: None,
        raise_level_after: None,
    }
}

/// Returns the response of the founder `name` with the node ID `id`. A fresh founder has no
/// data.
fn founder_response(name: &str, id: NodeId, is_fresh: bool) -> FounderResponse {
    let description = NodeDescription {
        backups: None,
        site: String::new(),
        last_log_id: None,
        id,
        member: Member {
            name: name.to_owned(),
            ..Member::default()
        },
        is_fresh,
        has_empty_log: is_fresh,
        unlisted_cluster_id: None,
        root_keys: Vec::new(),
        used_root_keys: Vec::new(),
        is_disk_full: false,
        takes_revocations: false,
        can_migrate: false,
        support: LevelSupport::default(),
        applied: None,
        version: String::new(),
        phase: String::new(),
        clean_epoch: None,
        settings: None,
        renews_database: false,
        duplicates: Vec::new(),
        expects_cluster: false,
        rejects_leader: false,
        other_copies: OtherCopies::default(),
        memory_limit: None,
        has_left: false,
        has_quorum: false,
        process_id: None,
    };
    FounderResponse {
        name: name.to_owned(),
        address: format!("{name}:1"),
        status: Ok(description),
    }
}

fn fresh(name: &str, id: NodeId) -> FounderResponse {
    founder_response(name, id, /* is_fresh */ true)
}

fn with_data(name: &str, id: NodeId) -> FounderResponse {
    founder_response(name, id, /* is_fresh */ false)
}

fn decide_at_start(settings: &Settings, own_id: NodeId, responses: &[FounderResponse]) -> Step {
    next_step(settings, own_id, responses, BootstrapTrigger::Start)
}

fn silent(name: &str) -> FounderResponse {
    let reason = "it has another root key".to_owned();
    FounderResponse {
        name: name.to_owned(),
        address: format!("{name}:1"),
        status: Err(reason.into()),
    }
}

#[test]
fn nodes_with_different_root_keys_do_not_bootstrap() {
    let response_with_keys = |name, id, keys: &[u8]| {
        let mut founder = fresh(name, id);
        let status = founder.status.as_mut().expect("a response");
        status.root_keys = keys.iter().map(|byte| RootKeyId([*byte; 8])).collect();
        founder
    };
    let step = |keys_of_b: &[u8]| {
        let all = [
            response_with_keys("a", 7, &[1, 2]),
            response_with_keys("b", 8, keys_of_b),
            response_with_keys("c", 9, &[1]),
        ];
        decide_at_start(&settings("a"), 7, &all)
    };

    let other = Step::Wait(BootstrapWaitReason::OtherRootKey {
        node: "b".to_owned(),
        key: RootKeyId([1; 8]),
    });
    assert_eq!(step(&[2]), other);
    assert!(matches!(step(&[2, 1]), Step::Bootstrap(_)));
}

#[test]
fn one_founder_with_a_cluster_id_prevents_a_new_cluster_without_the_command() {
    let mut all = [fresh("a", 7), fresh("b", 8), fresh("c", 9)];
    all[2].status.as_mut().expect("a response").expects_cluster = true;
    let expected = BootstrapWaitReason::ClusterExpected("c".to_owned());
    assert_eq!(
        decide_at_start(&settings("a"), 7, &all),
        Step::Wait(expected)
    );

    // The command overrides the setting on any founder, but not a founder that has data or
    // doesn't respond.
    let is_bootstrapped_by_command = |all: &[FounderResponse]| {
        let step = next_step(&settings("b"), 8, all, BootstrapTrigger::Command);
        matches!(step, Step::Bootstrap(_))
    };
    assert!(is_bootstrapped_by_command(&all));
    for first in [with_data("a", 7), silent("a")] {
        all[0] = first;
        assert!(!is_bootstrapped_by_command(&all));
    }
}

#[test]
fn the_first_founder_founds_when_all_are_fresh() {
    let all = [fresh("a", 7), fresh("b", 8), fresh("c", 9)];
    let Step::Bootstrap(members) = decide_at_start(&settings("a"), 7, &all) else {
        panic!("the cluster can be founded");
    };
    assert_eq!(members.into_keys().collect::<Vec<_>>(), [7, 8, 9]);
    let reason = Step::Wait(BootstrapWaitReason::ForBootstrapBy("a".to_owned()));
    assert_eq!(decide_at_start(&settings("b"), 8, &all), reason);
}

#[test]
fn no_bootstrap_while_a_founder_is_unreachable_or_has_data() {
    // In each row, one other founder doesn't respond.
    for (own, own_id, all) in [
        ("a", 7, [fresh("a", 7), silent("b"), fresh("c", 9)]),
        ("b", 8, [silent("a"), fresh("b", 8), fresh("c", 9)]),
        ("c", 9, [fresh("a", 7), silent("b"), fresh("c", 9)]),
    ] {
        let step = decide_at_start(&settings(own), own_id, &all);
        let Step::Wait(reason @ BootstrapWaitReason::ForFounders(_)) = step else {
            panic!("{own}: {step:?}");
        };
        let text = reason.to_string();
        assert!(text.contains(" (it has another root key): "), "{text}");
    }

    // A founder with data is reported even if another one doesn't respond.
    for (own, own_id, all) in [
        ("a", 7, [fresh("a", 7), silent("b"), with_data("c", 9)]),
        ("b", 8, [with_data("a", 7), fresh("b", 8), silent("c")]),
        ("c", 9, [with_data("a", 7), silent("b"), fresh("c", 9)]),
    ] {
        let step = decide_at_start(&settings(own), own_id, &all);
        let Step::Wait(reason @ BootstrapWaitReason::ClusterExists { .. }) = step else {
            panic!("{own}: {step:?}");
        };
        assert!(
            reason
                .to_string()
                .contains(&format!("kes cluster join {own} {own}:1"))
        );
    }
}

#[test]
fn names_and_nodes_must_be_as_configured() {
    let mut wrong = [fresh("a", 7), fresh("b", 8), fresh("x", 9)];
    "c".clone_into(&mut wrong[2].name);
    let step = decide_at_start(&settings("a"), 7, &wrong);
    assert!(
        matches!(step, Step::Wait(BootstrapWaitReason::WrongName { .. })),
        "{step:?}"
    );

    let twice = [fresh("a", 7), fresh("b", 8), fresh("c", 8)];
    let step = decide_at_start(&settings("a"), 7, &twice);
    assert!(
        matches!(step, Step::Wait(BootstrapWaitReason::ForFounders(_))),
        "{step:?}"
    );

    let non_founder = settings("d");
    let all = [fresh("a", 7), fresh("b", 8), fresh("c", 9)];
    let step = decide_at_start(&non_founder, 10, &all);
    assert!(
        matches!(step, Step::Wait(BootstrapWaitReason::NotAFounder { .. })),
        "{step:?}"
    );
}

#[test]
fn no_cluster_is_founded_with_a_wildcard_address() {
    let mut all = [fresh("a", 7), fresh("b", 8)];
    all[1]
        .status
        .as_mut()
        .expect("a response")
        .member
        .cluster_address = "[::]:7374".to_owned();
    let step = decide_at_start(&settings("a"), 7, &all);
    assert!(
        matches!(step, Step::Wait(BootstrapWaitReason::Wildcard(_))),
        "{step:?}"
    );
}
