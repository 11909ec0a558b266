//! Prints the descriptions of many keys, as far as possible while they arrive.

use std::time::{Duration, Instant};

use keswick_base::text::printable::escape_for_display;
use keswick_wire::key::KeyDescription;

use crate::failure::Failure;
use crate::key::args::KeyListArgs;
use crate::key::status::last_use_text;
use crate::terminal::output::{Output, json};
use crate::terminal::time::{self, format_hours};

/// Time for which output is collected before it is written. A command that fails sooner prints no
/// partial list.
const FLUSH_INTERVAL: Duration = Duration::from_millis(500);

/// Receives one key after another, and prints them in the format that the user has chosen.
pub(super) struct Printer {
    output: Output,
    format: Format,
    /// Text that has not been written yet.
    pending: String,
    flushed_at: Instant,
}

enum Format {
    /// One JSON array. `is_empty` is true until the first key is added.
    Json { is_empty: bool },
    /// One name on each line.
    Names,
    /// The two columns that scripts read, the name and the last use, followed by further facts.
    Columns { name_width: usize },
    /// A table whose widths depend on all of its rows, so it is printed at the end.
    Table(Vec<[String; 6]>),
}

impl Printer {
    /// Prepares a list of some or all of the keys `names`. The names are needed in advance for the
    /// width of the first column.
    pub(super) fn new(names: &[String], args: &KeyListArgs) -> Self {
        let output = Output::detect();
        let (format, start) = if args.list.json {
            (Format::Json { is_empty: true }, "[".to_owned())
        } else if args.list.quiet {
            (Format::Names, String::new())
        } else if output.terminal || args.unused.is_some() {
            (Format::Table(Vec::new()), String::new())
        } else {
            let name_width = names.iter().map(String::len).fold("Key".len(), usize::max);
            let header = format!("{:<name_width$}  Last use\n", "Key");
            (Format::Columns { name_width }, header)
        };

        Self {
            output,
            format,
            pending: start,
            flushed_at: Instant::now(),
        }
    }

    /// Adds `key` to the list, and writes the collected text if [`FLUSH_INTERVAL`] has passed.
    pub(super) fn add(&mut self, key: KeyDescription) -> Result<(), Failure> {
        match &mut self.format {
            Format::Json { is_empty } => {
                let separator = if *is_empty { "" } else { "," };
                self.pending += &format!("{separator}{}", json(&key, false)?);
                *is_empty = false;
            }
            Format::Names => self.pending += &format!("{}\n", escape_for_display(&key.name)),
            Format::Columns { name_width } => self.pending += &columns(&key, *name_width),
            Format::Table(rows) => rows.push(table_row(&key)),
        }

        if self.flushed_at.elapsed() >= FLUSH_INTERVAL {
            self.output.print(&self.pending)?;
            self.pending.clear();
            self.flushed_at = Instant::now();
        }
        Ok(())
    }

    /// Prints the rest of the list.
    pub(super) fn finish(self) -> Result<(), Failure> {
        // A table has no pending text, because it collects rows instead.
        let rest = match self.format {
            Format::Json { .. } => self.pending + "]\n",
            Format::Names | Format::Columns { .. } => self.pending,
            Format::Table(rows) => {
                let header = ["Key", "Created", "Version", "Schedule", "State", "Last use"];
                self.output.table(header, rows.into_iter())
            }
        };
        self.output.print(&rest)
    }
}

/// Formats the line for scripts. The two columns are followed by each fact in which the key differs
/// from a new one.
fn columns(key: &KeyDescription, name_width: usize) -> String {
    let facts = [
        (!key.state.is_enabled()).then(|| key.state.name().to_owned()),
        key.current_version()
            .map(|current| format!("version {}", current.version)),
        schedule(key).map(|interval| format!("every {interval}")),
        key.deletion_protected.then(|| "protected".to_owned()),
    ];
    let facts = facts
        .into_iter()
        .flatten()
        .map(|fact| format!("  {}", escape_for_display(&fact)))
        .collect::<String>();

    let name = escape_for_display(&key.name);
    let last_use = last_use_text(key.last_use.as_ref());
    format!("{name:<name_width$}  {last_use}{facts}\n")
}

fn table_row(key: &KeyDescription) -> [String; 6] {
    let states = [
        (!key.state.is_enabled()).then(|| key.state.name()),
        key.deletion_protected.then_some("protected"),
    ];
    let version = key.current_version().map_or(1, |current| current.version);

    [
        key.name.clone(),
        time::format_in_server_zone(&key.created_at),
        version.to_string(),
        schedule(key).unwrap_or_default(),
        states.into_iter().flatten().collect::<Vec<_>>().join(","),
        last_use_text(key.last_use.as_ref()),
    ]
}

/// Formats the time between two scheduled rotations. Returns `None` for a key without a schedule.
fn schedule(key: &KeyDescription) -> Option<String> {
    Some(format_hours(key.rotate_every_hours?.into()))
}
