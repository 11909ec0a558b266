//! Reads a recovery key from the terminal, a pipe or a file.

use std::io::{self, IsTerminal as _};
use std::path::Path;

use keswick_base::os::files;
use keswick_deployment::recovery::RecoveryKey;

use super::password::prompt_for_secret;
use crate::failure::Failure;

/// Reads the key from the file at `path`. `-` is standard input, or a prompt on a terminal.
pub(crate) fn read_recovery_key(path: &Path) -> Result<RecoveryKey, Failure> {
    if path == Path::new("-") && io::stdin().is_terminal() {
        let text = prompt_for_secret("Paste your stored recovery key: ")
            .map_err(files::failed("read", Path::new("the recovery key")))?;
        return Ok(RecoveryKey::parse(text.expose().as_bytes())?);
    }
    Ok(RecoveryKey::parse(files::read_input(path)?.expose())?)
}
