//! Applies the rules for Rust files to the source tree, and to examples that break them.

use std::path::Path;

use super::inspect;
use crate::{files_with, proto_digest};

#[test]
fn the_source_tree_keeps_its_rules() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    for folder in ["src", "proto", "cluster-tests", "scripts"] {
        files_with(&["rs"], &root.join(folder), &mut files);
    }
    files.retain(|file| !file.starts_with(root.join(proto_digest::GENERATED)));
    files.sort();

    let mut violations = Vec::new();
    for file in &files {
        let text = std::fs::read_to_string(file).expect("source");
        let path = file
            .strip_prefix(root)
            .expect("below the root")
            .to_string_lossy()
            .into_owned();
        violations.extend(inspect(&path, &text));
    }

    assert!(files.len() > 10, "the source tree was not found");
    assert!(
        violations.is_empty(),
        "{} violations:\n{}",
        violations.len(),
        violations.join("\n")
    );
}

#[test]
fn violations_are_found() {
    let cases = [
        (
            "src/keys/gateway/a.rs",
            "//! x\nuse crate::{gateway::actor, cache};",
            1,
        ),
        (
            "src/keys/gateway/a.rs",
            "//! x\nfn f() { vec![crate::cache::load()]; }",
            1,
        ),
        (
            "src/keys/cache/a.rs",
            "//! x\nuse crate::gateway::actor;",
            0,
        ),
        ("src/api/a.rs", "//! x\nuse actix::Actor;", 1),
        ("src/access/authz/actor.rs", "//! x\nuse actix::Actor;", 0),
        (
            "src/node/a.rs",
            "//! x\nfn f() { std::env::var(\"A\"); }",
            1,
        ),
        (
            "src/config/env.rs",
            "//! x\nfn f() { std::env::var(\"A\"); }",
            0,
        ),
        ("src/raft/a.rs", "//! x\nfn f() { SystemTime::now(); }", 1),
        ("src/storage/a.rs", "//! x\nfn f() { Timestamp::now(); }", 1),
        ("src/raft/a.rs", "//! x\nfn f() { Instant::now(); }", 0),
        (
            "src/raft/a.rs",
            "//! x\nuse std::time::{Duration, Instant};",
            1,
        ),
        (
            "src/storage/a.rs",
            "//! x\nfn f() { task::spawn_blocking(g); }",
            1,
        ),
        (
            "src/raft/transport/tls.rs",
            "//! x\nfn f() { UnixTime::now(); }",
            0,
        ),
        ("src/base/a.rs", "use std::fmt;", 1),
        (
            "src/cli/a.rs",
            "//! x\n#[cfg(not(target_os = \"linux\"))]\nfn f() {}",
            1,
        ),
        (
            "src/cli/a.rs",
            "//! x\nfn f() { cfg!(target_os = \"macos\"); }",
            1,
        ),
        ("src/cli/a.rs", "//! x\nuse std::env::consts::OS;", 1),
        ("src/cli/a.rs", "//! x\nuse std::os::unix::fs::FileExt;", 1),
        ("src/cli/a.rs", "//! x\nuse rustix::io::Errno;", 1),
        ("src/cli/a.rs", "//! x\n#[cfg(unix)]\nfn f() {}", 1),
        ("src/cli/a.rs", "//! x\nfn f() { cfg!(not(windows)); }", 1),
        (
            "src/cli/a.rs",
            "//! x\n#[cfg_attr(windows, path = \"b.rs\")]\nmod a;",
            0,
        ),
        (
            "src/cli/a.rs",
            "//! x\nfn f() { format!(\"/proc/{a}\"); }",
            1,
        ),
        ("src/base/os/a.rs", "//! x\nfn f() { g(\"/proc/a\"); }", 1),
        (
            "src/base/os/linux.rs",
            "//! x\nfn f() { g(\"/proc/a\"); }",
            0,
        ),
        ("src/cli/a.rs", "//! x\nfn f(WholeKey { a, .. }: K) {}", 1),
        ("src/cli/a.rs", "//! x\nfn f() { RemovedKey { ..a }; }", 1),
        (
            "src/cache/a.rs",
            "//! x\n//! Hot path: y\nuse std::sync::Mutex;",
            1,
        ),
        (
            "src/cache/a.rs",
            "//! x\n//! Hot path: y\nfn f() { a.lock(); }",
            1,
        ),
        ("src/base/a.rs", "//! x\n#[test]\n#[ignore]\nfn f() {}", 1),
        (
            "src/base/a.rs",
            "//! x\n#[test]\n#[ignore = \"slow\"]\nfn f() {}",
            1,
        ),
        (
            "src/base/a.rs",
            "//! x\n#[test]\n#[ignore = \"needs curl\"]\nfn f() {}",
            0,
        ),
        (
            "src/base/a.rs",
            "//! x\n#[test]\nfn f() { let Some(a) = b else { return }; }",
            1,
        ),
        (
            "src/base/a.rs",
            "//! x\n#[cfg(test)]\nmod t { fn f() { std::thread::sleep(d); } }",
            1,
        ),
        (
            "src/base/a.rs",
            "//! x\nfn f() { std::thread::sleep(d); }",
            0,
        ),
        ("src/base/a.rs", "//! x\n#![allow(unsafe_code)]", 1),
        (
            "src/storage/db/engine_sync.rs",
            "//! x\n#![allow(unsafe_code)]",
            0,
        ),
        ("cluster-tests/a.rs", "//! x\nuse keswick_raft::Role;", 1),
        (
            "cluster-tests/simulation/a.rs",
            "//! x\nuse keswick_raft::Role;",
            0,
        ),
        (
            "cluster-tests/a.rs",
            "//! x\nfn f() { select! { _ = tokio::time::sleep(d) => {} } }",
            1,
        ),
    ];
    for (path, text, expected) in cases {
        let found = inspect(path, text);
        assert_eq!(found.len(), expected, "{path}: {text}\n{found:?}");
    }
}
