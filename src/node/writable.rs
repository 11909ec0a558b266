//! Checks whether this process may create files in a directory, without changing anything.

use std::io;
use std::path::Path;

use keswick_base::os::atomic_file::parent_of;
use keswick_base::os::system;

/// Checks that files can be created in `directory`. Fails with the error that creating a file would
/// cause.
pub(crate) fn check_directory(directory: &Path) -> io::Result<()> {
    if directory.metadata()?.is_dir() {
        system::check_creatable(directory)
    } else {
        Err(io::ErrorKind::NotADirectory.into())
    }
}

/// Checks that files can be created in `directory`. If it doesn't exist, checks its nearest
/// existing ancestor instead.
pub(crate) fn check_created_directory(directory: &Path) -> io::Result<()> {
    let mut ancestor = directory;
    loop {
        match check_directory(ancestor) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && ancestor != Path::new(".") => {
                ancestor = parent_of(ancestor);
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn the_check_fails_with_the_same_error_as_a_real_write() {
        let root = tempfile::tempdir().expect("a directory");
        let directory = root.path().join("place");
        let error_kind = |result: io::Result<()>| result.err().map(|error| error.kind());
        assert_eq!(
            error_kind(check_directory(&directory)),
            Some(io::ErrorKind::NotFound)
        );
        let subdirectory = directory.join("a/b");
        assert_eq!(error_kind(check_created_directory(&subdirectory)), None);
        assert!(!directory.exists(), "nothing is created");

        std::fs::create_dir(&directory).expect("created");
        std::fs::set_permissions(&directory, Permissions::from_mode(0o500)).expect("read-only");
        // The superuser can write to a read-only directory, so compare with a real write.
        let write_error = error_kind(std::fs::write(directory.join("x"), ""));
        assert_eq!(error_kind(check_directory(&directory)), write_error);
        assert_eq!(
            error_kind(check_created_directory(&subdirectory)),
            write_error
        );

        let file = root.path().join("file");
        std::fs::write(&file, "").expect("written");
        let not_a_directory = Some(io::ErrorKind::NotADirectory);
        assert_eq!(error_kind(check_directory(&file)), not_a_directory);
        assert_eq!(
            error_kind(check_created_directory(&file.join("a"))),
            not_a_directory
        );
        let relative = check_created_directory(Path::new("not-there/a"));
        assert_eq!(
            error_kind(relative),
            error_kind(check_directory(Path::new(".")))
        );
    }
}
