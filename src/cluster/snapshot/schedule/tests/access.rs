//! Tests the early files that changes of policies and identities cause.
//!
//! An *early* snapshot file saves important changes before the next regular file is due. The tests
//! run on a [`Site`], which has three nodes and a simulated clock.

use keswick_state_machine::{AssignmentRecord, PolicyRecord};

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
async fn a_policy_that_is_written_again_causes_no_file() {
    let mut site = Site::new(SHARED_DIRECTORY);
    site.apply(put_policy("/*", 0));
    site.advance(INTERVAL).await;

    site.apply(put_policy("/*", 1));
    advance_to_early_file(&mut site).await;
    assert_eq!(site.files("snapshot").len(), 1);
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
