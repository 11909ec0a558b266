//! `kes audit`, which searches and verifies audit logs.

pub(crate) mod args;
mod coverage;
mod filters;
mod search;
mod searched_log;

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use keswick_access::audit::verify::{
    Options, Report, VerificationFailure, parse_public_key, public_key_text, verify,
};
use keswick_access::audit::{load_key, log_files_in};
use serde::Serialize;

use self::args::{AuditCommand, AuditKeyArgs, AuditVerifyArgs};
use super::failure::Failure;
use super::terminal::output::{Output, print_labeled_error};
use super::terminal::progress::{with_blocking_progress, with_progress};

/// Runs a command under `kes audit`.
pub(crate) fn run(command: &AuditCommand) -> Result<(), Failure> {
    match command {
        AuditCommand::Search(args) => {
            crate::runtime::block_on(with_progress("Searching", search::run(args)))
        }
        AuditCommand::Verify(args) => run_verify(args),
        AuditCommand::Key(args) => show_key(args),
    }
}

/// Prints the public key for an audit log signing key file.
fn show_key(args: &AuditKeyArgs) -> Result<(), Failure> {
    let [path] = &args.files[..] else {
        let message = "exactly one key file is required";
        return Err(Failure::usage("kes audit key", message));
    };

    let key = load_key(path).map_err(|error| Failure::Refused(error.to_string()))?;
    let text = public_key_text(&key.public_key());
    if args.json {
        Output::detect().print_fields(&[("key", &text)])
    } else {
        Output::detect().print(&format!("{text}\n"))
    }
}

/// Returns whether `file` is a head file, a signing key file or a temporary file. The shell pattern
/// `audit.jsonl.*` matches these too, but they are not logs.
fn is_auxiliary_file(file: &Path) -> bool {
    let extension = file.extension().and_then(OsStr::to_str);
    matches!(extension, Some("head" | "key" | "new"))
}

/// Runs `kes audit verify`. Prints the report, and fails if it names a place at which the log is
/// not intact. It names only the first one.
fn run_verify(args: &AuditVerifyArgs) -> Result<(), Failure> {
    if args.files.is_empty() {
        return Err(Failure::usage("kes audit verify", "no file specified"));
    }

    let public_key = match &args.key {
        Some(text) => Some(parse_public_key(text).ok_or_else(|| {
            let message =
                format!("'{text}' is not a public key; expected 64 lower-case hexadecimal digits");
            Failure::Refused(message)
        })?),
        None => None,
    };

    let files = match args.files.as_slice() {
        [directory] if directory.is_dir() => log_files_in(directory)
            .map_err(|error| Failure::Refused(format!("{}: {error}", directory.display())))?,
        files => files
            .iter()
            .filter(|file| !is_auxiliary_file(file))
            .cloned()
            .collect(),
    };
    if files.is_empty() {
        let message = "none of the files is an audit log".to_owned();
        return Err(Failure::Refused(message));
    }

    let options = Options {
        files,
        public_key,
        head: args.head.clone(),
        without_head: args.without_head,
    };
    let report = with_blocking_progress("Verifying", || verify(&options));

    let output = Output::detect();
    if args.json {
        let json_report = JsonReport::of(&report);
        let text = serde_json::to_string(&json_report).unwrap_or_default();
        output.print(&format!("{text}\n"))?;
    } else {
        for note in &report.notes {
            output.print(&format!("note: {note}\n"))?;
        }
        if public_key.is_none() {
            let warning = "the files were verified with the public key that they name, which does \
                           not prove who wrote them; specify a trusted key with '--key'";
            print_labeled_error("WARNING:", warning);
        }
    }

    match &report.finding {
        None if args.json => Ok(()),
        None => output.print(&format!(
            "ok: {} records, {} of them requests, sequence numbers {} to {}, key {}\n",
            report.lines,
            report.requests,
            report.first.unwrap_or(0),
            report.last.unwrap_or(0),
            report.public_key,
        )),
        Some(finding) => Err(Failure::Refused(describe(finding))),
    }
}

/// Formats an audit log verification failure as one line.
fn describe(finding: &VerificationFailure) -> String {
    let record = match finding.seq {
        Some(seq) => format!("record {seq}"),
        None => "a record".to_owned(),
    };
    format!(
        "{} line {}: {record} {}: {}",
        finding.file.display(),
        finding.line,
        finding.problem.as_str(),
        finding.detail
    )
}

/// Output of `kes audit verify --json`.
#[derive(Serialize)]
struct JsonReport<'a> {
    ok: bool,
    records: u64,
    requests: u64,
    /// Sequence number of the first record.
    first: Option<u64>,
    /// Sequence number of the last record.
    last: Option<u64>,
    key: &'a str,
    notes: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    finding: Option<JsonFinding<'a>>,
}

#[derive(Serialize)]
struct JsonFinding<'a> {
    file: &'a PathBuf,
    line: u64,
    seq: Option<u64>,
    problem: &'static str,
    detail: &'a str,
}

impl<'a> JsonReport<'a> {
    fn of(report: &'a Report) -> Self {
        Self {
            ok: report.finding.is_none(),
            records: report.lines,
            requests: report.requests,
            first: report.first,
            last: report.last,
            key: &report.public_key,
            notes: &report.notes,
            finding: report.finding.as_ref().map(|finding| JsonFinding {
                file: &finding.file,
                line: finding.line,
                seq: finding.seq,
                problem: finding.problem.as_str(),
                detail: &finding.detail,
            }),
        }
    }
}
