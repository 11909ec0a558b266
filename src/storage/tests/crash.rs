//! Simulates a crash at every step by copying the data directory. Each copy must open with
//! everything that was acknowledged until then. A simulated power loss also drops some unsynced
//! data. `cluster-tests/rigs/crash/power-cut.sh` tests a power loss at every system call.
//!
//! Each test runs a scenario on a storage with [`CrashHooks`]. The hooks copy the directory
//! whenever the storage reports a [`Step`], and note the writes that the scenario had seen
//! acknowledged by then. Afterwards, [`check`] opens each copy and looks for those writes.
//!
//! `entries(2, 0..30)` are the log entries 0 to 29 in term 2, and `log_id(2, 29)` is the last one.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use keswick_base::tasks::task;
use keswick_state_machine::{LoggedCommand, State};
use openraft::StorageHelper;

use super::*;

/// Copies a directory as a crash at this moment would leave it.
pub(super) fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("folder");
    for entry in std::fs::read_dir(from).expect("folder") {
        let entry = entry.expect("entry");
        let target = to.join(entry.file_name());
        if entry.file_type().expect("type").is_dir() {
            copy_directory(&entry.path(), &target);
        } else {
            match std::fs::copy(entry.path(), target) {
                // Another thread has renamed or removed the file, so the listing is outdated.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                    std::fs::remove_dir_all(to).expect("removed");
                    return copy_directory(from, to);
                }
                copied => drop(copied.expect("copy")),
            }
        }
    }
}

/// Writes that the storage has acknowledged.
#[derive(Clone, Default, Debug)]
struct AcknowledgedWrites {
    vote: Option<Vote>,
    /// Last log entry that must survive a crash.
    last: Option<LogId>,
    /// Number of entries that the state or the log must cover.
    applied: u64,
}

const SECTOR_BYTES: usize = 512;

/// What survives a power loss of the changes since the last fsync.
#[derive(Clone, Copy)]
enum Survivors {
    Nothing,
    AllSectors,
    RandomSectors,
    /// The file has its new length, but none of the changed sectors.
    OnlyLength,
}

/// Simulates a power loss by tracking the durable content of the data file.
#[derive(Default)]
struct PowerLossSimulator {
    durable: Vec<u8>,
    /// Whether fsyncs have no effect.
    ignores_fsyncs: bool,
    /// State of the random generator that picks the lost sectors.
    random: u64,
}

impl PowerLossSimulator {
    /// Returns what a power loss leaves of `current`. Each unsynced sector may or may not survive.
    fn cut(&mut self, current: &[u8]) -> Vec<u8> {
        let survivors = match self.next() % 4 {
            0 => Survivors::Nothing,
            1 => Survivors::AllSectors,
            2 => Survivors::RandomSectors,
            _ => Survivors::OnlyLength,
        };
        let mut surviving = self.durable.clone();
        // A partly durable truncation is not simulated: a file that has shrunk since the last fsync
        // gets its synced content back.
        let has_shrunk = current.len() < surviving.len();
        if matches!(survivors, Survivors::Nothing) || has_shrunk {
            return surviving;
        }

        surviving.resize(current.len(), 0);
        for (old, new) in surviving
            .chunks_mut(SECTOR_BYTES)
            .zip(current.chunks(SECTOR_BYTES))
        {
            let sector_survives = match survivors {
                Survivors::AllSectors => true,
                Survivors::RandomSectors => self.next().is_multiple_of(2),
                Survivors::Nothing | Survivors::OnlyLength => false,
            };
            if sector_survives {
                old.copy_from_slice(new);
            }
        }
        surviving
    }

    /// Returns the next random number (xorshift64).
    fn next(&mut self) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random
    }
}

/// Hooks that copy the data directory at every step.
struct CrashHooks {
    /// Data directory of the running storage.
    from: PathBuf,
    /// Folder that receives the copies.
    to: PathBuf,
    /// Set to simulate a power loss instead of a killed process.
    power: Option<Mutex<PowerLossSimulator>>,
    acknowledged: Mutex<AcknowledgedWrites>,
    /// For each copy: its step, its path, and the writes that it must have.
    copies: Mutex<Vec<(Step, PathBuf, AcknowledgedWrites)>>,
}

impl DiskHooks for CrashHooks {
    /// Returns no boot ID. After a crash, the storage rebuilds a damaged database from its second
    /// copy of the log only if the boot ID is unchanged. Such a rebuild would hide the losses that
    /// these tests look for.
    fn boot_id(&self) -> Option<String> {
        None
    }

    fn reached(&self, step: Step) {
        let mut copies = self.copies.lock().expect("lock");
        let path = self.to.join(format!("{}-{step:?}", copies.len()));
        copy_directory(&self.from, &path);
        if let Some(power) = &self.power {
            let mut power = power.lock().expect("lock");
            let database = path.join("db/db");
            let current = std::fs::read(&database).expect("database");
            if is_synced(step) && !power.ignores_fsyncs {
                power.durable.clone_from(&current);
            }
            std::fs::write(database, power.cut(&current)).expect("database");
        }
        let acknowledged = self.acknowledged.lock().expect("lock").clone();
        copies.push((step, path, acknowledged));
    }
}

/// Returns whether `step` directly follows an fsync of the database.
fn is_synced(step: Step) -> bool {
    matches!(
        step,
        Step::EntriesSynced
            | Step::VoteSynced
            | Step::Truncated
            | Step::PurgeSynced
            | Step::InstallTreeSynced
            | Step::InstallFlipSynced
            // At these steps, the data file belongs to the new database, which was synced when it
            // was closed.
            | Step::RenewalExchanged
            | Step::RenewalOldRemoved
    )
}

impl CrashHooks {
    fn new(folder: &Path) -> Arc<Self> {
        Self::create(folder, None)
    }

    /// Simulates power losses, which keep all synced data.
    fn with_power_loss(folder: &Path) -> Arc<Self> {
        Self::with_simulator(folder, /* ignores_fsyncs */ false)
    }

    /// Simulates power losses on a disk on which fsyncs have no effect.
    fn with_power_loss_ignoring_fsyncs(folder: &Path) -> Arc<Self> {
        Self::with_simulator(folder, /* ignores_fsyncs */ true)
    }

    fn with_simulator(folder: &Path, ignores_fsyncs: bool) -> Arc<Self> {
        let power = PowerLossSimulator {
            ignores_fsyncs,
            random: 0x9e37_79b9_7f4a_7c15,
            ..PowerLossSimulator::default()
        };
        Self::create(folder, Some(Mutex::new(power)))
    }

    fn create(folder: &Path, power: Option<Mutex<PowerLossSimulator>>) -> Arc<Self> {
        let from = folder.join("node");
        drop(DataDir::open(&from).expect("new"));
        Arc::new(Self {
            from,
            to: folder.join("copies"),
            power,
            acknowledged: Mutex::default(),
            copies: Mutex::default(),
        })
    }

    /// Opens the directory for the first time.
    fn open(self: &Arc<Self>) -> Storage {
        let storage = open_with(&self.from, Arc::<Self>::clone(self));
        if let Some(power) = &self.power {
            // Opening has made the data file durable.
            let database = std::fs::read(self.from.join("db/db")).expect("database");
            power.lock().expect("lock").durable = database;
        }
        storage
    }

    fn acknowledge(&self, change: impl FnOnce(&mut AcknowledgedWrites)) {
        change(&mut self.acknowledged.lock().expect("lock"));
    }

    async fn append(&self, storage: &mut Storage, entries: Vec<Entry>) {
        let last = entries.last().map(|entry| entry.log_id);
        storage.log.blocking_append(entries).await.expect("append");
        self.acknowledge(|acknowledged| acknowledged.last = last);
    }

    async fn commit(&self, storage: &mut Storage, entries: Vec<Entry>) {
        let end = entries.last().expect("entries").log_id;
        self.append(storage, entries).await;
        storage
            .log
            .save_committed(Some(end))
            .await
            .expect("committed");
        apply_rest(storage).await;
        self.acknowledge(|acknowledged| acknowledged.applied = end.index + 1);
    }
}

/// Returns the state after each entry of `log`, keyed by the number of applied entries.
fn states(log: &[Entry]) -> BTreeMap<u64, State> {
    let mut state = State::default();
    let mut states = BTreeMap::from([(0, state.clone())]);
    for entry in log {
        if let EntryPayload::Normal(LoggedCommand::Known(command)) = &entry.payload {
            state.apply(command);
        }
        states.insert(entry.log_id.index + 1, state.clone());
    }
    states
}

/// Returns the number of log entries up to and including `log_id`.
fn entry_count(log_id: Option<LogId>) -> u64 {
    log_id.map_or(0, |log_id| log_id.index + 1)
}

/// Opens the directory that a crash left, checks its content, and runs openraft's startup on it.
async fn check(path: &Path, acknowledged: &AcknowledgedWrites, states: &BTreeMap<u64, State>) {
    let mut storage = open(path);
    let found = content(&mut storage).await;
    let context = format!("{}: {acknowledged:?}", path.display());

    // Nothing acknowledged is lost. In these comparisons, `None` is less than any value. After the
    // installation of a snapshot, the state can be ahead of the log.
    let newest_entry = found.last.max(found.applied);
    assert!(found.vote >= acknowledged.vote, "{context}");
    assert!(newest_entry >= acknowledged.last, "{context}");
    assert!(
        entry_count(newest_entry) >= acknowledged.applied,
        "{context}"
    );

    // The state matches its position in the log, and only applied entries are purged.
    assert_eq!(
        &found.state,
        &states[&entry_count(found.applied)],
        "{context}"
    );
    assert!(
        entry_count(found.purged) <= entry_count(found.applied),
        "{context}"
    );

    // After openraft's startup, the state is still correct, and no snapshot is ahead of it.
    StorageHelper::new(&mut storage.log, &mut storage.state)
        .with_id(1)
        .get_initial_state()
        .await
        .map(drop)
        .expect(&context);
    let started = content(&mut storage).await;
    assert_eq!(
        &started.state,
        &states[&entry_count(started.applied)],
        "{context}"
    );
    assert!(
        entry_count(started.snapshot.and_then(|meta| meta.last_log_id))
            <= entry_count(started.applied)
    );

    // The result of the startup survives another restart.
    storage.handle.close().await.expect("close");
    let mut reopened = open(path);
    assert_eq!(
        content(&mut reopened).await.applied,
        started.applied,
        "{context}"
    );
    reopened.handle.close().await.expect("close");
}

/// Checks all copies, and that each of `steps` was reached.
async fn check_all(crashes: &CrashHooks, states: &BTreeMap<u64, State>, steps: &[Step]) {
    let copies = std::mem::take(&mut *crashes.copies.lock().expect("lock"));
    for step in steps {
        assert!(
            copies.iter().any(|(reached, ..)| reached == step),
            "{step:?}"
        );
    }
    for (_, path, acknowledged) in copies {
        check(&path, &acknowledged, states).await;
    }
}

#[tokio::test]
async fn a_crash_at_any_step_of_the_log_loses_nothing_acknowledged() {
    let folder = tempfile::tempdir().expect("folder");
    let crashes = CrashHooks::new(folder.path());
    let states = write_a_log(&crashes).await;
    check_all(&crashes, &states, &STEPS_OF_THE_LOG).await;
}

#[tokio::test]
async fn a_loss_of_power_at_any_step_of_the_log_loses_nothing_acknowledged() {
    let folder = tempfile::tempdir().expect("folder");
    let crashes = CrashHooks::with_power_loss(folder.path());
    let states = write_a_log(&crashes).await;
    check_all(&crashes, &states, &STEPS_OF_THE_LOG).await;
}

/// Shows that the simulated power loss can lose data. Otherwise the previous test would prove
/// nothing.
#[tokio::test]
async fn without_fsyncs_a_loss_of_power_loses_what_was_acknowledged() {
    let folder = tempfile::tempdir().expect("folder");
    let crashes = CrashHooks::with_power_loss_ignoring_fsyncs(folder.path());
    let states = Arc::new(write_a_log(&crashes).await);
    let copies = std::mem::take(&mut *crashes.copies.lock().expect("lock"));
    let (copy_count, mut loss_count) = (copies.len(), 0);
    for (_, path, acknowledged) in copies {
        let states = Arc::clone(&states);
        // `check` panics if data is lost, which a separate task turns into an error.
        let check_task = task::spawn(async move { check(&path, &acknowledged, &states).await });
        loss_count += usize::from(check_task.await.is_err());
    }
    assert!(loss_count > copy_count / 4, "{loss_count} of {copy_count}");
}

const STEPS_OF_THE_LOG: [Step; 14] = [
    Step::EntriesWritten,
    Step::EntriesSynced,
    Step::VoteWritten,
    Step::VoteSynced,
    Step::Truncated,
    Step::PurgeSynced,
    Step::PurgeMarked,
    Step::PurgeHalfRemoved,
    Step::PurgeRemoved,
    Step::Applied,
    Step::SnapshotWritten,
    Step::SnapshotSynced,
    Step::SnapshotRenamed,
    Step::SnapshotStored,
];

/// Appends to, truncates and purges a log. Returns the state after each entry.
async fn write_a_log(crashes: &Arc<CrashHooks>) -> BTreeMap<u64, State> {
    let mut storage = crashes.open();
    storage.log.save_vote(&Vote::new(1, 1)).await.expect("vote");
    crashes.acknowledge(|acknowledged| acknowledged.vote = Some(Vote::new(1, 1)));
    crashes.commit(&mut storage, entries(1, 0..20)).await;
    crashes.append(&mut storage, entries(1, 20..30)).await;

    // A new leader replaces the entries from index 23 on, so those no longer have to survive.
    storage.log.save_vote(&Vote::new(2, 2)).await.expect("vote");
    crashes.acknowledge(|acknowledged| {
        acknowledged.vote = Some(Vote::new(2, 2));
        acknowledged.last = Some(log_id(1, 22));
    });
    storage
        .log
        .truncate_after(Some(log_id(1, 22)))
        .await
        .expect("truncate");
    crashes.commit(&mut storage, entries(2, 23..40)).await;

    build_snapshot(&mut storage).await;
    storage.log.purge(log_id(2, 35)).await.expect("purge");
    crashes.commit(&mut storage, entries(2, 40..50)).await;
    build_snapshot(&mut storage).await;
    storage.log.purge(log_id(2, 49)).await.expect("purge");
    storage.log.wait_for_purged_deletion().await;
    states(&[entries(1, 0..23), entries(2, 23..50)].concat())
}

const STEPS_OF_A_RENEWAL: [Step; 4] = [
    Step::RenewalStateCopied,
    Step::RenewalCopyClosed,
    Step::RenewalExchanged,
    Step::RenewalOldRemoved,
];

/// Renews the database, which replaces it with a fresh copy, while entries arrive. Then continues
/// with the new database. Returns the state after each entry.
async fn renew_a_database(crashes: &Arc<CrashHooks>) -> BTreeMap<u64, State> {
    let mut storage = crashes.open();
    storage.log.save_vote(&Vote::new(1, 1)).await.expect("vote");
    crashes.acknowledge(|acknowledged| acknowledged.vote = Some(Vote::new(1, 1)));
    crashes.commit(&mut storage, entries(1, 0..30)).await;
    let renewal = storage.handle.begin_renewal().await.expect("a copy");
    crashes.commit(&mut storage, entries(1, 30..40)).await;
    build_snapshot(&mut storage).await;
    storage.log.purge(log_id(1, 39)).await.expect("purge");
    crashes.commit(&mut storage, entries(1, 40..45)).await;
    crashes.append(&mut storage, entries(1, 45..50)).await;
    // Finish the purge first: the test hooks copy the directory at each step, and the renewal would
    // remove files during a copy.
    storage.log.wait_for_purged_deletion().await;
    let unfinished = renewal.finish().await.expect("renewed");
    assert!(unfinished.is_none(), "the renewal did not finish");
    storage.log.save_vote(&Vote::new(2, 2)).await.expect("vote");
    crashes.acknowledge(|acknowledged| acknowledged.vote = Some(Vote::new(2, 2)));
    crashes.commit(&mut storage, entries(2, 50..60)).await;
    storage.log.wait_for_purged_deletion().await;
    states(&[entries(1, 0..50), entries(2, 50..60)].concat())
}

#[tokio::test]
async fn a_crash_at_any_step_of_a_renewal_leaves_one_whole_database() {
    let folder = tempfile::tempdir().expect("folder");
    let crashes = CrashHooks::new(folder.path());
    let states = renew_a_database(&crashes).await;
    check_all(&crashes, &states, &STEPS_OF_A_RENEWAL).await;
}

#[tokio::test]
async fn a_loss_of_power_at_any_step_of_a_renewal_leaves_one_whole_database() {
    let folder = tempfile::tempdir().expect("folder");
    let crashes = CrashHooks::with_power_loss(folder.path());
    let states = renew_a_database(&crashes).await;
    check_all(&crashes, &states, &STEPS_OF_A_RENEWAL).await;
}

/// Installs a Raft snapshot at index 99 over a shorter or diverging log, with a crash at every
/// step. The follower's log starts out with the `committed` entries, followed by the `uncommitted`
/// ones.
async fn crash_at_any_step_of_an_installation(committed: Vec<Entry>, uncommitted: Vec<Entry>) {
    let folder = tempfile::tempdir().expect("folder");
    let mut leader = open(&folder.path().join("leader"));
    commit(&mut leader, entries(2, 0..100)).await;
    let snapshot = build_snapshot(&mut leader).await;

    let crashes = CrashHooks::new(folder.path());
    let mut storage = open_with(&crashes.from, Arc::<CrashHooks>::clone(&crashes));
    if !committed.is_empty() {
        crashes.commit(&mut storage, committed).await;
        build_snapshot(&mut storage).await;
    }
    if !uncommitted.is_empty() {
        crashes.append(&mut storage, uncommitted).await;
    }

    // Entries that a later leader overwrites were never committed, so they may be lost.
    crashes.acknowledge(|acknowledged| acknowledged.last = None);
    storage
        .state
        .install_snapshot(&snapshot.meta, snapshot.snapshot.clone())
        .await
        .expect("install");
    storage.log.purge(log_id(2, 99)).await.expect("purge");
    crashes.acknowledge(|acknowledged| {
        acknowledged.last = Some(log_id(2, 99));
        acknowledged.applied = 100;
    });
    crashes.commit(&mut storage, entries(4, 100..105)).await;
    storage.log.wait_for_purged_deletion().await;

    let steps = [
        Step::SnapshotStored,
        Step::InstallTreeWritten,
        Step::InstallTreeSynced,
        Step::InstallFlipped,
        Step::InstallFlipSynced,
        Step::InstallOldDropped,
        Step::PurgeMarked,
        Step::PurgeRemoved,
    ];
    let log = [entries(2, 0..100), entries(4, 100..105)].concat();
    check_all(&crashes, &states(&log), &steps).await;
}

#[tokio::test]
async fn a_crash_at_any_step_of_an_installation_leaves_the_old_or_the_new_state() {
    crash_at_any_step_of_an_installation(entries(2, 0..30), Vec::new()).await;
}

#[tokio::test]
async fn a_crash_while_a_new_node_installs_its_first_snapshot() {
    crash_at_any_step_of_an_installation(Vec::new(), Vec::new()).await;
}

/// The discarded entries have a later term than the snapshot.
#[tokio::test]
async fn a_crash_while_a_snapshot_replaces_entries_that_never_were_committed() {
    crash_at_any_step_of_an_installation(entries(2, 0..30), entries(3, 30..40)).await;
}

/// Appends, commits and applies entries without forcing a write of the state.
async fn commit_only(storage: &mut Storage, entries: Vec<Entry>) {
    let last = entries.last().map(|entry| entry.log_id);
    storage
        .log
        .blocking_append(entries.clone())
        .await
        .expect("append");
    storage.log.save_committed(last).await.expect("committed");
    storage.state.apply_all(entries).await.expect("apply");
}

#[tokio::test]
async fn a_kill_before_the_state_is_written_loses_nothing() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(&folder.path().join("node"));
    commit(&mut storage, entries(1, 0..10)).await;
    commit_only(&mut storage, entries(1, 10..30)).await;
    let before = content(&mut storage).await;
    let killed = folder.path().join("killed");
    copy_directory(&folder.path().join("node"), &killed);
    let mut restarted = open(&killed);
    // The state must be current even before Raft runs. A starting node looks up in the state which
    // root keys it needs, and a stale state could name a retired one.
    assert_eq!(content(&mut restarted).await, before);
    let mut initial = StorageHelper::new(&mut restarted.log, &mut restarted.state).with_id(1);
    initial.get_initial_state().await.map(drop).expect("start");
    assert_eq!(content(&mut restarted).await, before);
}

#[tokio::test]
async fn entries_are_purged_only_after_the_state_is_durable() {
    let folder = tempfile::tempdir().expect("folder");
    let mut storage = open(&folder.path().join("node"));
    commit_only(&mut storage, entries(1, 0..30)).await;
    storage.log.purge(log_id(1, 25)).await.expect("purge");
    // Storing a vote makes the earlier writes durable.
    storage.log.save_vote(&Vote::new(2, 2)).await.expect("vote");
    let killed = folder.path().join("killed");
    copy_directory(&folder.path().join("node"), &killed);
    let found = content(&mut open(&killed)).await;
    assert_eq!(found.purged, Some(log_id(1, 25)));
    assert_eq!(found.applied, Some(log_id(1, 29)));
}

/// Hooks that send a message when the given step is done.
struct StepNotifier {
    step: Step,
    sender: tokio::sync::mpsc::UnboundedSender<()>,
}

impl DiskHooks for StepNotifier {
    fn reached(&self, step: Step) {
        if step == self.step {
            let _ = self.sender.send(());
        }
    }
}

#[tokio::test]
async fn the_state_is_written_in_the_background() {
    let folder = tempfile::tempdir().expect("folder");
    let (sender, mut written) = tokio::sync::mpsc::unbounded_channel();
    let notifier = StepNotifier {
        step: Step::Applied,
        sender,
    };
    let mut storage = open_with(folder.path(), Arc::new(notifier));
    for index in 0..3 {
        commit_only(&mut storage, entries(1, index..index + 1)).await;

        let step = tokio::time::timeout(Duration::from_secs(30), written.recv()).await;
        assert_eq!(
            step,
            Ok(Some(())),
            "the state after entry {index} was not written in the background"
        );
    }
}

/// Hooks that block each write of the state until the channel's sender is dropped.
struct BlockedStateWrites(Mutex<std::sync::mpsc::Receiver<()>>);

impl DiskHooks for BlockedStateWrites {
    fn reached(&self, step: Step) {
        if step == Step::Applied {
            let _ = self.0.lock().expect("a receiver").recv();
        }
    }
}

#[tokio::test]
async fn a_large_change_is_visible_before_its_write_ends() {
    let folder = tempfile::tempdir().expect("folder");
    let (sender, receiver) = std::sync::mpsc::channel();
    let mut storage = open_with(folder.path(), Arc::new(BlockedStateWrites(receiver.into())));

    // Let the last two entries create 10 large keys each, which together exceed one batch of the
    // database.
    let mut log = entries(1, 0..4);
    for entry in &mut log[2..] {
        let proposals = (0..10).map(|number| Proposal {
            request_id: u128::from(entry.log_id.index * 100 + number),
            op: Op::CreateKey {
                name: format!("key-{}-{number}", entry.log_id.index),
                record: key(15_000),
            },
        });
        entry.payload = EntryPayload::Normal(
            Command {
                proposals: proposals.collect(),
            }
            .into(),
        );
    }

    let applied =
        tokio::time::timeout(Duration::from_secs(30), commit_only(&mut storage, log)).await;
    drop(sender);
    assert!(applied.is_ok());
    assert_eq!(storage.handle.applied().load().state.counts().keys, 20);
}
