//! Tests of permissions, and that denied requests are audited too.
//!
//! An expected audit record reads `<path> <key> <identity> <outcome> <status> <delivery>`, with `-`
//! for an empty field. The delivery is `sent`, or `lost` if the client got no response.
//!
//! `root` is the admin, `app` may only encrypt with `key-*`, and `""` has no certificate.

use keswick_access::Access;

use super::{ClientResponse, TestFrontEnd, client_response, peer, refused};
use crate::{
    Create, Decrypt, Delete, Describe, Encrypt, Generate, Hmac, Import, KeyRequest, List,
    Operation, Permission,
};

const NOT_ALLOWED: &str = "not authorized: insufficient permissions";

#[tokio::test]
async fn policies_match_the_path_of_operation_and_name() {
    let (_store, front_end) = TestFrontEnd::new();
    front_end.create("key-1").await.expect("created");
    front_end
        .encrypt_as("app", "key-1", b"", b"")
        .await
        .expect("encrypted");

    let denied = refused(403, NOT_ALLOWED);
    let other_key = front_end.encrypt_as("app", "other", b"", b"").await;
    assert_eq!(other_key, Err(denied.clone()));
    let unknown = front_end.encrypt_as("nobody", "key-1", b"", b"").await;
    assert_eq!(unknown, Err(denied.clone()));

    let create =
        async |permission: Permission<'_, Create>| front_end.keys.change(permission, Create).await;
    assert_eq!(
        front_end.send_request("app", "key-2", create).await,
        Err(denied)
    );

    let anonymous = front_end.encrypt_as("", "key-1", b"", b"").await;
    let text = "tls: client certificate is required";
    assert_eq!(anonymous, Err(refused(400, text)));

    let requests = [
        "/v1/key/create/key-1 key-1 root allowed 200 sent",
        "/v1/key/encrypt/key-1 key-1 app allowed 200 sent",
        "/v1/key/encrypt/other other app denied 403 sent",
        "/v1/key/encrypt/key-1 key-1 nobody denied 403 sent",
        "/v1/key/create/key-2 key-2 app denied 403 sent",
        "/v1/key/encrypt/key-1 key-1 - denied 400 sent",
    ];
    assert_eq!(front_end.recorder.requests().await, requests);
}

fn check_permission<R: KeyRequest>(
    request: &keswick_access::Request<'_>,
) -> Result<(), ClientResponse> {
    Permission::<R>::of(request)
        .map(drop)
        .map_err(|error| client_response(&error))
}

#[tokio::test]
async fn a_permission_is_for_the_operation_that_was_allowed_and_no_other() {
    let (_store, front_end) = TestFrontEnd::new();
    let peer = peer("root");
    let mut request = front_end.receive::<Encrypt>(&peer, "key");
    let not_allowed = Err(refused(403, NOT_ALLOWED));
    assert_eq!(
        check_permission::<Encrypt>(&request),
        not_allowed,
        "before any check"
    );

    front_end
        .guard
        .check(&mut request, Access::Identified)
        .expect("identified");
    assert_eq!(
        check_permission::<Encrypt>(&request),
        not_allowed,
        "identified, but not authorized"
    );

    front_end
        .guard
        .check(&mut request, Access::Authorized)
        .expect("allowed");
    assert_eq!(check_permission::<Encrypt>(&request), Ok(()));
    for other in [
        check_permission::<Create>(&request),
        check_permission::<Import>(&request),
        check_permission::<Describe>(&request),
        check_permission::<List>(&request),
        check_permission::<Delete>(&request),
        check_permission::<Generate>(&request),
        check_permission::<Decrypt>(&request),
        check_permission::<Hmac>(&request),
    ] {
        assert_eq!(other, not_allowed);
    }

    drop(request);
    let requests = ["/v1/key/encrypt/key key root failed 499 lost"];
    assert_eq!(front_end.recorder.requests().await, requests);
}

#[tokio::test]
async fn an_invalid_name_is_rejected_after_the_policy_check() {
    let (store, front_end) = TestFrontEnd::new();
    let text = "key name 'not valid' is empty, too long or contains invalid characters";
    assert_eq!(front_end.create("not valid").await, Err(refused(400, text)));
    let text = "key name '' is empty, too long or contains invalid characters";
    assert_eq!(front_end.delete("").await, Err(refused(400, text)));
    let text = "listing pattern '*a' is empty, too long or is invalid";
    assert_eq!(front_end.list("*a").await, Err(refused(400, text)));
    let denied = front_end.encrypt_as("app", "not valid", b"", b"").await;
    assert_eq!(denied, Err(refused(403, NOT_ALLOWED)));
    assert_eq!(store.total(), 0);
    let requests = [
        "/v1/key/create/not valid not valid root failed 400 sent",
        "/v1/key/delete/ - root failed 400 sent",
        "/v1/key/list/*a - root failed 400 sent",
        "/v1/key/encrypt/not valid not valid app denied 403 sent",
    ];
    assert_eq!(front_end.recorder.requests().await, requests);
}

#[tokio::test]
async fn success_is_not_reported_without_an_audit_record() {
    let (_store, front_end) = TestFrontEnd::with_key().await;
    front_end.recorder.make_unwritable();
    let unrecorded = Err(refused(503, "audit log not writable"));

    // The first change runs, and only then finds that its record can't be written.
    assert_eq!(front_end.create("other").await, unrecorded);

    // The audit log is now known to be unwritable, so the next change doesn't even start.
    assert_eq!(front_end.create("third").await, unrecorded);
    let gateway = front_end.cache.gateway();
    let page = gateway.list("third", None, 1).await.expect("a listing");
    assert!(page.names.is_empty(), "the key must not be created");
}

#[test]
fn every_operation_has_its_path() {
    for (operation, path) in [
        (Create::OPERATION, "/v1/key/create/k"),
        (Import::OPERATION, "/v1/key/import/k"),
        (Describe::OPERATION, "/v1/key/describe/k"),
        (List::OPERATION, "/v1/key/list/k"),
        (Delete::OPERATION, "/v1/key/delete/k"),
        (Generate::OPERATION, "/v1/key/generate/k"),
        (Encrypt::OPERATION, "/v1/key/encrypt/k"),
        (Decrypt::OPERATION, "/v1/key/decrypt/k"),
        (Hmac::OPERATION, "/v1/key/hmac/k"),
    ] {
        assert_eq!(operation.path_of("k"), path);
        let key_at = (operation != Operation::List).then(|| path.len() - 1);
        assert_eq!(operation.key_name_offset(path), key_at);
        assert_eq!(operation.key_name_offset(operation.path()), None);
    }
}
