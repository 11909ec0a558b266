//! Tests of the codec. The encodings in `testdata/encodings.json` exist on disks and on the wire,
//! so entries may be added but never changed or removed. Their labels are fixed too, and need not
//! equal the names in the code.
//!
//! The sample values are arbitrary. Many numbers are close to 251, 2^16 or 2^32, where bincode's
//! variable-length integers grow. `sealed(1, 2)` and `key(1, 2)` have a dummy ciphertext under the
//! root key of epoch 1, filled with the byte 2.

use std::collections::BTreeMap;
use std::fmt::Debug;

use keswick_crypto::at_rest::ClusterId;
use proptest::prelude::*;

use super::*;
use crate::record::{Header, StoredRequestOutcome};
use crate::test_samples::{
    CLUSTER, assignment, claim, claim_record, command, key, policy, proposal, proposals, root,
    sealed, version,
};
use crate::{
    AssignmentRecord, ClaimRecord, Command, KeyLocation, KeyRecord, KeySettings, LoggedCommand,
    MergedKey, MergedRecord, Migration, MigrationStep, Op, Outcome, PendingKeyChange, PolicyRecord,
    Rejection, RemovedKeyRecord, RemovedStage, Reply, Schedule, SealedVersion, VersionRecord,
    VersionStage,
};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&text[at..at + 2], 16).expect("hex"))
        .collect()
}

/// Collects the current encodings, and checks that the stored golden encodings still decode.
struct Golden {
    stored: BTreeMap<String, String>,
    current: BTreeMap<String, String>,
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

    /// Checks a type that has its own encode and decode functions.
    fn check_as<T: PartialEq + Debug>(
        &mut self,
        name: &str,
        value: &T,
        encoded: Result<Vec<u8>, CodecError>,
        decode: impl FnOnce(&[u8]) -> Result<T, CodecError>,
    ) {
        let encoded = hex(&encoded.expect("an encoding"));
        self.current.insert(name.to_owned(), encoded);
        if let Some(stored) = self.stored.get(name) {
            assert_eq!(&decode(&unhex(stored)).expect(name), value, "{name}");
        }
    }

    fn check_op(&mut self, name: &str, op: Op) {
        let id = 0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10;
        self.check(&format!("op {name}"), command(&[proposal(id, op)]));
    }
}

#[test]
fn encodings_do_not_change() {
    let stored = include_str!("../testdata/encodings.json");
    let mut golden = Golden {
        stored: serde_json::from_str(stored).expect("encodings"),
        current: BTreeMap::new(),
    };
    check_records(&mut golden);
    check_ops(&mut golden);
    check_more_ops(&mut golden);
    check_restore_ops(&mut golden);
    check_migration_ops(&mut golden);
    check_outcomes(&mut golden);
    check_levels(&mut golden);
    check_versions(&mut golden);
    check_merges(&mut golden);
    check_removed_key_rules(&mut golden);
    let current = serde_json::to_string_pretty(&golden.current).expect("JSON");
    assert_eq!(golden.current, golden.stored, "encoded now:\n{current}");
}

fn check_records(golden: &mut Golden) {
    let two_versions = KeyRecord {
        request_id: u128::MAX,
        versions: vec![
            SealedVersion {
                version: 1,
                sealed: sealed(1, 2),
            },
            SealedVersion {
                version: 300,
                sealed: sealed(70_000, 3),
            },
        ],
        ..key(1, 2)
    };
    golden.check::<KeyRecord>("key", two_versions);
    let with_denial = PolicyRecord {
        deny: vec!["/v1/key/delete/*".to_owned(), String::new()],
        ..policy("/v1/key/*")
    };
    golden.check::<PolicyRecord>("policy", with_denial);
    golden.check::<AssignmentRecord>("assignment", assignment("my-policy"));
    golden.check::<ClaimRecord>("reservation", claim_record(1, 2));
    let taken_over = ClaimRecord {
        request_id: 250,
        holder: u128::MAX,
        ..claim(PendingKeyChange::Delete)
    };
    golden.check("reservation of a deletion", taken_over);
    let answer = StoredRequestOutcome {
        sequence: 65_537,
        outcome: Outcome::Deleted,
    };
    golden.check("answer", answer);
    golden.check("empty header", Header::default());
    let full = Header {
        cluster_id: Some(CLUSTER),
        roots: vec![root(1), root(2)],
        delete_epoch: 5_000_000_000,
        answers: 252,
        restoring: Some(6),
        restored: Some(u128::MAX - 1),
        place: KeyLocation::Elsewhere,
        ..Header::default()
    };
    golden.check("header", full);
    let migrating = Header {
        place: KeyLocation::Migrating(Migration {
            id: 65_537,
            into_cluster: true,
            step: MigrationStep::RollingBack,
        }),
        ..Header::default()
    };
    golden.check("header of a migration", migrating);
    golden.check("reservation of a copy", claim(PendingKeyChange::Copy));
}

fn check_ops(golden: &mut Golden) {
    let name = || "my-key".to_owned();
    golden.check("empty command", Command::default());
    golden.check_op(
        "Found",
        Op::Bootstrap {
            cluster_id: ClusterId(std::array::from_fn(|at| u8::try_from(at).expect("small"))),
            root: root(1),
            keys_elsewhere: true,
        },
    );
    let (record, key_name) = (key(1, 2), name());
    golden.check_op(
        "CreateKey",
        Op::CreateKey {
            name: key_name,
            record,
        },
    );
    golden.check_op("DeleteKey", Op::DeleteKey { name: name() });
    let put = Op::PutPolicy {
        name: name(),
        policy: policy("/v1/*"),
    };
    golden.check_op("PutPolicy", put);
    golden.check_op("DeletePolicy", Op::DeletePolicy { name: name() });
    let assign = Op::AssignIdentity {
        identity: "amy".to_owned(),
        assignment: assignment("p"),
    };
    golden.check_op("AssignIdentity", assign);
    let identity = "amy".to_owned();
    golden.check_op("DeleteIdentity", Op::DeleteIdentity { identity });
}

fn check_more_ops(golden: &mut Golden) {
    let name = || "my-key".to_owned();
    golden.check_op("BeginRootRotation", Op::BeginRootRotation { root: root(2) });
    let reseal = Op::Reseal {
        name: name(),
        version: 1,
        expected: [5; 32],
        sealed: sealed(2, 6),
    };
    golden.check_op("Reseal", reseal);
    golden.check_op("EndRootRotation", Op::EndRootRotation { epoch: 2 });
    let acquire_claim = Op::AcquireClaim {
        name: name(),
        claim_record: claim_record(1, 2),
    };
    golden.check_op("Reserve", acquire_claim);
    let release = Op::ReleaseClaim {
        name: name(),
        holder: 251,
    };
    golden.check_op("Release", release);
    let take_over = Op::TakeOverClaim {
        name: name(),
        holder: 65_535,
    };
    golden.check_op("TakeOver", take_over);
    let reseal = Op::ResealClaim {
        name: name(),
        expected: [7; 32],
        sealed: sealed(2, 8),
    };
    golden.check_op("ResealReservation", reseal);
}

fn check_restore_ops(golden: &mut Golden) {
    let name = || "my-key".to_owned();
    let restore_id = 65_536;
    let begin = Op::BeginRestore {
        restore_id,
        cluster_id: CLUSTER,
        roots: vec![root(1), root(2)],
    };
    golden.check_op("BeginRestore", begin);
    let restore = Op::LoadKey {
        restore_id,
        name: name(),
        record: key(1, 2),
    };
    golden.check_op("RestoreKey", restore);
    let restore = Op::LoadPolicy {
        restore_id,
        name: name(),
        policy: policy("/v1/*"),
    };
    golden.check_op("RestorePolicy", restore);
    let restore = Op::LoadIdentity {
        restore_id,
        identity: "amy".to_owned(),
        assignment: assignment("p"),
    };
    golden.check_op("RestoreIdentity", restore);
    let end = Op::EndRestore {
        restore_id,
        digest: [9; 32],
    };
    golden.check_op("EndRestore", end);
}

fn check_migration_ops(golden: &mut Golden) {
    let name = || "my-key".to_owned();
    let begin = Op::BeginMigration { into_cluster: true };
    golden.check_op("BeginMigration", begin);
    golden.check_op("CompleteMigration", Op::CompleteMigration { id: 65_538 });
    let end = Op::EndMigration {
        id: 65_538,
        cut_over: true,
    };
    golden.check_op("EndMigration", end);
    let copy = Op::CreateCopy {
        holder: 65_538,
        name: name(),
        record: key(1, 2),
    };
    golden.check_op("CreateCopy", copy);
    let delete = Op::DeleteCopy {
        holder: 65_539,
        name: name(),
    };
    golden.check_op("DeleteCopy", delete);
}

fn check_outcomes(golden: &mut Golden) {
    let outcomes = vec![
        Outcome::Bootstrapped,
        Outcome::Created,
        Outcome::Deleted,
        Outcome::Done,
        Outcome::Claimed { own: true },
    ];
    golden.check("outcomes", Reply(outcomes));
    let rejections = [
        Rejection::Exists,
        Rejection::NotFound,
        Rejection::PolicyNotFound,
        Rejection::AlreadyBootstrapped,
        Rejection::NotBootstrapped,
        Rejection::WrongEpoch,
        Rejection::Changed,
        Rejection::RecordsOfOlderEpoch,
        Rejection::RestoreInProgress,
        Rejection::NotRestoring,
        Rejection::NotEmpty,
        Rejection::TooMany,
        Rejection::DigestMismatch,
        Rejection::InvalidName,
        Rejection::InvalidRecord,
        Rejection::TooLarge,
    ];
    let outcomes = rejections.into_iter().map(Outcome::Rejected).collect();
    golden.check("rejections", Reply(outcomes));
    let outcomes = [Rejection::OtherPlace, Rejection::Paused]
        .into_iter()
        .map(Outcome::Rejected)
        .collect();
    golden.check("rejections of migrations", Reply(outcomes));
}

fn check_levels(golden: &mut Golden) {
    let header = Header {
        cluster_id: Some(CLUSTER),
        level: 1,
        excluded: vec![7],
        ..Header::default()
    };
    let encoded = header.encode();
    golden.check_as("header with a level", &header, encoded, Header::decode);
    let id = 0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10;
    let raise = command(&[proposal(id, Op::RaiseLevel { level: 1 })]);
    let (raise, encoded) = (LoggedCommand::Known(raise.clone()), raise.encode());
    golden.check_as(
        "level 1: RaiseLevel",
        &raise,
        encoded,
        LoggedCommand::decode,
    );
    let exclude = command(&[proposal(id, Op::Exclude { nodes: vec![7] })]);
    let (exclude, encoded) = (LoggedCommand::Known(exclude.clone()), exclude.encode());
    golden.check_as("level 1: Exclude", &exclude, encoded, LoggedCommand::decode);
    let outcomes = vec![Outcome::Rejected(Rejection::LevelTooLow)];
    golden.check("rejections of levels", Reply(outcomes));
}

fn check_versions(golden: &mut Golden) {
    let used = VersionRecord {
        request_id: u128::MAX,
        stage: VersionStage::Used,
        ..version(1, 2)
    };
    golden.check("version", used.clone());
    let (name, number, key, restore_id) = (|| "my-key".to_owned(), 300, 65_537, 65_536);
    let ops = [
        (
            "AddVersion",
            Op::AddVersion {
                name: name(),
                key,
                number,
                record: version(1, 2),
            },
        ),
        (
            "UseVersion",
            Op::UseVersion {
                name: name(),
                key,
                number,
            },
        ),
        (
            "RestoreVersion",
            Op::LoadVersion {
                restore_id,
                name: name(),
                number,
                record: used,
            },
        ),
    ];
    for (label, op) in ops {
        let id = 0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10;
        let command = command(&[proposal(id, op)]);
        let (logged, encoded) = (LoggedCommand::Known(command.clone()), command.encode());
        golden.check_as(
            &format!("level 2: {label}"),
            &logged,
            encoded,
            LoggedCommand::decode,
        );
    }
    let outcomes = vec![Outcome::Rejected(Rejection::Rotated)];
    golden.check("rejections of versions", Reply(outcomes));
}

fn check_merges(golden: &mut Golden) {
    let settings = KeySettings {
        is_disabled: true,
        schedule: Some(Schedule {
            every: 24,
            next: 300,
        }),
    };
    let deleted = RemovedKeyRecord {
        key: key(1, 3),
        settings,
        deleted_at: key(1, 3).created_at,
        stage: RemovedStage::Added {
            to: 65_537,
            gives_hmac: true,
        },
    };
    let current = MergedRecord::Current(key(1, 2), settings);
    let keys = [current, MergedRecord::Removed(deleted)].map(|record| MergedKey {
        record,
        versions: vec![(300, version(1, 2))],
    });
    let keys = Op::MergeKeys {
        name: "my-key".to_owned(),
        keys: keys.to_vec(),
    };
    let version = Op::MergeVersion {
        name: "my-key".to_owned(),
        key: 65_537,
        number: 300,
        record: version(1, 2),
    };
    for (label, op) in [("MergeKeys", keys), ("MergeVersion", version)] {
        let command = command(&[proposal(7, op)]);
        let (logged, encoded) = (LoggedCommand::Known(command.clone()), command.encode());
        assert_eq!(logged.oldest_epoch(), Some(1));
        let name = format!("level 3: {label}");
        golden.check_as(&name, &logged, encoded, LoggedCommand::decode);
    }
}

fn check_removed_key_rules(golden: &mut Golden) {
    let (name, key_id, number) = (|| "my-key".to_owned(), 65_537, 300);
    golden.check(
        "level 3: AddedWithHmacOf",
        RemovedStage::AddedWithHmacOf {
            to: key_id,
            hmac_of: 300,
        },
    );
    let removal = Op::RemoveKeyRestorably {
        name: name(),
        deleted_at: key(1, 3).created_at,
        hours: 720,
    };
    let moved = Op::RestoreKeyGroupAs {
        name: name(),
        key: key_id,
        to: "other".to_owned(),
        sealed: vec![(key_id, key(1, 2).versions)],
    };
    let restore = Op::RestoreAddedVersion {
        name: name(),
        key: key_id,
        number,
    };
    let erase = Op::PurgeAddedVersion {
        name: name(),
        key: key_id,
        number,
        first: Some(sealed(1, 2)),
        wipes: true,
    };
    let (id, at) = (key_id, key(1, 3).created_at);
    let remove_copy = Op::RemoveCopy {
        holder: id,
        name: name(),
        deleted_at: at,
        hours: 720,
    };
    for (label, op) in [
        ("CutOver", Op::CutOver { id, at }),
        ("RetireCopy", remove_copy),
        ("RetireKeyRestorably", removal),
        ("MoveDeletedKeys", moved),
        ("RestoreAddedVersion", restore),
        ("EraseAddedVersion", erase),
    ] {
        let command = command(&[proposal(7, op)]);
        let (logged, encoded) = (LoggedCommand::Known(command.clone()), command.encode());
        golden.check_as(
            &format!("level 3: {label}"),
            &logged,
            encoded,
            LoggedCommand::decode,
        );
    }
}

#[test]
fn invalid_encodings_give_specific_errors() {
    let error = |bytes: &[u8]| decode::<u32>(bytes).expect_err("an error").to_string();
    assert_eq!(error(b""), "the encoding is empty");
    assert_eq!(error(&[2, 7]), "unsupported encoding version 2");
    assert_eq!(error(&[1, 7, 0, 0]), "2 bytes follow the encoded value");
    assert!(error(&[1]).starts_with("failed to decode: "));
    assert_eq!(decode::<u32>(&[1, 7]).expect("a number"), 7);
    let long = vec![VERSION; ENCODED_BYTES_MAX + 1];
    assert!(matches!(
        decode::<Vec<u8>>(&long),
        Err(CodecError::TooLarge { .. })
    ));
    assert!(matches!(encode(&long), Err(CodecError::TooLarge { .. })));
}

#[test]
fn the_largest_encoding_can_be_decoded() {
    // The version takes one byte and the length five. Small `u128` values use the most decoder
    // memory per encoded byte.
    let numbers = vec![1_u128; ENCODED_BYTES_MAX - 6];
    let encoded = encode(&numbers).expect("an encoding");
    assert_eq!(encoded.len(), ENCODED_BYTES_MAX);
    assert!(decode::<Vec<u128>>(&encoded).expect("the numbers") == numbers);
}

#[test]
fn a_forged_length_allocates_no_memory() {
    for length in [u32::MAX.to_le_bytes(), (1_u32 << 30).to_le_bytes()] {
        // In bincode, the byte 252 announces an integer of four bytes: here the forged length.
        let encoded = [&[VERSION, 252], &length[..]].concat();
        assert!(decode::<Vec<u8>>(&encoded).is_err());
        assert!(decode::<String>(&encoded).is_err());
        assert!(decode::<Command>(&encoded).is_err());
        assert!(decode::<crate::Sealed>(&encoded).is_err());
    }
}

proptest! {
    #[test]
    fn commands_survive_a_round_trip(proposals in proposals()) {
        let command = command(&proposals);
        let encoded = encode(&command).expect("an encoding");
        prop_assert_eq!(decode::<Command>(&encoded).expect("a command"), command);
        for end in [0, 1, encoded.len() - 1] {
            prop_assert!(decode::<Command>(&encoded[..end]).is_err());
        }
    }

    #[test]
    fn random_bytes_do_not_cause_a_panic(mut bytes: Vec<u8>) {
        let _ = decode::<Command>(&bytes);
        bytes.insert(0, VERSION);
        let _ = decode::<Command>(&bytes);
        let _ = decode::<Reply>(&bytes);
        let _ = decode::<KeyRecord>(&bytes);
        let _ = decode::<Header>(&bytes);
    }

    #[test]
    fn corrupted_encodings_do_not_cause_a_panic(
        proposals in proposals(),
        at: prop::sample::Index,
        byte: u8,
    ) {
        let mut encoded = encode(&command(&proposals)).expect("an encoding");
        let at = at.index(encoded.len());
        encoded[at] = byte;
        // A corrupted command that still decodes would be applied, which must not panic either.
        if let Ok(command) = decode::<Command>(&encoded) {
            crate::State::default().apply(&command);
        }
    }
}
