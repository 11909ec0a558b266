//! Tests the [early files](crate::snapshot::schedule::retention::FileKind) that changes of policies
//! and identities cause.
//!
//! The tests run on a [`Site`], which has three nodes and a simulated clock.

use keswick_state_machine::{AssignmentRecord, KeyUse, LastUse, PolicyRecord};

use super::*;

/// Returns an operation that sets the policy `app` to one allow rule. `created_at` is a Unix time.
pub(super) fn put_policy(rule: &str, created_at: i64) -> Op {
    Op::PutPolicy {
        name: "app".to_owned(),
        policy: PolicyRecord {
            allow: vec![rule.to_owned()],
            deny: Vec::new(),
            created_at: Timestamp::from_seconds(created_at),
            created_by: "admin".to_owned(),
        },
    }
}

pub(super) fn delete_policy() -> Op {
    Op::DeletePolicy {
        name: "app".to_owned(),
    }
}

#[tokio::test]
async fn each_change_of_access_is_saved_early() {
    let mut site = Site::new(SEPARATE_DIRECTORIES);
    site.advance(INTERVAL).await;

    let assign = Op::AssignIdentity {
        identity: "client".to_owned(),
        assignment: AssignmentRecord {
            policy: "app".to_owned(),
            created_at: Timestamp::ZERO,
            created_by: "admin".to_owned(),
        },
    };
    let revoke = Op::DeleteIdentity {
        identity: "client".to_owned(),
    };
    let narrow = put_policy("/v1/status", 1);
    for change in [put_policy("/*", 0), assign, narrow, revoke, delete_policy()] {
        site.apply(change);
        advance_to_early_file(&mut site).await;

        let (early, _) = early_and_regular(&site);
        assert_eq!(
            site.open(early.last().expect("an early file"))
                .content_digest(),
            site.world.borrow().state.content_digest()
        );
    }
}

#[tokio::test]
async fn a_day_with_busy_clients_causes_no_early_file_and_no_other_content() {
    let mut site = Site::new(SEPARATE_DIRECTORIES);
    test_samples::rotate(
        &site.seals,
        &mut site.world.borrow_mut().state,
        "first",
        b"version 2",
    );
    site.advance(INTERVAL).await;
    let digest = site.state().restored_digest();

    for hour in 0..24_u32 {
        let before = site.state();
        site.apply(Op::PassHour { hour: hour.into() });
        let last = LastUse {
            hour: 500_000 + hour,
            operations: 1,
        };
        site.apply(Op::NoteUses {
            uses: vec![KeyUse {
                name: "first".to_owned(),
                number: 2,
                last,
            }],
        });
        assert!(site.state() != before);

        for seconds in [60, 3540] {
            site.advance(seconds).await;
            assert_eq!(early_and_regular(&site).0, Vec::<PathBuf>::new());
        }
    }
    for file in site.files("snapshot") {
        assert_eq!(site.open(&file).restored_digest(), digest);
    }
}

#[tokio::test]
async fn changes_of_access_leave_half_of_the_early_files_to_new_keys() {
    let (mut site, bucket) = Site::with_bucket();
    // Early files accumulate only if they can't be removed.
    bucket.content().failing = vec!["delete".to_owned()];
    site.advance(INTERVAL).await;

    for step in 0..EARLY_FILES_MAX_WITHOUT_KEYS + 2 {
        site.apply(put_policy(&format!("/v1/key/list/{step}"), 0));
        advance_to_early_file(&mut site).await;
    }
    // One regular file, and half of the 100 permitted early files.
    assert_eq!(site.overview().await.files.len(), 1 + 50);

    site.create_key("new");
    advance_to_early_file(&mut site).await;
    assert_eq!(site.overview().await.files.len(), 1 + 51);
}
