//! Tests that every state survives a round trip through an [image](crate::image), and that all
//! corruption is detected.

use keswick_base::secret::Key256;
use keswick_crypto::at_rest::{RootKey, SNAPSHOT_RANDOM_BYTES, Sealer, SnapshotHeader};
use proptest::prelude::*;
use serde::Deserialize;

use super::*;
use crate::test_samples::{
    CLUSTER, assignment, bootstrap_proposal, claim_record, command, key, policy, proposal,
    proposals, put_claim, raise_level_proposal, version,
};
use crate::{ClaimRecord, Op, Outcome, Proposal};

/// Offset of the format version, which follows the magic bytes.
const VERSION_AT: usize = MAGIC.len();

/// Offset of the record counts. Each is a big-endian integer of eight bytes.
const COUNTS_AT: usize = VERSION_AT + 1;

/// Offset of the first record in format version 1, which has six record counts.
const RECORDS_AT: usize = COUNTS_AT + 6 * 8;

fn image_of(state: &State) -> Vec<u8> {
    let mut image = Vec::new();
    let digest = write(state, &mut image).expect("an image");
    assert_eq!(image[image.len() - 32..], digest);
    image
}

fn parse(mut image: &[u8]) -> Result<State, ImageError> {
    read(&mut image)
}

/// Returns a state with records of each kind of the first release.
///
/// The request IDs and contents are arbitrary, but `testdata/image.json` depends on them. The
/// arguments of `key`, `claim_record` and `version` are the epoch of the root key, and the byte
/// that fills the dummy ciphertext.
fn sample() -> State {
    let name = || "n".to_owned();
    let ops = [
        Op::PutPolicy {
            name: name(),
            policy: policy("/v1/*"),
        },
        Op::AssignIdentity {
            identity: name(),
            assignment: assignment("n"),
        },
        Op::CreateKey {
            name: name(),
            record: key(1, 2),
        },
    ];
    let mut proposals = vec![bootstrap_proposal()];
    proposals.extend((5..).zip(ops).map(|(id, op)| proposal(id, op)));
    let mut state = State::default();
    state.apply(&command(&proposals));
    let (request_id, holder) = (8, 8);
    let claim = ClaimRecord {
        request_id,
        holder,
        ..claim_record(1, 3)
    };
    put_claim(&mut state, "n", &claim);
    state
}

/// Returns the sample state with a second version of its key.
fn rotated() -> State {
    let mut state = sample();
    let key = state.key("n").expect("a key").request_id;
    let (name, number, record) = ("n".to_owned(), 2, version(1, 4));
    let op = Op::AddVersion {
        name,
        key,
        number,
        record,
    };
    let (outcomes, _) = state.apply(&command(&[raise_level_proposal(), proposal(9, op)]));
    assert_eq!(outcomes, [Outcome::Done, Outcome::Done]);
    state
}

/// Recomputes the trailing digest of a modified image.
fn with_digest(mut image: Vec<u8>) -> Vec<u8> {
    image.truncate(image.len() - 32);
    let digest: Digest32 = Sha256::digest(&image).into();
    image.extend_from_slice(&digest);
    image
}

/// Contents of `testdata/image.json`. An independent program computed the digests from the image.
#[derive(Deserialize)]
struct Golden {
    image: String,
    digest: String,
    content_digest: String,
    rotated_image: String,
    rotated_content_digest: String,
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn the_format_does_not_change() {
    let golden: Golden =
        serde_json::from_str(include_str!("../testdata/image.json")).expect("an image");
    let state = sample();
    assert_eq!(hex(&image_of(&state)), golden.image);
    assert_eq!(hex(&state.digest()), golden.digest);
    assert_eq!(hex(&state.content_digest()), golden.content_digest);
    let rotated = rotated();
    assert_eq!(hex(&image_of(&rotated)), golden.rotated_image);
    let digest = hex(&rotated.content_digest());
    assert_eq!(digest, golden.rotated_content_digest);
}

/// An older release must reject a rotated key, because it would encrypt with the wrong version.
#[test]
fn only_a_rotated_key_needs_the_new_version() {
    assert_eq!(image_of(&sample())[VERSION_AT], 1);
    let image = image_of(&rotated());
    assert_eq!(image[VERSION_AT], 2);
    assert_eq!(parse(&image).expect("a state"), rotated());
    let counts = read_counts(&mut image.as_slice()).expect("counts");
    assert_eq!((counts.keys, counts.versions), (1, 1));
}

#[test]
fn every_changed_or_missing_byte_is_detected() {
    for state in [sample(), rotated()] {
        let image = image_of(&state);
        assert_eq!(parse(&image).expect("a state"), state);
        for at in 0..image.len() {
            assert!(parse(&image[..at]).is_err(), "cut at {at}");
            for bit in 0..8 {
                let mut changed = image.clone();
                changed[at] ^= 1 << bit;
                assert!(parse(&changed).is_err(), "byte {at}, bit {bit}");
            }
        }
    }
}

#[test]
fn invalid_images_give_specific_errors() {
    let image = image_of(&sample());
    let changed = |at: usize, byte: u8| {
        let mut changed = image.clone();
        changed[at] = byte;
        parse(&with_digest(changed)).expect_err("an error")
    };
    assert!(matches!(changed(0, b'x'), ImageError::NotAnImage));
    assert!(matches!(
        changed(VERSION_AT, 8),
        ImageError::UnknownVersion(8)
    ));

    // The first count is that of header records, of which there can be only one.
    let header_count_low_byte = COUNTS_AT + 7;
    assert!(matches!(
        changed(header_count_low_byte, 2),
        ImageError::TooLarge
    ));
    // The fourth count is that of keys.
    let key_count_high_byte = COUNTS_AT + 3 * 8;
    assert!(matches!(
        changed(key_count_high_byte, 1),
        ImageError::TooLarge
    ));

    // The first record is the header. The length of its value follows the length of its ID.
    let value_length_high_byte = RECORDS_AT + 1;
    assert!(matches!(
        changed(value_length_high_byte, 1),
        ImageError::TooLarge
    ));
    // Its ID is a record kind with an empty name, which is invalid for any other kind.
    let record_kind = RECORDS_AT + PREFIX_BYTES;
    assert!(matches!(changed(record_kind, 9), ImageError::Record(_)));

    assert!(matches!(parse(&image[..70]), Err(ImageError::Truncated)));
    let longer = [image.as_slice(), &[0]].concat();
    assert!(matches!(parse(&longer), Err(ImageError::TrailingBytes)));
}

/// Uses two policies, so that renaming one can break the order.
#[test]
fn records_out_of_order_are_refused() {
    let put = |name: &str| {
        let request_id = name.as_bytes()[0].into();
        let (name, policy) = (name.to_owned(), policy("/v1/*"));
        proposal(request_id, Op::PutPolicy { name, policy })
    };
    let mut state = State::default();
    state.apply(&command(&[bootstrap_proposal(), put("a"), put("b")]));
    let image = image_of(&state);
    let rename_a_to = |name: u8| {
        // The ID of a policy is its record kind, 2, followed by its name.
        let id_at = image.windows(2).position(|bytes| bytes == b"\x02a");
        let mut changed = image.clone();
        changed[id_at.expect("the id") + 1] = name;
        parse(&with_digest(changed))
    };

    // The renamed policy sorts before `b`, after it, or has the same name.
    assert!(rename_a_to(b'A').is_ok());
    assert!(matches!(rename_a_to(b'c'), Err(ImageError::OutOfOrder)));
    assert!(matches!(rename_a_to(b'b'), Err(ImageError::OutOfOrder)));
}

/// Writer that fails after the given number of bytes.
struct FailingWriter(usize);

impl Write for FailingWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.0 {
            0 => Err(io::Error::other("the disk is full")),
            capacity => {
                let written = bytes.len().min(capacity);
                self.0 -= written;
                Ok(written)
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn a_failing_disk_is_reported() {
    for capacity in [0, 8, 100, image_of(&sample()).len() - 1] {
        let written = write(&sample(), &mut FailingWriter(capacity));
        assert!(matches!(written, Err(ImageError::Io(_))), "{capacity}");
    }
}

#[test]
fn an_image_survives_a_round_trip_through_a_backup() {
    let root = RootKey::from_bytes(Key256::new([1; 32]));
    let sealer = Sealer::new(&root, CLUSTER, 1);
    let mut backup = sealer
        .seal_snapshot(Vec::new(), &[2; SNAPSHOT_RANDOM_BYTES])
        .expect("a header");
    write(&sample(), &mut backup).expect("an image");
    let backup = backup.finish().expect("the last chunk");
    let restore = |mut backup: &[u8]| {
        let header = SnapshotHeader::read(&mut backup).expect("a header");
        read(&mut sealer.open_snapshot(&header, backup).expect("the key"))
    };
    assert_eq!(restore(&backup).expect("a state"), sample());
    let cut = restore(&backup[..backup.len() - 1]).expect_err("an error");
    assert_eq!(
        cut.to_string(),
        "failed to read or write the snapshot: the snapshot is corrupted or incomplete"
    );
}

fn state_after(proposals: &[Proposal]) -> State {
    let mut state = State::default();
    state.apply(&command(proposals));
    state
}

proptest! {
    #[test]
    fn an_image_and_the_rest_of_the_log_give_the_same_state(
        proposals in proposals(),
        at: prop::sample::Index,
    ) {
        let expected = state_after(&proposals);
        let (before, after) = proposals.split_at(at.index(proposals.len() + 1));
        let mut state = parse(&image_of(&state_after(before))).expect("a state");
        state.apply(&command(after));
        prop_assert_eq!(state.digest(), expected.digest());
        prop_assert_eq!(image_of(&state), image_of(&expected));
        prop_assert_eq!(state, expected);
    }

    /// To save memory, `read_sharing` reuses the equal records of a state that is already loaded.
    #[test]
    fn sharing_records_with_any_state_gives_the_same_result(
        proposals in proposals(),
        unrelated in proposals(),
        at: prop::sample::Index,
    ) {
        let earlier = &proposals[..at.index(proposals.len() + 1)];
        let states = [&proposals[..], earlier, &unrelated].map(state_after);
        for state in &states {
            for loaded in &states {
                let read = read_sharing(&mut image_of(state).as_slice(), loaded, Selection::All);
                prop_assert_eq!(&read.expect("a state"), state);
            }
        }
    }

    /// A large image can be read in parts. Each part has some of the keys, and all policies and
    /// root keys.
    #[test]
    fn each_key_is_complete_in_exactly_one_part(
        proposals in proposals(),
        unrelated in proposals(),
    ) {
        let (state, loaded) = (state_after(&proposals), state_after(&unrelated));
        let image = image_of(&state);

        let mut names = Vec::new();
        for number in 0..PARTS {
            let part = read_sharing(&mut image.as_slice(), &loaded, Selection::Part(number))
                .expect("a part");
            prop_assert!(part.policies().eq(state.policies()) && part.roots() == state.roots());
            for name in part.key_names() {
                prop_assert!(part.named_keys(name) == state.named_keys(name));
                names.push(name.to_owned());
            }
        }

        names.sort_unstable();
        prop_assert!(names.iter().eq(state.key_names()));
    }

    #[test]
    fn random_bytes_do_not_cause_a_panic(bytes: Vec<u8>) {
        prop_assert!(parse(&bytes).is_err());
        let mut image = MAGIC.to_vec();
        image.push(1);
        image.extend_from_slice(&bytes);
        prop_assert!(parse(&image).is_err());
    }

    /// Random input with plausible counts and a matching digest, so that parsing gets past the
    /// head. Each record kind gets a count of zero or one.
    #[test]
    fn random_records_with_a_valid_digest_do_not_cause_a_panic(
        version in 1..=FULL_VERSION,
        has_record: [bool; 32],
        records: Vec<u8>,
    ) {
        let mut image = MAGIC.to_vec();
        image.push(version);
        let kind_count = kinds(version).expect("kinds").len();
        for count in has_record.into_iter().take(kind_count).map(u64::from) {
            image.extend_from_slice(&count.to_be_bytes());
        }
        image.extend_from_slice(&records);
        image.extend_from_slice(&[0; 32]);
        let _ = parse(&with_digest(image));
    }
}
