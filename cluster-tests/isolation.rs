//! Checks that `scripts/isolate.sh` protects the machine, and that tests do not disturb each other. Cargo runs every test
//! program through that script.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::Output;

use rustix::fs::{StatVfsMountFlags, statvfs};

use crate::harness::ports::{free_port, probe};
use crate::harness::server::{TestDirectory, output_within};
use crate::harness::wait::WAIT_TIMEOUT;

/// Fails the test if this program was started without `scripts/isolate.sh`.
#[track_caller]
pub(crate) fn assert_isolated() {
    assert!(
        std::env::var_os("KES_ISOLATED").is_some(),
        "this test removes or mounts files: start it with `cargo test`, or with scripts/isolate.sh"
    );
}

#[test]
fn tests_cannot_change_the_system_or_the_checkout() {
    for path in ["/", "/etc", "/usr", "/var", env!("CARGO_MANIFEST_DIR")] {
        let flags = statvfs(path).expect("a file system").f_flag;
        assert!(flags.contains(StatVfsMountFlags::RDONLY), "{path}");
    }
}

/// Runs a copy of `scripts/isolate.sh`, placed in the directory `checkout` of `run`.
fn isolate(run: &TestDirectory, arguments: &[&str]) -> Output {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/isolate.sh");
    let copy = "checkout/scripts/isolate.sh";
    run.write(copy, std::fs::read(script).expect("the script"));
    let mut command = run.program("bash", &[copy]);
    output_within(command.args(arguments), WAIT_TIMEOUT)
}

#[test]
fn a_command_removes_files_only_where_it_may_write() {
    let run = TestDirectory::new();
    let cases: [(&[&str], &str, bool); 5] = [
        (&[], "checkout/src/file", false),
        (&[], "checkout/target/file", true),
        (&[], "tmp/file", true),
        (&["--write", "checkout/a b"], "checkout/a b/file", true),
        // `cargo run` starts a program that is not a test.
        (&["--tests-only"], "checkout/src/file", true),
    ];
    for (options, file, is_removed) in cases {
        run.write(file, "content");
        let output = isolate(&run, &[options, &["rm", file]].concat());
        assert_eq!(output.status.success(), is_removed, "{file}: {output:?}");
        assert_eq!(run.path(file).exists(), !is_removed, "{file}");
    }
}

#[test]
fn a_search_for_a_free_port_does_not_keep_a_server_from_listening() {
    let port = free_port();
    let _inherited = probe(port).expect("a free port");
    let _server = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).expect("a listener");
    assert!(probe(port).is_none());
}

#[test]
fn a_command_has_its_own_mounts_and_keeps_its_user() {
    let run = TestDirectory::new();
    let output = isolate(&run, &["sh", "-c", "id -u; readlink /proc/self/ns/mnt"]);
    let printed = String::from_utf8_lossy(&output.stdout);
    let (user, namespace) = printed.trim().split_once('\n').expect("two lines");
    assert_eq!(user, rustix::process::geteuid().as_raw().to_string());
    let own = std::fs::read_link("/proc/self/ns/mnt").expect("a namespace");
    assert_ne!(Path::new(namespace), own);
}
