//! Lists and reads the objects of buckets, and counts the results.
//!
//! A failed request may be the fault of one object, or of an outage of the whole store. After a
//! failure, [`Outages`] therefore probes the store and waits until it works, and the request is
//! repeated. A failure is *real* if the probes show no outage and the store has not merely turned
//! the request away. Only the second real failure of a request is recorded.
//!
//! A [`SkippedCheck`] ends the work on one bucket, whereas a [`Stop`] ends the whole scan.

use std::cell::{Cell, RefCell};
use std::collections::{HashSet, VecDeque};
use std::iter;
use std::pin::pin;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use keswick_base::clock::Timestamp;
use keswick_base::os::files::FileError;
use keswick_client::concurrent_reads::keys::KeystoreThrottle;
use tokio::time::Instant;

use crate::counts::{BucketScan, Problem, is_problem};
use crate::inspection::{
    InspectedStore, ObjectReading, ObjectState, ObjectVersion, Obstacle, PageMarker, SkippedCheck,
    VersionPage,
};
use crate::journal::{Journal, PageRecord};
use crate::options::Options;
use crate::outages::{Outages, is_rejection};
use crate::problem_file::ProblemFile;
use crate::settings::StoreSettings;

/// Number of entries in a page of a listing.
const PAGE_ENTRIES: usize = 1000;

/// Number of entries in a page while the objects name new keys of an external keystore.
const THROTTLED_PAGE_ENTRIES: usize = 4;

/// Number of entries at the start of a bucket from which its sample is taken.
const SAMPLE_ENTRIES: usize = 200;

/// Number of entries in which a sample is searched, if the first ones have no content to read.
const SAMPLE_ENTRIES_MAX: usize = 10_000;

/// Maximum number of objects in the sample of a bucket.
const SAMPLE_OBJECTS: usize = 10;

/// How long reading continues after a failure before the store is probed. All objects that fail in
/// this time share one round of probes.
const PROBE_DELAY: Duration = Duration::from_secs(1);

/// Number of real failures after which a request is given up.
const REAL_FAILURES_MAX: u8 = 2;

/// Why reading has stopped early.
pub(crate) enum Stop {
    /// The store is unavailable, and the time to wait for it is over.
    Outage(SkippedCheck),
    /// The file of `--out` or of `--resume` can't be written.
    File(FileError),
}

impl From<SkippedCheck> for Stop {
    fn from(gap: SkippedCheck) -> Self {
        Self::Outage(gap)
    }
}

impl From<FileError> for Stop {
    fn from(error: FileError) -> Self {
        Self::File(error)
    }
}

/// Why a request has failed, judging by its error and by the probes that followed it.
#[derive(Clone, Copy)]
enum FailureKind {
    /// The probes have shown an outage of the store.
    Outage,
    /// The store works, but has turned the request away without trying to serve it.
    Rejection,
    /// The store works, and has failed to serve this request.
    Real,
}

impl FailureKind {
    fn of(was_outage: bool, rejection: Option<&SkippedCheck>) -> Self {
        if was_outage {
            Self::Outage
        } else if rejection.is_some() {
            Self::Rejection
        } else {
            Self::Real
        }
    }
}

/// A version that has no result yet.
struct Pending {
    version: ObjectVersion,
    /// Number of real failures since the last outage.
    real_failures: u8,
}

/// Progress of the search for objects with content in one bucket.
#[derive(Default)]
struct SampleSearch {
    /// Start of the next page. `None` before the first page, and after the last one.
    next_page: Option<PageMarker>,
    listed_count: usize,
    has_skipped_remote_objects: bool,
}

impl SampleSearch {
    fn page_size(&self) -> usize {
        match self.listed_count {
            0 => SAMPLE_ENTRIES,
            count => PAGE_ENTRIES.min(SAMPLE_ENTRIES_MAX - count),
        }
    }

    /// Explains why the search has ended without a sample. Returns `None` if the bucket simply has
    /// no content.
    fn gap(&self) -> Option<SkippedCheck> {
        if self.has_skipped_remote_objects {
            let cause = "the sample has found only objects in a remote tier";
            return Some(SkippedCheck::new(Obstacle::Tier, cause));
        }
        if self.next_page.is_some() {
            let count = self.listed_count;
            let cause = format!("the first {count} entries are empty or delete markers");
            return Some(SkippedCheck::new(Obstacle::NoSample, cause));
        }
        None
    }
}

/// Reads objects. Its results stay valid if the work is cancelled.
pub(crate) struct Scanner<'a> {
    store: &'a InspectedStore,
    prefix: &'a str,
    parallel: usize,
    /// Whether to read the content of objects that the store has moved to a remote tier.
    reads_tiers: bool,
    /// Time from which the store should have encrypted, if it is known.
    first_use: Option<Timestamp>,
    outages: Outages<'a>,
    /// Delays the start of each bucket, because each can have a key of its own.
    throttle: KeystoreThrottle,
    /// Keys that the objects have named so far, if the throttle is active.
    seen_keys: RefCell<HashSet<String>>,
    /// Number of those keys for which the scan has waited.
    awaited_keys: Cell<usize>,
    /// Size of the next page, unless an object names a new key before.
    page_entries: Cell<usize>,
    /// The buckets, sorted by name.
    pub(crate) buckets: Vec<RefCell<BucketScan>>,
    /// Number of objects that have been read so far.
    pub(crate) progress: Cell<u64>,
    /// Receives each object that has a problem.
    pub(crate) problem_file: Option<RefCell<ProblemFile>>,
}

impl<'a> Scanner<'a> {
    /// Prepares to read the objects whose names start with `prefix`, in the buckets of `settings`.
    pub(crate) fn new(
        store: &'a InspectedStore,
        settings: &StoreSettings,
        prefix: &'a str,
        first_use: Option<Timestamp>,
        options: &Options<'_>,
        problem_file: Option<ProblemFile>,
    ) -> Self {
        let buckets = settings.rules.keys().map(|name| BucketScan {
            name: name.clone(),
            ..BucketScan::default()
        });
        Self {
            store,
            prefix,
            parallel: options.parallel,
            reads_tiers: options.read_tiers,
            first_use,
            outages: Outages::new(store, settings, options),
            throttle: settings.throttle,
            seen_keys: RefCell::default(),
            awaited_keys: Cell::new(0),
            page_entries: Cell::new(THROTTLED_PAGE_ENTRIES),
            buckets: buckets.map(RefCell::new).collect(),
            progress: Cell::new(0),
            problem_file: problem_file.map(RefCell::new),
        }
    }

    /// Counts the results of a page that an earlier run has read, and moves the start of the
    /// bucket's listing past that page. Ignores a page whose bucket no longer exists.
    pub(crate) fn adopt(&self, page: PageRecord) -> Result<(), FileError> {
        let by_name = |bucket: &RefCell<BucketScan>| bucket.borrow().name.cmp(&page.bucket);
        let Ok(index) = self.buckets.binary_search_by(by_name) else {
            return Ok(());
        };
        let mut bucket = self.buckets[index].borrow_mut();

        let healthy_counts = &page.sound;
        for (state, count) in healthy_counts {
            bucket.add_healthy(state, *count);
            self.progress.set(self.progress.get() + count);
        }
        for problem in &page.problems {
            self.record_problem(&mut bucket, problem)?;
        }

        bucket.has_ended = page.next.is_none();
        bucket.start = page.next;
        Ok(())
    }

    /// Reads a few objects of each bucket. An outage ends only the work on the affected bucket.
    pub(crate) async fn read_samples(&self) -> Result<(), Stop> {
        let samples = stream::iter(&self.buckets)
            .then(|bucket| self.throttle.wait().map(move |()| bucket))
            .map(|bucket| async move { (bucket, self.read_sample(bucket).await) });

        let mut samples = pin!(samples.buffer_unordered(self.parallel));
        while let Some((bucket, result)) = samples.next().await {
            let mut bucket = bucket.borrow_mut();
            bucket.has_ended = true;
            bucket.gap = match result {
                Ok(gap) => gap,
                Err(Stop::Outage(gap)) => Some(gap),
                Err(stop) => return Err(stop),
            };
        }
        Ok(())
    }

    /// Lists `bucket` until a page has objects with content, and reads a sample of those. Returns
    /// why no sample was read, or `None` if one was read or the bucket has no content at all.
    async fn read_sample(
        &self,
        bucket: &RefCell<BucketScan>,
    ) -> Result<Option<SkippedCheck>, Stop> {
        let name = bucket.borrow().name.clone();
        let mut search = SampleSearch::default();

        loop {
            let page_size = search.page_size();
            let mut page = match self
                .list(&name, search.next_page.as_ref(), page_size)
                .await?
            {
                Ok(page) => page,
                Err(gap) => return Ok(Some(gap)),
            };
            search.listed_count += page_size;

            page.versions.retain(|version| !version.is_empty);
            if !self.reads_tiers {
                search.has_skipped_remote_objects |=
                    page.versions.iter().any(|version| version.is_remote);
                page.versions.retain(|version| !version.is_remote);
            }
            // Read one object at a time, because the buckets are already sampled in parallel.
            self.read(bucket, sample_of(page.versions), /* parallel */ 1)
                .await?;
            // `read` has counted its results in `bucket`.
            let has_sample = bucket.borrow().object_count() > 0;
            if has_sample {
                return Ok(None);
            }

            search.next_page = page.next;
            if search.next_page.is_none() || search.listed_count >= SAMPLE_ENTRIES_MAX {
                return Ok(search.gap());
            }
        }
    }

    /// Reads every version of every object that no earlier run has read. Appends each finished page
    /// to `journal`.
    pub(crate) async fn read_all(&self, mut journal: Option<&mut Journal>) -> Result<(), Stop> {
        for bucket in &self.buckets {
            if !bucket.borrow().has_ended {
                self.throttle.wait().await;
                let gap = self.read_bucket(bucket, journal.as_deref_mut()).await?;
                let mut bucket = bucket.borrow_mut();
                bucket.gap = gap;
                bucket.has_ended = true;
            }
        }
        Ok(())
    }

    /// Reads the rest of `bucket`. Returns why its listing has ended early, if it has.
    async fn read_bucket(
        &self,
        bucket: &RefCell<BucketScan>,
        mut journal: Option<&mut Journal>,
    ) -> Result<Option<SkippedCheck>, Stop> {
        let name = bucket.borrow().name.clone();
        let start = bucket.borrow().start.clone();
        let mut listing = self.list_throttled(&name, start.as_ref()).await?;

        loop {
            let VersionPage { versions, next } = match listing {
                Ok(page) => page,
                Err(gap) => return Ok(Some(gap)),
            };

            // List the next page while the objects of the current one are read.
            let list_next = async {
                match &next {
                    Some(marker) => Some(self.list_throttled(&name, Some(marker)).await),
                    None => None,
                }
            };
            let read_page = async {
                let mut record = self.read(bucket, versions, self.parallel).await?;
                if let Some(journal) = &mut journal {
                    record.next.clone_from(&next);
                    journal.append(&record)?;
                }
                Ok::<_, Stop>(())
            };
            let (next_listing, read_result) = tokio::join!(list_next, read_page);
            read_result?;

            match next_listing {
                Some(next_listing) => listing = next_listing?,
                None => return Ok(None),
            }
        }
    }

    /// Lists one page of a full scan. MinIO loads the key of every object that it lists, so at an
    /// external keystore the pages are small and slow while the objects name new keys.
    async fn list_throttled(
        &self,
        bucket: &str,
        start: Option<&PageMarker>,
    ) -> Result<Result<VersionPage, SkippedCheck>, Stop> {
        if !self.throttle.is_active {
            return self.list(bucket, start, PAGE_ENTRIES).await;
        }

        let seen = self.seen_keys.borrow().len();
        let new_keys = seen - self.awaited_keys.replace(seen);
        if new_keys > 0 {
            self.page_entries.set(THROTTLED_PAGE_ENTRIES);
        }
        // Use half the rate, because other clients also load keys.
        for _ in 0..2 * new_keys {
            self.throttle.wait().await;
        }

        let count = self.page_entries.get();
        self.page_entries.set(PAGE_ENTRIES.min(2 * count));
        self.list(bucket, start, count).await
    }

    /// Lists one page, and retries until two real failures follow each other directly. The inner
    /// error concerns only this bucket.
    async fn list(
        &self,
        bucket: &str,
        start: Option<&PageMarker>,
        count: usize,
    ) -> Result<Result<VersionPage, SkippedCheck>, Stop> {
        let mut real_failures = 0;
        let result = loop {
            let gap = match self.store.versions(bucket, self.prefix, start, count).await {
                Ok(page) => break Ok(page),
                Err(gap) => gap,
            };

            let rejection = is_rejection(&gap).then_some(&gap);
            let was_outage = self.outages.wait(bucket, rejection).await?;
            match FailureKind::of(was_outage, rejection) {
                FailureKind::Real => real_failures += 1,
                FailureKind::Outage | FailureKind::Rejection => real_failures = 0,
            }
            if real_failures == REAL_FAILURES_MAX {
                break Err(gap);
            }
        };

        self.outages.record_progress();
        Ok(result)
    }

    /// Reads and counts `versions`, at most `parallel` at a time, and repeats each read until it
    /// has a final result. Halves `parallel` whenever the store reports an overload. Returns the
    /// results.
    async fn read(
        &self,
        bucket: &RefCell<BucketScan>,
        versions: Vec<ObjectVersion>,
        mut parallel: usize,
    ) -> Result<PageRecord, Stop> {
        let mut page = PageRecord {
            bucket: bucket.borrow().name.clone(),
            ..PageRecord::default()
        };
        let mut pending: VecDeque<_> = versions
            .into_iter()
            .map(|version| Pending {
                version,
                real_failures: 0,
            })
            .collect();

        while !pending.is_empty() {
            let failures = self
                .read_until_failure(bucket, &mut pending, parallel, &mut page)
                .await?;
            if failures.is_empty() {
                break;
            }

            let rejection = failures
                .iter()
                .find_map(|(_, reading)| rejection_in(reading));
            if rejection.is_some_and(|gap| gap.obstacle == Obstacle::Overload) {
                parallel = parallel.div_ceil(2);
            }
            let was_outage = self.outages.wait(&page.bucket, rejection).await?;

            for (mut item, reading) in failures {
                match FailureKind::of(was_outage, rejection_in(&reading)) {
                    FailureKind::Real => item.real_failures += 1,
                    // The outage may also have caused the earlier failure, so start counting again.
                    FailureKind::Outage => item.real_failures = 0,
                    // Keep the count: objects that time out cause rejections themselves, because
                    // they open the client's circuit breaker.
                    FailureKind::Rejection => {}
                }

                if item.real_failures == REAL_FAILURES_MAX {
                    self.record(bucket, item.version, reading, &mut page)?;
                } else {
                    pending.push_front(item);
                }
            }
        }
        Ok(page)
    }

    /// Reads `pending` versions until [`PROBE_DELAY`] after the first failure. Records those that
    /// have a final result, and returns those that have failed. The rest stay in `pending`.
    async fn read_until_failure(
        &self,
        bucket: &RefCell<BucketScan>,
        pending: &mut VecDeque<Pending>,
        parallel: usize,
        page: &mut PageRecord,
    ) -> Result<Vec<(Pending, ObjectReading)>, FileError> {
        let name = &page.bucket.clone();
        let first_failure = Cell::new(None::<Instant>);
        let items = iter::from_fn(|| match first_failure.get() {
            Some(time) if time.elapsed() > PROBE_DELAY => None,
            _ => pending.pop_front(),
        });
        let reads = stream::iter(items).map(|item| async move {
            let reading = self.attempt(name, &item).await;
            (item, reading)
        });

        let mut reads = reads.buffer_unordered(parallel);
        let mut failures = Vec::new();
        while let Some((item, reading)) = reads.next().await {
            match reading {
                Some(reading) if is_failure(&reading.state) => {
                    if first_failure.get().is_none() {
                        first_failure.set(Some(Instant::now()));
                    }
                    failures.push((item, reading));
                }
                Some(reading) => self.record(bucket, item.version, reading, page)?,
                // The version was deleted after the listing.
                None => {}
            }
        }
        Ok(failures)
    }

    /// Reads `item` once. Returns `None` if the version was deleted after the listing.
    ///
    /// If the object is unreadable and has failed before, the result may be final. Only in that
    /// case, a second request fetches the name of its key for the report.
    async fn attempt(&self, bucket: &str, item: &Pending) -> Option<ObjectReading> {
        let mut reading = self
            .store
            .read_object(bucket, &item.version, self.reads_tiers)
            .await?;
        if item.real_failures > 0
            && let ObjectState::Unreadable { key, .. } = &mut reading.state
        {
            *key = self.store.key_of(bucket, &item.version).await;
        }
        Some(reading)
    }

    /// Counts the result for `version` in `bucket`, and adds it to `page`.
    fn record(
        &self,
        bucket: &RefCell<BucketScan>,
        version: ObjectVersion,
        reading: ObjectReading,
        page: &mut PageRecord,
    ) -> Result<(), FileError> {
        let mut bucket = bucket.borrow_mut();
        self.outages.record_progress();
        if matches!(reading.state, ObjectState::Encrypted(_)) {
            self.outages.record_readable(&bucket.name, &version);
        }

        if let ObjectState::Encrypted(Some(key)) = &reading.state
            && self.throttle.is_active
        {
            self.seen_keys.borrow_mut().insert(key.clone());
        }

        if is_problem(&reading) {
            let problem = Problem {
                name: version.name,
                version: version.id,
                modified: version.modified,
                reading,
            };
            self.record_problem(&mut bucket, &problem)?;
            page.problems.push(problem);
            return Ok(());
        }

        self.progress.set(self.progress.get() + 1);
        bucket.add_healthy(&reading.state, 1);
        let healthy_counts = &mut page.sound;
        match healthy_counts
            .iter_mut()
            .find(|(state, _)| *state == reading.state)
        {
            Some((_, count)) => *count += 1,
            None => healthy_counts.push((reading.state, 1)),
        }
        Ok(())
    }

    fn record_problem(&self, bucket: &mut BucketScan, problem: &Problem) -> Result<(), FileError> {
        self.progress.set(self.progress.get() + 1);
        bucket.add_problem(problem, self.first_use);
        match &self.problem_file {
            Some(file) => file.borrow_mut().write(&bucket.name, problem),
            None => Ok(()),
        }
    }
}

/// Returns whether `state` is a failure that is worth a retry.
fn is_failure(state: &ObjectState) -> bool {
    match state {
        // A retry can't help if the object is in a tier that the user has not allowed to read, or
        // has a name that can't be requested.
        ObjectState::NotChecked(gap) => !matches!(gap.obstacle, Obstacle::Tier | Obstacle::Name),
        state => matches!(state, ObjectState::Unreadable { .. }),
    }
}

/// Returns why the store has not even tried a read, or `None` if it has.
fn rejection_in(reading: &ObjectReading) -> Option<&SkippedCheck> {
    match &reading.state {
        ObjectState::NotChecked(gap) if is_rejection(gap) => Some(gap),
        _ => None,
    }
}

/// Chooses up to [`SAMPLE_OBJECTS`] versions, evenly spread from the oldest to the newest.
fn sample_of(mut versions: Vec<ObjectVersion>) -> Vec<ObjectVersion> {
    versions.sort_by(|one, other| one.modified.cmp(&other.modified));
    if versions.len() <= SAMPLE_OBJECTS {
        return versions;
    }

    let index_of = |number| number * (versions.len() - 1) / (SAMPLE_OBJECTS - 1);
    (0..SAMPLE_OBJECTS)
        .map(|number| versions[index_of(number)].clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_has_the_oldest_and_the_newest_version() {
        let versions = (0..200).rev().map(|number| ObjectVersion {
            modified: format!("{number:03}"),
            ..ObjectVersion::default()
        });
        let sample = sample_of(versions.collect());
        assert_eq!(sample.len(), SAMPLE_OBJECTS);
        assert_eq!([&sample[0].modified, &sample[9].modified], ["000", "199"]);
    }
}
