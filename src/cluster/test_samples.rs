//! Sample cluster states and snapshot files for tests.
//!
//! The request IDs are arbitrary. They only have to differ, because the state machine treats a
//! repeated ID as a retry.

use std::io::Write;

use keswick_base::clock::Timestamp;
use keswick_base::secret::{Key256, SecretBytes};
use keswick_crypto::at_rest::{Keyring, RootKey, SNAPSHOT_RANDOM_BYTES, Sealer};
use keswick_state_machine::level::KEY_VERSIONS_LEVEL;
use keswick_state_machine::{
    AssignmentRecord, Command, KeyKind, KeyRecord, Op, Outcome, PolicyRecord, Proposal, Sealed,
    SealedVersion, State, VersionRecord, VersionStage, image,
};

use crate::root_key::records::seal_version;
use crate::root_key::seals::RecordSealer;

/// Returns a root key whose bytes all equal `byte`.
pub(crate) fn root_key(byte: u8) -> RootKey {
    RootKey::from_bytes(Key256::new([byte; 32]))
}

/// Returns a `RecordSealer` with one root key for each byte in `bytes`. The first key is the
/// preferred one.
pub(crate) fn record_sealer(bytes: &[u8]) -> RecordSealer {
    let keys = bytes.iter().map(|byte| root_key(*byte)).collect();
    RecordSealer::new(Keyring::new(keys).expect("a keyring"))
}

/// Applies `op`, which must not be rejected.
pub(crate) fn apply(state: &mut State, request_id: u128, op: Op) {
    let proposals = vec![Proposal { request_id, op }];
    let (outcomes, _) = state.apply(&Command { proposals });
    assert!(
        !matches!(outcomes[..], [Outcome::Rejected(_)]),
        "{outcomes:?}"
    );
}

/// Returns the state of a newly initialized, empty cluster.
pub(crate) fn bootstrapped(seals: &RecordSealer) -> State {
    let mut state = State::default();
    apply(
        &mut state,
        1,
        seals
            .bootstrap_op(/* keys_elsewhere */ false)
            .expect("a proposal"),
    );
    state
}

/// Returns the state of a cluster with one policy, one identity, and `keys` keys of `bytes` bytes
/// each.
pub(crate) fn cluster(seals: &RecordSealer, keys: u32, bytes: usize) -> State {
    let mut state = bootstrapped(seals);
    for number in 0..keys {
        let name = format!("key-{number}");
        let sealed = seals.seal(&state, "key", &name, &vec![7; bytes]);
        let version = SealedVersion {
            version: 1,
            sealed: Sealed::from(sealed.expect("sealed")),
        };
        let record = KeyRecord {
            request_id: 0,
            versions: vec![version],
            created_at: Timestamp::ZERO,
            // The kind is stored as text. Any unknown text counts as an ordinary encryption key.
            kind: KeyKind::Other("somebody".to_owned()),
        };
        apply(
            &mut state,
            100 + u128::from(number),
            Op::CreateKey { name, record },
        );
    }
    let policy = PolicyRecord {
        allow: vec!["/v1/key/*".to_owned()],
        deny: Vec::new(),
        created_at: Timestamp::ZERO,
        created_by: "somebody".to_owned(),
    };
    let name = "a-policy".to_owned();
    apply(&mut state, 2, Op::PutPolicy { name, policy });
    let assignment = AssignmentRecord {
        policy: "a-policy".to_owned(),
        created_at: Timestamp::ZERO,
        created_by: "somebody".to_owned(),
    };
    let identity = "ab".repeat(32);
    apply(
        &mut state,
        3,
        Op::AssignIdentity {
            identity,
            assignment,
        },
    );
    state
}

/// Adds a version with `value` to the key `name`.
pub(crate) fn rotate(seals: &RecordSealer, state: &mut State, name: &str, value: &[u8]) {
    let number = state.latest_version(name).expect("a key") + 1;
    let value = SecretBytes::new(value.to_vec());
    let sealed = seal_version(seals, state, name, number, &value);
    let record = VersionRecord {
        request_id: 0,
        stage: VersionStage::Used,
        sealed: sealed.expect("sealed"),
        created_at: Timestamp::ZERO,
    };
    let level = KEY_VERSIONS_LEVEL;
    apply(state, 4, Op::RaiseLevel { level });
    let added = Op::AddVersion {
        name: name.to_owned(),
        key: state.key(name).expect("a key").request_id,
        number,
        record,
    };
    apply(state, 10_000 + u128::from(number), added);
}

/// Encrypts `content` as a snapshot file with `sealer`.
pub(crate) fn encrypt_snapshot(sealer: &Sealer, content: &[u8]) -> Vec<u8> {
    let salt_and_nonce = [9; SNAPSHOT_RANDOM_BYTES];
    let mut writer = sealer
        .seal_snapshot(Vec::new(), &salt_and_nonce)
        .expect("a writer");
    writer.write_all(content).expect("written");
    writer.finish().expect("finished")
}

/// Returns the contents of a snapshot file for the given cluster state.
pub(crate) fn backup(seals: &RecordSealer, state: &State) -> Vec<u8> {
    let mut content = Vec::new();
    image::write(state, &mut content).expect("an image");
    encrypt_snapshot(&seals.current_sealer(state).expect("a sealer"), &content)
}
