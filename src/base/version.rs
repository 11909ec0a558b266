//! Version information of this build.

/// Version of the package.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Git commit of this build, from the `KES_COMMIT` environment variable. If that is unset,
/// optimized builds use the checked-out commit and append `-dirty` for local changes (`build.rs`).
pub const COMMIT: &str = match option_env!("KES_COMMIT") {
    Some(commit) => commit,
    None => "<unknown>",
};
