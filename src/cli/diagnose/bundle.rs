//! Writes the archive of `kes diagnose --bundle`.
//!
//! This *support bundle* is a tar archive with the findings, and with the report, settings, error
//! log and metrics of each node.

use std::io::{self, Write as _};
use std::path::Path;

use keswick_base::clock::Timestamp;
use keswick_base::os::os_error;
use keswick_base::os::output_file::{OutputFile, PRIVATE};
use keswick_base::text::printable::escape_lines_for_display;
use keswick_base::text::redaction::redact_keys;
use keswick_diagnosis::Observations;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::failure::Failure;
use crate::terminal::output::json;

/// Folder in the archive that has all files.
const FOLDER: &str = "kes-bundle/";

/// Characters that are encoded in the name of a node's folder, so that a server can't choose
/// another path.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');

/// Writes an archive with the `summaries`, which are pairs of a file name and a text, and a folder
/// for each node that has reported. Fails if no report includes the node's files.
pub(crate) fn write(
    path: &Path,
    summaries: [(&str, String); 2],
    observations: &Observations<'_>,
) -> Result<(), Failure> {
    let mut files = Vec::from(summaries.map(|(name, text)| (name.to_owned(), text)));
    if observations
        .nodes
        .values()
        .all(|report| report.files.is_none())
    {
        let message =
            "no bundle was written: no server has provided its files, which only the admin gets";
        return Err(Failure::Refused(message.to_owned()));
    }

    for (node, &report) in &observations.nodes {
        // A node's name may be an address. Replace its dots and colons first, so that the folder's
        // name stays readable.
        let folder = utf8_percent_encode(&node.replace(['.', ':'], "_"), ENCODED).to_string();
        let mut add = |name: &str, text| files.push((format!("{folder}/{name}"), text));
        // Take the files out of a copy of the report, so that `status.json` doesn't repeat them.
        let mut report = report.clone();
        if let Some(node_files) = report.files.take() {
            add("settings.txt", node_files.settings);
            add("error.log", node_files.log);
            add("metrics.txt", node_files.metrics);
        }
        add("status.json", json(&report, true)?);
    }

    let archive = pack(&files).map_err(|source| Failure::System {
        what: "failed to build the bundle",
        source,
    })?;

    save(path, &archive).map_err(|error| {
        let problem = os_error::describe("open", path, &error);
        Failure::Refused(format!("failed to write the bundle: {problem}"))
    })
}

/// Writes `archive` to `path`. Replaces only an empty file.
fn save(path: &Path, archive: &[u8]) -> io::Result<()> {
    let mut file = OutputFile::create_unless_used(path, PRIVATE)?;
    file.write_all(archive)?;
    file.finish()
}

/// Builds a tar archive from the names and texts of `files`. Redacts keys in the texts, and escapes
/// their control characters.
fn pack(files: &[(String, String)]) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, text) in files {
        let text = redact_keys(text);
        let text = escape_lines_for_display(&text);

        let mut header = tar::Header::new_gnu();
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(text.len() as u64);
        header.set_mtime(Timestamp::now().seconds.try_into().unwrap_or(0));
        archive.append_data(&mut header, format!("{FOLDER}{name}"), text.as_bytes())?;
    }

    archive.into_inner()
}
