//! Serializes a complete state into an *image*, the content of Raft snapshots and snapshot files.
//! Equal states produce equal bytes, so replicas can compare their images.
//!
//! ```text
//! field                                                       bytes
//! magic "kes-imag"                                            8
//! format version                                              1
//! number of records, for each record kind of that version     8 each
//! records, in ascending order of their IDs:
//!     length of the ID                                        1
//!     length of the value                                     4
//!     ID, value                                               as stated
//! SHA-256 of all earlier bytes                                32
//! ```
//!
//! Each format version adds record kinds or key types, and an image has the lowest version that can
//! hold its records. Older releases must reject a later format version instead of skipping what
//! they don't know. They would otherwise encrypt with the wrong key version, use a disabled one, or
//! delete a protected key.
//!
//! Integers are big endian. The digest detects corruption, not forgery. Authenticity comes from the
//! transport or from the enclosing snapshot file.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, Read, Write};

use keswick_base::limits::{CLUSTER_KEYS_MAX, CLUSTER_RESPONSES_MAX, CLUSTER_VERSIONS_MAX};
use sha2::{Digest, Sha256};

use crate::admins::AdminRecord;
use crate::codec::CodecError;
use crate::keys::attributes::KeyAttributes;
use crate::keys::essential::ESSENTIAL_KEYS_MAX;
use crate::level::{IMPORTED_KEYS_LEVEL, Level, SECRETS_LEVEL, SIGNING_KEYS_LEVEL};
use crate::limits::{
    CLUSTER_CLAIMS_MAX, CLUSTER_IDENTITIES_MAX, CLUSTER_POLICIES_MAX, CLUSTER_REMOVED_MAX,
    RECORD_BYTES_MAX,
};
use crate::members::MemberRecord;
use crate::record::{Digest32, RecordId, RecordKind};
use crate::state::{Record as _, RecordCounts, State};

const MAGIC: [u8; 8] = *b"kes-imag";

/// The image format versions, each with the number of record kinds that it supports. A version with
/// `n` kinds supports the first `n` of [`RecordKind::ALL`]. Version 6 adds only a key type.
const VERSIONS: [(u8, usize); 7] = [
    (1, 6),
    (2, 11),
    (3, 12),
    (4, 13),
    (5, 15),
    (6, 15),
    (FULL_VERSION, RecordKind::ALL.len()),
];

/// Image version that supports all record kinds.
const FULL_VERSION: u8 = 7;

/// First image version of releases that can use keys from Vault.
const IMPORTED_KEYS_VERSION: u8 = 4;

/// First image version of releases that can use signing keys.
const SIGNING_KEYS_VERSION: u8 = 6;

/// First image version of releases that can use KV secrets.
const SECRETS_VERSION: u8 = 7;

/// Returns the record kinds that an image format version supports, or `None` if the version is
/// unknown.
fn kinds(version: u8) -> Option<&'static [RecordKind]> {
    let (_, supported) = VERSIONS.into_iter().find(|(known, _)| *known == version)?;
    RecordKind::ALL.get(..supported)
}

/// Returns the first image format version whose readers understand the content of keys and policies
/// that need the feature `level`. A feature level numbers the formats that a release supports.
fn version_for_level(level: Level) -> u8 {
    match level {
        SECRETS_LEVEL.. => SECRETS_VERSION,
        SIGNING_KEYS_LEVEL => SIGNING_KEYS_VERSION,
        IMPORTED_KEYS_LEVEL => IMPORTED_KEYS_VERSION,
        _ => 1,
    }
}

/// Returns the lowest image format version that supports all records of `state`.
fn lowest_version(state: &State) -> u8 {
    // The record kinds alone don't decide the version. A signing key or a KV secret, for example,
    // is stored in an ordinary key record, but older releases can't use it.
    let version_for_content = version_for_level(state.level_of_key_types());

    let lowest = VERSIONS.into_iter().find(|(version, supported)| {
        let mut unsupported = RecordKind::ALL.iter().skip(*supported);
        let holds_all_records = unsupported.all(|kind| count(state, *kind) == 0);
        holds_all_records && *version >= version_for_content
    });
    lowest.map_or(FULL_VERSION, |(version, _)| version)
}

/// Size of the two length fields before a record's ID.
const PREFIX_BYTES: usize = 5;

/// Number of parts in which an image can be read.
pub const PARTS: u64 = 8;

/// Memory of a record in addition to its encoded size, roughly.
const RECORD_OVERHEAD_BYTES: u64 = 256;

/// The records of an image that [`read_sharing`] keeps. That function shares memory with a
/// *similar* state, which is already loaded.
///
/// The variants other than `All` limit its memory use: an image that is too large for `AllWithin`
/// can be read part by part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Selection {
    /// All records.
    All,
    /// All records. The read fails if those that differ from the similar state take more than this
    /// many bytes of memory.
    AllWithin(u64),
    /// The part with this number, which is below [`PARTS`]. Each key name is in exactly one part,
    /// with all of its records. The records that belong to no key are in every part.
    Part(u64),
}

impl Selection {
    fn includes(self, id: &RecordId) -> bool {
        let Self::Part(number) = self else {
            return true;
        };
        let Some(name) = id.key_name() else {
            return true;
        };

        // Every `DefaultHasher::new()` hashes alike, so a name is in the same part in each read.
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        hasher.finish() % PARTS == number
    }
}

/// Error from reading or writing a state image.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// Reading or writing failed.
    #[error("failed to read or write the snapshot: {0}")]
    Io(#[source] io::Error),
    /// The image is truncated.
    #[error("the snapshot is incomplete")]
    Truncated,
    /// The input doesn't start with the magic bytes of an image.
    #[error("not a snapshot of a cluster")]
    NotAnImage,
    /// The image version is unknown. Most likely a newer release wrote it.
    #[error(
        "unsupported snapshot version {0}: this program supports versions up to {FULL_VERSION}"
    )]
    UnknownVersion(u8),
    /// The image has too many records, or a record that is too large.
    #[error("the snapshot has too many records, or a record that is too large")]
    TooLarge,
    /// The records are not in ascending order.
    #[error("the records of the snapshot are out of order")]
    OutOfOrder,
    /// A record can't be decoded.
    #[error("the snapshot has an invalid record: {0}")]
    Record(#[from] CodecError),
    /// The digest doesn't match the content.
    #[error("the snapshot is corrupted: its digest does not match")]
    Damaged,
    /// More data follows the end of the image.
    #[error("trailing data after the snapshot")]
    TrailingBytes,
    /// The records exceed the limit of [`Selection::AllWithin`].
    #[error("the snapshot differs too much from the state to be read at once")]
    TooDifferent,
}

impl From<io::Error> for ImageError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Truncated,
            _ => Self::Io(error),
        }
    }
}

/// Serializes `state` as an image and returns the image's digest. Makes many small writes.
///
/// # Errors
///
/// [`ImageError::Io`] if `writer` fails.
pub fn write<W: Write>(state: &State, writer: &mut W) -> Result<Digest32, ImageError> {
    let mut hash = Sha256::new();
    let mut write_hashed = |bytes: &[u8]| {
        hash.update(bytes);
        writer.write_all(bytes)
    };

    let version = lowest_version(state);
    write_hashed(&MAGIC)?;
    write_hashed(&[version])?;
    for kind in kinds(version).unwrap_or_default() {
        write_hashed(&count(state, *kind).to_be_bytes())?;
    }

    for (id, value) in state.records() {
        write_hashed(&prefix(&id, &value))?;
        write_hashed(&value)?;
    }

    let digest: Digest32 = hash.finalize().into();
    writer.write_all(&digest)?;
    Ok(digest)
}

/// Reads a complete image, which may be untrusted. Makes many small reads.
///
/// # Errors
///
/// [`ImageError`] unless `reader` holds exactly one intact image.
pub fn read<R: Read>(reader: &mut R) -> Result<State, ImageError> {
    read_sharing(reader, &State::default(), Selection::All)
}

/// Reads a complete image like [`read`], and keeps the `selection` of its records. The result
/// shares the records that `similar` has too, so that only the differences take memory.
///
/// # Errors
///
/// [`ImageError`] unless `reader` holds exactly one intact image.
pub fn read_sharing<R: Read>(
    reader: &mut R,
    similar: &State,
    selection: Selection,
) -> Result<State, ImageError> {
    let mut input = HashingReader {
        reader,
        hash: Sha256::new(),
    };
    let counts = read_head(&mut input)?;
    let state = read_records(&mut input, &counts, similar, selection)?;

    let digest: Digest32 = input.hash.clone().finalize().into();
    if input.array()? != digest {
        return Err(ImageError::Damaged);
    }

    // Try to read one more byte, to check that the input ends here.
    match io::copy(&mut input.reader.take(1), &mut io::sink())? {
        0 => Ok(state),
        _ => Err(ImageError::TrailingBytes),
    }
}

/// Reads only the image header and returns its record counts.
///
/// # Errors
///
/// [`ImageError`] if `reader` doesn't start with a valid image header.
pub fn read_counts<R: Read>(reader: &mut R) -> Result<RecordCounts, ImageError> {
    let hash = Sha256::new();
    let numbers = read_head(&mut HashingReader { reader, hash })?;

    let mut counts = RecordCounts::default();
    for (kind, number) in numbers {
        let number = usize::try_from(number).unwrap_or(usize::MAX);
        match kind {
            RecordKind::Policy => counts.policies = number,
            RecordKind::Identity => counts.identities = number,
            RecordKind::Key => counts.keys = number,
            RecordKind::ClaimRecord => counts.claims = number,
            RecordKind::Version => counts.versions = number,
            RecordKind::Deleted => counts.deleted = number,
            // `RecordCounts` has no fields for these kinds.
            RecordKind::Header
            | RecordKind::Answer
            | RecordKind::Settings
            | RecordKind::Use
            | RecordKind::Attributes
            | RecordKind::Member
            | RecordKind::Essential
            | RecordKind::Sites
            | RecordKind::Admin
            | RecordKind::RemovedVersion => {}
        }
    }

    Ok(counts)
}

/// Encodes the prefix of a record in an image: two length fields and the record ID. The state
/// digest uses the same encoding.
pub(crate) fn prefix(id: &RecordId, value: &[u8]) -> Vec<u8> {
    let id = id.to_bytes();
    // Neither length can overflow, because a state only accepts valid names and records of at most
    // `RECORD_BYTES_MAX`.
    let id_length = u8::try_from(id.len()).unwrap_or(u8::MAX);
    let value_length = u32::try_from(value.len()).unwrap_or(u32::MAX);

    let mut prefix = Vec::with_capacity(PREFIX_BYTES + id.len());
    prefix.push(id_length);
    prefix.extend_from_slice(&value_length.to_be_bytes());
    prefix.extend_from_slice(&id);
    prefix
}

fn count(state: &State, kind: RecordKind) -> u64 {
    let counts = state.counts();
    let count = match kind {
        RecordKind::Header => usize::from(state.has_header()),
        RecordKind::Policy => counts.policies,
        RecordKind::Identity => counts.identities,
        RecordKind::Key => counts.keys,
        RecordKind::ClaimRecord => counts.claims,
        RecordKind::Answer => state.answers.size(),
        RecordKind::Version => counts.versions,
        RecordKind::Settings => state.settings.size(),
        RecordKind::Use => state.uses.size(),
        RecordKind::Member => state.members.size(),
        RecordKind::Essential => state.essential.size(),
        RecordKind::Sites => state.sites.size(),
        RecordKind::Admin => state.admins.size(),
        RecordKind::Attributes => state.attributes.size(),
        RecordKind::Deleted => counts.deleted,
        RecordKind::RemovedVersion => state.removed_versions.size(),
    };
    count as u64
}

/// Returns the maximum number of records of `kind`. An image that announces more is rejected.
fn count_max(kind: RecordKind) -> u64 {
    match kind {
        RecordKind::Header | RecordKind::Sites => 1,
        RecordKind::Admin => AdminRecord::COUNT_MAX as u64,
        RecordKind::Essential => ESSENTIAL_KEYS_MAX as u64,
        RecordKind::Member => MemberRecord::COUNT_MAX as u64,
        RecordKind::Policy => CLUSTER_POLICIES_MAX as u64,
        RecordKind::Identity => CLUSTER_IDENTITIES_MAX as u64,
        RecordKind::Key => CLUSTER_KEYS_MAX as u64,
        RecordKind::ClaimRecord => CLUSTER_CLAIMS_MAX as u64,
        RecordKind::Answer => CLUSTER_RESPONSES_MAX as u64,
        RecordKind::Version | RecordKind::RemovedVersion => CLUSTER_VERSIONS_MAX as u64,
        RecordKind::Settings => CLUSTER_KEYS_MAX as u64,
        // Each version has a record of its last use, including the first version of each key. Each
        // key has one more, which says since when its uses are recorded.
        RecordKind::Use => (2 * CLUSTER_KEYS_MAX + CLUSTER_VERSIONS_MAX) as u64,
        RecordKind::Deleted => CLUSTER_REMOVED_MAX as u64,
        RecordKind::Attributes => KeyAttributes::COUNT_MAX as u64,
    }
}

/// Reader that hashes everything it reads.
struct HashingReader<'a, R> {
    reader: &'a mut R,
    hash: Sha256,
}

impl<R: Read> HashingReader<'_, R> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], ImageError> {
        let mut bytes = [0; N];
        self.reader.read_exact(&mut bytes)?;
        self.hash.update(bytes);
        Ok(bytes)
    }

    fn bytes(&mut self, length: usize) -> Result<Vec<u8>, ImageError> {
        let mut bytes = vec![0; length];
        self.reader.read_exact(&mut bytes)?;
        self.hash.update(&bytes);
        Ok(bytes)
    }
}

/// Reads the image header and returns the record count for each kind.
fn read_head<R: Read>(
    input: &mut HashingReader<'_, R>,
) -> Result<Vec<(RecordKind, u64)>, ImageError> {
    if input.array()? != MAGIC {
        return Err(ImageError::NotAnImage);
    }
    let [version] = input.array()?;
    let kinds = kinds(version).ok_or(ImageError::UnknownVersion(version))?;

    let mut counts = Vec::with_capacity(kinds.len());
    for kind in kinds {
        let count = u64::from_be_bytes(input.array()?);
        if count > count_max(*kind) {
            return Err(ImageError::TooLarge);
        }
        counts.push((*kind, count));
    }
    Ok(counts)
}

/// Reads the records of an image, and returns the state that has the selected ones.
///
/// Starts with a clone of `similar`, which shares its memory. Then walks through the records of the
/// image and of `similar` side by side, both in ascending order, and applies each difference to the
/// clone.
fn read_records<R: Read>(
    input: &mut HashingReader<'_, R>,
    counts: &[(RecordKind, u64)],
    similar: &State,
    selection: Selection,
) -> Result<State, ImageError> {
    let mut state = similar.clone();
    let mut similar_records = similar.records().peekable();
    let mut unshared_bytes = 0;
    let mut previous_id = None;
    for (kind, count) in counts {
        for _ in 0..*count {
            let (id, value) = read_record(input)?;

            // Any record of `similar` that is still pending before `id` is either absent from the
            // image or not selected. Remove it.
            while let Some((absent, _)) = similar_records.next_if(|(other, _)| *other < id) {
                state.set_record(&absent, None)?;
            }

            if selection.includes(&id) {
                let other = similar_records.next_if(|(other, _)| *other == id);
                let is_shared = other.is_some_and(|(_, other)| other == value);
                if is_shared {
                    // `state` already has the record. Decode it into a throwaway state anyway, to
                    // prove that a restore can read it.
                    State::default().set_record(&id, Some(&value))?;
                } else {
                    state.set_record(&id, Some(&value))?;
                    unshared_bytes += value.len() as u64 + RECORD_OVERHEAD_BYTES;
                }
            }
            if matches!(selection, Selection::AllWithin(limit) if unshared_bytes > limit) {
                return Err(ImageError::TooDifferent);
            }

            let in_order = previous_id
                .as_ref()
                .is_none_or(|previous_id| *previous_id < id);
            if !in_order || id.kind != *kind {
                return Err(ImageError::OutOfOrder);
            }
            previous_id = Some(id);
        }
    }

    // Remove the records of `similar` that follow the last selected record.
    similar_records.try_for_each(|(absent, _)| state.set_record(&absent, None))?;
    Ok(state)
}

/// Reads the ID and the encoded value of the next record.
fn read_record<R: Read>(
    input: &mut HashingReader<'_, R>,
) -> Result<(RecordId, Vec<u8>), ImageError> {
    let [id_length] = input.array()?;
    let value_length = u32::from_be_bytes(input.array()?);
    let value_length = usize::try_from(value_length).unwrap_or(usize::MAX);
    if value_length > RECORD_BYTES_MAX {
        return Err(ImageError::TooLarge);
    }

    let id = input.bytes(usize::from(id_length))?;
    let value = input.bytes(value_length)?;
    let id = RecordId::parse(&id).ok_or(CodecError::UnknownRecord(id.len()))?;
    Ok((id, value))
}

#[cfg(test)]
mod tests;
