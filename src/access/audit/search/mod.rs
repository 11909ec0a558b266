//! Searches an audit log for requests, and reports what the log lacks. Signatures are not verified.
//!
//! A log consists of its current file `NAME`, the rotated files `NAME.NUMBER` or `NAME.NUMBER.zst`,
//! and the head file `NAME.head`. A search skips the files before the requested period. It passes
//! each remaining line to `Continuity`, which finds [gaps](crate::audit::search::continuity), and
//! each request in the period to `Matcher`, which applies the filters.
//!
//! The memory that a search needs doesn't depend on the number of records, and the log may be
//! written in the meantime.
//!
//! The result is delivered in parts: the matches are sent as they are found, and the last part has
//! the gaps.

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
use super::file::archive::{NUMBER_DIGITS_MIN, rotated_paths};
use super::verify::source::Source;

/// Longest time between two parts of a result. An empty part shows that the search still runs.
const PART_INTERVAL: Duration = Duration::from_secs(1);

/// Length of a timestamp without its fraction of a second. Such texts sort chronologically.
const SECONDS_BYTES: usize = "2000-01-01T00:00:00".len();

/// The JSON fields with which each line begins.
struct LineStart<'a> {
    /// Sequence number of the line.
    seq: u64,
    /// Value of the `type` field, such as `request` or `header`.
    kind: &'a [u8],
    /// The timestamp without its fraction of a second.
    time: &'a str,
    /// The rest of the line, beginning with the timestamp.
    text_from_time: &'a [u8],
}

impl<'a> LineStart<'a> {
    /// Parses the first fields of `line`. Returns `None` if it is not a record.
    fn parse(line: &'a [u8]) -> Option<Self> {
        // Each line begins with `{"seq":7,"prev":"HASH","type":"request","time":"`.
        let rest = line.strip_prefix(br#"{"seq":"#)?;
        let (seq, rest) = split_before(rest, b',')?;
        // Skip the 64 hexadecimal digits of the previous hash.
        let rest = rest.strip_prefix(br#","prev":""#)?.get(64..)?;
        let rest = rest.strip_prefix(br#"","type":""#)?;
        let (kind, rest) = split_before(rest, b'"')?;
        let rest = rest.strip_prefix(br#"","time":""#)?;
        if !rest.ends_with(b"}") {
            return None;
        }

        Some(Self {
            seq: str::from_utf8(seq).ok()?.parse().ok()?,
            kind,
            time: str::from_utf8(rest.get(..SECONDS_BYTES)?).ok()?,
            text_from_time: rest,
        })
    }
}

/// Splits `text` before the first `delimiter`. Returns `None` if there is none.
fn split_before(text: &[u8], delimiter: u8) -> Option<(&[u8], &[u8])> {
    let at = text.iter().position(|byte| *byte == delimiter)?;
    Some(text.split_at(at))
}

/// Returns a value by which the lines of several logs sort by time: the rest of `line` from its
/// timestamp on. Returns `None` if `line` is not a record.
pub fn time_order(line: &str) -> Option<&[u8]> {
    Some(LineStart::parse(line.as_bytes())?.text_from_time)
}

/// Formats a Unix time like [`LineStart::time`].
fn time_text(seconds: i64) -> String {
    // Limit the year to four digits, so that the texts have one length and sort by time.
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
    let name = file.file_name()?.to_str()?;
    // Files that are replaced atomically are first written with the suffix `.new`.
    let is_temporary = name.ends_with(".new");
    if is_temporary || !file.is_file() {
        return None;
    }

    let is_rotation_number =
        |suffix: &str| suffix.len() >= NUMBER_DIGITS_MIN && suffix.parse::<u64>().is_ok();
    match name.trim_end_matches(".zst").rsplit_once('.') {
        Some((log, "head")) => Some(file.with_file_name(log)),
        // A key file is the log's signing key only if that log has a head file.
        Some((log, "key")) => {
            let log = file.with_file_name(log);
            with_suffix(&log, ".head").exists().then_some(log)
        }
        Some((log, suffix)) if is_rotation_number(suffix) => Some(file.with_file_name(log)),
        // Any other file is a current file if it begins with a record.
        _ => header_of(file).is_some().then(|| file.to_owned()),
    }
}

/// Opens a file of a log, which may have been compressed since it was listed.
fn open(file: &Path) -> io::Result<Source> {
    Source::open(file).or_else(|error| Source::open(&with_suffix(file, ".zst")).map_err(|_| error))
}

/// Returns the time of the first record of `file`, or `None` if it can't be read.
fn first_time(file: &Path) -> Option<String> {
    Some(header_of(file)?.time)
}

/// The first record of a file.
struct Header {
    time: String,
    /// Whether a rotation has begun the file, as opposed to a restart, for example.
    is_rotation: bool,
}

/// Returns the first record of `file`, or `None` if it can't be read.
fn header_of(file: &Path) -> Option<Header> {
    let mut source = open(file).ok()?;
    let line = source.next().ok()??.text;
    let time = LineStart::parse(line)?.time.to_owned();

    let header = serde_json::from_slice::<serde_json::Value>(line).unwrap_or_default();
    Some(Header {
        time,
        is_rotation: header["reason"] == "rotated",
    })
}

/// Returns the latest time of any record in `file`, or `None` if the file can't be read.
fn latest_time(file: &Path) -> Option<String> {
    let mut source = open(file).ok()?;
    let mut latest = String::new();
    while let Some(line) = source.next().ok()? {
        if let Some(start) = LineStart::parse(line.text)
            && start.time > latest.as_str()
        {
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
    // Ignore the result: a break only means that the receiver wants no more parts.
    let _ = search.read_log(log);
}

struct Search<'a, F> {
    continuity: Continuity,
    matcher: Matcher<'a>,
    /// Sequence number and time of the first line of each file that was read. A file has two names
    /// while it is rotated or compressed, and must be read only once.
    first_lines: HashSet<(u64, String)>,
    send: F,
    /// When the latest part was sent, or when the search began.
    sent_at: Instant,
}

impl<F: FnMut(SearchPart) -> bool> Search<'_, F> {
    fn read_log(&mut self, log: &Path) -> ControlFlow<()> {
        // The order matters, because the server may write and rotate in the meantime. The head file
        // is read first, so the line that it names is already in some file. The current file is
        // opened before the rotated files are listed, so a rotation in between can't hide a file
        // from the search.
        let head = head_number(log);
        let current = Source::open(log);
        let rotated = rotated_paths(log).unwrap_or_else(|error| {
            self.continuity
                .unreadable(os_error::describe("list the files of", log, &error));
            Vec::new()
        });

        let first_to_read = self.first_file_to_read(&rotated);

        // The result says how far back the log reaches, even if the oldest files are skipped.
        if let Some(time) = rotated.first().and_then(|file| first_time(file)) {
            self.continuity.covered.include(&time);
        }

        for file in &rotated[first_to_read..] {
            self.read_file(file, open(file))?;
        }

        // During a rotation there is no current file. That is no error if there is a head file,
        // which shows whether records are missing.
        let is_missing = matches!(&current, Err(error) if error.kind() == io::ErrorKind::NotFound);
        let may_be_rotating = is_missing && head.is_some();
        if !may_be_rotating {
            self.read_file(log, current)?;
        }

        // Send the remaining matches, and then the last part with the gaps.
        self.send_part()?;
        let mut last = std::mem::take(&mut self.continuity).finish(head);
        last.gaps.extend(self.matcher.gap());
        last.notes.extend(self.matcher.note());
        (self.send)(last);
        ControlFlow::Continue(())
    }

    /// Returns the index in `rotated` at which the search must start. The files before it can't
    /// have records of the period.
    ///
    /// A file normally ends at the time at which the next file begins, so reading the headers is
    /// enough.
    fn first_file_to_read(&self, rotated: &[PathBuf]) -> usize {
        let is_before_period = |time: &str| self.continuity.is_before_period(time);
        // `latest_seen` is the latest time that is known to occur in the files examined so far.
        let Some(mut latest_seen) = rotated.first().and_then(|file| first_time(file)) else {
            return 0;
        };

        let mut first_to_read = 0;
        for (index, file) in rotated.iter().enumerate().skip(1) {
            let Some(header) = header_of(file) else { break };
            if !is_before_period(&header.time) {
                break;
            }

            // After a normal rotation, all earlier files end before this header, so skip them.
            if header.is_rotation && header.time >= latest_seen {
                latest_seen = header.time;
                first_to_read = index;
                continue;
            }

            // After a restart, or if the clock was set back, the previous file may end later than
            // this header. Read that file to find out.
            let Some(previous_file_end) = latest_time(&rotated[index - 1]) else {
                break;
            };
            if !is_before_period(&previous_file_end) {
                break;
            }
            latest_seen = latest_seen.max(previous_file_end);

            // Don't start the search at a file where the clock was set back. The search must read
            // the records before that file too, to notice and report the wrong clock.
            let was_clock_set_back = header.time < latest_seen;
            if !was_clock_set_back {
                latest_seen = header.time;
                first_to_read = index;
            }
        }
        first_to_read
    }

    /// Processes the lines of `file`. A read error becomes a gap, and the search continues.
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

            // A line without a newline is probably still being written. If it is damaged instead,
            // the sequence number in the next file or in the head file shows that it is missing.
            if start.is_none() && !line.is_ended {
                break;
            }

            // Skip a file that has been read before under another name.
            if number == 1
                && let Some(first_line) = &start
                && !self.mark_file_as_read(first_line)
            {
                break;
            }

            let was_added = start.is_some_and(|start| self.add_line(&start, line.text));
            if !was_added {
                self.continuity
                    .unreadable(format!("line {number} of {} is damaged", file.display()));
            }

            // Read the clock only every 1024 lines.
            let is_overdue = || number % 1024 == 1 && self.sent_at.elapsed() > PART_INTERVAL;
            let is_due = self.matcher.is_full() || is_overdue();
            if is_due && self.send_part().is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }

        Ok(ControlFlow::Continue(()))
    }

    /// Remembers a file by its `first_line`. Returns `false` if the file has been read before,
    /// under another name.
    fn mark_file_as_read(&mut self, first_line: &LineStart<'_>) -> bool {
        self.first_lines
            .insert((first_line.seq, first_line.time.to_owned()))
    }

    /// Processes one line. Returns `false` if it turns out to be damaged.
    fn add_line(&mut self, start: &LineStart<'_>, line: &[u8]) -> bool {
        self.continuity.add(start, line);

        let is_request_in_period =
            start.kind == b"request" && self.continuity.overlaps(start.time, start.time);
        if !is_request_in_period {
            return true;
        }
        self.matcher.add(start, line).is_ok()
    }

    /// Sends the matches that were collected so far. Breaks if the receiver wants no more parts.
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
