//! Checks the prerequisites of the tests that `cargo test` ignores by default. A missing prerequisite fails the test.

use rustix::fs::{StatVfsMountFlags, statvfs};

/// Returns the path of a program or library, which the environment variable `variable` must contain.
#[track_caller]
pub(crate) fn required_path(variable: &str) -> String {
    match std::env::var(variable) {
        Ok(path) if !path.is_empty() => path,
        _ => panic!("{variable} is not set: see 'Ignored tests' in src/docs/design/testing.md"),
    }
}

/// Fails the test unless this program runs in the mount namespace of `scripts/testing/isolate.sh`.
#[track_caller]
pub(crate) fn assert_isolated() {
    let root = statvfs("/").expect("a file system");
    assert!(
        std::env::var_os("KES_ISOLATED").is_some()
            && root.f_flag.contains(StatVfsMountFlags::RDONLY),
        "this test runs only in the mount namespace of scripts/testing/isolate.sh, which needs root or user namespaces"
    );
}

/// Returns the path of the library that changes the clocks of a process.
pub(crate) fn faketime_library() -> String {
    let path = format!(
        "/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1",
        std::env::consts::ARCH
    );
    assert!(
        std::fs::metadata(&path).is_ok(),
        "{path} is missing; install Debian's libfaketime"
    );
    path
}
