//! Checks rules of the source tree that the compiler can't enforce. `source` has the rules for Rust files, and each
//! other module has one topic. All violations are reported at once.

#![expect(clippy::expect_used, reason = "all of this is test code")]

mod code_blocks;
mod crates;
mod isolation;
mod links;
mod manual_size;
mod profiles;
#[path = "../proto/digest.rs"]
mod proto_digest;
mod real_time;
mod repository;
mod searches;
mod shells;
mod source;
mod suites;
mod test_folders;
mod width;

use std::path::{Path, PathBuf};

/// Directory of the test programs that `cargo test` doesn't run.
const RIGS: &str = "cluster-tests/rigs/";

/// Adds the files below `folder` that have one of `extensions` to `found`.
fn files_with(extensions: &[&str], folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).expect("folder") {
        let path = entry.expect("entry").path();
        let extension = path.extension().and_then(|extension| extension.to_str());
        if path.is_dir() {
            files_with(extensions, &path, found);
        } else if extension.is_some_and(|extension| extensions.contains(&extension)) {
            found.push(path);
        }
    }
}

/// Returns the manual and all other Markdown files.
fn pages() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut pages = vec![root.join("README.md")];
    for folder in [".github", "src", "scripts", "cluster-tests"] {
        files_with(&["md"], &root.join(folder), &mut pages);
    }
    pages
}

/// Returns the scripts for maintainers and those of the test rigs that have one of `extensions`.
fn scripts(extensions: &[&str]) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for folder in ["scripts", RIGS] {
        files_with(
            extensions,
            &Path::new(env!("CARGO_MANIFEST_DIR")).join(folder),
            &mut files,
        );
    }
    files
}
