//! Why a check could not run.

use keswick_base::os::files::FileError;

/// Why a check could not run. A problem of the store is a finding instead.
#[derive(Debug, thiserror::Error)]
pub enum CheckError {
    /// An option or a file that it names is invalid. The text says which.
    #[error("{0}")]
    Refused(String),
    /// A file cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
}

/// Returns the error for a `problem` with `--store` or with its options.
pub(crate) fn store_flag_error(problem: &str) -> CheckError {
    CheckError::Refused(format!("--store: {problem}"))
}
