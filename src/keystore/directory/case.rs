//! Detects whether file names in a directory are case-insensitive. This depends on the file system.
//! On ext4 and f2fs, it is a per-directory setting.

use rustix::fd::BorrowedFd;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat, openat, statat, unlinkat};
use rustix::io::Errno;

use super::KEY_FILES_TRIED_MAX;
use super::stale::temporary_name;

/// What the lookup of one directory entry has shown about file names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Case {
    Insensitive,
    Sensitive,
    /// The name has no letters, the entry was just removed, or the file has several hard links,
    /// which could be the two spellings.
    Inconclusive,
}

/// Returns whether file names in `directory` are case-insensitive.
///
/// Looks up an existing entry with the case of its name inverted. If no entry is suitable, probes
/// with a temporary file. If that file can't be created, the directory counts as case-sensitive.
pub(super) fn ignores_case(directory: BorrowedFd<'_>) -> Result<bool, Errno> {
    let stat = |name: &str| statat(directory, name, AtFlags::SYMLINK_NOFOLLOW);
    for entry in Dir::read_from(directory)?.take(KEY_FILES_TRIED_MAX) {
        if let Ok(name) = entry?.file_name().to_str() {
            match probe_case(stat, name) {
                Case::Insensitive => return Ok(true),
                Case::Sensitive => return Ok(false),
                Case::Inconclusive => {}
            }
        }
    }

    let Ok(name) = temporary_name() else {
        return Ok(false);
    };
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let Ok(_file) = openat(directory, &name, flags, Mode::RUSR | Mode::WUSR) else {
        return Ok(false);
    };

    let case = probe_case(stat, &name);
    // Ignore the error: a leftover temporary file is removed later, when it is stale.
    let _ = unlinkat(directory, &name, AtFlags::empty());
    Ok(case == Case::Insensitive)
}

/// Tests whether the directory entry `name` can also be found with upper and lower case swapped.
fn probe_case(stat: impl Fn(&str) -> Result<Stat, Errno>, name: &str) -> Case {
    let swap_case = |char: char| {
        if char.is_ascii_uppercase() {
            char.to_ascii_lowercase()
        } else {
            char.to_ascii_uppercase()
        }
    };
    let swapped_name: String = name.chars().map(swap_case).collect();
    if swapped_name == name {
        return Case::Inconclusive;
    }

    let Ok(original) = stat(name) else {
        return Case::Inconclusive;
    };
    let is_directory = FileType::from_raw_mode(original.st_mode).is_dir();
    match stat(&swapped_name) {
        Ok(swapped) if (swapped.st_dev, swapped.st_ino) == (original.st_dev, original.st_ino) => {
            let has_one_name = is_directory || original.st_nlink == 1;
            if has_one_name {
                Case::Insensitive
            } else {
                Case::Inconclusive
            }
        }
        // The swapped name belongs to another file.
        Ok(_) => Case::Sensitive,
        // The swapped name is missing, although the entry still exists.
        Err(Errno::NOENT) if stat(name).is_ok() => Case::Sensitive,
        Err(_) => Case::Inconclusive,
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::AsFd as _;

    use super::*;

    #[test]
    fn an_entry_is_looked_up_in_the_opposite_case() {
        let root = tempfile::tempdir().expect("a directory");
        let directory = File::open(root.path()).expect("opened");
        let case_sensitive = |name: &str| statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW);
        // Simulates a file system that stores names in lower case.
        let case_insensitive = |name: &str| case_sensitive(&name.to_ascii_lowercase());
        let create = |name: &str| File::create(root.path().join(name)).expect("a file");

        // A missing entry shows nothing. An existing one shows the kind of file system.
        for name in ["my-key", "my-key2"] {
            assert_eq!(probe_case(case_insensitive, name), Case::Inconclusive);
            create(name);
            assert_eq!(probe_case(case_sensitive, name), Case::Sensitive);
            assert_eq!(probe_case(case_insensitive, name), Case::Insensitive);
        }

        // A name without letters never shows anything.
        assert_eq!(probe_case(case_insensitive, "123-4"), Case::Inconclusive);
        create("123-4");
        assert_eq!(probe_case(case_sensitive, "123-4"), Case::Inconclusive);
        assert_eq!(probe_case(case_insensitive, "123-4"), Case::Inconclusive);

        // Both spellings are hard links to one file.
        std::fs::hard_link(root.path().join("my-key"), root.path().join("MY-KEY")).expect("a link");
        assert_eq!(probe_case(case_sensitive, "my-key"), Case::Inconclusive);

        // The two spellings are different files.
        create("MY-KEY2");
        assert_eq!(probe_case(case_sensitive, "my-key2"), Case::Sensitive);
    }

    #[test]
    fn the_case_probe_leaves_no_file_behind() {
        let root = tempfile::tempdir().expect("a directory");
        let directory = File::open(root.path()).expect("opened");
        // The temporary directory may or may not be case-sensitive, so only check that the results
        // agree.
        let is_ignored = || ignores_case(directory.as_fd()).expect("an answer");
        let when_empty = is_ignored();
        assert_eq!(
            std::fs::read_dir(root.path()).expect("a listing").count(),
            0
        );
        File::create(root.path().join("key")).expect("a file");
        assert_eq!(is_ignored(), when_empty);
        assert_eq!(root.path().join("KEY").exists(), when_empty);
    }
}
