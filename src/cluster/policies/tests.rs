//! Tests of which policies of a replicated state are in force.

mod follower;

use keswick_access::authz::replicated::ReplicatedUpdate;
use keswick_crypto::at_rest::ClusterId;
use keswick_state_machine::State;
use keswick_state_machine::{Command, Outcome, PolicyChanges, Proposal, RootKeyInfo};

use super::updates::update_since;
use super::*;

fn apply(state: &mut State, request_id: u128, op: Op) {
    let proposal = Proposal { request_id, op };
    let (outcomes, _) = state.apply(&Command {
        proposals: vec![proposal],
    });
    assert!(
        !matches!(outcomes[..], [Outcome::Rejected(_)]),
        "{outcomes:?}"
    );
}

fn root() -> RootKeyInfo {
    RootKeyInfo {
        epoch: 1,
        key_id: [2; 8],
        check: [3; 32],
    }
}

fn bootstrapped() -> State {
    let mut state = State::default();
    let cluster_id = ClusterId([1; 16]);
    apply(
        &mut state,
        1,
        Op::Bootstrap {
            cluster_id,
            root: root(),
            keys_elsewhere: false,
        },
    );
    state
}

fn policy() -> PolicyRecord {
    PolicyRecord {
        allow: vec!["/v1/key/*".to_owned()],
        deny: vec!["/v1/key/delete/*".to_owned()],
        created_at: Timestamp::ZERO,
        created_by: "root".to_owned(),
    }
}

fn assignment() -> AssignmentRecord {
    AssignmentRecord {
        policy: "app".to_owned(),
        created_at: Timestamp::ZERO,
        created_by: "carol".to_owned(),
    }
}

#[test]
fn records_become_policies() {
    let mut state = bootstrapped();
    apply(
        &mut state,
        2,
        Op::PutPolicy {
            name: "app".to_owned(),
            policy: policy(),
        },
    );
    apply(
        &mut state,
        3,
        Op::AssignIdentity {
            identity: "amy".to_owned(),
            assignment: assignment(),
        },
    );

    let replicated = replicated_policies(&state);
    let app = replicated.policy("app").expect("a policy");
    assert!(app.policy.allows("/v1/key/create/x") && !app.policy.allows("/v1/key/delete/x"));
    assert!(app.origin.is_replicated && app.origin.created_by.as_str() == "root");

    let amy = replicated.assignment(&"amy".into()).expect("an assignment");
    assert_eq!(amy.policy.as_ref(), "app");
    assert_eq!(amy.origin.created_by.as_str(), "carol");

    assert_eq!(replicated.policies().count(), 1);
    assert_eq!(replicated.assignments().count(), 1);
}

#[test]
fn assignees_are_counted_and_the_first_few_are_listed() {
    let mut state = bootstrapped();
    for (id, name) in [(2, "app"), (3, "other")] {
        let (name, policy) = (name.to_owned(), policy());
        apply(&mut state, id, Op::PutPolicy { name, policy });
    }
    let describe = |state: &State| AssignedIdentities::of("app", state).to_string();
    assert!(AssignedIdentities::of("app", &state).is_empty());

    for number in 0..12_u128 {
        let assign = |policy: &str, identity| Op::AssignIdentity {
            identity,
            assignment: AssignmentRecord {
                policy: policy.to_owned(),
                ..assignment()
            },
        };
        let (id, other_id) = (100 + number, 200 + number);
        apply(&mut state, id, assign("app", format!("id-{number:02}")));
        apply(
            &mut state,
            other_id,
            assign("other", format!("of-{number:02}")),
        );
        if number == 1 {
            assert_eq!(describe(&state), "2 identities: id-00, id-01");
        }
    }

    let text = describe(&state);
    assert!(text.starts_with("12 identities: id-00, "), "{text}");
    assert!(text.ends_with(", id-09 and 2 more"), "{text}");
}

#[test]
fn a_partly_restored_backup_grants_no_rights() {
    let mut state = bootstrapped();
    apply(
        &mut state,
        4,
        Op::BeginRestore {
            restore_id: 7,
            cluster_id: ClusterId([1; 16]),
            roots: vec![root()],
        },
    );
    apply(
        &mut state,
        5,
        Op::LoadPolicy {
            restore_id: 7,
            name: "app".to_owned(),
            policy: policy(),
        },
    );
    assert_eq!(replicated_policies(&state).policies().count(), 0);

    let digest = state.content_digest();
    apply(
        &mut state,
        6,
        Op::EndRestore {
            restore_id: 7,
            digest,
        },
    );
    assert_eq!(replicated_policies(&state).policies().count(), 1);
}
