//! Checks that `scripts/testing/isolate.sh` protects the machine, and that tests do not disturb each other. Cargo runs every test
//! program through that script.

use std::fs::Permissions;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Output;

use rustix::fs::{StatVfsMountFlags, statvfs};

use crate::harness::machine::prerequisite::assert_isolated;
use crate::harness::ports::{free_port, probe};
use crate::harness::server::{TestDirectory, output_within};
use crate::harness::wait::WAIT_TIMEOUT;

#[test]
#[ignore = "needs a mount namespace"]
fn tests_cannot_change_the_system_or_the_checkout() {
    for path in ["/", "/etc", "/usr", "/var", env!("CARGO_MANIFEST_DIR")] {
        let flags = statvfs(path).expect("a file system").f_flag;
        assert!(flags.contains(StatVfsMountFlags::RDONLY), "{path}");
    }
}

/// Runs a copy of `scripts/testing/isolate.sh`, placed in the directory `checkout` of `run`.
fn isolate(run: &TestDirectory, arguments: &[&str]) -> Output {
    for file in ["scripts/testing/isolate.sh", "scripts/testing/supervise.py"] {
        let script = std::fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join(file));
        run.write(&format!("checkout/{file}"), script.expect("the script"));
    }
    let mut command = run.program("bash", &["checkout/scripts/testing/isolate.sh"]);
    output_within(command.args(arguments), WAIT_TIMEOUT)
}

#[test]
#[ignore = "needs a mount namespace"]
fn a_command_removes_files_only_where_it_may_write() {
    assert_isolated();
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
fn without_namespaces_only_test_programs_run_and_they_do_not_count_as_isolated() {
    let run = TestDirectory::new();
    for (name, script) in [
        ("bin/unshare", "exit 1"),
        (
            "target/build/kes/out/test",
            "echo \"isolated: ${KES_ISOLATED:-no}\"",
        ),
    ] {
        run.write(name, format!("#!/bin/sh\n{script}\n"));
        std::fs::set_permissions(run.path(name), Permissions::from_mode(0o755)).expect("a mode");
    }
    let path = std::env::var("PATH").expect("PATH");
    run.set_variable("PATH", &format!("{}:{path}", run.path("bin").display()));

    let test = isolate(&run, &["--tests-only", "target/build/kes/out/test"]);
    assert_eq!(test.stdout, b"isolated: no\n", "{test:?}");
    assert!(test.status.success(), "{test:?}");
    let script = isolate(&run, &["target/build/kes/out/test"]);
    assert!(
        !script.status.success() && script.stdout.is_empty(),
        "{script:?}"
    );
}

#[test]
fn a_search_for_a_free_port_does_not_keep_a_server_from_listening() {
    let port = free_port();
    let _inherited = probe(port).expect("a free port");
    let _server = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).expect("a listener");
    assert!(probe(port).is_none());
}

#[test]
#[ignore = "needs a mount namespace"]
fn a_command_has_its_own_mounts_and_keeps_its_user() {
    let run = TestDirectory::new();
    let output = isolate(&run, &["sh", "-c", "id -u; readlink /proc/self/ns/mnt"]);
    let printed = String::from_utf8_lossy(&output.stdout);
    let (user, namespace) = printed.trim().split_once('\n').expect("two lines");
    assert_eq!(user, rustix::process::geteuid().as_raw().to_string());
    let own = std::fs::read_link("/proc/self/ns/mnt").expect("a namespace");
    assert_ne!(Path::new(namespace), own);
}

#[test]
#[ignore = "needs a mount namespace and Python"]
fn a_script_that_fails_or_is_interrupted_cleans_up_and_leaves_no_process() {
    for (end, code) in [("exit 3", 3), ("kill $PPID; sleep 100", 143)] {
        let run = TestDirectory::new();
        run.write("checks.sh", include_str!("../../rigs/common/checks.sh"));
        let script = format!(
            "set -e; . ./checks.sh; trap 'retry 1 true; touch cleaned' EXIT; \
             setsid sleep 100 &>/dev/null & echo $! >daemon; {end}"
        );

        let output = isolate(&run, &["bash", "-c", &script]);
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(run.path("cleaned").exists(), "{end}");
        assert!(!Path::new("/proc").join(run.read("daemon").trim()).exists());
    }
}
