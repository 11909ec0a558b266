//! Counts the objects of a bucket by their state. Only counts and a few examples are kept, so the
//! memory use doesn't grow with the number of objects.

use std::collections::BTreeMap;

use keswick_base::clock::Timestamp;
use keswick_diagnosis::AffectedObject;
use serde::{Deserialize, Serialize};

use crate::inspection::{ObjectReading, ObjectState, PageMarker, SkippedCheck};

/// Number of objects that are named for each problem.
const EXAMPLES_MAX: usize = 3;

/// Number of groups in a bucket from which new states get no group of their own. A state includes
/// the object's key or the cause of its error, so there could be any number of states.
const STATES_MAX: usize = 100;

/// Stands for the keys and causes beyond [`STATES_MAX`]. No key has such a name.
const OTHERS: &str = "(others)";

/// One version of an object that needs the user's attention.
#[derive(Serialize, Deserialize)]
pub(crate) struct Problem {
    pub(crate) name: String,
    pub(crate) version: Option<String>,
    /// Time of the upload in RFC 3339 format, or empty if it is unknown.
    #[serde(default)]
    pub(crate) modified: String,
    pub(crate) reading: ObjectReading,
}

/// The objects of one bucket that have the same state.
#[derive(Default)]
pub(crate) struct ObjectGroup {
    pub(crate) count: u64,
    pub(crate) examples: Vec<AffectedObject>,
}

/// What is known about the objects of one bucket.
#[derive(Default)]
pub(crate) struct BucketScan {
    pub(crate) name: String,
    pub(crate) groups: BTreeMap<ObjectState, ObjectGroup>,
    /// The objects that the store has failed to replicate. They are also in `groups`.
    pub(crate) unreplicated: ObjectGroup,
    /// The plain objects that are older than the store's default key. They are also in `groups`.
    pub(crate) old_plain: ObjectGroup,
    /// The other plain objects, which the store could have encrypted. They are also in `groups`.
    pub(crate) new_plain: ObjectGroup,
    /// Position in the listing from which a resumed scan continues.
    pub(crate) start: Option<PageMarker>,
    /// Why the work on this bucket has ended early, if it has.
    pub(crate) gap: Option<SkippedCheck>,
    /// Whether the work on this bucket has ended.
    pub(crate) has_ended: bool,
}

/// A state in the form of the JSON output.
#[derive(Serialize)]
pub(crate) struct StateFields<'a> {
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
            ObjectState::NotChecked(gap) => ("not_checked", None, Some(&*gap.cause)),
        };
        Self { state, key, cause }
    }
}

impl ObjectGroup {
    fn add(&mut self, problem: &Problem) {
        self.count += 1;
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(AffectedObject {
                name: problem.name.clone(),
                version: problem.version.clone(),
            });
        }
    }
}

impl BucketScan {
    /// Counts `count` objects that have `state`, and no problem.
    pub(crate) fn add_healthy(&mut self, state: &ObjectState, count: u64) {
        self.group(state).count += count;
    }

    /// Counts an object with a problem, and keeps its name if its group needs another example.
    /// `first_use` is the time from which the store should have encrypted, if it is known.
    pub(crate) fn add_problem(&mut self, problem: &Problem, first_use: Option<Timestamp>) {
        self.group(&problem.reading.state).add(problem);
        if problem.reading.state == ObjectState::Plain {
            match (Timestamp::parse_rfc3339(&problem.modified), first_use) {
                (Some(upload), Some(start)) if upload < start => self.old_plain.add(problem),
                _ => self.new_plain.add(problem),
            }
        }
        if problem.reading.has_failed_replication {
            self.unreplicated.add(problem);
        }
    }

    /// Returns the group that counts `state`. Once there are [`STATES_MAX`] groups, a new key or
    /// cause is replaced by [`OTHERS`], so that it needs no group of its own.
    fn group(&mut self, state: &ObjectState) -> &mut ObjectGroup {
        let gets_own_group = self.groups.len() < STATES_MAX || self.groups.contains_key(state);
        let others = || OTHERS.to_owned();
        let state = match state {
            _ if gets_own_group => state.clone(),
            ObjectState::Encrypted(_) => ObjectState::Encrypted(Some(others())),
            ObjectState::Unreadable { .. } => ObjectState::Unreadable {
                key: None,
                cause: others(),
            },
            ObjectState::NotChecked(gap) => {
                ObjectState::NotChecked(SkippedCheck::new(gap.obstacle, OTHERS))
            }
            ObjectState::CustomerKey | ObjectState::Empty | ObjectState::Plain => state.clone(),
        };
        self.groups.entry(state).or_default()
    }

    /// Returns the number of objects that were counted.
    pub(crate) fn object_count(&self) -> u64 {
        self.groups.values().map(|group| group.count).sum()
    }

    /// Returns whether no object was left out.
    pub(crate) fn is_complete(&self) -> bool {
        self.has_ended && self.gap.is_none()
    }
}

/// Returns whether an object with this `reading` needs the user's attention.
pub(crate) fn is_problem(reading: &ObjectReading) -> bool {
    match reading.state {
        ObjectState::Plain | ObjectState::Unreadable { .. } | ObjectState::NotChecked(_) => true,
        ObjectState::Encrypted(_) | ObjectState::CustomerKey | ObjectState::Empty => {
            reading.has_failed_replication
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_with_a_key_for_each_object_takes_bounded_memory() {
        let mut bucket = BucketScan::default();
        for number in 0..1000 {
            bucket.add_healthy(&ObjectState::Encrypted(Some(number.to_string())), 1);
        }
        bucket.add_healthy(&ObjectState::Empty, 1);

        // The two extra groups are those of the other keys and of the empty object.
        assert_eq!(
            (bucket.object_count(), bucket.groups.len()),
            (1001, STATES_MAX + 2)
        );
        assert_eq!(bucket.groups[&ObjectState::Empty].count, 1);
    }
}
