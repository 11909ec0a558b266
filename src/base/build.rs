//! Build script that embeds the Git commit in optimized builds.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // Skip debug builds, which would otherwise be recompiled after every commit.
    if std::env::var_os("PROFILE").is_some_and(|profile| profile == "release") {
        embed_commit();
    }
}

/// Path of the repository, relative to this crate.
const ROOT: &str = "../..";

/// Returns the paths from which the program is built, relative to the repository.
fn sources() -> Vec<String> {
    let entries = std::fs::read_dir(Path::new(ROOT).join("src"));
    let code = entries
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| name != "docs" && name != "README.md");

    let mut sources = Vec::from(["Cargo.toml", "Cargo.lock", "proto"].map(str::to_owned));
    sources.extend(code.map(|name| format!("src/{name}")));
    sources
}

/// Sets `KES_COMMIT` for the crate, unless the variable is already set or the source is not a Git
/// checkout.
fn embed_commit() {
    println!("cargo::rerun-if-env-changed=KES_COMMIT");
    // Require our own `.git`, because an unpacked archive can be inside an unrelated repository.
    if std::env::var_os("KES_COMMIT").is_some() || !Path::new(ROOT).join(".git").exists() {
        return;
    }

    // The log of HEAD changes with every commit, and whenever another one is checked out.
    let head_log = git(&["rev-parse", "--git-path", "logs/HEAD"]);
    let sources = sources();
    for path in head_log.iter().chain(&sources) {
        let path = Path::new(ROOT).join(path);
        if path.exists() {
            println!("cargo::rerun-if-changed={}", path.display());
        }
    }

    let Some(commit) = git(&["rev-parse", "HEAD"]).or_else(commit_without_git) else {
        return;
    };
    let mut status = vec!["--no-optional-locks", "status", "--porcelain", "--"];
    status.extend(sources.iter().map(String::as_str));
    let changes = git(&status);
    let suffix = match changes {
        Some(changes) if !changes.is_empty() => "-dirty",
        _ => "",
    };
    println!("cargo::rustc-env=KES_COMMIT={commit}{suffix}");
}

/// Runs git and returns its output. Returns `None` if git fails or is not installed.
fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .current_dir(ROOT)
        .args(arguments)
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

/// Reads the current commit from the files in `.git`. `cargo install --git` makes a checkout even
/// if the program `git` is not installed.
fn commit_without_git() -> Option<String> {
    let read = |name: &str| std::fs::read_to_string(Path::new(ROOT).join(".git").join(name)).ok();
    let head = read("HEAD")?;
    let commit = match head.trim().strip_prefix("ref: ") {
        Some(branch) => read(branch)?,
        None => head,
    };
    Some(commit.trim().to_owned())
}
