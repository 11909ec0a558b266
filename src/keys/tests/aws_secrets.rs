//! Tests which AWS secrets are valid when the records of their replacements are damaged, lost or
//! unreadable.
//!
//! The secrets are derived from the key `key`. Each replacement adds a record, which is a key named
//! `key--aws-secrets-1`, `key--aws-secrets-2` and so on. The record with the highest number
//! decides which secrets are valid.

use keswick_crypto::aws_secret_record::name_of;
use keswick_crypto::signing_secret::SecretAge;

use super::*;
use crate::{AwsSecretsChange, KNOWLEDGE_AGE_MAX};

/// Replaces all secrets. The old ones stay valid for `keep_old_seconds`.
async fn replace(server: &TestFrontEnd, keep_old_seconds: u32) {
    let change = AwsSecretsChange {
        replaces: true,
        keep_old_seconds,
    };
    server
        .keys
        .change_aws_secrets(name("key"), change)
        .await
        .expect("replaced");
}

/// Returns the HMAC inputs of all valid secrets of a client, after the server has read the records
/// again.
async fn valid_secrets(server: &TestFrontEnd) -> Result<Vec<Vec<u8>>, ClientResponse> {
    // Drop the records from the key cache. No test writes more than four.
    for number in 1..=4 {
        server.cache.invalidate(&name_of("key", number));
    }

    // Let the result of the server's last search for records expire.
    tokio::time::pause();
    tokio::time::advance(KNOWLEDGE_AGE_MAX).await;
    tokio::time::resume();

    let secrets = server
        .keys
        .aws_secrets(name("key"))
        .await
        .map_err(|error| client_response(&error))?;
    Ok([SecretAge::Current, SecretAge::Old]
        .into_iter()
        .filter_map(|age| secrets.message_for(&"app".into(), age))
        .collect())
}

/// Returns a new server for `store`, which has seen no record yet.
fn restart(store: &Arc<FaultStore>) -> TestFrontEnd {
    TestFrontEnd::with_store(store.clone(), /* audit_capacity */ 10)
}

#[tokio::test]
async fn a_damaged_record_stops_aws_logins_until_the_next_replacement() {
    let (store, server) = TestFrontEnd::with_key().await;
    let original = valid_secrets(&server).await.expect("secrets");
    let damaged = SecretBytes::new(b"damaged".to_vec());
    store
        .create(name("key--aws-secrets-1"), damaged)
        .await
        .expect("created");

    let server = restart(&store);
    let (status, message) = valid_secrets(&server)
        .await
        .expect_err("the valid secrets are unknown");
    assert!(
        status == 503 && message.contains("key--aws-secrets-1"),
        "{message}"
    );
    assert_eq!(
        server
            .delete("key--aws-secrets-1")
            .await
            .expect_err("protected")
            .0,
        409
    );

    // The old secrets are unknown, so only the new one is valid, despite the request to keep them.
    replace(&server, 3600).await;
    let repaired = valid_secrets(&server).await.expect("secrets");
    assert!(repaired.len() == 1 && repaired != original);
}

#[tokio::test]
async fn lost_records_do_not_make_revoked_secrets_valid() {
    let (store, server) = TestFrontEnd::with_key().await;
    replace(&server, 0).await;
    replace(&server, 0).await;
    let current = valid_secrets(&server).await;

    // Losing record 1 changes nothing, because record 2 decides.
    store
        .delete(name("key--aws-secrets-1"))
        .await
        .expect("deleted");
    assert_eq!(valid_secrets(&server).await, current);
    assert_eq!(valid_secrets(&restart(&store)).await, current);

    // The server has seen record 2, so it notices the loss, and accepts no secret at all.
    store
        .delete(name("key--aws-secrets-2"))
        .await
        .expect("deleted");
    assert_eq!(
        valid_secrets(&server)
            .await
            .expect_err("the valid secrets are unknown")
            .0,
        503
    );

    // Another replacement repairs this, also for a server that starts later.
    replace(&server, 0).await;
    let repaired = valid_secrets(&server).await.expect("secrets");
    assert_eq!(valid_secrets(&restart(&store)).await, Ok(repaired));
}

/// *Limited credentials* let the server read the key `key` from the keystore, but no records. A new
/// server with such credentials must still work, so it assumes that there are no records, and uses
/// the original secrets.
#[tokio::test]
async fn an_unreadable_record_counts_as_absent_only_for_limited_credentials() {
    let (store, server) = TestFrontEnd::with_key().await;
    let original = valid_secrets(&server).await.ok();
    replace(&server, 0).await;
    let current = valid_secrets(&server).await;

    // Reads of the names that contain the text fail with the status. Only records contain `--`.
    let records_fail = ("--", 500);
    let all_keys_are_denied = ("", 403);
    let only_records_are_denied = ("--", 403);
    // `None` means that the restarted server returns an error instead of any secrets.
    for (rule, after_restart) in [
        (records_fail, None),
        (all_keys_are_denied, None),
        (only_records_are_denied, original),
    ] {
        store.reject_reads(Some(rule));
        assert_eq!(
            valid_secrets(&restart(&store)).await.ok(),
            after_restart,
            "{rule:?}"
        );
    }

    // The first server has seen the record, so the denial doesn't bring back the original secrets.
    assert_eq!(valid_secrets(&server).await, current);
}

#[tokio::test]
async fn an_ordinary_key_with_the_name_of_a_record_is_deleted_unless_a_record_follows() {
    let (_, server) = TestFrontEnd::with_key().await;

    // No record follows the ordinary key, so it can be deleted.
    server.create("key--aws-secrets-1").await.expect("created");
    server.delete("key--aws-secrets-1").await.expect("deleted");

    // The replacement skips the occupied number 1, and writes record 2. Now the ordinary key is
    // protected too, because servers could end their search for records at the unused number.
    server.create("key--aws-secrets-1").await.expect("created");
    replace(&server, 0).await;
    for number in [1, 2] {
        let refused = server.delete(&name_of("key", number)).await;
        assert_eq!(refused.expect_err("protected").0, 409);
    }
}
