//! Formats the results as a Markdown table.

use std::fmt;

use crate::operation::Operation;
use crate::round::Round;
use crate::shape::Shape;

/// Header of the table.
pub(crate) const HEAD: &str = "\
| shape | operation | ours µs | other µs | ratio | ours req/s | other req/s | ours p50/p99 ms | other p50/p99 ms |
|---|---|--:|--:|--:|--:|--:|--:|--:|";

/// Median results of one server.
pub(crate) struct Cell(Round);

impl Cell {
    /// Takes the median of each figure separately.
    pub(crate) fn median_of(rounds: &[Round]) -> Self {
        let median = |figure: fn(&Round) -> f64| median(rounds.iter().map(figure).collect());
        Self(Round {
            cpu_microseconds: median(|round| round.cpu_microseconds),
            rate: median(|round| round.rate),
            p50_milliseconds: median(|round| round.p50_milliseconds),
            p99_milliseconds: median(|round| round.p99_milliseconds),
        })
    }
}

impl Cell {
    /// Formats CPU time, request rate and latencies as table columns.
    pub(crate) fn columns(&self) -> String {
        let round = &self.0;
        format!(
            "{:.1} | {:.0} | {:.2} / {:.2}",
            round.cpu_microseconds, round.rate, round.p50_milliseconds, round.p99_milliseconds
        )
    }
}

/// One row of the table.
pub(crate) struct Row {
    pub(crate) shape: Shape,
    pub(crate) operation: Operation,
    ours: Cell,
    other: Cell,
    /// CPU time per request, relative to the other server.
    pub(crate) ratio: f64,
}

impl Row {
    /// Builds a row from alternating rounds. The ratio is the median over pairs of adjacent rounds, because the
    /// machine's speed may drift.
    pub(crate) fn new(shape: Shape, operation: Operation, ours: &[Round], other: &[Round]) -> Self {
        let ratios = ours
            .iter()
            .zip(other)
            .map(|(ours, other)| ours.cpu_microseconds / other.cpu_microseconds);
        Self {
            shape,
            operation,
            ours: Cell::median_of(ours),
            other: Cell::median_of(other),
            ratio: median(ratios.collect()),
        }
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (ours, other) = (&self.ours.0, &self.other.0);
        write!(f, "| {} | {} ", self.shape, self.operation)?;
        write!(f, "| {:.1} ", ours.cpu_microseconds)?;
        write!(f, "| {:.1} ", other.cpu_microseconds)?;
        write!(f, "| {:.3} ", self.ratio)?;
        write!(f, "| {:.0} | {:.0} ", ours.rate, other.rate)?;
        for round in [ours, other] {
            let (p50, p99) = (round.p50_milliseconds, round.p99_milliseconds);
            write!(f, "| {p50:.2} / {p99:.2} ")?;
        }
        write!(f, "|")
    }
}

/// Returns the median, or NaN if `figures` is empty.
pub(crate) fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_unstable_by(f64::total_cmp);
    let middle = figures.len() / 2;
    match figures.get(middle) {
        None => f64::NAN,
        Some(upper) if figures.len() % 2 == 1 => *upper,
        Some(upper) => f64::midpoint(figures[middle - 1], *upper),
    }
}
