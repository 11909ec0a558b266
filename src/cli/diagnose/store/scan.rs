//! Reads the objects of buckets, and counts them by their state. The memory doesn't depend on the
//! number of objects.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write as _};

use futures_util::{StreamExt as _, stream};
use keswick_base::os::output_file::OutputFile;
use keswick_base::text::printable::escape_json_for_display;
use keswick_diagnosis::AffectedObject;
use keswick_providers::aws::inspection::{
    InspectedStore, ListingError, ObjectState, ObjectVersion,
};
use serde::Serialize;
use tokio::sync::mpsc;

/// Number of entries in a page of a complete listing.
const PAGE_ENTRIES: usize = 1000;

/// Number of entries at the start of a bucket from which its sample is taken.
pub(super) const SAMPLE_ENTRIES: usize = 200;

/// Maximum number of objects in the sample of a bucket.
const SAMPLE_OBJECTS: usize = 10;

/// Number of objects that are named for each problem.
const EXAMPLES_MAX: usize = 3;

/// Number of different states in a bucket from which further keys and causes are counted together.
const STATES_MAX: usize = 100;

/// Stands for the keys and causes beyond [`STATES_MAX`]. No key has such a name.
const OTHERS: &str = "(others)";

/// The objects of one bucket that have the same state.
#[derive(Default)]
pub(super) struct ObjectGroup {
    pub(super) count: u64,
    pub(super) examples: Vec<AffectedObject>,
}

/// What is known about the objects of one bucket.
#[derive(Default)]
pub(super) struct BucketScan {
    pub(super) name: String,
    pub(super) groups: BTreeMap<ObjectState, ObjectGroup>,
    /// Why the listing has ended early, if it has.
    pub(super) listing_error: Option<ListingError>,
    /// Whether the listing has ended, and all listed objects were read.
    pub(super) has_ended: bool,
}

/// A state in the form of the JSON output.
#[derive(Serialize)]
pub(super) struct StateFields<'a> {
    state: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<&'a str>,
}

impl<'a> From<&'a ObjectState> for StateFields<'a> {
    fn from(state: &'a ObjectState) -> Self {
        let (state, key, cause) = match state {
            ObjectState::Encrypted(key) => ("encrypted", key.as_deref(), None),
            ObjectState::CustomerKey => ("customer_key", None, None),
            ObjectState::Empty => ("empty", None, None),
            ObjectState::Plain => ("plain", None, None),
            ObjectState::Unreadable { key, cause } => {
                ("unreadable", key.as_deref(), Some(&**cause))
            }
            ObjectState::NotChecked(cause) => ("not_checked", None, Some(&**cause)),
        };
        Self { state, key, cause }
    }
}

/// One line of the file of `--out`.
#[derive(Serialize)]
struct ProblemLine<'a> {
    bucket: &'a str,
    #[serde(flatten)]
    object: &'a AffectedObject,
    #[serde(flatten)]
    state: StateFields<'a>,
}

/// Reads objects. Its results stay valid if the work is cancelled.
pub(super) struct Scanner<'a> {
    store: &'a InspectedStore,
    prefix: &'a str,
    parallel: usize,
    pub(super) buckets: Vec<RefCell<BucketScan>>,
    /// Number of objects that have been read so far.
    pub(super) progress: Cell<u64>,
    /// Receives each object that has a problem.
    pub(super) problems: Option<RefCell<BufWriter<OutputFile>>>,
}

impl<'a> Scanner<'a> {
    /// Prepares to read the objects in `buckets` whose names start with `prefix`.
    pub(super) fn new(
        store: &'a InspectedStore,
        buckets: &[String],
        prefix: &'a str,
        parallel: usize,
    ) -> Self {
        let buckets = buckets.iter().map(|name| BucketScan {
            name: name.clone(),
            ..BucketScan::default()
        });
        Self {
            store,
            prefix,
            parallel,
            buckets: buckets.map(RefCell::new).collect(),
            progress: Cell::new(0),
            problems: None,
        }
    }

    /// Reads a few objects of each bucket. Fails if the file of problems can't be written.
    pub(super) async fn read_samples(&self) -> io::Result<()> {
        let samples = stream::iter(&self.buckets).map(|bucket| self.read_sample(bucket));
        let results: Vec<_> = samples.buffer_unordered(self.parallel).collect().await;
        results.into_iter().collect()
    }

    async fn read_sample(&self, bucket: &RefCell<BucketScan>) -> io::Result<()> {
        let name = bucket.borrow().name.clone();
        match self
            .store
            .versions(&name, self.prefix, None, SAMPLE_ENTRIES)
            .await
        {
            Ok(page) => {
                for version in sample_of(page.versions) {
                    let state = self.store.object_state(&name, &version).await;
                    self.record(bucket, version, state)?;
                }
            }
            Err(error) => bucket.borrow_mut().listing_error = Some(error),
        }

        bucket.borrow_mut().has_ended = true;
        Ok(())
    }

    /// Reads every version of every object. Fails if the file of problems can't be written.
    pub(super) async fn read_all(&self) -> io::Result<()> {
        for bucket in &self.buckets {
            // List the next page while the objects of the current one are read.
            let (sender, receiver) = mpsc::channel(PAGE_ENTRIES);
            let ((), read) = tokio::join!(self.list(bucket, sender), self.read(bucket, receiver));
            read?;
            bucket.borrow_mut().has_ended = true;
        }
        Ok(())
    }

    async fn list(&self, bucket: &RefCell<BucketScan>, versions: mpsc::Sender<ObjectVersion>) {
        let name = bucket.borrow().name.clone();
        let mut start = None;
        loop {
            let page = self
                .store
                .versions(&name, self.prefix, start.as_ref(), PAGE_ENTRIES);
            let page = match page.await {
                Ok(page) => page,
                Err(error) => return bucket.borrow_mut().listing_error = Some(error),
            };

            for version in page.versions {
                if versions.send(version).await.is_err() {
                    return;
                }
            }

            start = page.next;
            if start.is_none() {
                return;
            }
        }
    }

    async fn read(
        &self,
        bucket: &RefCell<BucketScan>,
        mut versions: mpsc::Receiver<ObjectVersion>,
    ) -> io::Result<()> {
        let name = &bucket.borrow().name.clone();
        let versions = stream::poll_fn(|context| versions.poll_recv(context));
        let reads = versions.map(|version| async move {
            let state = self.store.object_state(name, &version).await;
            (version, state)
        });

        let mut reads = reads.buffer_unordered(self.parallel);
        while let Some((version, state)) = reads.next().await {
            self.record(bucket, version, state)?;
        }
        Ok(())
    }

    /// Counts `version`, unless it has no `state` because it was deleted.
    fn record(
        &self,
        bucket: &RefCell<BucketScan>,
        version: ObjectVersion,
        state: Option<ObjectState>,
    ) -> io::Result<()> {
        let Some(state) = state else {
            return Ok(());
        };
        let mut bucket = bucket.borrow_mut();
        let object = AffectedObject {
            name: version.name,
            version: version.id,
        };

        if let Some(file) = self.problems.as_ref().filter(|_| is_problem(&state)) {
            let line = serde_json::to_string(&ProblemLine {
                bucket: &bucket.name,
                object: &object,
                state: (&state).into(),
            })?;
            writeln!(file.borrow_mut(), "{}", escape_json_for_display(&line))?;
        }

        self.progress.set(self.progress.get() + 1);
        bucket.add(state, object);
        Ok(())
    }
}

impl BucketScan {
    fn add(&mut self, state: ObjectState, object: AffectedObject) {
        let others = || OTHERS.to_owned();
        let state = match state {
            state if self.groups.len() < STATES_MAX || self.groups.contains_key(&state) => state,
            ObjectState::Encrypted(_) => ObjectState::Encrypted(Some(others())),
            ObjectState::Unreadable { .. } => ObjectState::Unreadable {
                key: None,
                cause: others(),
            },
            ObjectState::NotChecked(_) => ObjectState::NotChecked(others()),
            state @ (ObjectState::CustomerKey | ObjectState::Empty | ObjectState::Plain) => state,
        };

        let group = self.groups.entry(state).or_default();
        group.count += 1;
        if group.examples.len() < EXAMPLES_MAX {
            group.examples.push(object);
        }
    }

    /// Returns the number of objects that were counted.
    pub(super) fn count(&self) -> u64 {
        self.groups.values().map(|group| group.count).sum()
    }

    /// Returns whether no object was left out.
    pub(super) fn is_complete(&self) -> bool {
        self.has_ended && self.listing_error.is_none()
    }
}

fn is_problem(state: &ObjectState) -> bool {
    match state {
        ObjectState::Plain | ObjectState::Unreadable { .. } | ObjectState::NotChecked(_) => true,
        ObjectState::Encrypted(_) | ObjectState::CustomerKey | ObjectState::Empty => false,
    }
}

/// Chooses versions of all ages, including the oldest and the newest, whose content can be read.
fn sample_of(mut versions: Vec<ObjectVersion>) -> Vec<ObjectVersion> {
    versions.retain(|version| !version.is_empty && !version.is_remote);
    versions.sort_by(|one, other| one.modified.cmp(&other.modified));
    if versions.len() <= SAMPLE_OBJECTS {
        return versions;
    }

    let place = |number| number * (versions.len() - 1) / (SAMPLE_OBJECTS - 1);
    Vec::from_iter((0..SAMPLE_OBJECTS).map(|number| versions[place(number)].clone()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_has_the_oldest_and_the_newest_readable_version() {
        let versions = (0..200).rev().map(|number| ObjectVersion {
            modified: format!("{number:03}"),
            is_empty: number == 0,
            is_remote: number == 199,
            ..ObjectVersion::default()
        });
        let sample = sample_of(versions.collect());
        assert_eq!(sample.len(), SAMPLE_OBJECTS);
        assert_eq!([&sample[0].modified, &sample[9].modified], ["001", "198"]);
    }

    #[test]
    fn a_bucket_with_a_key_for_each_object_takes_bounded_memory() {
        let mut bucket = BucketScan::default();
        let object = || AffectedObject {
            name: String::new(),
            version: None,
        };
        for number in 0..1000 {
            bucket.add(ObjectState::Encrypted(Some(number.to_string())), object());
        }
        bucket.add(ObjectState::Plain, object());

        assert_eq!(
            (bucket.count(), bucket.groups.len()),
            (1001, STATES_MAX + 2)
        );
        assert_eq!(bucket.groups[&ObjectState::Plain].count, 1);
    }
}
