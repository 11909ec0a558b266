//! Models the contents of a disk after a power cut, with the weakest guarantees that a file system may give.
//!
//! * A write is durable once an fsync of its file has completed that began after the write ended. Until then, any part
//!   may survive: nothing, everything, any subset of the writes or of their sectors, or only the new length, filled
//!   with zeros.
//! * A directory entry is durable after an fsync of its directory, by the same rule. Until then, any subset of the
//!   changes to names may survive.
//! * `sync_file_range` guarantees nothing or, with [`DurabilityRules::ranges_count`], the bytes but not the length of the file.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;

use super::trace::{Call, Event};
use super::{Failure, Random};

const SECTOR_BYTES: usize = 512;

/// Which sync calls make data durable.
#[derive(Clone, Copy)]
pub(super) struct DurabilityRules {
    /// Whether `sync_file_range` makes the bytes within the durable length durable.
    pub(super) ranges_count: bool,
    /// Whether to treat the fsyncs of the database file as the `sync_file_range` calls that they replace.
    pub(super) without_our_fsync: bool,
}

type FileId = usize;

/// A change to a file's content that is not durable yet.
#[derive(Clone)]
struct Change {
    end: usize,
    what: Content,
}

#[derive(Clone)]
enum Content {
    Bytes { offset: usize, data: Vec<u8> },
    Length(usize),
}

#[derive(Clone, Default)]
struct File {
    durable: Vec<u8>,
    pending: Vec<Change>,
}

/// A change to directory entries that is not durable yet.
#[derive(Clone)]
struct UnsyncedDirectoryChange {
    end: usize,
    what: DirectoryEntryOperation,
    /// Directories that must still be synced to make the change durable.
    directories: BTreeSet<String>,
}

#[derive(Clone)]
enum DirectoryEntryOperation {
    Add(String, FileId),
    AddDirectory(String),
    Move(String, String),
    /// Swaps two directories, including their contents.
    Exchange(String, String),
    Remove(String),
}

/// Directories and files by path.
#[derive(Clone, Default)]
struct Names {
    files: BTreeMap<String, FileId>,
    directories: BTreeSet<String>,
}

impl Names {
    /// Applies a change. Returns `false` if the path to move or remove doesn't exist.
    fn change(&mut self, what: &DirectoryEntryOperation) -> bool {
        match what {
            // The storage moves a directory only to a free name, which makes the move an exchange.
            DirectoryEntryOperation::Move(from, to) if self.directories.contains(from) => {
                return !self.directories.contains(to)
                    && self.change(&DirectoryEntryOperation::Exchange(from.clone(), to.clone()));
            }
            DirectoryEntryOperation::Add(path, file) => {
                self.files.insert(path.clone(), *file);
            }
            DirectoryEntryOperation::AddDirectory(path) => {
                self.directories.insert(path.clone());
            }
            DirectoryEntryOperation::Move(from, to) => match self.files.remove(from) {
                Some(file) => {
                    self.files.insert(to.clone(), file);
                }
                None => return false,
            },
            DirectoryEntryOperation::Exchange(one, other) => {
                let moved = |path: &str| {
                    let moved = [(one, other), (other, one)]
                        .into_iter()
                        .find_map(|(from, to)| {
                            let rest = path.strip_prefix(from.as_str())?;
                            let is_below = rest.is_empty() || rest.starts_with('/');
                            is_below.then(|| format!("{to}{rest}"))
                        });
                    moved.unwrap_or_else(|| path.to_owned())
                };
                self.files = std::mem::take(&mut self.files)
                    .into_iter()
                    .map(|(path, file)| (moved(&path), file))
                    .collect();
                self.directories = std::mem::take(&mut self.directories)
                    .into_iter()
                    .map(|path| moved(&path))
                    .collect();
            }
            DirectoryEntryOperation::Remove(path) => {
                return self.files.remove(path).is_some() | self.directories.remove(path);
            }
        }
        true
    }
}

/// State of the simulated disk during the replay of a recording.
pub(super) struct Disk {
    rules: DurabilityRules,
    folder: String,
    files: Vec<File>,
    now: Names,
    durable: Names,
    pending: Vec<UnsyncedDirectoryChange>,
}

impl Disk {
    /// Creates an empty disk on which the directory `folder` is durable.
    pub(super) fn new(folder: &str, rules: DurabilityRules) -> Self {
        let root = Names {
            directories: BTreeSet::from([folder.to_owned()]),
            files: BTreeMap::new(),
        };
        Self {
            rules,
            folder: folder.to_owned(),
            files: Vec::new(),
            now: root.clone(),
            durable: root,
            pending: Vec::new(),
        }
    }

    /// Replays one system call.
    pub(super) fn replay_call(&mut self, event: &Event) -> Result<(), Failure> {
        let end = event.end;
        match &event.call {
            Call::Create { path, truncate } => match self.now.files.get(path) {
                Some(file) if *truncate => self.change(*file, end, Content::Length(0)),
                Some(_) => {}
                None => {
                    self.files.push(File::default());
                    let file = self.files.len() - 1;
                    self.name(
                        end,
                        DirectoryEntryOperation::Add(path.clone(), file),
                        [path],
                    );
                }
            },
            Call::Write { path, offset, data } => {
                let offset = usize::try_from(*offset)?;
                let data = data.clone();
                self.change(self.file(path)?, end, Content::Bytes { offset, data });
            }
            Call::SetLength { path, length } => {
                let length = usize::try_from(*length)?;
                self.change(self.file(path)?, end, Content::Length(length));
            }
            Call::Sync { path } if self.now.directories.contains(path) => {
                self.sync_names(path, event.start);
            }
            Call::Sync { path } if self.rules.without_our_fsync && path.ends_with("/db/db") => {
                self.sync_range(path, event.start)?;
            }
            Call::Sync { path } => {
                let file = self.file(path)?;
                self.files[file].sync(event.start);
            }
            Call::SyncRange { path } => self.sync_range(path, event.start)?,
            Call::Said(_) => {}
            Call::Rename { from, to } => {
                self.name(
                    end,
                    DirectoryEntryOperation::Move(from.clone(), to.clone()),
                    [from, to],
                );
            }
            Call::Exchange { one, other } => {
                let exchanged = DirectoryEntryOperation::Exchange(one.clone(), other.clone());
                self.name(end, exchanged, [one, other]);
            }
            Call::Unlink { path } => {
                self.name(end, DirectoryEntryOperation::Remove(path.clone()), [path]);
            }
            Call::MakeDirectory { path } => {
                self.name(
                    end,
                    DirectoryEntryOperation::AddDirectory(path.clone()),
                    [path],
                );
            }
        }
        Ok(())
    }

    fn sync_range(&mut self, path: &str, started: usize) -> Result<(), Failure> {
        if self.rules.ranges_count {
            let file = self.file(path)?;
            self.files[file].sync_bytes(started);
        }
        Ok(())
    }

    fn file(&self, path: &str) -> Result<FileId, Failure> {
        self.now
            .files
            .get(path)
            .copied()
            .ok_or_else(|| format!("{path} was never created").into())
    }

    fn change(&mut self, file: FileId, end: usize, what: Content) {
        self.files[file].pending.push(Change { end, what });
    }

    fn name<const N: usize>(
        &mut self,
        end: usize,
        what: DirectoryEntryOperation,
        paths: [&String; N],
    ) {
        self.now.change(&what);
        let directories = paths
            .into_iter()
            .map(|path| parent(path).to_owned())
            .collect();
        self.pending.push(UnsyncedDirectoryChange {
            end,
            what,
            directories,
        });
    }

    fn sync_names(&mut self, directory: &str, started: usize) {
        for change in std::mem::take(&mut self.pending) {
            let mut change = change;
            if change.end < started {
                change.directories.remove(directory);
            }
            if change.directories.is_empty() {
                self.durable.change(&change.what);
            } else {
                self.pending.push(change);
            }
        }
    }

    /// Writes one of the many possible results of a power cut at this moment below `target`. `in_progress` lists the
    /// calls in progress.
    pub(super) fn simulate_power_cut(
        &self,
        target: &Path,
        in_progress: &[&Event],
        random: &mut Random,
    ) -> Result<(), Failure> {
        let mut names = self.durable.clone();
        let style = random.below(4);
        let wanted = random.below(self.pending.len() + 1);
        for (number, change) in self.pending.iter().enumerate() {
            let happened = match style {
                0 => false,
                1 => true,
                2 => number < wanted,
                _ => random.below(2) == 0,
            };
            if happened {
                names.change(&change.what);
            }
        }

        let place = |path: &str| {
            target.join(
                path.trim_start_matches(&self.folder)
                    .trim_start_matches('/'),
            )
        };
        for directory in &names.directories {
            // A directory whose parent was lost is unreachable.
            if directory == &self.folder || names.directories.contains(parent(directory)) {
                std::fs::create_dir_all(place(directory))?;
            }
        }

        let mut unfinished: HashMap<FileId, Vec<Content>> = HashMap::new();
        for event in in_progress {
            if let Call::Write { path, offset, data } = &event.call
                && let Some(file) = self.now.files.get(path)
            {
                let offset = usize::try_from(*offset)?;
                let data = data.clone();
                unfinished
                    .entry(*file)
                    .or_default()
                    .push(Content::Bytes { offset, data });
            }
        }

        for (path, file) in &names.files {
            if place(parent(path)).is_dir() {
                let more = unfinished.remove(file).unwrap_or_default();
                std::fs::write(place(path), self.files[*file].after_cut(more, random))?;
            }
        }
        Ok(())
    }
}

impl File {
    fn sync(&mut self, started: usize) {
        for change in std::mem::take(&mut self.pending) {
            if change.end < started {
                change.what.apply(&mut self.durable);
            } else {
                self.pending.push(change);
            }
        }
    }

    /// Makes written bytes durable, but not the file's new length.
    fn sync_bytes(&mut self, started: usize) {
        for change in &self.pending {
            if let Content::Bytes { offset, data } = &change.what
                && change.end < started
            {
                let end = self.durable.len().min(offset + data.len());
                if *offset < end {
                    self.durable[*offset..end].copy_from_slice(&data[..end - offset]);
                }
            }
        }
    }

    /// Returns the file's content after a power cut, chosen at random from the possible outcomes.
    fn after_cut(&self, unfinished: Vec<Content>, random: &mut Random) -> Vec<u8> {
        let mut content = self.durable.clone();
        let written = self.pending.iter().map(|change| change.what.clone());
        let changes: Vec<Content> = written.chain(unfinished).collect();
        let style = random.below(6);
        let first = random.below(changes.len() + 1);
        for (number, change) in changes.iter().enumerate() {
            match style {
                0 => {}
                1 => change.apply(&mut content),
                2 if number < first => change.apply(&mut content),
                2 if number == first => change.apply_torn(&mut content, random),
                2 => {}
                3 if random.below(2) == 0 => change.apply(&mut content),
                3 => {}
                4 => change.apply_torn(&mut content, random),
                _ => change.apply_length(&mut content),
            }
        }
        content
    }
}

impl Content {
    fn apply(&self, content: &mut Vec<u8>) {
        self.apply_length(content);
        if let Self::Bytes { offset, data } = self {
            content[*offset..offset + data.len()].copy_from_slice(data);
        }
    }

    /// Applies only the new file length, filling any growth with zeros.
    fn apply_length(&self, content: &mut Vec<u8>) {
        match self {
            Self::Bytes { offset, data } if offset + data.len() > content.len() => {
                content.resize(offset + data.len(), 0);
            }
            Self::Bytes { .. } => {}
            Self::Length(length) => content.resize(*length, 0),
        }
    }

    /// Applies a random subset of the write's sectors.
    fn apply_torn(&self, content: &mut Vec<u8>, random: &mut Random) {
        let Self::Bytes { offset, data } = self else {
            return self.apply(content);
        };
        let mut at = 0;
        while at < data.len() {
            let sector_end = (offset + at) / SECTOR_BYTES * SECTOR_BYTES + SECTOR_BYTES;
            let end = data.len().min(sector_end - offset);
            if random.below(2) == 0 {
                let part = Self::Bytes {
                    offset: offset + at,
                    data: data[at..end].to_owned(),
                };
                part.apply(content);
            }
            at = end;
        }
    }
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}
