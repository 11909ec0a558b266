//! Offers this node's scheduled snapshot files to backup jobs, and confirms how complete the
//! newest one is.
//!
//! A backup job lists the files of each member, and copies one in chunks. A *complete file* is one
//! that has the [`RestoredDigest`] of a state that a quorum has confirmed. Its *lag* is the time
//! since it was last known to be complete.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use keswick_base::clock::{BootClock, Clock as _};
use keswick_base::os::os_error;
use keswick_base::tasks::detached::DetachedWork;
use keswick_base::tasks::published::Published;
use keswick_crypto::at_rest::ClusterId;
use keswick_keystore::bucket::Bucket;
use keswick_raft::{ConfirmedState, SnapshotFileSource, SnapshotReadError};
use keswick_state_machine::RestoredDigest;
use keswick_wire::backup::{MemberSnapshots, SnapshotConfirmation, SnapshotContent};
use keswick_wire::backup_job::BackupJobTimes;
use keswick_wire::diagnosis::{SnapshotFile, SnapshotState};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::SnapshotDestination;
use crate::snapshot::coverage::BackupCoverage;

/// Maximum size of a chunk. It shares the connection between two nodes with forwarded changes.
const CHUNK_BYTES_MAX: usize = 512 << 10;

/// Maximum number of files in a listing, which must fit into one message between nodes.
const OFFERED_FILES_MAX: usize = 10_000;

/// Maximum number of threads that read chunks. Such a thread stays blocked while a disk hangs.
const READS_MAX: usize = 2;

/// Time limit for reading one chunk.
const READ_TIMEOUT: Duration = Duration::from_secs(40);

/// Time after which a file is closed if its next chunk is not requested.
const OPEN_FILE_IDLE_MAX: Duration = Duration::from_secs(60);

/// What the scheduler has found in its directory or bucket.
pub(super) struct Offer {
    pub(super) destination: SnapshotDestination,
    /// Runtime of the bucket's connections.
    pub(super) runtime: Handle,
    pub(super) cluster: ClusterId,
    /// All files, newest first.
    pub(super) files: Vec<SnapshotFile>,
    /// The newest file, if it counts as a backup.
    pub(super) newest: Option<Arc<NewestFile>>,
    /// Why the last listing or write has failed, if it has.
    pub(super) error: Option<String>,
    /// How long a change may be missing from the newest file.
    pub(super) lag_max: Duration,
    /// What the node has found in its present and recent files.
    pub(super) contents: Vec<SnapshotContent>,
}

/// The newest file of this node, and what is known about its completeness.
pub(super) struct NewestFile {
    file: SnapshotFile,
    digest: RestoredDigest,
    /// Latest time on the [`BootClock`] at which the file was complete, if one is known.
    complete_as_of: Mutex<Option<Duration>>,
}

impl NewestFile {
    /// Describes `file`. If this node has written it, `as_of` is the time on the [`BootClock`] at
    /// which it was complete.
    pub(super) fn new(file: SnapshotFile, digest: RestoredDigest, as_of: Option<Duration>) -> Self {
        Self {
            file,
            digest,
            complete_as_of: Mutex::new(as_of),
        }
    }

    /// Compares the file with the `confirmed` state. Returns the time since the file was last
    /// complete, which is zero if it still is, or `None` if that is unknown.
    async fn lag(&self, confirmed: ConfirmedState, coverage: &BackupCoverage) -> Option<Duration> {
        // A file from before a cut-over into the cluster lacks all keys, however recent it is.
        if self.digest.keys_elsewhere && !confirmed.state.keys_elsewhere() {
            return None;
        }
        let is_complete = coverage.digest_of(&confirmed.state).await == Some(self.digest);

        let mut as_of = self.complete_as_of.lock();
        if is_complete {
            // A concurrent call may have recorded a later time.
            *as_of = (*as_of).max(Some(confirmed.as_of));
            return Some(Duration::ZERO);
        }
        Some(BootClock.elapsed().saturating_sub((*as_of)?))
    }
}

enum Availability {
    NotListedYet,
    NoSchedule,
    Listed(Offer),
}

/// The files that this node offers. Clones share their state.
#[derive(Clone)]
pub struct OfferedSnapshots {
    coverage: BackupCoverage,
    availability: Published<Availability>,
    /// Set if a backup job has requested a file that was written later than this Unix time. A job
    /// does so if no member could confirm that the job's own newest file is complete.
    requested_after: Published<Option<i64>>,
    reads: Arc<Semaphore>,
    /// The file from which the last chunk was read. It stays open, so that a slow job can finish
    /// copying it even if the scheduler removes it.
    open: Arc<Mutex<Option<OpenFile>>>,
}

impl OfferedSnapshots {
    pub(super) fn new(coverage: BackupCoverage) -> Self {
        Self {
            coverage,
            availability: Published::new(Availability::NotListedYet),
            requested_after: Published::new(None),
            reads: Arc::new(Semaphore::new(READS_MAX)),
            open: Arc::default(),
        }
    }

    /// Replaces the offered files. Files that were never read back and verified are left out.
    pub(super) fn publish(&self, mut offer: Offer) {
        offer
            .files
            .retain(|file| file.state != SnapshotState::NotReadBack);
        offer.files.truncate(OFFERED_FILES_MAX);

        // Keep what is known about an unchanged file.
        if let Availability::Listed(former) = &**self.availability.load()
            && let (Some(former), Some(newest)) = (&former.newest, &mut offer.newest)
            && former.file == newest.file
            && former.digest == newest.digest
        {
            *newest = Arc::clone(former);
        }
        self.set(Availability::Listed(offer));
    }

    /// Offers no files, because the node has no cluster yet whose files it could list.
    pub(super) fn report_not_listed_yet(&self) {
        self.set(Availability::NotListedYet);
    }

    /// Offers no files, because the node has no schedule.
    pub(super) fn report_no_schedule(&self) {
        self.set(Availability::NoSchedule);
    }

    /// Publishes `availability`, and also closes the open file if its job has stopped reading it.
    fn set(&self, availability: Availability) {
        self.availability.publish(availability);
        self.open
            .lock()
            .take_if(|open| open.used_at.elapsed() > OPEN_FILE_IDLE_MAX);
    }

    /// Returns the Unix time that a file must be newer than, if a backup job has requested one.
    pub(super) fn requested_after(&self) -> Option<i64> {
        **self.requested_after.load()
    }

    /// Lists the offered files for a backup job. With a `confirmed` state, the listing also gives
    /// the lag of the newest file, rounded up to seconds, if that lag is known.
    async fn listing(&self, confirmed: Option<ConfirmedState>) -> MemberSnapshots {
        let (disk_bytes, reserved_bytes) = self.coverage.record.disk();
        let mut listing = MemberSnapshots {
            disk_bytes,
            reserved_bytes,
            ..MemberSnapshots::default()
        };
        let availability = self.availability.load_full();
        let offer = match &*availability {
            Availability::Listed(offer) => offer,
            Availability::NotListedYet => {
                "it has not listed its snapshots yet".clone_into(&mut listing.error);
                return listing;
            }
            Availability::NoSchedule => {
                listing.has_no_schedule = true;
                return listing;
            }
        };

        listing.files.clone_from(&offer.files);
        listing.contents.clone_from(&offer.contents);
        listing.error = offer.error.clone().unwrap_or_default();
        if let (Some(newest), Some(confirmed)) = (&offer.newest, confirmed)
            && confirmed.state.cluster_id() == Some(offer.cluster)
            && let Some(lag) = newest.lag(confirmed, &self.coverage).await
        {
            listing.confirmation = Some(SnapshotConfirmation {
                file: newest.file.name.clone(),
                bytes: newest.file.bytes,
                lag: lag.as_secs() + u64::from(lag.subsec_nanos() > 0),
                lag_max: offer.lag_max.as_secs(),
            });
        }
        listing
    }

    /// Waits for a permit, and runs [`Self::read_chunk`] on its own thread. Returns `None` if that
    /// thread fails or takes too long.
    async fn read_chunk_on_thread(self, name: String, offset: u64) -> Option<io::Result<Bytes>> {
        let permit = Arc::clone(&self.reads).acquire_owned().await.ok()?;
        let mut work = DetachedWork::start("snapshots", move || {
            // The thread holds the permit, so a read that hangs still counts towards `READS_MAX`
            // after its timeout.
            let _permit = permit;
            self.read_chunk(name, offset)
        });

        let thread_result = work.result_by(READ_TIMEOUT).await?;
        thread_result.ok()
    }

    /// Reads the chunk at `offset` of the file `name`. An empty chunk marks the end of the file.
    /// Blocks.
    fn read_chunk(&self, name: String, offset: u64) -> io::Result<Bytes> {
        // Continue with the open file, unless the job starts again from the beginning.
        let open_file = self
            .open
            .lock()
            .take_if(|open| offset > 0 && open.name == name);
        let mut source = match open_file {
            Some(open) => open.source,
            None => self.open_listed(&name)?,
        };

        let chunk = source.read(&name, offset)?;
        if !chunk.is_empty() {
            *self.open.lock() = Some(OpenFile {
                name,
                source,
                used_at: Instant::now(),
            });
        }
        Ok(chunk)
    }

    /// Opens the file `name` if it is one of the offered files. Any other name is `NotFound`.
    fn open_listed(&self, name: &str) -> io::Result<Source> {
        let Availability::Listed(offer) = &*self.availability.load_full() else {
            return Err(io::ErrorKind::NotFound.into());
        };
        let listed = offer
            .files
            .iter()
            .find(|file| file.name == name)
            .ok_or(io::ErrorKind::NotFound)?;

        match &offer.destination {
            SnapshotDestination::Directory(path) => {
                // A link with the name of a snapshot must not reveal another file of this node.
                let path = path.join(name);
                if !path.symlink_metadata()?.is_file() {
                    return Err(io::Error::other("not a regular file"));
                }
                File::open(path).map(Source::File)
            }
            SnapshotDestination::Bucket(bucket) => Ok(Source::Object {
                bucket: Arc::clone(bucket),
                runtime: offer.runtime.clone(),
                bytes: listed.bytes,
                buffer: Bytes::new(),
                buffer_offset: 0,
            }),
        }
    }
}

impl SnapshotFileSource for OfferedSnapshots {
    fn list(
        &self,
        confirmed: Option<ConfirmedState>,
        newer_than: Option<i64>,
    ) -> BoxFuture<'_, MemberSnapshots> {
        if newer_than.is_some() {
            self.requested_after.publish(newer_than);
        }
        Box::pin(self.listing(confirmed))
    }

    fn merge_job_times(&self, times: BackupJobTimes) -> BackupJobTimes {
        self.coverage.record.merge_job_times(times)
    }

    fn read(&self, name: String, offset: u64) -> BoxFuture<'_, Result<Bytes, SnapshotReadError>> {
        let reading = self.clone().read_chunk_on_thread(name, offset);
        Box::pin(async move {
            // Unlike the limit of the thread, this one includes the wait for a permit.
            let result = match timeout(READ_TIMEOUT, reading).await {
                Ok(Some(result)) => result,
                Ok(None) | Err(_) => Err(io::Error::other("no response in time")),
            };
            result.map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => SnapshotReadError::NotListed,
                _ => SnapshotReadError::Failed(os_error::reason(&error)),
            })
        })
    }
}

/// A file that a job is copying.
struct OpenFile {
    name: String,
    source: Source,
    used_at: Instant,
}

enum Source {
    File(File),
    Object {
        bucket: Arc<dyn Bucket>,
        runtime: Handle,
        /// Size of the object.
        bytes: u64,
        /// Unread rest of the last download. The bucket returns more than one chunk at a time.
        buffer: Bytes,
        /// Offset of `buffer` in the object.
        buffer_offset: u64,
    },
}

impl Source {
    fn read(&mut self, name: &str, offset: u64) -> io::Result<Bytes> {
        match self {
            Self::File(file) => {
                let mut chunk = Vec::new();
                file.seek(SeekFrom::Start(offset))?;
                file.take(CHUNK_BYTES_MAX as u64).read_to_end(&mut chunk)?;
                Ok(chunk.into())
            }
            Self::Object { bytes, .. } if offset >= *bytes => Ok(Bytes::new()),
            Self::Object {
                bucket,
                runtime,
                buffer,
                buffer_offset,
                ..
            } => {
                if *buffer_offset != offset || buffer.is_empty() {
                    let part = runtime
                        .block_on(bucket.get(name, offset))
                        .map_err(io::Error::other)?
                        .ok_or(io::ErrorKind::NotFound)?;
                    *buffer = part.bytes.into();
                }

                let chunk = buffer.split_to(buffer.len().min(CHUNK_BYTES_MAX));
                *buffer_offset = offset + chunk.len() as u64;
                Ok(chunk)
            }
        }
    }
}
