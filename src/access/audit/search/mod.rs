//! Searches an audit log for requests, and reports what the log lacks. Signatures are not verified.
//!
//! The memory that a search needs doesn't depend on the number of records, and the log may be
//! written in the meantime.

mod clock_steps;
mod continuity;
mod matching;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use keswick_base::clock::Timestamp;
use keswick_base::os::atomic_file::with_suffix;
use keswick_base::os::os_error;
use keswick_wire::audit_search::{AuditQuery, SearchPart};

use self::continuity::Continuity;
use self::matching::Matcher;
pub use self::matching::{activity_of, has_operation, names_client, operation_of};
use super::file::archive::rotated_paths;
use super::verify::source::Source;

/// Longest time between two parts of a result. An empty part shows that the search still runs.
const PART_INTERVAL: Duration = Duration::from_secs(1);

/// Length of a timestamp without its fraction of a second. Such texts sort chronologically.
const SECONDS_BYTES: usize = "2000-01-01T00:00:00".len();

/// The JSON fields with which each line begins.
struct LineStart<'a> {
    seq: u64,
    kind: &'a [u8],
    /// The timestamp without its fraction of a second.
    time: &'a str,
    /// The line from the start of the time.
    rest: &'a [u8],
}

impl<'a> LineStart<'a> {
    /// Parses the first fields of `line`. Returns `None` if it is not a record.
    fn parse(line: &'a [u8]) -> Option<Self> {
        let split =
            |text: &'a [u8], end| Some(text.split_at(text.iter().position(|byte| *byte == end)?));

        let (seq, rest) = split(line.strip_prefix(br#"{"seq":"#)?, b',')?;
        // Skip the 64 hexadecimal digits of the previous hash.
        let rest = rest.strip_prefix(br#","prev":""#)?.get(64..)?;
        let (kind, rest) = split(rest.strip_prefix(br#"","type":""#)?, b'"')?;
        let rest = rest
            .strip_prefix(br#"","time":""#)
            .filter(|rest| rest.ends_with(b"}"))?;

        Some(Self {
            seq: str::from_utf8(seq).ok()?.parse().ok()?,
            kind,
            time: str::from_utf8(rest.get(..SECONDS_BYTES)?).ok()?,
            rest,
        })
    }
}

/// Returns a value by which the lines of several logs sort by time.
pub fn time_order(line: &str) -> Option<&[u8]> {
    Some(LineStart::parse(line.as_bytes())?.rest)
}

/// Formats a Unix time like [`LineStart::time`].
fn time_text(seconds: i64) -> String {
    const YEAR_9999: i64 = 253_370_764_800;
    Timestamp::from_seconds(seconds.clamp(0, YEAR_9999))
        .to_rfc3339()
        .chars()
        .take(SECONDS_BYTES)
        .collect()
}

/// Returns the logs in the directory `path`, or the log to which the file `path` belongs. Each is
/// named by its current file.
///
/// # Errors
///
/// [`io::Error`] if `path` can't be read.
pub fn logs_at(path: &Path) -> io::Result<BTreeSet<PathBuf>> {
    if !path.metadata()?.is_dir() {
        return Ok(log_of(path).into_iter().collect());
    }

    std::fs::read_dir(path)?
        .filter_map(|entry| entry.map(|entry| log_of(&entry.path())).transpose())
        .collect()
}

/// Returns the current file of the log to which `file` belongs, or `None` if it belongs to no log.
fn log_of(file: &Path) -> Option<PathBuf> {
    let name = file
        .file_name()?
        .to_str()
        .filter(|name| !name.ends_with(".new") && file.is_file())?;

    match name.trim_end_matches(".zst").rsplit_once('.') {
        Some((log, "head")) => Some(file.with_file_name(log)),
        Some((log, "key")) => {
            let log = file.with_file_name(log);
            with_suffix(&log, ".head").exists().then_some(log)
        }
        Some((log, number)) if number.len() >= 16 && number.parse::<u64>().is_ok() => {
            Some(file.with_file_name(log))
        }
        _ => first_time(file).map(|_| file.to_owned()),
    }
}

/// Opens a file of a log, which may have been compressed since it was listed.
fn open(file: &Path) -> io::Result<Source> {
    Source::open(file).or_else(|error| Source::open(&with_suffix(file, ".zst")).map_err(|_| error))
}

fn first_time(file: &Path) -> Option<String> {
    Some(header_of(file)?.0)
}

/// Returns the time of the first record of `file`, and whether a rotation has begun the file.
/// Returns `None` if that record can't be read.
fn header_of(file: &Path) -> Option<(String, bool)> {
    let mut source = open(file).ok()?;
    let line = source.next().ok()??.text;
    let time = LineStart::parse(line)?.time.to_owned();

    let header = serde_json::from_slice::<serde_json::Value>(line).unwrap_or_default();
    Some((time, header["reason"] == "rotated"))
}

/// Returns the latest time of any record in `file`, or `None` if the file can't be read.
fn latest_time(file: &Path) -> Option<String> {
    let mut source = open(file).ok()?;
    let mut latest = String::new();
    while let Some(line) = source.next().ok()? {
        if let Some(start) = LineStart::parse(line.text).filter(|start| *start.time > *latest) {
            start.time.clone_into(&mut latest);
        }
    }
    Some(latest)
}

/// Returns the time of the oldest record of the log whose current file is `log`, in the format of
/// RFC 3339. Returns `None` if that record can't be read. Blocks.
pub fn oldest_record(log: &Path) -> Option<String> {
    let rotated = rotated_paths(log).ok()?;
    Some(first_time(rotated.first().map_or(log, PathBuf::as_path))? + "Z")
}

/// Searches the log whose current file is `log`, and passes the result to `send` in parts until
/// that returns false. Blocks.
pub fn search(log: &Path, query: &AuditQuery, send: impl FnMut(SearchPart) -> bool) {
    let mut search = Search {
        continuity: Continuity::new(query),
        matcher: Matcher::new(query),
        first_lines: HashSet::new(),
        send,
        sent_at: Instant::now(),
    };
    let _ = search.read_log(log);
}

struct Search<'a, F> {
    continuity: Continuity,
    matcher: Matcher<'a>,
    /// Number and time of the first line of each file. A file has two names while it is rotated or
    /// compressed.
    first_lines: HashSet<(u64, String)>,
    send: F,
    sent_at: Instant,
}

impl<F: FnMut(SearchPart) -> bool> Search<'_, F> {
    fn read_log(&mut self, log: &Path) -> ControlFlow<()> {
        // Read the head, open the current file, and only then list the rotated files. The files
        // then reach the head even if the server writes and rotates in the meantime.
        let head = head_number(log);
        let current = Source::open(log);
        let rotated = rotated_paths(log).unwrap_or_else(|error| {
            self.continuity
                .unreadable(os_error::describe("list the files of", log, &error));
            Vec::new()
        });

        let skipped = self.count_files_before_period(&rotated);

        if let Some(time) = rotated.first().and_then(|file| first_time(file)) {
            self.continuity.covered.include(&time);
        }

        for file in &rotated[skipped..] {
            self.read_file(file, open(file))?;
        }

        // During a rotation there is no current file. The head shows whether records are missing.
        if head.is_none()
            || !matches!(&current, Err(error) if error.kind() == io::ErrorKind::NotFound)
        {
            self.read_file(log, current)?;
        }

        self.send_part()?;
        let mut last = std::mem::take(&mut self.continuity).finish(head);
        last.gaps.extend(self.matcher.gap());
        (self.send)(last);
        ControlFlow::Continue(())
    }

    /// Returns how many of the first `rotated` files can't have records of the period.
    fn count_files_before_period(&self, rotated: &[PathBuf]) -> usize {
        let is_before = |time: &str| self.continuity.is_before_period(time);
        let Some(mut latest) = rotated.first().and_then(|file| first_time(file)) else {
            return 0;
        };

        let mut count = 0;
        for (index, next) in rotated.iter().enumerate().skip(1) {
            let Some((start, is_rotation)) = header_of(next).filter(|(start, _)| is_before(start))
            else {
                break;
            };

            // After a restart or a step back, the header says nothing about the file before it.
            if !is_rotation || start < latest {
                match latest_time(&rotated[index - 1]).filter(|end| is_before(end)) {
                    Some(end) => latest = latest.max(end),
                    None => break,
                }
            }

            // A file that begins with a wrong clock is read with the one before it, which shows the
            // step back.
            if start >= latest {
                latest = start;
                count = index;
            }
        }
        count
    }

    fn read_file(&mut self, file: &Path, source: io::Result<Source>) -> ControlFlow<()> {
        source
            .and_then(|source| self.read_lines(file, source))
            .unwrap_or_else(|error| {
                self.continuity
                    .unreadable(os_error::describe("read", file, &error));
                ControlFlow::Continue(())
            })
    }

    fn read_lines(&mut self, file: &Path, mut source: Source) -> io::Result<ControlFlow<()>> {
        while let Some(line) = source.next()? {
            let number = line.at.line;
            let start = LineStart::parse(line.text);
            let is_readable = match &start {
                Some(start)
                    if number == 1
                        && !self.first_lines.insert((start.seq, start.time.to_owned())) =>
                {
                    break;
                }
                Some(start) => {
                    self.continuity.add(start, line.text);
                    start.kind != b"request"
                        || !self.continuity.overlaps(start.time, start.time)
                        || self.matcher.add(start, line.text).is_some()
                }
                // The server is writing this line. If it is damaged instead, the next file or the
                // head shows the gap.
                None if !line.is_ended => break,
                None => false,
            };
            if !is_readable {
                self.continuity
                    .unreadable(format!("line {number} of {} is damaged", file.display()));
            }

            // Read the clock only every 1024 lines.
            let is_due = self.matcher.is_full()
                || number % 1024 == 1 && self.sent_at.elapsed() > PART_INTERVAL;
            if is_due && self.send_part().is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }

        Ok(ControlFlow::Continue(()))
    }

    fn send_part(&mut self) -> ControlFlow<()> {
        self.sent_at = Instant::now();
        if (self.send)(self.matcher.take()) {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    }
}

/// Returns the number of the record that the head file of `log` names, or `None` if that file is
/// missing or damaged.
fn head_number(log: &Path) -> Option<u64> {
    let mut head = Source::open(&with_suffix(log, ".head")).ok()?;
    let line = head.next().ok()??;
    let fields: serde_json::Value = serde_json::from_slice(line.text).ok()?;
    fields["seq"].as_u64()
}
