//! Tests the early files that changes of policies and identities cause.

use keswick_state_machine::{AssignmentRecord, PolicyRecord};

use super::*;

pub(super) fn put_policy(rule: &str, second: i64) -> Op {
    Op::PutPolicy {
        name: "app".to_owned(),
        policy: PolicyRecord {
            allow: vec![rule.to_owned()],
            deny: Vec::new(),
            created_at: Timestamp::from_seconds(second),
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
    let mut site = Site::new(3);
    site.pass(INTERVAL).await;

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
        pass_early_pause(&mut site).await;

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
    let mut site = Site::new(1);
    site.apply(put_policy("/*", 0));
    site.pass(INTERVAL).await;

    site.apply(put_policy("/*", 1));
    pass_early_pause(&mut site).await;
    assert_eq!(site.files("snapshot").len(), 1);
}

#[tokio::test]
async fn changes_of_access_leave_half_of_the_early_files_to_new_keys() {
    let (mut site, bucket) = Site::with_bucket();
    bucket.content().failing = vec!["delete".to_owned()];
    site.pass(INTERVAL).await;

    for step in 0..EARLY_FILES_MAX_WITHOUT_KEYS + 2 {
        site.apply(put_policy(&format!("/v1/key/list/{step}"), 0));
        pass_early_pause(&mut site).await;
    }
    assert_eq!(site.overview().await.files.len(), 1 + 50);

    site.create("new");
    pass_early_pause(&mut site).await;
    assert_eq!(site.overview().await.files.len(), 1 + 51);
}
