//! Detects whether file names in a directory are case-insensitive. This depends on the file system.
//! On ext4 and f2fs, it is a per-directory setting.

use rustix::fd::BorrowedFd;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat, openat, statat, unlinkat};
use rustix::io::Errno;

use super::KEY_FILES_TRIED_MAX;
use super::stale::temporary_name;

/// Returns whether file names in `directory` are case-insensitive.
///
/// Looks up an existing entry with the case of its name inverted. If no entry is suitable, probes
/// with a temporary file. If that file can't be created, the directory counts as case-sensitive.
pub(super) fn ignores_case(directory: BorrowedFd<'_>) -> Result<bool, Errno> {
    let look = |name: &str| statat(directory, name, AtFlags::SYMLINK_NOFOLLOW);
    for entry in Dir::read_from(directory)?.take(KEY_FILES_TRIED_MAX) {
        if let Ok(name) = entry?.file_name().to_str()
            && let Some(answer) = is_found_in_other_case(look, name)
        {
            return Ok(answer);
        }
    }

    let Ok(name) = temporary_name() else {
        return Ok(false);
    };
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let Ok(_file) = openat(directory, &name, flags, Mode::RUSR | Mode::WUSR) else {
        return Ok(false);
    };

    let answer = is_found_in_other_case(look, &name);
    // Ignore the error: a leftover temporary file is removed later, when it is stale.
    let _ = unlinkat(directory, &name, AtFlags::empty());
    Ok(answer.unwrap_or(false))
}

/// Returns whether the directory entry `name` can also be found with upper and lower case swapped.
///
/// Returns `None` if the test is inconclusive: the name has no letters, the entry was just removed,
/// or the file has several hard links, which could be the two spellings.
fn is_found_in_other_case(look: impl Fn(&str) -> Result<Stat, Errno>, name: &str) -> Option<bool> {
    let opposite = |char: char| {
        if char.is_ascii_uppercase() {
            char.to_ascii_lowercase()
        } else {
            char.to_ascii_uppercase()
        }
    };
    let other: String = name.chars().map(opposite).collect();
    if other == name {
        return None;
    }

    let found = look(name).ok()?;
    let is_directory = FileType::from_raw_mode(found.st_mode).is_dir();
    match look(&other) {
        Ok(same) if (same.st_dev, same.st_ino) == (found.st_dev, found.st_ino) => {
            (is_directory || found.st_nlink == 1).then_some(true)
        }
        Ok(_) => Some(false),
        Err(Errno::NOENT) => look(name).is_ok().then_some(false),
        Err(_) => None,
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
        let exact = |name: &str| statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW);
        // Simulates a file system that stores names in lower case.
        let ignoring = |name: &str| exact(&name.to_ascii_lowercase());
        for (name, tells) in [("my-key", true), ("my-key2", true), ("123-4", false)] {
            assert_eq!(is_found_in_other_case(ignoring, name), None, "absent");
            File::create(root.path().join(name)).expect("a file");
            let found = |answer: bool| tells.then_some(answer);
            assert_eq!(is_found_in_other_case(exact, name), found(false), "{name}");
            assert_eq!(
                is_found_in_other_case(ignoring, name),
                found(true),
                "{name}"
            );
        }
        let link = |to: &str| std::fs::hard_link(root.path().join("my-key"), root.path().join(to));
        link("MY-KEY").expect("a link");
        assert_eq!(is_found_in_other_case(exact, "my-key"), None);
        File::create(root.path().join("MY-KEY2")).expect("a file");
        assert_eq!(is_found_in_other_case(exact, "my-key2"), Some(false));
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
