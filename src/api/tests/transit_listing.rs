//! Tests Vault transit's listing with more keys than fit into one response.
//!
//! A policy is written as `(client, allow rules, deny rules)`.

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_keystore::testing::memory::MemoryStore;
use serde_json::{Value, json};

use super::*;

#[tokio::test]
async fn an_oversized_listing_names_the_parameters_that_page_through_it() {
    // About 12,500 names of the maximum length fit into a response.
    let names: Vec<_> = (0..13_000).map(|number| format!("{number:080}")).collect();
    let store = Arc::new(MemoryStore::new());
    for name in &names {
        let name = KeyName::parse(name).expect("a name");
        let value = SecretBytes::new(b"never read".to_vec());
        store.create(name, value).await.expect("created");
    }

    let (admin, client) = (identity(1), identity(2));
    let policy = (&client, &["/v1/key/list/*"][..], &[][..]);
    let test = TestApi::new(store, AwsSettings::default(), &admin, policy);
    let peer = Peer {
        ip: None,
        identity: Ok(client),
    };
    let list = async |query: &str| {
        let target = format!("/v1/transit/keys{query}");
        let (status, text) = test.send("LIST", &target, Vec::new(), &peer, "").await;
        (status, serde_json::from_str::<Value>(&text).expect("JSON"))
    };

    // A truncated listing would look complete to the client.
    let error = "there are too many keys for one response; use the parameters 'limit' and 'after'";
    for query in ["", "?limit=0", "?limit=13000"] {
        let (status, body) = list(query).await;
        assert_eq!(status, 400, "{query}");
        assert_eq!(body["errors"], json!([error]), "{query}");
    }

    let mut query = "?limit=10000".to_owned();
    for page in names.chunks(10_000) {
        let (status, body) = list(&query).await;
        assert_eq!(status, 200, "{query}");
        assert!(body["data"]["keys"] == json!(page), "{query}");
        query = format!("?limit=10000&after={}", page.last().expect("a name"));
    }
    assert_eq!(list(&query).await.0, 404, "after the last name");
}
