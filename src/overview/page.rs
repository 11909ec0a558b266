//! Writes an overview as one HTML page, without scripts or external resources.
//!
//! The template is `templates/page.html`. Askama escapes each value that it inserts.

use std::collections::BTreeSet;
use std::{fmt, io};

use askama::Template;
use keswick_base::text::printable::escape_lines_for_display;
use keswick_base::version::VERSION;
use keswick_diagnosis::Severity;

use crate::keys::{Key, Keys};
use crate::rights::{INSPECTIONS, Right};
use crate::time::DAY;
use crate::{Application, Overview, Status};

/// The first bytes of each page, by which an earlier page is recognized.
pub const START: &str = "<!DOCTYPE html>\n<!-- kes overview -->\n";

/// Heading and operations of each column of the matrix. The last column has all other operations.
const COLUMNS: [(&str, &[&str]); 9] = [
    ("Inspect", INSPECTIONS),
    ("Encrypt", &["encrypt", "generate", "rewrap"]),
    ("Decrypt", &["decrypt"]),
    ("HMAC", &["hmac"]),
    ("Sign", &["sign"]),
    ("Create", &["create", "import"]),
    ("Rotate", &["rotate", "schedule"]),
    ("Delete", &["delete", "remove", "purge"]),
    ("Manage", &["edit", "disable", "enable", "restore"]),
];

/// Label of each bar of the chart, and the age in days below which a key belongs to it.
const AGES: [(&str, u64); 6] = [
    ("under 30 days", 30),
    ("30 to 90 days", 90),
    ("90 to 180 days", 180),
    ("180 days to 1 year", 365),
    ("1 to 2 years", 730),
    ("over 2 years", u64::MAX),
];

/// Writes the page of `overview` in many small pieces, so `output` should have a buffer.
///
/// # Errors
///
/// Fails if `output` can't be written.
pub fn write(overview: &Overview, output: impl io::Write) -> io::Result<()> {
    let mut printable = Printable {
        output,
        result: Ok(()),
    };
    let rendered = Page { overview }.render_into(&mut printable);
    printable.result?;
    rendered.map_err(io::Error::other)
}

/// Makes invisible characters visible. They are valid in HTML, but could hide or reorder text.
struct Printable<W> {
    output: W,
    /// Result of the last write, because [`fmt::Error`] can't carry the cause.
    result: io::Result<()>,
}

impl<W: io::Write> fmt::Write for Printable<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let text = escape_lines_for_display(text);
        self.result = self.output.write_all(text.as_bytes());
        self.result.as_ref().copied().map_err(|_| fmt::Error)
    }
}

#[derive(Template)]
#[template(path = "page.html")]
struct Page<'a> {
    overview: &'a Overview,
}

/// The keys of one range of ages.
struct Bar {
    label: &'static str,
    total: usize,
    segments: Vec<Segment>,
}

/// The keys of one kind in a [`Bar`]. Positions are in percent of the longest bar.
struct Segment {
    class: &'static str,
    start: f64,
    width: f64,
}

impl Page<'_> {
    fn release(&self) -> &'static str {
        VERSION
    }

    /// Returns the chart of the ages of the keys' current versions.
    fn bars(&self, keys: &Keys) -> Vec<Bar> {
        const CLASSES: [&str; 3] = ["scheduled", "unscheduled", "overdue"];
        let class_of = |key: &Key| match key.schedule() {
            Some(_) if key.rotation_overdue => 2,
            Some(_) => 0,
            None => 1,
        };

        // The last row is for the keys of unknown age.
        let mut counts = [[0_usize; CLASSES.len()]; AGES.len() + 1];
        for key in &keys.described {
            let row = key.rotated_at.or(key.created_at).and_then(|time| {
                let days = self.overview.time.seconds_since(time) / DAY;
                AGES.iter().position(|(_, limit)| days < *limit)
            });
            counts[row.unwrap_or(AGES.len())][class_of(key)] += 1;
        }

        let totals = counts.map(|row| row.iter().sum::<usize>());
        let longest = totals.into_iter().fold(1, usize::max);
        let bar = |row: usize| {
            let mut end = 0.0;
            let segments = CLASSES
                .into_iter()
                .zip(counts[row])
                .filter(|(_, count)| *count > 0)
                .map(|(class, count)| {
                    // Keep a single key visible beside thousands, and leave room for that.
                    let width = (count as f64 / longest as f64 * 98.0).max(1.0);
                    let start = end;
                    end += width;
                    Segment {
                        class,
                        start,
                        width,
                    }
                });
            Bar {
                label: AGES.get(row).map_or("unknown", |(label, _)| label),
                total: totals[row],
                segments: segments.collect(),
            }
        };
        (0..counts.len())
            .filter(|row| *row < AGES.len() || totals[*row] > 0)
            .map(bar)
            .collect()
    }
}

impl Right {
    /// Returns the mark in each column of the matrix.
    fn marks(&self) -> [&'static str; COLUMNS.len()] {
        let column_of = |operation: &&str| {
            COLUMNS
                .iter()
                .position(|(_, operations)| operations.contains(operation))
                .unwrap_or(COLUMNS.len() - 1)
        };
        let is_limited = |operation: &str| self.except.values().any(|set| set.contains(operation));

        let mut marks = [""; COLUMNS.len()];
        for operation in &self.operations {
            let mark = &mut marks[column_of(operation)];
            if !is_limited(operation) {
                *mark = "●";
            } else if mark.is_empty() {
                *mark = "○";
            }
        }
        marks
    }
}

impl Status {
    fn class(self) -> &'static str {
        match self {
            Self::NotApplicable => "not-applicable",
            Self::Good => "good",
            Self::NotSeen => "unknown",
            Self::Note => "attention",
            Self::Problem => "bad",
        }
    }
}

/// Iterates over the `items`, beginning with those that need attention.
fn by_urgency<T>(items: &[T], needs_attention: fn(&T) -> bool) -> impl Iterator<Item = &T> {
    let urgent = items.iter().filter(move |item| needs_attention(item));
    urgent.chain(items.iter().filter(move |item| !needs_attention(item)))
}

fn sorted_keys(keys: &[Key]) -> impl Iterator<Item = &Key> {
    by_urgency(keys, Key::needs_attention)
}

fn sorted_applications(applications: &[Application]) -> impl Iterator<Item = &Application> {
    by_urgency(applications, Application::needs_attention)
}

/// Returns the number of rows that `application` has in the matrix.
fn row_count(application: &Application) -> usize {
    if application.is_admin() {
        return 2;
    }
    (application.keys.len() + application.kv.len()).max(1)
}

fn severity_name(severity: &Severity) -> &'static str {
    match severity {
        Severity::Critical => "critical",
        Severity::Warning => "warning",
        Severity::Note => "note",
    }
}

fn list(operations: &BTreeSet<&str>) -> String {
    operations.iter().copied().collect::<Vec<_>>().join(", ")
}

/// Returns as many digits of `identity` as `kes audit search` shows.
fn short(identity: &str) -> &str {
    identity.get(..12).unwrap_or(identity)
}
