//! Tests that commands survive a round trip, and that commands of a newer release are preserved
//! unchanged.

use super::*;
use crate::test_samples::{claim_record, key, sealed};

const FIRST_REQUEST_ID: u128 = 7;

/// Returns a command with one proposal for each of `ops`, with consecutive request IDs.
fn command(ops: Vec<Op>) -> Command {
    let proposals = (FIRST_REQUEST_ID..)
        .zip(ops)
        .map(|(request_id, op)| Proposal { request_id, op });
    Command {
        proposals: proposals.collect(),
    }
}

fn delete() -> Op {
    Op::DeleteKey {
        name: "key".to_owned(),
    }
}

#[test]
fn level_0_commands_use_the_encoding_of_the_first_release() {
    let command = command(vec![delete()]);
    assert_eq!(command.level(), 0);
    let encoded = command.encode().expect("bytes");
    assert_eq!(encoded, codec::encode(&command).expect("bytes"));
    let logged = LoggedCommand::decode(&encoded).expect("a command");
    assert_eq!(logged.requirement(), None);
    assert_eq!(logged, LoggedCommand::Known(command));
}

#[test]
fn a_command_above_level_0_survives_a_round_trip() {
    let command = command(vec![delete(), Op::RaiseLevel { level: 1 }]);
    assert_eq!(command.level(), 1);
    let encoded = command.encode().expect("bytes");
    let error = codec::decode::<Command>(&encoded).expect_err("the first release cannot read it");
    assert_eq!(error.likely_cause(), codec::DecodeErrorCause::Newer);
    assert_eq!(
        LoggedCommand::decode(&encoded).expect("a command"),
        LoggedCommand::Known(command)
    );
}

#[test]
#[cfg(debug_assertions)]
fn a_command_of_a_newer_release_is_preserved_with_its_requirement() {
    use crate::level::TEST_ONLY_LEVEL;

    // `Op::Note` exists only for tests, and stands for an operation of a newer release.
    let text = "new".to_owned();
    let command = command(vec![delete(), Op::Note { text }]);
    let encoded = command.encode().expect("bytes");
    let logged = LoggedCommand::decode(&encoded).expect("a command");
    assert_eq!(logged.level(), TEST_ONLY_LEVEL);
    assert_eq!(logged.requirement(), MinimumRelease::of(TEST_ONLY_LEVEL));
    assert_eq!(
        logged.request_ids().collect::<Vec<_>>(),
        [FIRST_REQUEST_ID, FIRST_REQUEST_ID + 1]
    );
    assert_eq!(logged.encode().expect("bytes"), encoded);
    assert!(matches!(logged, LoggedCommand::Newer(_)));
}

/// Covers the operations of feature level 0 that carry a ciphertext.
#[test]
fn a_command_reports_its_oldest_root_key_epoch() {
    const OLD_EPOCH: Epoch = 2;
    const NEW_EPOCH: Epoch = 3;
    // The byte with which the samples fill their dummy ciphertexts.
    const FILLER: u8 = 0;

    let name = "key".to_owned();
    let expected = [0; 32];
    let with_sealed = [
        Op::CreateKey {
            name: name.clone(),
            record: key(OLD_EPOCH, FILLER),
        },
        Op::CreateCopy {
            holder: 1,
            name: name.clone(),
            record: key(OLD_EPOCH, FILLER),
        },
        Op::LoadKey {
            restore_id: 1,
            name: name.clone(),
            record: key(OLD_EPOCH, FILLER),
        },
        Op::Reseal {
            name: name.clone(),
            version: 1,
            expected,
            sealed: sealed(OLD_EPOCH, FILLER),
        },
        Op::ResealClaim {
            name: name.clone(),
            expected,
            sealed: sealed(OLD_EPOCH, FILLER),
        },
        Op::AcquireClaim {
            name,
            claim_record: claim_record(OLD_EPOCH, FILLER),
        },
    ];

    for op in with_sealed {
        let later = Op::CreateKey {
            name: "later".to_owned(),
            record: key(NEW_EPOCH, FILLER),
        };
        let logged = LoggedCommand::from(command(vec![delete(), later, op.clone()]));
        assert_eq!(logged.oldest_epoch(), Some(OLD_EPOCH), "{op:?}");
    }

    assert_eq!(
        LoggedCommand::from(command(vec![delete()])).oldest_epoch(),
        None
    );
}

#[test]
fn a_corrupted_command_is_an_error() {
    let encoded = command(vec![Op::RaiseLevel { level: 1 }])
        .encode()
        .expect("bytes");
    assert!(LoggedCommand::decode(&[]).is_err());
    for end in 1..encoded.len() {
        assert!(LoggedCommand::decode(&encoded[..end]).is_err(), "{end}");
    }
}
