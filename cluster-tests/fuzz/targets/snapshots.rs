//! Snapshots. An input is used as each of their layers: the encrypted file, the image of the state
//! in that file, and one record of the image.

use std::io::{Read as _, Write as _};
use std::sync::LazyLock;

use keswick_base::secret::Key256;
use keswick_crypto::at_rest::{ClusterId, RootKey, Sealer, SnapshotHeader};
use keswick_state_machine::{
    RecordId, RecordKind, State, codec, image, removed_id, removed_version_id, version_id,
};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

const CONTENT: &[u8] = b"content";

static SEALER: LazyLock<Sealer> = LazyLock::new(|| {
    Sealer::new(
        &RootKey::from_bytes(Key256::new([1; 32])),
        ClusterId([7; 16]),
        1,
    )
});

/// One valid ID for each kind of record.
static RECORD_IDS: LazyLock<[Vec<u8>; RecordKind::ALL.len()]> = LazyLock::new(|| {
    let names = [
        String::new(),
        "k".to_owned(),
        version_id("k", 2),
        removed_id("k", 1),
        removed_version_id("k", 1, 2),
    ];
    RecordKind::ALL.map(|kind| {
        names
            .iter()
            .cloned()
            .map(|name| RecordId { kind, name }.to_bytes())
            .find(|id| RecordId::parse(id).is_some())
            .expect("a name for each kind")
    })
});

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut file = SEALER.seal_snapshot(Vec::new(), &[9; _]).expect("a header");
    file.write_all(CONTENT).expect("written");

    let recorded = include_str!("../../../src/state_machine/testdata/image.json");
    let recorded: Value = serde_json::from_str(recorded).expect("JSON");
    let recorded = hex::decode(recorded["rotated_image"].as_str().expect("text")).expect("hex");
    let mut state = image::read(&mut &recorded[..]).expect("an image");

    let mut seeds = vec![file.finish().expect("written"), without_digest(&state)];
    seeds.extend(state.records().map(|(_, value)| value));

    // Add a record of each kind, in which all fields are zero or empty.
    let mut zeros = [0; 128];
    zeros[0] = codec::VERSION;
    for id in &*RECORD_IDS {
        let mut values = (1..zeros.len()).map(|length| &zeros[..length]);
        seeds.push(
            values
                .find(|value| state.load(id, value).is_ok())
                .expect("a record")
                .to_vec(),
        );
    }

    seeds.push(without_digest(&state));
    seeds
}

pub(super) fn check(input: &[u8]) -> bool {
    let content = decrypt(input).inspect(|content| assert_eq!(content, CONTENT, "a forged file"));

    let _ = image::read_counts(&mut &*input);
    let mut states = Vec::from_iter(read_with_digest(input));
    for id in &*RECORD_IDS {
        let mut state = State::default();
        if state.load(id, input).is_ok() {
            states.push(state);
        }
    }

    // The header of level 0 doesn't store excluded nodes, because excluding a node needs level 1.
    states.retain(|state| state.level() > 0 || !state.excludes_any());
    for state in &states {
        let copy = read_with_digest(&without_digest(state)).expect("our own image");
        assert_eq!(copy, *state);
        assert_eq!(copy.content_digest(), state.content_digest());
    }
    content.is_some() || !states.is_empty()
}

fn decrypt(mut file: &[u8]) -> Option<Vec<u8>> {
    let header = SnapshotHeader::read(&mut file).ok()?;
    let mut content = Vec::new();
    SEALER
        .open_snapshot(&header, file)
        .ok()?
        .read_to_end(&mut content)
        .ok()?;
    Some(content)
}

/// Returns the image of `state` without the digest at its end.
fn without_digest(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    let digest = image::write(state, &mut bytes).expect("written");
    bytes.truncate(bytes.len() - digest.len());
    bytes
}

/// Appends the correct digest, which no mutation would find, and reads the image.
fn read_with_digest(bytes: &[u8]) -> Option<State> {
    image::read(&mut bytes.chain(&Sha256::digest(bytes)[..])).ok()
}
