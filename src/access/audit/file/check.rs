//! Checks whether the server could resume an existing audit log, without modifying any files.

use std::fs::OpenOptions;

use super::key;
use super::recovery::{self, FileEnding};
use crate::audit::error::AuditLogError;
use crate::audit::settings::AuditLogSettings;

/// Reads the signing key and the audit log as the server does at startup. Doesn't check whether new
/// files can be created.
///
/// # Errors
///
/// The [`AuditLogError`] that would make startup fail or, if it is transient, keep the audit log
/// unwritable.
pub fn check(settings: &AuditLogSettings) -> Result<(), AuditLogError> {
    let log = &settings.file.path;
    let Some((_, key)) = key::find(&settings.key, log)? else {
        return Ok(());
    };

    let existing = recovery::inspect_log(log, &key.public_key())?;
    match existing.file.map(|file| file.end) {
        // An unclosed log file must be writable, because the server appends to it. Any other log
        // file is only renamed.
        Some(FileEnding::Open | FileEnding::Torn(_)) => OpenOptions::new()
            .append(true)
            .open(log)
            .map(drop)
            .map_err(|source| AuditLogError::io("open", log, source)),
        _ => Ok(()),
    }
}
