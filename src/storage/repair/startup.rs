//! Opens the database at startup.
//!
//! Opening a database writes to it, so a temporary copy is verified first. The copy is checked
//! against two files outside the database: the [witness file](crate::log::witness) and the
//! [log mirror](crate::log::mirror). A corrupted database is rebuilt and verified again. Only then
//! is the database itself opened.
//!
//! If a crash interrupts a [renewal](crate::renewal::Renewal), a second database remains on the
//! disk: the *renewal database*.

use std::sync::Arc;

use crate::db::engine::Engine;
use crate::db::{self, DurableDb, Tables};
use crate::dir::{COPY_DIR, DataDir, swap};
use crate::error::{DbError, OpenError, catch_panic};
use crate::log::history::LogHistory;
use crate::log::mirror::{LogMirror, MirrorContent};
use crate::log::table::LogPositions;
use crate::log::witness::WitnessFile;
use crate::repair::rebuild::IntactData;
use crate::repair::working_copy;
use crate::state::table::{LoadedState, StoredState};
use crate::{log, state};

/// Describes the failed operation in error messages about reading the data at startup.
const READ_ACTION: &str = "read the stored data";

/// What to do if the database is corrupted and can't be rebuilt completely.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnDataLoss {
    /// Return an error, so that the node doesn't start.
    Refuse,
    /// Continue with the data that is readable. The node must never rejoin its former cluster
    /// afterwards.
    Continue,
}

/// An open database with its verified content.
pub(crate) struct OpenedDb {
    pub(crate) db: DurableDb,
    pub(crate) witness: WitnessFile,
    pub(crate) mirror: LogMirror,
    pub(crate) positions: LogPositions,
    pub(crate) history: LogHistory,
    pub(crate) loaded: LoadedState,
    /// Description of the corruption and of its effect, or `None` if the database was intact.
    pub(crate) damage: Option<String>,
}

/// The verified content of a database.
struct VerifiedContent {
    stored_state: StoredState,
    positions: LogPositions,
    history: LogHistory,
    mirror: LogMirror,
}

/// Opens the database of `dir`. `boot_id` identifies the machine's current boot. Blocks.
pub(crate) fn open(
    engine: Arc<dyn Engine>,
    dir: DataDir,
    boot_id: Option<&str>,
    on_loss: OnDataLoss,
) -> Result<OpenedDb, OpenError> {
    let path = dir.path().to_owned();
    let has_renewal_database = working_copy::has_renewal_database(&path);
    // The renewal database may be the only intact one, so keep it until the current database has
    // been verified.
    if has_renewal_database {
        tracing::warn!(
            other = %path.join(COPY_DIR).display(),
            "a renewal of the database was interrupted: the other one is removed as soon as this \
             one has been read"
        );
    } else if let Err(error) = working_copy::remove_leftover(&dir) {
        // Only warn: the leftover files may be owned by root, in which case this process can't
        // remove them.
        tracing::warn!("{error}; delete this leftover of a recovery to free disk space");
    }

    let mut witness = WitnessFile::open(&dir.witness())?;
    // After a killed process, data may be readable without being durable. What this start reads,
    // such as a vote, must not be lost later.
    db::make_files_durable(&dir)?;

    let (verified, damage) = match verify(&*engine, &dir, &witness, boot_id) {
        Ok(verified) => (verified, None),
        Err(error) => {
            let damage = rebuild(error, &engine, &dir, &mut witness, boot_id, on_loss)?;
            (verify(&*engine, &dir, &witness, boot_id)?, Some(damage))
        }
    };
    let VerifiedContent {
        stored_state,
        positions,
        history,
        mirror,
    } = verified;

    // Open the database itself. Complete the operations that a crash has interrupted, and apply the
    // committed entries that the stored state lacks.
    let db = DurableDb::open(engine, dir)?;
    let loaded = catch_panic(READ_ACTION, || {
        check_same_content(db.tables(), &stored_state, positions)?;
        stored_state.remove_other_tables(db.tables())?;
        log::table::finish_purge(db.tables(), positions, &witness)?;
        stored_state.load_up_to(positions.committed, db.tables())
    })
    .map_err(|error| OpenError::from_read_error(&path, &error))?;

    // The current database is verified and durable, so other databases can be removed.
    swap::remove_unused(&path)?;
    if has_renewal_database {
        working_copy::remove_leftover(db.dir())?;
    }

    Ok(OpenedDb {
        db,
        witness,
        mirror,
        positions,
        history,
        loaded,
        damage,
    })
}

/// Reads and verifies a copy of the database. If it is intact, writes a new log mirror.
fn verify(
    engine: &dyn Engine,
    dir: &DataDir,
    witness: &WitnessFile,
    boot_id: Option<&str>,
) -> Result<VerifiedContent, OpenError> {
    db::read_copy(engine, dir, |tables| {
        let result = catch_panic(READ_ACTION, || {
            let stored_state = state::table::read(tables)?;
            let history = LogHistory::default();
            let positions =
                log::table::load(tables, stored_state.last_applied(), witness, &history)?;
            log::table::check_purged_part(tables, positions)?;

            let entries = || log::table::entries_after(tables, positions.purged);
            // Compare the log with the existing mirror, before `rewrite` replaces its files.
            let old_mirror = MirrorContent::read(&dir.database(), boot_id);
            old_mirror.check(entries()?)?;

            let mirror = LogMirror::new(dir.database(), boot_id.map(str::to_owned));
            mirror.rewrite(positions.vote, entries()?);

            Ok(VerifiedContent {
                stored_state,
                positions,
                history,
                mirror,
            })
        });
        result.map_err(|error| OpenError::from_read_error(dir.path(), &error))
    })
}

/// Rebuilds the database if `error` may be caused by corruption, and returns a description of what
/// happened.
///
/// After [`OpenError::Newer`], the database is rebuilt only if nothing is lost. The attempt is
/// worthwhile, because corrupted bytes can look like the data of a newer release. It is also safe:
/// data that really is newer is unreadable in the log mirror and the Raft snapshot too, and
/// therefore counts as lost.
fn rebuild(
    mut error: OpenError,
    engine: &Arc<dyn Engine>,
    dir: &DataDir,
    witness: &mut WitnessFile,
    boot_id: Option<&str>,
    on_loss: OnDataLoss,
) -> Result<String, OpenError> {
    // Borrow the reason mutably, so that it can be extended if `error` is returned after all.
    let (reason, may_be_newer) = match &mut error {
        OpenError::Unusable { reason, .. }
        | OpenError::Untrustworthy { reason, .. }
        | OpenError::Unknown { reason, .. } => (reason, false),
        OpenError::Newer { reason, .. } => (reason, true),
        OpenError::UnsupportedSystem(_) | OpenError::Dir(_) | OpenError::Io { .. } => {
            return Err(error);
        }
    };

    let mut data = IntactData::collect(dir, witness, boot_id);
    if on_loss == OnDataLoss::Continue && data.missing().is_some() {
        data.add_from_database(&**engine, dir);
    }

    let missing = data.missing();
    if let Some(missing) = &missing {
        if may_be_newer {
            return Err(error);
        }

        let has_usable_data = data.last().is_some();
        let may_rebuild = on_loss == OnDataLoss::Continue && has_usable_data;
        if !may_rebuild {
            *reason = format!("{reason}; it can't be rebuilt: {missing}");
            return Err(error);
        }
    }

    let replaced = data
        .rebuild(Arc::clone(engine), dir, witness)
        .map_err(|failure| OpenError::Io {
            path: dir.path().display().to_string(),
            reason: format!("{reason}; rebuilding the database failed: {failure}"),
            is_disk_full: failure.is_disk_full(),
        })?;

    let effect = missing.as_deref().unwrap_or("nothing is lost");
    let damage = format!("the database is corrupted ({reason}); {effect}");
    tracing::error!(
        corrupted = %replaced.display(),
        "{damage}. This node has rebuilt the database; check the disk, and then move the \
         corrupted database off the host"
    );
    Ok(damage)
}

/// Checks that the database has the same vote, last entry and state position as its verified copy.
/// They can differ if the disk returns other bytes at each read.
fn check_same_content(
    tables: &Tables,
    stored_state: &StoredState,
    positions: LogPositions,
) -> Result<(), DbError> {
    let vote = log::table::get(&tables.meta, log::table::VOTE, "the vote")?;
    let newest = log::table::newest_entry(&tables.log)?;
    // An empty log has no last entry to compare: its table may still have purged entries.
    let is_log_empty = positions.last == positions.purged;
    let has_last = is_log_empty || newest == positions.last;
    if has_last && vote == positions.vote && stored_state.is_position_of(tables)? {
        return Ok(());
    }
    Err(DbError::Damaged(
        "the database differs from the copy that was just verified".to_owned(),
    ))
}
