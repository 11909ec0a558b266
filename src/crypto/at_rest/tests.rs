//! Tests of root keys and encrypted records.

use keswick_base::secret::Key256;
use proptest::prelude::*;

use super::*;

const CLUSTER: ClusterId = ClusterId([7; 16]);

fn root(byte: u8) -> RootKey {
    RootKey::from_bytes(Key256::new([byte; 32]))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The formats must never change. The expected bytes were computed independently from this module's
/// format description, with Python's `hmac` and OpenSSL's AES-GCM.
#[test]
fn formats_do_not_change() {
    let root = root(1);
    assert_eq!(
        root.to_text().expose(),
        "kes:root:v1:AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQGK6PJ6"
    );
    assert_eq!(root.id().to_string(), "a90035e6da192a62");
    let sealer = Sealer::new(&root, CLUSTER, 3);
    assert_eq!(
        hex(&sealer.check_value()),
        "80f1ae1293b3c2f1bacb08248d196a704e5834a1f9c2d27655170e5d08bb2126"
    );
    let sealed = sealer.seal("key", "my-key", b"secret", &[9; SEAL_RANDOM_BYTES]);
    assert_eq!(
        hex(&sealed.expect("sealed")),
        "010000000309090909090909090909090909090909090909090909090909090909\
         8c0ec18f4bf8cb7b6a9ec920edff931e0e209c50666e"
    );
}

#[test]
fn root_keys_round_trip_through_text() {
    let key = RootKey::generate().expect("random bytes");
    let text = key.to_text();
    let parsed = RootKey::parse(&format!("  {}\n", text.expose())).expect("a root key");
    assert_eq!(parsed.id(), key.id());
    assert!(parsed.to_text().expose() == text.expose());
    assert_ne!(root(1).id(), root(2).id());
}

#[test]
fn invalid_root_keys_are_reported() {
    let text = root(1).to_text();
    let text = text.expose();
    let error = |text: &str| RootKey::parse(text).err().expect("no root key");
    assert_eq!(
        error("AQEB"),
        RootKeyError::Text(KeyTextError::Prefix("kes:root:v1:"))
    );
    assert_eq!(
        error("kes:root:v1:?"),
        RootKeyError::Text(KeyTextError::NotBase64)
    );
    assert_eq!(
        error(&text[..text.len() - 4]),
        RootKeyError::Text(KeyTextError::Length)
    );
    assert_eq!(
        error(&text.replacen("AQEB", "AQEC", 1)),
        RootKeyError::Text(KeyTextError::Checksum)
    );
}

#[test]
fn keyrings_find_their_keys() {
    let ring = Keyring::new(vec![root(2), root(1)]).expect("two keys");
    assert_eq!(ring.keys().len(), 2);
    assert_eq!(ring.preferred().id(), root(2).id());
    assert!(ring.get(root(1).id()).is_some() && ring.get(root(3).id()).is_none());
    assert_eq!(Keyring::new(Vec::new()).err(), Some(RootKeyError::Missing));
}

fn sealed() -> Vec<u8> {
    let sealer = Sealer::new(&root(1), CLUSTER, 1);
    sealer
        .seal("key", "my-key", b"secret", &[5; SEAL_RANDOM_BYTES])
        .expect("sealed")
}

#[test]
fn a_record_only_decrypts_with_its_own_name_kind_and_cluster() {
    let sealed = sealed();
    let sealer = Sealer::new(&root(1), CLUSTER, 1);
    let opened = sealer.open("key", "my-key", &sealed).expect("opened");
    assert_eq!(opened.expose(), b"secret");
    let open_error =
        |sealer: &Sealer, kind, name, sealed: &[u8]| sealer.open(kind, name, sealed).err();
    let not_authentic = Some(OpenError::NotAuthentic);
    assert_eq!(
        open_error(&sealer, "policy", "my-key", &sealed),
        not_authentic
    );
    assert_eq!(open_error(&sealer, "keym", "y-key", &sealed), not_authentic);
    assert_eq!(
        open_error(&sealer, "key", "my-key2", &sealed),
        not_authentic
    );
    let other_root = Sealer::new(&root(2), CLUSTER, 1);
    assert_eq!(
        open_error(&other_root, "key", "my-key", &sealed),
        not_authentic
    );
    let other_cluster = Sealer::new(&root(1), ClusterId([8; 16]), 1);
    assert_eq!(
        open_error(&other_cluster, "key", "my-key", &sealed),
        not_authentic
    );
    let other_epoch = Sealer::new(&root(1), CLUSTER, 2);
    assert_eq!(
        open_error(&other_epoch, "key", "my-key", &sealed),
        Some(OpenError::WrongEpoch)
    );
    // The epoch in the record is authenticated, too.
    let mut changed_epoch = sealed;
    changed_epoch[4] = 2;
    assert_eq!(
        open_error(&other_epoch, "key", "my-key", &changed_epoch),
        not_authentic
    );
}

#[test]
fn any_modification_or_truncation_is_detected() {
    let sealed = sealed();
    let sealer = Sealer::new(&root(1), CLUSTER, 1);
    for index in 0..sealed.len() {
        let mut changed = sealed.clone();
        changed[index] ^= 1;
        assert!(
            sealer.open("key", "my-key", &changed).is_err(),
            "byte {index}"
        );
        assert!(
            sealer.open("key", "my-key", &sealed[..index]).is_err(),
            "cut at {index}"
        );
    }
}

proptest! {
    #[test]
    fn arbitrary_plaintexts_round_trip(
        plaintext: Vec<u8>,
        name: String,
        random: [u8; 28],
        epoch: u32,
    ) {
        let sealer = Sealer::new(&root(4), CLUSTER, epoch);
        let sealed = sealer.seal("key", &name, &plaintext, &random).expect("sealed");
        prop_assert_eq!(sealed.len(), plaintext.len() + OVERHEAD);
        prop_assert_eq!(epoch_of(&sealed), Some(epoch));
        let opened = sealer.open("key", &name, &sealed).expect("opened");
        prop_assert_eq!(opened.expose(), plaintext);
    }

    #[test]
    fn reading_arbitrary_input_never_panics(bytes: Vec<u8>, text: String) {
        let sealer = Sealer::new(&root(4), CLUSTER, 1);
        prop_assert!(sealer.open("key", "name", &bytes).is_err());
        prop_assert!(RootKey::parse(&text).is_err());
        let prefixed = format!("kes:root:v1:{text}");
        prop_assert!(RootKey::parse(&prefixed).is_err());
    }
}
