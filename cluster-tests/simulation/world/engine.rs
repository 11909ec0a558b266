//! A database engine without threads, which replaces sled.
//!
//! The trees are in memory, and each change is appended to the data file. Like sled, the engine buffers its writes,
//! keeps old values in its file, and ignores an incomplete change at the end of the file.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{Read as _, Write as _};
use std::ops::Bound;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use bincode::config::standard;
use keswick_storage::{Database, DbError, Engine, EngineOpenFailure, Tree, TreeChange, TreeRange};

use super::disk;
use super::timeline::{self, ProcessId};

/// One atomic change in the data file: the name of a tree, and its changes or `None` to drop the tree.
///
/// bincode encodes this tuple without serde, which would copy keys and values byte by byte.
type Record = (String, Option<Vec<TreeChange>>);

/// The engine of one process.
pub(super) struct JournalEngine(pub(super) ProcessId);

struct Journal {
    process: ProcessId,
    file: File,
    /// Records that are not in the file yet, and are lost if the process is killed.
    buffer: Vec<u8>,
    trees: BTreeMap<String, BTreeMap<Vec<u8>, Vec<u8>>>,
}

#[derive(Clone)]
struct JournalDatabase(Arc<Mutex<Journal>>);

#[derive(Clone)]
struct JournalTree {
    database: JournalDatabase,
    name: String,
}

impl Engine for JournalEngine {
    fn open(&self, path: &Path) -> Result<Box<dyn Database>, EngineOpenFailure> {
        let mut file = OpenOptions::new()
            .read(true)
            .append(true)
            .create(true)
            .open(path.join("db"))
            .expect("a data file");
        let mut content = Vec::new();
        file.read_to_end(&mut content).expect("a readable file");

        let mut journal = Journal {
            process: self.0,
            file,
            buffer: Vec::new(),
            trees: BTreeMap::new(),
        };
        let mut offset = 0;
        while let Ok((record, bytes)) = bincode::decode_from_slice(&content[offset..], standard()) {
            journal.apply(record);
            offset += bytes;
        }

        journal
            .file
            .set_len(offset as u64)
            .expect("a writable file");
        Ok(Box::new(JournalDatabase(Arc::new(Mutex::new(journal)))))
    }

    fn syncs_before_overwriting(&self) -> bool {
        true
    }
}

impl Journal {
    fn write(&mut self, record: Record) {
        bincode::encode_into_std_write(&record, &mut self.buffer, standard()).expect("a record");
        self.apply(record);
        // Flush at random moments, as sled's background thread does.
        if disk::with(self.process.node, |disk| disk.rng.chance(20)) {
            self.flush();
        }
    }

    fn apply(&mut self, record: Record) {
        match record {
            (name, Some(changes)) => {
                let tree = self.trees.entry(name).or_default();
                for (key, value) in changes {
                    match value {
                        Some(value) => tree.insert(key, value),
                        None => tree.remove(&key),
                    };
                }
            }
            (name, None) => drop(self.trees.remove(&name)),
        }
    }

    fn flush(&mut self) {
        self.file.write_all(&self.buffer).expect("a writable file");
        self.buffer.clear();
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        if timeline::is_running(self.process) {
            self.flush();
        }
    }
}

impl JournalDatabase {
    fn journal(&self) -> MutexGuard<'_, Journal> {
        self.0.lock().expect("a journal")
    }
}

impl Database for JournalDatabase {
    fn open_tree(&self, name: &str) -> Result<Arc<dyn Tree>, DbError> {
        let (mut journal, name) = (self.journal(), name.to_owned());
        if !journal.trees.contains_key(&name) {
            journal.write((name.clone(), Some(Vec::new())));
        }
        Ok(Arc::new(JournalTree {
            database: self.clone(),
            name,
        }))
    }

    fn drop_tree(&self, name: &str) -> Result<(), DbError> {
        self.journal().write((name.to_owned(), None));
        Ok(())
    }

    fn tree_names(&self) -> Vec<String> {
        self.journal().trees.keys().cloned().collect()
    }

    fn sync(&self) -> Result<(), DbError> {
        let mut journal = self.journal();
        journal.flush();
        journal.file.sync_data().expect("a writable file");
        Ok(())
    }
}

impl JournalTree {
    fn read<T>(&self, read: impl FnOnce(&BTreeMap<Vec<u8>, Vec<u8>>) -> T) -> Result<T, DbError> {
        let found = self.database.journal().trees.get(&self.name).map(read);
        found.ok_or_else(|| {
            let reason = format!("the tree '{}' was dropped", self.name);
            DbError::Engine(Arc::new(std::io::Error::other(reason)))
        })
    }
}

impl Tree for JournalTree {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, DbError> {
        self.read(|tree| tree.get(key).cloned())
    }

    fn range(&self, start: &[u8]) -> TreeRange {
        let (own, mut start) = (self.clone(), Bound::Included(start.to_vec()));
        Box::new(std::iter::from_fn(move || {
            let next = own.read(|tree| {
                let (key, value) = tree
                    .range::<Vec<u8>, _>((start.as_ref(), Bound::Unbounded))
                    .next()?;
                start = Bound::Excluded(key.clone());
                Some((key.clone(), value.clone()))
            });
            next.transpose()
        }))
    }

    fn last_key(&self) -> Result<Option<Vec<u8>>, DbError> {
        self.read(|tree| tree.keys().next_back().cloned())
    }

    fn apply(&self, change: TreeChange) -> Result<(), DbError> {
        self.apply_all(vec![change])
    }

    fn apply_all(&self, changes: Vec<TreeChange>) -> Result<(), DbError> {
        self.read(|_| ())?;
        self.database
            .journal()
            .write((self.name.clone(), Some(changes)));
        Ok(())
    }
}
