//! The workload that runs on the storage during the recording. It covers every kind of disk operation of a node.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use keswick_base::clock::Timestamp;
use keswick_crypto::at_rest::ClusterId;
use keswick_state_machine::{
    Command, KeyKind, KeyRecord, LoggedCommand, Op, Proposal, RootKeyInfo, SealedVersion,
};
use keswick_storage::{Entry, LogId, NoopDiskHooks, Storage, Vote, new_log_id};
use openraft::storage::{RaftLogStorage, RaftLogStorageExt as _, RaftStateMachine};
use openraft::{EntryPayload, Membership, RaftLogReader, RaftSnapshotBuilder};

use super::Failure;

/// Number of parts in which the log is written. Other operations run between the parts.
const PARTS: u64 = 10;

/// How long the node is idle after log compaction. It is long enough for the database engine to move data, which
/// happens every `DB_FLUSH_INTERVAL`.
const IDLE: Duration = Duration::from_millis(1600);

/// Number of entries per term.
const TERM_ENTRIES: u64 = 30;

/// Index of the entry that is too large for one batch of the database. It follows the last installed snapshot.
const LARGE_CHANGE_INDEX: u64 = 1380;

fn log_id(term: u64, index: u64) -> LogId {
    new_log_id(term, 1, index)
}

/// Returns the entry at `index`. The first two set the membership and found the cluster; the rest create or delete
/// keys.
pub(super) fn entry(term: u64, index: u64) -> Entry {
    if index == LARGE_CHANGE_INDEX {
        return large_change(term);
    }

    let op = match index {
        0 => None,
        1 => Some(Op::Bootstrap {
            cluster_id: ClusterId([1; 16]),
            keys_elsewhere: false,
            root: RootKeyInfo {
                epoch: 1,
                key_id: [2; 8],
                check: [3; 32],
            },
        }),
        _ if index % 7 == 6 => Some(Op::DeleteKey {
            name: format!("key-{}", index - 3),
        }),
        _ => Some(Op::CreateKey {
            name: format!("key-{index}"),
            record: record(term, index),
        }),
    };

    let payload = match op {
        None => EntryPayload::Membership(Membership::new_with_defaults(
            vec![BTreeSet::from([1, 2, 3])],
            [],
        )),
        Some(op) => {
            let request_id = u128::from(index) << 64 | u128::from(term);
            let proposals = vec![Proposal { request_id, op }];
            EntryPayload::Normal(Command { proposals }.into())
        }
    };
    Entry {
        log_id: log_id(term, index),
        payload,
    }
}

/// Returns an entry that deletes 6 MB of keys, and creates 1 MB. The storage writes the result to a new table.
///
/// The change is large enough even if the keys since the last snapshot are not stored yet, so that their deletion doesn't
/// count.
fn large_change(term: u64) -> Entry {
    let deletions = (0..LARGE_CHANGE_INDEX).map(|index| Op::DeleteKey {
        name: format!("key-{index}"),
    });
    let creations = (0..60).map(|number| Op::CreateKey {
        name: format!("new-{number}"),
        record: record(term, 5 * number),
    });

    let proposals = deletions
        .chain(creations)
        .zip(1 << 100..)
        .map(|(op, request_id)| Proposal { request_id, op });
    let command = Command {
        proposals: proposals.collect(),
    };
    Entry {
        log_id: log_id(term, LARGE_CHANGE_INDEX),
        payload: EntryPayload::Normal(command.into()),
    }
}

/// Returns a key record of realistic size. Two in five have the maximum size, so that the state fills several segments
/// of the database file.
fn record(term: u64, index: u64) -> KeyRecord {
    let length = if index % 5 < 2 { 15 << 10 } else { 110 };
    let mut sealed = vec![u8::try_from(index % 251).unwrap_or(0); length];
    sealed[..5].copy_from_slice(&[1, 0, 0, 0, 1]);
    sealed[5..13].copy_from_slice(&term.to_be_bytes());
    KeyRecord {
        request_id: 0,
        versions: vec![SealedVersion {
            version: 1,
            sealed: sealed.into(),
        }],
        created_at: Timestamp::ZERO,
        kind: KeyKind::Other("admin".to_owned()),
    }
}

/// Returns the final log, without the entries that were truncated.
pub(super) fn final_log(entries: u64) -> Vec<Entry> {
    (0..entries)
        .map(|index| entry(term_of(index), index))
        .collect()
}

/// Returns the term of the entry at `index` in the final log.
fn term_of(index: u64) -> u64 {
    1 + index / TERM_ENTRIES
}

struct Workload {
    path: std::path::PathBuf,
    said: File,
    storage: Storage,
    entries: u64,
    next: u64,
}

/// Runs the workload, writing a log of `entries` entries.
pub(super) async fn run(folder: &Path, entries: u64) -> Result<(), Failure> {
    let path = folder.join("node");
    // A second node, which provides snapshots to install. Its writes are not replayed.
    let mut leader = open(&folder.join("leader"))?;

    let said = File::options()
        .append(true)
        .create(true)
        .open(folder.join("said"))?;
    let storage = open(&path)?;
    let mut workload = Workload {
        path,
        said,
        storage,
        entries,
        next: 0,
    };

    let tenth = entries / PARTS;
    for part in 0..PARTS {
        let end = if part == PARTS - 1 {
            entries
        } else {
            (part + 1) * tenth
        };
        workload.vote(term_of(part * tenth)).await?;
        match part {
            // Replace the database while the state is small, because the engine rewrites a new database many times.
            2 => workload.replace_database().await?,
            3 => workload.change_leaders(3).await?,
            4 => workload.compact().await?,
            5 => workload.restart().await?,
            6 | 8 | 9 => {
                workload
                    .install_snapshot(&mut leader, end - tenth / 2)
                    .await?;
            }
            7 => workload.compact().await?,
            _ => {}
        }
        workload.write_until(end).await?;
    }

    workload.storage.handle.close().await?;
    Ok(())
}

fn open(path: &Path) -> Result<Storage, Failure> {
    Ok(Storage::open(path, Arc::new(NoopDiskHooks))?)
}

impl Workload {
    fn acknowledge(&mut self, what: &str) -> Result<(), Failure> {
        Ok(self.said.write_all(format!("{what}\n").as_bytes())?)
    }

    fn acknowledge_last_entry(&mut self, last: LogId) -> Result<(), Failure> {
        self.acknowledge(&format!("last {} {}", last.leader_id.term, last.index))
    }

    fn entries_until(&self, end: u64) -> Vec<Entry> {
        (self.next..end)
            .map(|index| entry(term_of(index), index))
            .collect()
    }

    async fn vote(&mut self, term: u64) -> Result<(), Failure> {
        self.storage.log.save_vote(&Vote::new(term, 1)).await?;
        self.acknowledge(&format!("vote {term}"))
    }

    /// Appends and applies entries up to `end`, a few at a time.
    async fn write_until(&mut self, end: u64) -> Result<(), Failure> {
        while self.next < end {
            let some = self.entries_until(end.min(self.next + 1 + self.next % 3));
            let Some(last) = some.last().map(|entry| entry.log_id) else {
                return Ok(());
            };
            self.storage.log.blocking_append(some.clone()).await?;
            self.acknowledge_last_entry(last)?;
            self.storage.log.save_committed(Some(last)).await?;
            self.storage.state.apply_all(some).await?;
            self.acknowledge(&format!("applied {}", last.index))?;

            // Let the write of the new table end before the next entry syncs the database.
            if (self.next..=last.index).contains(&LARGE_CHANGE_INDEX) {
                tokio::time::sleep(IDLE).await;
            }
            self.next = last.index + 1;
        }
        Ok(())
    }

    /// Simulates `count` leader changes. Each old leader appends uncommitted entries, which the next leader overwrites.
    async fn change_leaders(&mut self, count: u64) -> Result<(), Failure> {
        for round in 0..count {
            self.write_until((self.next / TERM_ENTRIES + 1) * TERM_ENTRIES)
                .await?;
            let start = self.next;
            let last = log_id(term_of(start - 1), start - 1);
            let term = last.leader_id.term;
            let never = (start..start + 4 + round).map(|index| Entry {
                log_id: log_id(term, index),
                ..entry(term, index + 1_000_000)
            });
            self.storage.log.blocking_append(never).await?;
            // From here on, the uncommitted entries may be lost.
            self.acknowledge_last_entry(last)?;
            self.storage.log.truncate_after(Some(last)).await?;
            self.write_until(start + 5).await?;
        }
        Ok(())
    }

    /// Takes a snapshot and purges all but the last log entries, and then stays idle for a while.
    async fn compact(&mut self) -> Result<(), Failure> {
        let mut builder = self.storage.state.get_snapshot_builder().await;
        builder.build_snapshot().await?;
        let end = self.next - 6;
        self.storage.log.purge(log_id(term_of(end), end)).await?;
        tokio::time::sleep(IDLE).await;
        Ok(())
    }

    /// Replaces the database with a freshly written one.
    async fn replace_database(&mut self) -> Result<(), Failure> {
        let renewal = self.storage.handle.begin_renewal().await?;
        // Write enough entries that compaction purges the log up to where the replacement of the database began.
        self.write_until(self.next + 6).await?;
        self.compact().await?;
        match renewal.finish().await? {
            None => Ok(()),
            Some(_) => Err("the database was not renewed".into()),
        }
    }

    async fn restart(&mut self) -> Result<(), Failure> {
        self.storage.handle.close().await?;
        self.storage = open(&self.path)?;
        let log = &mut self.storage.log;
        let applied = self.storage.handle.applied().load().last_applied;
        let start = applied.map_or(0, |applied| applied.index + 1);
        let rest = log.reader().try_get_log_entries(start..).await?;
        self.storage.state.apply_all(rest).await?;
        Ok(())
    }

    /// Installs a snapshot from `leader` that covers the entries before `end`. The log continues from there.
    async fn install_snapshot(&mut self, leader: &mut Storage, end: u64) -> Result<(), Failure> {
        let known = leader.handle.applied().load().last_applied;
        let start = known.map_or(0, |known| known.index + 1);
        let log: Vec<Entry> = final_log(self.entries)
            .into_iter()
            .filter(|entry| (start..end).contains(&entry.log_id.index))
            .collect();
        let last = log.last().map(|entry| entry.log_id).ok_or("an empty log")?;
        leader.log.blocking_append(log.clone()).await?;
        leader.state.apply_all(log).await?;

        let mut builder = leader.state.get_snapshot_builder().await;
        let snapshot = builder.build_snapshot().await?;

        let mut received = self.storage.handle.receive_snapshot()?;
        let mut chunk = vec![0; 20_000];
        let mut offset = 0;
        loop {
            let read = snapshot.snapshot.read_at(offset, &mut chunk)?;
            if read == 0 {
                break;
            }
            received.append(&chunk[..read])?;
            offset += read as u64;
        }

        received.verify(&snapshot.meta)?;
        self.storage
            .state
            .install_snapshot(&snapshot.meta, received)
            .await?;
        self.storage.log.purge(last).await?;

        self.acknowledge_last_entry(last)?;
        self.acknowledge(&format!("applied {}", last.index))?;
        self.next = end;
        Ok(())
    }
}

/// Returns the command of an entry, or `None` for other kinds of entries.
pub(super) fn command(entry: &Entry) -> Option<&Command> {
    match &entry.payload {
        EntryPayload::Normal(LoggedCommand::Known(command)) => Some(command),
        _ => None,
    }
}
