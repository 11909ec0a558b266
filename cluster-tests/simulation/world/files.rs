//! Keeps apart what was written to the files of a disk and what is durable.
//!
//! The nodes use real files, but their fsyncs only update this model. A file's content is durable after an fsync of the
//! file, and its name after an fsync of the directory. After a power cut, a directory has either its durable or its
//! current entries, and a file has a random part of what was appended to it.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};
use std::path::{Path, PathBuf};

use rustix::fs::FileType;

use crate::harness::random::rng::Rng;

/// Files up to this size may be overwritten in place. Larger files are only appended to.
const SMALL_FILE_BYTES: usize = 512;

type InodeNumber = u64;

/// The content of a file or directory at one point in time.
#[derive(Clone)]
pub(crate) enum DiskImage {
    File(Vec<u8>),
    Directory(BTreeMap<OsString, Self>),
}

impl DiskImage {
    pub(crate) const EMPTY: Self = Self::Directory(BTreeMap::new());

    /// Removes the file or directory at `path`, if it exists.
    pub(crate) fn remove(&mut self, path: &[&str]) {
        match (self, path) {
            (Self::Directory(entries), [name]) => drop(entries.remove(OsStr::new(name))),
            (Self::Directory(entries), [name, rest @ ..]) => {
                if let Some(entry) = entries.get_mut(OsStr::new(name)) {
                    entry.remove(rest);
                }
            }
            _ => {}
        }
    }

    /// Returns the path of a file that contains one of `needles`, or `None` if there is no such file.
    pub(crate) fn find(&self, needles: &[Vec<u8>]) -> Option<PathBuf> {
        match self {
            Self::File(content) => {
                let contains = |needle: &Vec<u8>| memchr::memmem::find(content, needle).is_some();
                needles.iter().any(contains).then(PathBuf::new)
            }
            Self::Directory(entries) => entries
                .iter()
                .find_map(|(name, entry)| Some(Path::new(name).join(entry.find(needles)?))),
        }
    }
}

/// The durable part of a file or directory.
struct Inode {
    /// Keeps the inode readable after it was removed, and keeps its number from being reused.
    handle: File,
    is_directory: bool,
    durable_entries: BTreeMap<OsString, InodeNumber>,
    durable_bytes: usize,
    /// Durable content of a file of up to [`SMALL_FILE_BYTES`]. Empty for a larger file.
    durable_content: Vec<u8>,
}

/// The files below one directory.
pub(super) struct Files {
    root: PathBuf,
    inodes: BTreeMap<InodeNumber, Inode>,
}

fn path_of(file: BorrowedFd<'_>) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

impl Files {
    /// Replaces the directory `root` with `image`, all of which is durable.
    pub(super) fn create(root: PathBuf, image: &DiskImage) -> Self {
        if root.exists() {
            std::fs::remove_dir_all(&root).expect("a removable directory");
        }
        let mut files = Self {
            root: root.clone(),
            inodes: BTreeMap::new(),
        };
        files.write(&root, image);
        files
    }

    fn write(&mut self, path: &Path, image: &DiskImage) {
        match image {
            DiskImage::File(content) => std::fs::write(path, content).expect("a writable file"),
            DiskImage::Directory(entries) => {
                std::fs::create_dir(path).expect("a new directory");
                for (name, entry) in entries {
                    self.write(&path.join(name), entry);
                }
            }
        }
        self.fsync(File::open(path).expect("a file").as_fd());
    }

    /// Makes the current content of a file, or the current entries of a directory, durable.
    pub(super) fn fsync(&mut self, file: BorrowedFd<'_>) {
        let (number, bytes) = self.register(file);
        let entries = self.inodes[&number]
            .is_directory
            .then(|| self.entries(number));
        let inode = self.inodes.get_mut(&number).expect("an inode");
        match entries {
            Some(entries) => inode.durable_entries = entries,
            None if bytes <= SMALL_FILE_BYTES => inode.durable_content = inode.content(),
            None => inode.durable_content.clear(),
        }
        inode.durable_bytes = bytes;
    }

    /// Returns everything that was written, whether it is durable or not.
    pub(super) fn written(&mut self) -> DiskImage {
        self.image(None)
    }

    /// Returns what a power cut at this moment leaves.
    pub(super) fn after_power_cut(&mut self, rng: &mut Rng) -> DiskImage {
        self.image(Some(rng))
    }

    fn image(&mut self, power_cut: Option<&mut Rng>) -> DiskImage {
        let (root, _) = self.register(File::open(&self.root).expect("a directory").as_fd());
        self.image_of(root, power_cut)
    }

    fn image_of(&mut self, number: InodeNumber, mut power_cut: Option<&mut Rng>) -> DiskImage {
        let inode = &self.inodes[&number];
        if !inode.is_directory {
            return DiskImage::File(
                power_cut.map_or_else(|| inode.content(), |rng| inode.surviving_content(rng)),
            );
        }
        let entries = if power_cut.as_mut().is_some_and(|rng| rng.chance(50)) {
            inode.durable_entries.clone()
        } else {
            self.entries(number)
        };
        let images = entries
            .into_iter()
            .map(|(name, number)| (name, self.image_of(number, power_cut.as_deref_mut())))
            .collect();
        DiskImage::Directory(images)
    }

    /// Returns the current entries of a directory.
    fn entries(&mut self, directory: InodeNumber) -> BTreeMap<OsString, InodeNumber> {
        let listed = std::fs::read_dir(path_of(self.inodes[&directory].handle.as_fd()));
        // A directory that was removed can't be listed, and is empty.
        listed
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| {
                let file = File::open(entry.path()).expect("a readable file");
                (entry.file_name(), self.register(file.as_fd()).0)
            })
            .collect()
    }

    /// Adds `file` to the model if it is new. Returns its inode number and its size.
    fn register(&mut self, file: BorrowedFd<'_>) -> (InodeNumber, usize) {
        let status = rustix::fs::fstat(file).expect("an open file");
        self.inodes.entry(status.st_ino).or_insert_with(|| Inode {
            // Open the file again, because a copy of the descriptor would share the node's file locks.
            handle: File::open(path_of(file)).expect("a readable file"),
            is_directory: FileType::from_raw_mode(status.st_mode) == FileType::Directory,
            durable_entries: BTreeMap::new(),
            durable_bytes: 0,
            durable_content: Vec::new(),
        });
        (
            status.st_ino,
            usize::try_from(status.st_size).expect("a size"),
        )
    }
}

impl Inode {
    fn content(&self) -> Vec<u8> {
        std::fs::read(path_of(self.handle.as_fd())).expect("a readable file")
    }

    /// Returns the content after a power cut. An overwrite survives as a whole or not at all. Of appended bytes, any
    /// number survives.
    fn surviving_content(&self, rng: &mut Rng) -> Vec<u8> {
        let mut content = self.content();
        if !content.starts_with(&self.durable_content) {
            return if rng.chance(50) {
                content
            } else {
                self.durable_content.clone()
            };
        }
        let appended = content.len().saturating_sub(self.durable_bytes);
        let torn = rng.below(appended + 1);
        content.truncate(self.durable_bytes + rng.pick(&[0, torn, appended]));
        content
    }
}
