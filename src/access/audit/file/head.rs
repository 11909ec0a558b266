//! The *head file*, a small file next to the audit log. It identifies the last log line so that
//! truncation can be detected.
//!
//! The head file is updated only after that line is on disk. A crash between the two writes leaves
//! the head file behind the log, which is harmless. If the head file is ahead of the log, records
//! were lost.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use keswick_base::os::atomic_file::{self, parent_of, sync_directory, with_suffix};

use crate::audit::format::envelope::is_line_signed_by;
use crate::audit::format::line::{Hash, from_hex};

/// Content of a head file: the chain ID, and the sequence number and hash of the last line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::audit) struct Head {
    pub(in crate::audit) chain: [u8; 16],
    pub(in crate::audit) seq: u64,
    pub(in crate::audit) hash: Hash,
}

/// Returns the path of the head file for the audit log at `path`.
pub(in crate::audit) fn head_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".head");
    PathBuf::from(name)
}

impl Head {
    /// Parses a head file. Returns `None` if it is malformed or its signature doesn't match
    /// `public_key`.
    pub(in crate::audit) fn parse(text: &[u8], public_key: &[u8; 32]) -> Option<Self> {
        let line = text.strip_suffix(b"\n")?;
        if !line.starts_with(b"{\"type\":\"head\",") || !is_line_signed_by(line, public_key) {
            return None;
        }

        let fields: serde_json::Map<String, serde_json::Value> =
            serde_json::from_slice(line).ok()?;
        let field = |name: &str| fields.get(name)?.as_str().map(str::as_bytes);

        let mut chain = [0; 16];
        let mut hash = [0; 32];
        from_hex(field("chain")?, &mut chain)?;
        from_hex(field("hash")?, &mut hash)?;
        let seq = fields.get("seq")?.as_u64()?;

        Some(Self { chain, seq, hash })
    }
}

/// Atomically replaces the head file of the audit log at `path`. Syncs it to disk if `must_sync` is
/// set.
pub(in crate::audit) fn replace(path: &Path, line: &[u8], must_sync: bool) -> io::Result<()> {
    let target = head_path(path);
    atomic_file::replace(&target, &with_suffix(&target, ".new"), 0o640, |file| {
        file.write_all(line)?;
        file.write_all(b"\n")?;
        if must_sync { file.sync_data() } else { Ok(()) }
    })?;

    if must_sync {
        sync_directory(parent_of(path))?;
    }
    Ok(())
}
