//! Tests that one client's listings delay no other request.
//!
//! A policy is written as `(client, allow rules, deny rules)`.

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use keswick_keystore::testing::fault_store::{FaultStore, Operation};
use keswick_wire::diagnosis::ClientProblemKind;

use super::*;

#[tokio::test]
async fn a_client_with_too_many_listings_gets_503_and_is_named() {
    let (admin, client) = (identity(1), identity(2));
    let store = FaultStore::new();
    let policy = (&client, &["/v1/key/*"][..], &[][..]);
    let test = TestApi::new(
        Arc::<FaultStore>::clone(&store),
        AwsSettings::default(),
        &admin,
        policy,
    );
    test.create(&admin, "key").await;

    store.hold_responses(Some(Operation::List));
    let list = |client| test.kes_request(client, "/v1/key/list/*", "");
    let mut listings = (0..300)
        .map(|_| list(&client))
        .collect::<FuturesUnordered<_>>();
    // A queue holds 256 requests, so the other 44 are rejected.
    for _ in 256..300 {
        assert_eq!(listings.next().await.expect("a response").0, 503);
    }

    let mut admin_listing = Box::pin(list(&admin));
    assert!((&mut admin_listing).now_or_never().is_none());
    assert_eq!(test.hmac(&client, "key").await, 200);
    assert_eq!(
        store.calls(Operation::List),
        5,
        "four of the client, and the admin's"
    );

    let (problems, _) = test.api.client_problems().summaries(Instant::now());
    let problems = problems
        .iter()
        .map(|problem| (problem.kind, &*problem.client, problem.count));
    assert_eq!(
        problems.collect::<Vec<_>>(),
        [(ClientProblemKind::BusyClient, client.as_str(), 44)]
    );

    store.hold_responses(None);
    assert_eq!(admin_listing.await.0, 200);
    assert!(listings.all(async |(status, _)| status == 200).await);
}
