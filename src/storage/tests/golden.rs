//! Checks that data on existing disks stays readable, including openraft's types, which are part of
//! the format. Only add to `testdata/encodings.json`; never change or remove its entries.

use std::collections::BTreeMap;
use std::fmt::Debug;

use keswick_state_machine::codec::{decode, encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::*;
use crate::clean_mark::LastCleanupRecord;
use crate::log::witness::WitnessRecord;
use crate::state::checksum::StateChecksum;
use crate::state::table::Position;

/// Collects the current encodings, and checks that the recorded ones still decode.
struct Golden {
    stored: BTreeMap<String, String>,
    current: BTreeMap<String, String>,
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len())
        .step_by(2)
        .map(|offset| u8::from_str_radix(&text[offset..offset + 2], 16).expect("hex"))
        .collect()
}

impl Golden {
    fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(&mut self, name: &str, value: T) {
        let encoded = encode(&value).expect("an encoding");
        self.current.insert(name.to_owned(), hex(&encoded));
        if let Some(stored) = self.stored.get(name) {
            let decoded: T = decode(&unhex(stored)).expect(name);
            assert_eq!(decoded, value, "{name}");
        }
    }
}

fn membership() -> Membership<NodeId, Member> {
    let member = |name: &str| Member {
        name: name.to_owned(),
        cluster_address: format!("{name}:7374"),
        api_address: format!("https://{name}:7373"),
    };
    let nodes = BTreeMap::from([(1, member("one")), (u64::MAX, member("two"))]);
    let joint = vec![BTreeSet::from([1]), BTreeSet::from([1, u64::MAX])];
    Membership::new(joint, nodes).expect("a membership")
}

#[tokio::test]
async fn recorded_encodings_stay_readable() {
    let stored = include_str!("../testdata/encodings.json");
    let mut golden = Golden {
        stored: serde_json::from_str(stored).expect("encodings"),
        current: BTreeMap::new(),
    };
    let position = log_id(300, 70_000);
    let stored_membership = StoredMembership::new(Some(log_id(2, 9)), membership());

    golden.check("log id", position);
    golden.check("no log id", None::<LogId>);
    golden.check("vote", Vote::new(3, u64::MAX));
    golden.check("committed vote", Vote::new_committed(3, 1));
    golden.check("generation", 300_u64);
    golden.check(
        "clean mark",
        LastCleanupRecord {
            epoch: 2,
            key_id: [1; 8],
            purges: 3,
            left: vec!["a".to_owned()],
        },
    );

    for (name, payload) in [
        ("blank entry", EntryPayload::Blank),
        ("command entry", entry(1, 2).payload),
        ("membership entry", EntryPayload::Membership(membership())),
    ] {
        let log_id = position;
        golden.check(name, Entry { log_id, payload });
    }

    let mut tally = StateChecksum::default();
    tally.add(b"id", b"value");
    golden.check(
        "position",
        Position {
            last_applied: Some(position),
            membership: stored_membership.clone(),
            tally,
        },
    );
    golden.check(
        "promise",
        WitnessRecord {
            vote: Some(Vote::new(3, 1)),
            last: Some(position),
        },
    );
    // openraft reads the fields that `encode_header` writes.
    let description = (Some(position), stored_membership.clone(), "name".to_owned());
    golden.check("snapshot description", description);
    let meta = SnapshotMeta {
        last_log_id: Some(position),
        last_membership: stored_membership,
    };
    let stored = unhex(&golden.stored["snapshot description"]);
    assert_eq!(decode::<SnapshotMeta>(&stored).expect("decoded"), meta);

    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(folder.path());
    commit(&mut storage, entries(1, 0..3)).await;
    let snapshot = build_snapshot(&mut storage).await;
    let file = std::fs::read(snapshot.snapshot.path()).expect("read");
    golden
        .current
        .insert("snapshot file".to_owned(), hex(&file));

    let current = serde_json::to_string_pretty(&golden.current).expect("JSON");
    assert_eq!(golden.current, golden.stored, "encoded now:\n{current}");
}
