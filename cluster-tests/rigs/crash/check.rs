//! Opens the data directory that a power cut left, and checks that nothing acknowledged is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use keswick_state_machine::State;
use keswick_storage::{DiskHooks, Entry, LogId, NoopDiskHooks, Storage, Vote};
use openraft::storage::RaftLogStorage;
use openraft::{RaftLogReader, StorageHelper};

use super::Failure;
use super::workload::command;

/// Everything that the workload had acknowledged up to some point.
#[derive(Clone, Default)]
pub(super) struct AcknowledgedState {
    pub(super) vote_term: u64,
    /// Term and index of the last log entry.
    pub(super) last: Option<(u64, u64)>,
    /// Number of applied entries.
    pub(super) applied: u64,
    /// Keys whose creation was acknowledged to clients.
    pub(super) keys: BTreeSet<String>,
}

impl AcknowledgedState {
    /// Records one acknowledgement line of the workload and returns `true`. An unknown line is an error.
    pub(super) fn record_line(&mut self, said: &str) -> Result<bool, Failure> {
        let words: Vec<&str> = said.split(' ').collect();
        match words[..] {
            ["vote", term] => self.vote_term = term.parse()?,
            ["last", term, index] => self.last = Some((term.parse()?, index.parse()?)),
            ["applied", index] => self.applied = index.parse::<u64>()? + 1,
            ["key", name] => {
                self.keys.insert(name.to_owned());
            }
            _ => return Err(format!("said something unknown: {said}").into()),
        }
        Ok(true)
    }
}

/// The final log, and the expected state after each of its entries.
pub(super) struct ExpectedLogStates {
    log: Vec<Entry>,
    states: BTreeMap<u64, State>,
}

impl ExpectedLogStates {
    pub(super) fn new(log: Vec<Entry>) -> Self {
        let mut state = State::default();
        let mut states = BTreeMap::from([(0, state.clone())]);
        for entry in &log {
            if let Some(command) = command(entry) {
                state.apply(command);
            }
            states.insert(entry.log_id.index + 1, state.clone());
        }
        Self { log, states }
    }

    /// Builds the reference from the log of an intact data directory.
    pub(super) async fn of(path: &Path) -> Result<Self, Failure> {
        let storage = Storage::open(path, Arc::new(NoopDiskHooks))?;
        let log = storage.log.reader().try_get_log_entries(..).await?;
        storage.handle.close().await?;
        match log.first() {
            Some(first) if first.log_id.index == 0 => Ok(Self::new(log)),
            _ => Err("the log does not begin at its beginning".into()),
        }
    }

    /// Returns the state after the first `entries` entries.
    fn state(&self, entries: u64) -> Result<&State, String> {
        self.states
            .get(&entries)
            .ok_or_else(|| format!("there never was a state of {entries} entries"))
    }
}

fn next_index(log_id: Option<LogId>) -> u64 {
    log_id.map_or(0, |log_id| log_id.index + 1)
}

/// Hooks for a machine that has been restarted since the recording.
struct AfterReboot;

impl DiskHooks for AfterReboot {
    fn boot_id(&self) -> Option<String> {
        Some("after the power cut".to_owned())
    }
}

/// Checks the data directory at `path`. The error describes what is lost or wrong.
pub(super) async fn check(
    path: &Path,
    acknowledged: &AcknowledgedState,
    reference: &ExpectedLogStates,
) -> Result<(), String> {
    let storage = Storage::open(path, Arc::new(AfterReboot));
    let mut storage = storage.map_err(|error| format!("does not open: {error}"))?;
    let checked = check_open(&mut storage, acknowledged, reference).await;
    let closed = storage.handle.close().await;
    checked.and(closed.map_err(|error| error.to_string()))
}

async fn check_open(
    storage: &mut Storage,
    acknowledged: &AcknowledgedState,
    reference: &ExpectedLogStates,
) -> Result<(), String> {
    let text = |error: std::io::Error| error.to_string();
    let vote = storage.log.reader().read_vote().await.map_err(text)?;
    if acknowledged.vote_term > 0 && vote < Some(Vote::new(acknowledged.vote_term, 0)) {
        return Err(format!(
            "the vote of term {} is lost: {vote:?}",
            acknowledged.vote_term
        ));
    }

    let found = storage.handle.applied().load_full();
    if found.state != *reference.state(next_index(found.last_applied))? {
        return Err(format!(
            "the state after {:?} is another one",
            found.last_applied
        ));
    }

    let log = storage.log.get_log_state().await.map_err(text)?;
    let end = log.last_log_id.max(found.last_applied);
    let last = end.map(|last| (last.leader_id.term, last.index));
    if last < acknowledged.last {
        return Err(format!(
            "entries are lost: {last:?} of {:?}",
            acknowledged.last
        ));
    }

    let entries = storage
        .log
        .reader()
        .try_get_log_entries(..)
        .await
        .map_err(text)?;
    for entry in &entries {
        let index = usize::try_from(entry.log_id.index).unwrap_or(usize::MAX);
        let expected = reference.log.get(index);
        // Compare only entries with the same log ID. An entry of another term at this index was never committed.
        if expected.is_some_and(|expected| expected.log_id == entry.log_id && expected != entry) {
            return Err(format!("entry {} has another content", entry.log_id));
        }
    }

    // Start up as Raft does, which reapplies the entries that are known to be committed.
    StorageHelper::new(&mut storage.log, &mut storage.state)
        .with_id(storage.handle.node_id())
        .get_initial_state()
        .await
        .map_err(|error| error.to_string())?;
    apply_acknowledged(storage, acknowledged, &entries).await?;

    let applied = storage.handle.applied().load_full();
    if next_index(applied.last_applied) < acknowledged.applied {
        return Err(format!(
            "entries are lost: {} were applied",
            acknowledged.applied
        ));
    }
    if applied.state != *reference.state(next_index(applied.last_applied))? {
        return Err(format!(
            "the log leads to another state at {:?}",
            applied.last_applied
        ));
    }

    match acknowledged
        .keys
        .iter()
        .find(|name| applied.state.key(name).is_none())
    {
        Some(lost) => Err(format!("key {lost} is lost")),
        None => Ok(()),
    }
}

/// Applies the remaining entries that had been applied before the power cut. If keys were acknowledged to clients,
/// applies all entries.
async fn apply_acknowledged(
    storage: &mut Storage,
    acknowledged: &AcknowledgedState,
    entries: &[Entry],
) -> Result<(), String> {
    let start = next_index(storage.handle.applied().load().last_applied);
    let end = if acknowledged.keys.is_empty() {
        acknowledged.applied
    } else {
        u64::MAX
    };
    let is_due = |entry: &&Entry| (start..end).contains(&entry.log_id.index);
    let rest: Vec<Entry> = entries.iter().filter(is_due).cloned().collect();
    storage
        .state
        .apply_all(rest)
        .await
        .map_err(|error| error.to_string())
}
