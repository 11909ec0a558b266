//! Tests of snapshot file encryption. Only a complete, unmodified file may decrypt without an
//! error.

use proptest::prelude::*;

use super::*;
use crate::at_rest::RootKey;
use crate::test_vectors::{self, Vector as _};

const CLUSTER: ClusterId = ClusterId([7; 16]);
const RANDOM: [u8; SNAPSHOT_RANDOM_BYTES] = [9; SNAPSHOT_RANDOM_BYTES];
const SEALED_CHUNK: usize = CHUNK_BYTES + TAG_BYTES;

fn sealer(root: u8, cluster_id: ClusterId, epoch: Epoch) -> Sealer {
    Sealer::new(
        &RootKey::from_bytes(Key256::new([root; 32])),
        cluster_id,
        epoch,
    )
}

fn default_sealer() -> Sealer {
    sealer(1, CLUSTER, 3)
}

fn seal(plaintext: &[u8]) -> Vec<u8> {
    let mut writer = default_sealer()
        .seal_snapshot(Vec::new(), &RANDOM)
        .expect("a header");
    writer.write_all(plaintext).expect("chunks");
    writer.flush().expect("a write to memory");
    writer.finish().expect("the last chunk")
}

fn open_with(sealer: &Sealer, mut backup: &[u8]) -> Result<Vec<u8>, SnapshotFormatError> {
    let header = SnapshotHeader::read(&mut backup)?;
    let mut reader = sealer.open_snapshot(&header, backup)?;
    let mut plaintext = Vec::new();
    match reader.read_to_end(&mut plaintext) {
        Ok(_) => Ok(plaintext),
        Err(error) => {
            // The reader keeps failing after an error.
            assert_eq!(error.kind(), io::ErrorKind::InvalidData);
            assert!(reader.read(&mut [0]).is_err());
            Err(SnapshotFormatError::NotAuthentic)
        }
    }
}

fn open(backup: &[u8]) -> Result<Vec<u8>, SnapshotFormatError> {
    open_with(&default_sealer(), backup)
}

/// Returns a plaintext whose content differs from chunk to chunk.
fn plaintext(length: usize) -> Vec<u8> {
    let number = |index: usize| u8::try_from(index / CHUNK_BYTES + index % 251 % 7).expect("small");
    (0..length).map(number).collect()
}

/// The vectors were computed independently from this module's format description, with Python's
/// `hmac` and OpenSSL's AES-GCM.
#[test]
fn the_format_does_not_change() {
    for vector in test_vectors::load(include_str!("../../testdata/backups.json")) {
        let plaintext = vector.hex("plaintext");
        assert_eq!(seal(&plaintext), vector.hex("backup"));
        assert_eq!(open(&vector.hex("backup")).expect("opened"), plaintext);
    }
}

#[test]
fn backups_of_any_length_round_trip() {
    for length in [
        0,
        1,
        CHUNK_BYTES - 1,
        CHUNK_BYTES,
        CHUNK_BYTES + 1,
        2 * CHUNK_BYTES,
        2 * CHUNK_BYTES + 77,
    ] {
        let backup = seal(&plaintext(length));
        let chunks = length.div_ceil(CHUNK_BYTES).max(1);
        assert_eq!(backup.len(), HEADER_BYTES + length + chunks * TAG_BYTES);
        assert!(
            open(&backup).expect("opened") == plaintext(length),
            "{length}"
        );
    }
}

#[test]
fn another_root_key_cannot_decrypt_a_backup() {
    let backup = seal(b"secret");
    for other in [
        sealer(2, CLUSTER, 3),
        sealer(1, ClusterId([8; 16]), 3),
        sealer(1, CLUSTER, 4),
    ] {
        let opened = open_with(&other, &backup);
        assert!(matches!(opened, Err(SnapshotFormatError::OtherRootKey)));
        // Decryption also fails if the header is forged to name the other key.
        let mut forged = other
            .chunk_cipher(&SnapshotHeader {
                root_key_id: other.root_key_id(),
                epoch: other.epoch(),
                cluster_id: other.cluster_id(),
                random: RANDOM,
            })
            .header;
        forged.extend_from_slice(&backup[HEADER_BYTES..]);
        let opened = open_with(&other, &forged);
        assert!(matches!(opened, Err(SnapshotFormatError::NotAuthentic)));
    }
}

#[test]
fn any_modification_or_truncation_of_a_small_backup_is_detected() {
    let backup = seal(b"secret");
    for index in 0..backup.len() {
        assert!(open(&backup[..index]).is_err(), "cut at {index}");
        let mut changed = backup.clone();
        changed[index] ^= 1;
        assert!(open(&changed).is_err(), "byte {index}");
    }
    assert!(open(&[&backup[..], &[0]].concat()).is_err());
    assert!(open(&[&backup[..], &backup[..]].concat()).is_err());
}

#[test]
fn chunks_cannot_be_cut_changed_or_moved() {
    let backup = seal(&plaintext(2 * CHUNK_BYTES + 77));
    let (header, chunks) = backup.split_at(HEADER_BYTES);
    let chunks: Vec<&[u8]> = chunks.chunks(SEALED_CHUNK).collect();
    let is_rejected = |order: &[usize]| {
        let mut other = header.to_vec();
        order
            .iter()
            .for_each(|&chunk| other.extend_from_slice(chunks[chunk]));
        matches!(open(&other), Err(SnapshotFormatError::NotAuthentic))
    };

    assert!(!is_rejected(&[0, 1, 2]));
    for order in [
        &[][..],
        &[0],
        &[0, 1],
        &[1, 2],
        &[0, 2],
        &[2],
        &[1, 0, 2],
        &[0, 2, 1],
        &[0, 0, 1, 2],
        &[0, 1, 2, 2],
        &[0, 1, 1],
    ] {
        assert!(is_rejected(order), "{order:?}");
    }

    for (number, chunk) in chunks.iter().enumerate() {
        let start = HEADER_BYTES + number * SEALED_CHUNK;
        for index in [start, start + 20, start + chunk.len() - 1] {
            let mut changed = backup.clone();
            changed[index] ^= 0x80;
            assert!(open(&changed).is_err(), "byte {index}");
            assert!(open(&backup[..index]).is_err(), "cut at {index}");
        }
    }
}

/// Chunks of another snapshot file are rejected, even if the root key is the same.
#[test]
fn chunks_of_two_backups_do_not_mix() {
    let first = seal(b"secret");
    let mut random = RANDOM;
    random[0] ^= 1;
    let mut writer = default_sealer()
        .seal_snapshot(Vec::new(), &random)
        .expect("a header");
    writer.write_all(b"secret").expect("a write to memory");
    let second = writer.finish().expect("the last chunk");
    let mixed = [&first[..HEADER_BYTES], &second[HEADER_BYTES..]].concat();
    assert!(matches!(
        open(&mixed),
        Err(SnapshotFormatError::NotAuthentic)
    ));
}

/// A writer that accepts a given number of bytes, fails once, and then accepts everything.
struct FailOnceWriter(usize);

impl Write for FailOnceWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.0.checked_sub(bytes.len()) {
            Some(left) => self.0 = left,
            None => {
                self.0 = usize::MAX;
                return Err(io::Error::other("the disk is full"));
            }
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn no_chunk_is_written_after_a_write_error() {
    assert!(
        default_sealer()
            .seal_snapshot(FailOnceWriter(0), &RANDOM)
            .is_err()
    );
    let mut writer = default_sealer()
        .seal_snapshot(FailOnceWriter(HEADER_BYTES), &RANDOM)
        .expect("a header");
    assert!(writer.write_all(&plaintext(CHUNK_BYTES + 1)).is_err());
    let later = writer.write_all(&plaintext(CHUNK_BYTES + 1));
    assert!(later.is_err());
    assert!(writer.finish().is_err());
}

#[test]
fn input_that_is_not_a_backup_is_reported() {
    let error = |bytes: &[u8]| open(bytes).expect_err("an error").to_string();
    assert!(error(b"\xff\xfek\0e\0s\0-\0").contains("PowerShell"));
    assert_eq!(error(b""), "not a snapshot of a cluster");
    assert_eq!(error(b"kes-imag\x01"), "not a snapshot of a cluster");
    assert_eq!(
        error(b"kes-bkup\x02"),
        "unsupported snapshot version 2: this program supports only version 1"
    );
}

proptest! {
    #[test]
    fn reading_arbitrary_bytes_never_panics(bytes: Vec<u8>) {
        prop_assert!(open(&bytes).is_err());
        let mut backup = seal(b"")[..HEADER_BYTES].to_vec();
        backup.extend_from_slice(&bytes);
        prop_assert!(open(&backup).is_err());
    }

    #[test]
    fn write_and_read_sizes_do_not_affect_the_result(
        parts in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 0..9),
        step in 1..50_usize,
    ) {
        let mut writer = default_sealer().seal_snapshot(Vec::new(), &RANDOM).expect("a header");
        for part in &parts {
            writer.write_all(part).expect("a write to memory");
        }
        let backup = writer.finish().expect("the last chunk");
        prop_assert_eq!(&backup, &seal(&parts.concat()));
        let mut rest = backup.as_slice();
        let header = SnapshotHeader::read(&mut rest).expect("a header");
        let mut reader = default_sealer().open_snapshot(&header, rest).expect("the key");
        let mut opened = Vec::new();
        let mut buffer = vec![0; step];
        loop {
            match reader.read(&mut buffer).expect("a chunk") {
                0 => break,
                read => opened.extend_from_slice(&buffer[..read]),
            }
        }
        prop_assert_eq!(opened, parts.concat());
    }
}
