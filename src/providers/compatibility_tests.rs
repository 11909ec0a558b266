//! Shared test for storage compatibility with MinIO KES. All keystores store the same values, but
//! each uses its own envelope.

use keswick_base::name::KeyName;
use keswick_base::secret::SecretBytes;
use keswick_base::text::base64;
use keswick_crypto::key_version::KeyVersion;
use keswick_keystore::KeyStore;

/// Returns the valid stored keys from the MinIO KES test vectors, including those in the legacy
/// format.
fn values() -> Vec<String> {
    let vectors = include_str!("../crypto/testdata/stored_keys.json");
    let vectors: Vec<serde_json::Value> = serde_json::from_str(vectors).expect("vectors");
    vectors
        .iter()
        .filter(|vector| vector["ok"] == true)
        .map(|vector| {
            let text = vector["file_base64"].as_str().expect("a text");
            String::from_utf8(base64::decode(text.as_bytes()).expect("base64"))
        })
        .filter_map(Result::ok)
        .collect()
}

/// Checks that `store` reads what MinIO KES wrote, and writes what MinIO KES would write. `put`
/// stores a value directly in the backend as MinIO KES does, and `stored` reads one from the
/// backend.
pub(crate) async fn check(
    store: &impl KeyStore,
    put: impl Fn(&str, &str),
    stored: impl Fn(&str) -> String,
) {
    let values = values();
    let is_legacy = |value: &&String| value.starts_with('{');
    assert!(values.iter().any(|value| is_legacy(&value)));
    assert!(values.iter().filter(|value| !is_legacy(value)).count() > 5);
    for (index, value) in values.iter().enumerate() {
        let theirs = format!("theirs-{index}");
        put(&theirs, value);
        let name = KeyName::parse(&theirs).expect("a name");
        let read = store
            .get(name)
            .await
            .unwrap_or_else(|error| panic!("{error}"));
        assert!(read.expose() == value.as_bytes(), "{value}");
        assert!(KeyVersion::decode(read.expose()).is_ok(), "{value}");

        let ours = format!("ours-{index}");
        let name = KeyName::parse(&ours).expect("a name");
        let value_again = SecretBytes::new(value.clone().into_bytes());
        store
            .create(name, value_again)
            .await
            .unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(&stored(&ours), value);
    }
}
