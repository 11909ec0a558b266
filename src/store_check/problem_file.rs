//! Writes the file of `--out`, with a line for each object that has a problem.

use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use keswick_base::os::files::{FileError, failed};
use keswick_base::os::output_file::{IfExists, OutputFile, PRIVATE};
use keswick_base::text::printable::escape_json_for_display;
use serde::Serialize;

use crate::counts::{Problem, StateFields};

#[derive(Serialize)]
struct ProblemLine<'a> {
    bucket: &'a str,
    name: &'a str,
    version: Option<&'a str>,
    #[serde(flatten)]
    state: StateFields<'a>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    replication_failed: bool,
}

/// The file of `--out`. It appears only after [`Self::finish`].
pub(crate) struct ProblemFile {
    path: PathBuf,
    file: BufWriter<OutputFile>,
}

impl ProblemFile {
    /// Starts the file. Fails if `path` exists.
    pub(crate) fn create(path: &Path) -> Result<Self, FileError> {
        let file = OutputFile::create(path, PRIVATE, IfExists::Fail);
        Ok(Self {
            path: path.to_owned(),
            file: BufWriter::new(file.map_err(failed("create", path))?),
        })
    }

    pub(crate) fn write(&mut self, bucket: &str, problem: &Problem) -> Result<(), FileError> {
        let line = serde_json::to_string(&ProblemLine {
            bucket,
            name: &problem.name,
            version: problem.version.as_deref(),
            state: (&problem.reading.state).into(),
            replication_failed: problem.reading.has_failed_replication,
        });
        line.map_err(io::Error::from)
            .and_then(|line| writeln!(self.file, "{}", escape_json_for_display(&line)))
            .map_err(failed("write", &self.path))
    }

    pub(crate) fn finish(self) -> Result<(), FileError> {
        self.file
            .into_inner()
            .map_err(io::IntoInnerError::into_error)
            .and_then(OutputFile::finish)
            .map_err(failed("write", &self.path))
    }
}
