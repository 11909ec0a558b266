//! `kes update`: only explains that self-update is not supported.

pub(crate) mod args;

use super::failure::Failure;

/// Always fails, with a hint on how to install a new release.
pub(crate) fn run() -> Result<(), Failure> {
    let message =
        "kes does not update itself; install the new release the way this one was installed";
    Err(Failure::usage("kes update", message))
}
