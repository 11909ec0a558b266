//! Mounts file systems for a test. Only root may do that, so for other users the test reruns itself in a user namespace.

use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::geteuid;

use crate::harness::machine::prerequisite::assert_isolated;
use crate::harness::server::output_within;
use crate::harness::wait::WAIT_TIMEOUT;

/// Reruns the current test in its own user and mount namespace, and asserts that it passes. Returns `false` without
/// doing so if the process is already root.
pub(crate) fn rerun_in_namespace() -> bool {
    assert_isolated();
    if geteuid().is_root() {
        return false;
    }
    let thread = std::thread::current();
    let name = thread.name().expect("the thread has the name of its test");
    let mut command = Command::new("unshare");
    command
        .args(["--user", "--map-root-user", "--mount"])
        .arg(std::env::current_exe().expect("this program"))
        .args(["--exact", name, "--include-ignored", "--nocapture"]);
    let output = output_within(&mut command, 15 * WAIT_TIMEOUT);
    let told = [output.stdout, output.stderr].concat();
    let told = String::from_utf8_lossy(&told);
    // Check the number of passed tests, because the run also succeeds if the name matches no test.
    let has_passed = output.status.success() && told.contains("1 passed");
    assert!(has_passed, "{name}, in a namespace of its own: {told}");
    eprintln!("{told}");
    true
}

/// A mount that is unmounted on drop.
pub(crate) struct Mount(PathBuf);

impl Mount {
    pub(crate) fn tmpfs(at: &Path, options: &str) -> Self {
        Self::new(&["-t", "tmpfs", "-o", options, "tmpfs"], at)
    }

    /// Makes the directory `at` read-only, with its content.
    pub(crate) fn read_only(at: &Path) -> Self {
        Self::new(&["--bind", "-o", "ro", at.to_str().expect("a path")], at)
    }

    /// Mounts an overlay at `at` that stores its files on `disk`.
    pub(crate) fn overlay(disk: &Path, at: &Path) -> Self {
        let options = ["lowerdir", "upperdir", "workdir"].map(|name| {
            std::fs::create_dir(disk.join(name)).expect("created");
            format!("{name}={}", disk.join(name).display())
        });
        Self::new(&["-t", "overlay", "-o", &options.join(","), "overlay"], at)
    }

    fn new(arguments: &[&str], at: &Path) -> Self {
        assert_isolated();
        let mut command = Command::new("mount");
        command.args(arguments).arg(at);
        let output = output_within(&mut command, WAIT_TIMEOUT);
        assert!(
            output.status.success(),
            "this test mounts file systems, and this host does not allow it; run the test as root, in a container \
             with CAP_SYS_ADMIN: {output:?}"
        );
        Self(at.to_owned())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let mut command = Command::new("umount");
        output_within(command.arg("--lazy").arg(&self.0), WAIT_TIMEOUT);
    }
}
