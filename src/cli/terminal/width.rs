//! Fits help texts and tables into the width of a terminal. No word is ever cut.
//!
//! A table that is too wide is printed as *row records*: each row becomes its first cell, followed
//! by indented `name: value` fields.

use keswick_base::os::system;
use keswick_base::text::printable::escape_for_display;
use unicode_width::UnicodeWidthStr;

use super::output::Output;

/// Indentation of the fields of a record, and of the rest of a continued command.
const INDENT: usize = 4;

/// Width of help texts in a pipe or a wide terminal.
const HELP_COLUMNS_MAX: usize = 100;

/// Largest width of a cell that widens its column. One long cell must not widen all rows.
const CELL_COLUMNS_MAX: usize = 80;

/// Returns the number of columns that `line` takes, without its color codes.
pub(crate) fn columns(line: &str) -> usize {
    // A color code runs from an escape character to the next `m`.
    let mut parts = line.split('\x1b');
    let first = parts.next().into_iter();
    let after_codes = parts.map(|part| part.split_once('m').map_or(part, |(_, text)| text));
    first.chain(after_codes).map(UnicodeWidthStr::width).sum()
}

/// Appends spaces to `text` until it takes `width` columns. A width in a format string counts
/// characters, so it is only right for ASCII text.
pub(crate) fn pad(text: &str, width: usize) -> String {
    text.to_owned() + &" ".repeat(width.saturating_sub(columns(text)))
}

/// Returns the line of `header` and the lines of `rows`, with `separator` between aligned columns.
pub(crate) fn align<const N: usize>(
    header: [&str; N],
    rows: &[[String; N]],
    separator: &str,
) -> (String, Vec<String>) {
    let widths: [usize; N] = std::array::from_fn(|column| {
        rows.iter()
            .map(|row| columns(&row[column]))
            .filter(|width| *width <= CELL_COLUMNS_MAX)
            .fold(columns(header[column]), usize::max)
    });

    let line = |cells: [&str; N]| {
        let padded: [String; N] = std::array::from_fn(|column| pad(cells[column], widths[column]));
        padded.join(separator).trim_end().to_owned()
    };
    let lines = rows
        .iter()
        .map(|row| line(row.each_ref().map(String::as_str)));
    (line(header), lines.collect())
}

/// Appends `words` to `start`, and begins a new line with `indent` spaces whenever one is full.
fn fill<'a>(
    start: &str,
    words: impl Iterator<Item = &'a str>,
    indent: usize,
    width: usize,
) -> Vec<String> {
    let mut lines = Vec::<String>::new();
    for word in words {
        match lines.last_mut() {
            None => lines.push(format!("{start}{word}")),
            Some(line) if columns(line) + 1 + columns(word) <= width => line.extend([" ", word]),
            Some(_) => lines.push(" ".repeat(indent) + word),
        }
    }
    lines
}

/// Returns the parts of a record's `field` between which a line may break.
///
/// A field that fits on a line stays whole, including its trailing space. A longer one is split at
/// spaces and after commas. It loses its trailing space, so the next field follows after only one.
fn words_of_field(field: &str, width: usize) -> Vec<&str> {
    if INDENT + columns(field) <= width {
        return vec![field];
    }
    field
        .split_whitespace()
        .flat_map(|word| word.split_inclusive(','))
        .collect()
}

impl Output {
    /// Returns whether no line of `text` is wider than the terminal. Everything fits into a pipe.
    pub(crate) fn fits(&self, text: &str) -> bool {
        self.width
            .is_none_or(|width| text.lines().all(|line| columns(line) <= width))
    }

    /// Returns `start`, `text` and a line break. Words that don't fit continue on further lines,
    /// which are indented by the width of `start`.
    pub(crate) fn wrap(&self, start: &str, text: &str) -> String {
        let line = format!("{start}{text}\n");
        let Some(width) = self.width else {
            return line;
        };
        if self.fits(&line) || text.trim().is_empty() {
            return line;
        }

        fill(start, text.split_whitespace(), columns(start), width).join("\n") + "\n"
    }

    /// Returns the formatted `table` if it fits, and otherwise each of its `rows` as a record.
    pub(crate) fn fit_table<const N: usize>(
        &self,
        table: String,
        header: [&str; N],
        rows: &[[String; N]],
    ) -> String {
        if self.fits(&table) {
            return table;
        }

        let escape_row = |row: &[String; N]| {
            row.each_ref()
                .map(|cell| escape_for_display(cell).into_owned())
        };
        rows.iter()
            .map(|row| self.record(header, &escape_row(row)))
            .collect()
    }

    /// Formats a `row` of a table that is too wide: its first cell, and below that the other cells
    /// with their names from `header`.
    pub(crate) fn record<const N: usize>(&self, header: [&str; N], row: &[String; N]) -> String {
        let width = self.width.unwrap_or(usize::MAX);
        // End each field with a space, so that `fill` leaves two spaces between whole fields.
        let fields = header
            .iter()
            .zip(row)
            .skip(1)
            .map(|(name, cell)| format!("{name}: {cell} "))
            .collect::<Vec<_>>();

        let words = fields.iter().flat_map(|field| words_of_field(field, width));

        let lines = fill(&" ".repeat(INDENT), words, INDENT, width);
        row.iter()
            .take(1)
            .chain(&lines)
            .map(|line| format!("{}\n", line.trim_end()))
            .collect()
    }

    /// Wraps a `help` text: its prose, its descriptions of commands and flags, and its examples.
    pub(crate) fn wrap_help(&self, help: &str) -> String {
        let is_prose = |line: &str| !line.is_empty() && !line.starts_with(' ');

        let width = self.width.unwrap_or(usize::MAX).min(HELP_COLUMNS_MAX);
        let output = Self {
            width: Some(width),
            ..*self
        };

        // Consecutive lines of prose form one paragraph. Any other line is wrapped on its own.
        let lines = help.lines().collect::<Vec<_>>();
        lines
            .chunk_by(|one, next| is_prose(one) && is_prose(next))
            .map(|lines| output.wrap_help_part(&lines.join("\n")))
            .collect()
    }

    /// Wraps a paragraph of prose, or one indented line.
    fn wrap_help_part(&self, part: &str) -> String {
        let text = part.trim_start();
        let indent = part.len() - text.len();

        // A wrapped example must still work if it is pasted into a shell.
        let is_example = text.starts_with("$ ");
        if let Some(width) = self.width
            && is_example
            && !self.fits(part)
        {
            // Leave two columns for a space and the shell's continuation character.
            let words = text.split_whitespace();
            let lines = fill(
                &part[..indent],
                words,
                indent + INDENT,
                width.saturating_sub(2),
            );
            return lines.join(&format!(" {}\n", system::SHELL.continuation())) + "\n";
        }

        // Two spaces separate a command or a flag from its description.
        let description = text
            .split_once("  ")
            .map_or(text, |(_, rest)| rest.trim_start());
        let before_description = &part[..part.len() - description.len()];
        self.wrap(before_description, description)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::terminal::output::{ColorSupport, Style};

    fn output(width: Option<usize>) -> Output {
        Output {
            terminal: true,
            palette: ColorSupport::True,
            width,
        }
    }

    #[test]
    fn a_table_that_is_too_wide_becomes_records_with_whole_names() {
        let rows = || {
            [[
                "a-name-that-is-wider-than-the-terminal",
                "first-key,second-key,third-key",
                "1",
            ]
            .map(str::to_owned)]
        };
        let table_for = |width| output(width).table(["Name", "Keys", "Count"], rows().into_iter());

        let exact_table_width = 77;
        assert_eq!(table_for(Some(exact_table_width)), table_for(None));
        assert_eq!(
            table_for(Some(32)),
            "a-name-that-is-wider-than-the-terminal\n    Keys: first-key, second-key,\n    \
             third-key Count: 1\n"
        );
    }

    #[test]
    fn wide_and_combining_characters_keep_the_columns_aligned() {
        let rows = [["鍵の名前", "1"], ["e\u{301}", "2"]].map(|row| row.map(str::to_owned));
        assert_eq!(
            output(None).table(["Name", "Count"], rows.into_iter()),
            "Name      Count\n鍵の名前  1\ne\u{301}         2\n"
        );
    }

    #[test]
    fn color_codes_take_no_columns() {
        // The dot has three bytes, and `m` is also the letter that ends a color code.
        let colored = output(None).paint(Style::rgb(1), "●m");
        assert!(output(Some(2)).fits(&colored));
    }
}
