//! Takes the place of `directory.rs` on Windows, where we can't prove that a key file is durable,
//! or that each name has its own file. No directory opens there.

#[expect(dead_code, reason = "only an open directory has most of the errors")]
#[path = "error.rs"]
mod error;

use std::path::Path;
use std::time::Duration;

use keswick_base::os::support::NeedsUnix;
use keswick_base::secret::SecretBytes;

pub(crate) use self::error::FileError;
pub use self::error::OpenError;
use crate::{Page, StoreError};

/// A key directory, which can't exist.
pub(crate) enum Directory {}

/// Defines methods that can't be called.
macro_rules! unreachable_methods {
    ($($name:ident($($argument:ty),*) -> $result:ty;)*) => {
        $(pub(crate) fn $name(&self, $(_: $argument),*) -> $result {
            match *self {}
        })*
    };
}

impl Directory {
    pub(crate) fn open(_path: &Path, _store: &'static str) -> Result<Self, OpenError> {
        Err(NeedsUnix::new("a keystore of files").into())
    }

    unreachable_methods! {
        store() -> &'static str;
        ignores_case() -> bool;
        path() -> &Path;
        has_only_unrecognized_keys(impl Fn(&str, &[u8]) -> bool) -> bool;
        status() -> Result<Duration, StoreError>;
        create(&str, &[u8]) -> Result<(), StoreError>;
        get(&str) -> Result<SecretBytes, StoreError>;
        delete(&str) -> Result<(), StoreError>;
        list(&str, Option<&str>, usize) -> Result<Page, StoreError>;
        create_probe_file() -> Option<String>;
        has_probe_file(&str) -> Result<bool, StoreError>;
        remove_probe_file(&str) -> ();
        has_external_removals() -> bool;
    }
}
