//! Tests of listings.
//!
//! An expected audit record reads `<path> <key> <identity> <outcome> <status> <delivery>`, with `-`
//! for an empty field. The delivery is `sent`, or `lost` if the client got no response.
//!
//! The continuation token `k*~x` resumes the listing of `k*` at the name `kx`.

use keswick_base::secret::SecretBytes;
use keswick_keystore::KeyStore;
use keswick_keystore::testing::fault_store::Operation;

use super::{TestFrontEnd, name, refused};
use crate::limits::LIST_RESPONSE_BYTES_MAX;
use crate::{List, Listing, Permission};

async fn store_all(store: &dyn KeyStore, names: &[String]) {
    for key in names {
        let value = SecretBytes::new(b"value".to_vec());
        store.create(name(key), value).await.expect("created");
    }
}

#[tokio::test]
async fn a_listing_has_the_names_with_its_prefix() {
    let (store, front_end) = TestFrontEnd::new();
    let names = ["a", "b-1", "b-2", "c"].map(str::to_owned);
    store_all(&*store, &names).await;
    let listing = |names: &[String]| Listing {
        names: names.to_vec(),
        continue_at: String::new(),
    };
    assert_eq!(front_end.list("b-*").await, Ok(listing(&names[1..3])));
    assert_eq!(front_end.list("").await, Ok(listing(&names)));
    store.set_failing(true);
    let failed = refused(502, "failed to list keys");
    assert_eq!(front_end.list("*").await, Err(failed));
    let requests = [
        "/v1/key/list/b-* - root allowed 200 sent",
        "/v1/key/list/ - root allowed 200 sent",
        "/v1/key/list/* - root failed 502 sent",
    ];
    assert_eq!(front_end.recorder.requests().await, requests);
}

#[tokio::test]
async fn a_long_listing_is_continued_where_it_ended() {
    let (store, front_end) = TestFrontEnd::new();
    // Each name takes 80 bytes including quotes and comma, so the names fill a response exactly.
    assert_eq!(LIST_RESPONSE_BYTES_MAX % 80, 0);
    let names_per_page = LIST_RESPONSE_BYTES_MAX / 80;
    let names: Vec<String> = (0..names_per_page + 2)
        .map(|number| format!("k{number:0>76}"))
        .collect();
    store_all(&*store, &names).await;
    let first = front_end.list("k*").await.expect("a page");
    assert_eq!(first.names, names[..names_per_page]);
    assert_eq!(
        first.continue_at,
        format!("k*~{}", &names[names_per_page][1..])
    );
    let last = front_end.list(&first.continue_at).await.expect("a page");
    assert_eq!(last.names, names[names_per_page..]);
    assert_eq!(last.continue_at, "");
}

/// One call must be enough, because a keystore may have to scan all its names for each page.
#[tokio::test]
async fn a_full_response_takes_one_keystore_call() {
    let (store, front_end) = TestFrontEnd::new();
    let names: Vec<String> = (0..50_000).map(|number| format!("k{number:05}")).collect();
    store_all(&*store, &names).await;
    let listing = front_end.list("k*").await.expect("a listing");
    assert_eq!(listing.names, names);
    assert_eq!(store.calls(Operation::List), 1);
}

#[tokio::test]
async fn a_page_ends_at_its_limit() {
    let (store, front_end) = TestFrontEnd::new();
    let names = ["a", "b", "c"].map(str::to_owned);
    store_all(&*store, &names).await;
    for (limit, next) in [(0, "*~a"), (2, "*~c"), (3, "")] {
        let list = async |permission: Permission<'_, List>| {
            front_end.keys.list_usable(permission, limit).await
        };
        let page = front_end
            .send_request("root", "*", list)
            .await
            .expect("a page");
        assert_eq!((&*page.names, &*page.continue_at), (&names[..limit], next));
    }
}
