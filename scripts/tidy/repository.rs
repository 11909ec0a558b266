//! Checks the repository as a whole: the entries of its root, the modes of scripts, and the generated code.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::{proto_digest, scripts};

/// Entries that are allowed in the repository root, in addition to dotfiles.
const TOP_LEVEL: &[&str] = &[
    "Cargo.toml",
    "Cargo.lock",
    "src",
    "proto",
    "cluster-tests",
    "scripts",
    "docker-compose.yml",
    "LICENSE",
    "README.md",
];

#[test]
fn the_generated_code_matches_the_proto_files() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let recorded = std::fs::read_to_string(root.join(proto_digest::FILE)).expect("digest");
    assert!(
        proto_digest::of_files(root).expect("proto files") == recorded,
        "a file in proto was changed; run: cargo run --manifest-path scripts/proto/Cargo.toml --example generate"
    );
}

/// Scripts that are only sourced have no `#!` line and are not executable.
#[test]
fn only_scripts_with_a_shebang_are_executable() {
    let mut files = scripts(&["sh", "py"]);
    assert!(files.len() > 10, "the scripts were not found");
    files.retain(|file| {
        let names_interpreter = std::fs::read(file).expect("script").starts_with(b"#!");
        let mode = file.metadata().expect("metadata").permissions().mode();
        names_interpreter != (mode & 0o111 != 0)
    });
    assert!(files.is_empty(), "wrong mode: {files:?}");
}

#[test]
fn the_repository_root_has_only_allowed_entries() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut strangers = Vec::new();
    for entry in std::fs::read_dir(root).expect("root") {
        let name = entry
            .expect("entry")
            .file_name()
            .to_string_lossy()
            .into_owned();
        // `target` is cargo's default output directory, which git ignores.
        let known = name.starts_with('.') || name == "target" || TOP_LEVEL.contains(&&*name);
        if !known {
            strangers.push(name);
        }
    }
    assert!(
        strangers.is_empty(),
        "not at the top of the repository: {strangers:?}"
    );
}
