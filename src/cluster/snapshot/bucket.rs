//! Snapshots in a bucket. An object can't be renamed, so empty *state objects* record the state of
//! each snapshot. One of them records, for example, that the snapshot was read back and verified.
//!
//! ```text
//! NAME              the snapshot
//! NAME.verified     it was read back
//! NAME.lost-keys    it has keys that the cluster lacks
//! NAME.unverified   it can't be compared with the cluster
//! ```

use std::collections::BTreeSet;
use std::io::{self, Cursor, Read};

use keswick_http_client::RemoteError;
use keswick_keystore::bucket::{Bucket, ListedObject, ObjectEncryption, ObjectReader};
use keswick_wire::diagnosis::SnapshotState;
use tokio::runtime::Handle;

/// The states that a state object can record. If a snapshot has several state objects, the one that
/// comes first in this list applies.
const MARKED_STATES: [SnapshotState; 3] = [
    SnapshotState::LostKeys,
    SnapshotState::Unverified,
    SnapshotState::Verified,
];

/// Returns the name of the state object that records `state` for the snapshot `name`.
pub fn state_object_name(name: &str, state: SnapshotState) -> String {
    format!("{name}.{}", state.name())
}

/// Lists the objects whose names start with `prefix`, each with the state that its state objects
/// record. The state objects themselves are not listed, and an object without one is `NotReadBack`.
///
/// # Errors
///
/// [`RemoteError`] if the bucket can't be listed.
pub async fn list_snapshots(
    bucket: &dyn Bucket,
    prefix: &str,
) -> Result<Vec<(ListedObject, SnapshotState)>, RemoteError> {
    let (markers, objects): (Vec<_>, Vec<_>) =
        bucket.list(prefix).await?.into_iter().partition(|object| {
            let is_marker =
                |state: &SnapshotState| object.name.ends_with(&state_object_name("", *state));
            object.bytes == 0 && MARKED_STATES.iter().any(is_marker)
        });
    let markers = markers
        .into_iter()
        .map(|marker| marker.name)
        .collect::<BTreeSet<_>>();

    let with_state = objects.into_iter().map(|object| {
        let state = MARKED_STATES
            .into_iter()
            .find(|state| markers.contains(&state_object_name(&object.name, *state)));
        (object, state.unwrap_or(SnapshotState::NotReadBack))
    });
    Ok(with_state.collect())
}

/// Passes the content of the object `name` to `consume`. Returns the result of `consume`, and how
/// the object store has encrypted the object. Blocks the calling thread, so other threads must
/// drive `runtime`.
///
/// # Errors
///
/// [`io::Error`] if the object is missing or a request fails. The result of `consume` would then
/// say nothing about the object.
pub fn read_object<T>(
    bucket: &dyn Bucket,
    name: &str,
    runtime: &Handle,
    consume: impl FnOnce(&mut dyn Read) -> T,
) -> io::Result<(T, ObjectEncryption)> {
    let reader = runtime
        .block_on(ObjectReader::open(bucket, name))
        .map_err(io::Error::other)?;
    let mut input = BlockingReader {
        reader: reader.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no such object"))?,
        runtime,
        part: Cursor::default(),
        failure: None,
    };

    let result = consume(&mut input);
    match input.failure {
        Some(failure) => Err(io::Error::other(failure)),
        None => Ok((result, input.reader.encryption)),
    }
}

/// Adapts an [`ObjectReader`] to [`Read`].
struct BlockingReader<'a> {
    reader: ObjectReader<'a>,
    runtime: &'a Handle,
    /// The part of the object that was downloaded last. It is empty at the end of the object.
    part: Cursor<Vec<u8>>,
    /// Error of the last request that has failed. It is kept here, because `consume` could mistake
    /// it for a corrupted snapshot.
    failure: Option<RemoteError>,
}

impl Read for BlockingReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.part.position() == self.part.get_ref().len() as u64 {
            let part = self
                .runtime
                .block_on(self.reader.next_part())
                .inspect_err(|error| self.failure = Some(error.clone()))
                .map_err(io::Error::other)?;
            self.part = Cursor::new(part);
        }

        self.part.read(buffer)
    }
}
