//! Finds the gaps of a log that overlap the period of a search.
//!
//! A *gap* is a reason why matching requests may be missing from the result of a search, such as a
//! time for which the log may lack records. Gaps show as skipped sequence numbers, unreadable
//! lines, a clock that was set back, or the `lost` and `recovered` lines with which the server
//! itself reports a loss. A *search note* is a remark that doesn't make the result incomplete.
//!
//! Each file begins with a `header` line, and normally ends with a `close` line. The sequence
//! numbers continue across files, and restart at zero only with a new log, which has a new hash
//! chain. The separate head file has the number of the last line, and so shows a lost end.

use std::sync::LazyLock;

use keswick_base::clock::Timestamp;
use keswick_wire::audit_search::{AuditQuery, RecordPeriod, SearchPart};
use keswick_wire::routes;
use memchr::memmem::Finder;
use serde_json::Value;

use super::clock_steps::ClockSteps;
use super::{LineStart, time_text};
use crate::audit::format::line::UNRECORDED_RUN;

/// Maximum number of gaps, and of notes, that are reported for one log.
const REMARKS_MAX: usize = 100;

/// Downtime in seconds above which the result gets a note, because the server may have run without
/// its log in that time.
const LONG_STOP_SECONDS: i64 = 10 * 60;

const WRONG_CLOCK: &str = "the server's clock was set back, so records of this period may have \
                           other times, which '--since' and '--until' can miss";

/// Prefilter for the records of `kes cluster remove` and `replace`. It also matches a few other
/// paths.
static MEMBER_REMOVAL: LazyLock<Finder<'_>> =
    LazyLock::new(|| Finder::new(r#""path":"/v1/cluster/re"#));

/// Follows the lines of a log, and collects its gaps and notes. Times are texts in the format of
/// [`LineStart::time`].
#[derive(Default)]
pub(super) struct Continuity {
    /// Start of the searched period, or empty if it has none.
    since: String,
    /// End of the searched period, or a time in the year 9999 if it has none.
    until: String,
    /// Period from the oldest to the newest record.
    pub(super) covered: RecordPeriod,
    /// Sequence number that the next line should have.
    next_seq: u64,
    /// Whether any line has been processed.
    has_lines: bool,
    /// Time at which a gap would begin if one were found now, or `None` if that time is unknown.
    ///
    /// This is the time of the latest line, not counting the headers of later files. After a crash,
    /// the server may write a header before its `recovered` line, but the gap began at the crash.
    gap_start: Option<String>,
    /// Detects that the server's clock was set back.
    clock: ClockSteps,
    /// Whether the latest line is a `close` line, which ends a file.
    is_closed: bool,
    /// Why something after the latest line can't be read.
    unreadable: Option<String>,
    /// Number of requests in the period that have no record, because the records of clients without
    /// a policy are rate-limited.
    rate_limited: u64,
    /// ID of the hash chain in the latest header.
    chain: String,
    /// Names of the cluster members that were removed or replaced since the start of the period.
    /// The caller needs them to notice that the log of a former member was not searched.
    removed_members: Vec<String>,
    gaps: Vec<String>,
    /// Whether the first of `gaps` is the time before the oldest file. Such a gap is expected,
    /// because the server deletes old files to keep within its retention limits.
    first_gap_is_retention: bool,
    notes: Vec<String>,
}

impl Continuity {
    pub(super) fn new(query: &AuditQuery) -> Self {
        Self {
            since: query.since.map(time_text).unwrap_or_default(),
            until: time_text(query.until.unwrap_or(i64::MAX)),
            ..Self::default()
        }
    }

    /// Returns whether the time between `from` and `to` overlaps the period of the search. `from`
    /// may be later than `to` if the clock was set back.
    pub(super) fn overlaps(&self, from: &str, to: &str) -> bool {
        from.min(to) <= &*self.until && from.max(to) >= &*self.since
    }

    pub(super) fn is_before_period(&self, time: &str) -> bool {
        *time < *self.since
    }

    /// Notes that something after the latest line can't be read. The first problem is kept.
    pub(super) fn unreadable(&mut self, problem: String) {
        self.unreadable.get_or_insert(problem);
    }

    /// Processes the next line of the log.
    pub(super) fn add(&mut self, start: &LineStart<'_>, line: &[u8]) {
        let LineStart {
            seq, kind, time, ..
        } = *start;

        self.check_sequence(seq, time);

        let record = || serde_json::from_slice::<Value>(line).unwrap_or_default();
        match kind {
            b"header" => self.add_header(time, &record()),
            b"request"
                if MEMBER_REMOVAL.find(start.text_from_time).is_some()
                    && !self.is_before_period(time) =>
            {
                self.add_member_removal(&record());
            }
            b"recovered" => self.add_recovered(seq, time, &record()),
            b"lost" => self.add_lost(time, &record()),
            _ => {}
        }

        self.next_seq = seq.saturating_add(1);
        self.is_closed = kind == b"close";
        // Times have whole seconds, so most lines have the time of the previous one.
        if self.gap_start.as_deref() != Some(time) {
            self.covered.include(time);
            self.check_clock(time);
            let is_header_of_later_file = kind == b"header" && self.has_lines;
            if !is_header_of_later_file {
                time.clone_into(self.gap_start.get_or_insert_default());
            }
        }
        self.has_lines = true;
    }

    /// Processes the first line of a file, and adds a note if the server was down for long.
    fn add_header(&mut self, time: &str, record: &Value) {
        let chain = record["chain"].as_str().unwrap_or_default();
        chain.clone_into(&mut self.chain);

        if self.is_closed
            && let Some(stopped_at) = &self.gap_start
            && seconds(time) - seconds(stopped_at) > LONG_STOP_SECONDS
            && self.overlaps(stopped_at, time)
        {
            let note = format!(
                "{stopped_at}Z to {time}Z: the server was stopped, or ran without this log"
            );
            push_limited(&mut self.notes, note);
        }
    }

    /// Remembers the member that the request in `record` has removed or replaced, if any.
    fn add_member_removal(&mut self, record: &Value) {
        let name = record["path"].as_str().and_then(|path| {
            path.strip_prefix(routes::CLUSTER_REMOVE)
                .or(path.strip_prefix(routes::CLUSTER_REPLACE))
        });
        if let Some(name) = name
            && record["outcome"] == "allowed"
        {
            push_limited(&mut self.removed_members, name.to_owned());
        }
    }

    /// Processes a `recovered` line, with which a starting server reports that records of its
    /// previous run may be missing.
    fn add_recovered(&mut self, seq: u64, time: &str, record: &Value) {
        if record["cause"] == UNRECORDED_RUN {
            // Line 1 directly follows the first header of a new log. No earlier line of that log
            // shows when the unrecorded run began, so the gap has no start time.
            if seq == 1 {
                self.gap_start = None;
            }
            self.report_gap_until(time, "the server ran without writing this log");
        } else {
            self.report_gap_until(
                time,
                "the server ended without a shutdown, or could not write this log until it \
                 stopped, so its last records may be missing",
            );
        }
    }

    /// Reports a period in which the clock was wrong, if the record with this `time` ends one.
    fn check_clock(&mut self, time: &str) {
        let period = self.clock.add(seconds(time));
        if let Some((from, to)) = period.map(|(from, to)| (time_text(from), time_text(to)))
            && self.overlaps(&from, &to)
        {
            push_limited(&mut self.gaps, format!("{from}Z to {to}Z: {WRONG_CLOCK}"));
        }
    }

    /// Reports what is missing between the previous line and the line with the number `seq`.
    fn check_sequence(&mut self, seq: u64, time: &str) {
        // Something unreadable explains any skipped numbers, so only that problem is reported.
        if let Some(problem) = self.unreadable.take() {
            self.report_gap_until(time, &problem);
        } else if seq == self.next_seq {
            // Nothing is missing. But if this is the first line of the whole log, the searched
            // period may begin before it.
            let period_starts_earlier = !self.since.is_empty() && self.since.as_str() < time;
            if seq == 0 && period_starts_earlier {
                push_limited(&mut self.notes, format!("the log began only at {time}Z"));
            }
        } else if seq == 0 {
            self.report_gap_until(
                time,
                "a new log was begun, and the end of the former one may be missing",
            );
        } else if !self.has_lines {
            // The oldest file doesn't begin the chain, so older files were deleted.
            let reason = "older files were deleted or moved; '--since' limits the period";
            let is_reported = self.report_gap_until(time, reason);
            self.first_gap_is_retention = is_reported && self.gaps.len() == 1;
        } else {
            self.report_gap_until(
                time,
                "records are missing, because a file was deleted, moved or changed",
            );
        }
    }

    /// Processes a `lost` line, which counts the requests without a record.
    fn add_lost(&mut self, time: &str, record: &Value) {
        // The line counts, for the last `within_s` seconds, the records that were dropped (`lost`),
        // the requests that were rejected because the log was unwritable (`refused`), and the
        // requests of clients without a policy that exceeded the rate limit (`denied`).
        let [lost, refused, denied, within_seconds] = ["lost", "refused", "denied", "within_s"]
            .map(|name| record[name].as_u64().unwrap_or(0));
        // Begin one second earlier, because `within_s` is rounded down.
        let from = time_text((seconds(time) - 1).saturating_sub_unsigned(within_seconds));

        if self.overlaps(&from, time) {
            self.rate_limited = self.rate_limited.saturating_add(denied);

            // Rate-limited requests only get a note. Any other `lost` line is a gap, even one whose
            // counts can't be read.
            let is_gap = lost > 0 || refused > 0 || denied == 0;
            if is_gap {
                let text = format!(
                    "{from}Z to {time}Z: the records of {lost} requests were lost, and {refused} \
                     were rejected without a record"
                );
                push_limited(&mut self.gaps, text);
            }
        }
    }

    /// Reports a gap from `gap_start` to `time`, if it overlaps the period of the search.
    /// Returns whether it does.
    fn report_gap_until(&mut self, time: &str, problem: &str) -> bool {
        let gap = match &self.gap_start {
            Some(from) if self.overlaps(from, time) => format!("{from}Z to {time}Z: {problem}"),
            None if !self.is_before_period(time) => format!("before {time}Z: {problem}"),
            _ => return false,
        };
        push_limited(&mut self.gaps, gap);
        true
    }

    /// Returns the last part of the result. `head` is the sequence number in the head file, which
    /// the log must reach, or `None` if that file is missing or damaged.
    pub(super) fn finish(mut self, head: Option<u64>) -> SearchPart {
        match self.gap_at_end(head) {
            Some(gap) => self.gaps.push(gap),
            None => self.notes.extend(self.note_on_end(head).map(str::to_owned)),
        }

        // A clock that is still behind can hide records. If it is one day behind, for example, a
        // search for today finds nothing, because today's records have yesterday's date.
        let is_period_ahead_of_clock = self.is_before_period(&time_text(Timestamp::now().seconds));
        if let Some(since) = self.clock.behind_since()
            && is_period_ahead_of_clock
        {
            let gap = format!("after {}Z: {WRONG_CLOCK}", time_text(since));
            self.gaps.push(gap);
        }

        if self.rate_limited > 0 {
            self.notes.push(format!(
                "{} requests of clients without a policy have no record, because of the rate limit",
                self.rate_limited
            ));
        }

        SearchPart {
            gaps: self.gaps,
            first_gap_is_retention: Some(self.first_gap_is_retention),
            notes: self.notes,
            chain: self.chain,
            removed_members: self.removed_members,
            covered: Some(self.covered),
            ..SearchPart::default()
        }
    }

    /// Describes what is missing after the last line, or returns `None` if the period lacks
    /// nothing.
    fn gap_at_end(&self, head: Option<u64>) -> Option<String> {
        let is_empty = self.next_seq == 0;
        let ends_before_head = head.is_some_and(|head| head >= self.next_seq);
        let problem = match &self.unreadable {
            Some(problem) => problem,
            None if is_empty || ends_before_head => "the end of the log is missing",
            None => return None,
        };

        match self.gap_start.as_deref() {
            None => Some(problem.to_owned()),
            Some(last) if *last <= *self.until => Some(format!("after {last}Z: {problem}")),
            // The missing end comes after the searched period.
            Some(_) => None,
        }
    }

    /// Returns a remark about an end of the log that is no gap, if there is one.
    fn note_on_end(&self, head: Option<u64>) -> Option<&'static str> {
        if head.is_none() && !self.is_closed {
            Some("without its head file, it is unknown whether the log has its end")
        } else if self.covered.last < self.since {
            Some("the log ends before the period")
        } else {
            None
        }
    }
}

/// Converts a time in the format of [`LineStart::time`] to a Unix time. Returns 0 if it is
/// malformed.
fn seconds(time: &str) -> i64 {
    Timestamp::parse_rfc3339(&format!("{time}Z")).map_or(0, |time| time.seconds)
}

/// Adds `text` to `remarks`. Beyond `REMARKS_MAX`, adds only one remark that there are more.
fn push_limited(remarks: &mut Vec<String>, text: String) {
    match remarks.len() {
        ..REMARKS_MAX => remarks.push(text),
        REMARKS_MAX => remarks.push("there are more; search a shorter period".to_owned()),
        _ => {}
    }
}
