//! The file from which Prometheus learns when the job has last succeeded.

use std::io::Write as _;
use std::path::Path;

use keswick_base::os::files::{self, FileError};
use keswick_base::os::output_file::{IfExists, OutputFile, PUBLIC};

/// Replaces `file` with a Prometheus metric: the Unix `time` of the last success of the job for
/// `folder`, or 0 if it has never succeeded.
pub fn write_metric(file: &Path, folder: &Path, time: i64) -> Result<(), FileError> {
    const NAME: &str = "kes_backup_last_success_timestamp_seconds";

    let label = folder
        .to_string_lossy()
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n");
    let text = format!(
        "# HELP {NAME} Unix time at which kes backup last succeeded, or 0.\n\
         # TYPE {NAME} gauge\n\
         {NAME}{{folder=\"{label}\"}} {time}\n"
    );

    let write = || {
        let mut output = OutputFile::create(file, PUBLIC, IfExists::Replace)?;
        output.write_all(text.as_bytes())?;
        output.publish()
    };
    write().map_err(files::failed("write", file))
}
