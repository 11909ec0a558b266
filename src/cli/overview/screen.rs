//! Fits an overview on one screen.

use keswick_base::text::lists::first_names;
use keswick_base::text::printable::escape_for_display;
use keswick_diagnosis::Severity;
use keswick_overview::{Application, Checklist, Key, Overview, Problem, Status, Summary};

use crate::diagnosis::severity_label;
use crate::terminal::output::{Output, Style};
use crate::terminal::width::pad;

/// Height of a small terminal, without the line for the next prompt.
const LINES_MAX: usize = 23;

/// Width of the text in a pipe.
const PIPE_COLUMNS: usize = 80;

/// Width to which the headlines of the summaries are padded, unless one is longer.
const HEADLINE_COLUMNS_MIN: usize = 14;

/// Number of rows that a table keeps until the advice of notes has been dropped.
const ROWS_MIN: usize = 3;

/// How much the text shows.
#[derive(Clone, Copy)]
struct Layout {
    problems: usize,
    /// The least urgent severity whose problems are followed by their next step.
    advice: Option<Severity>,
    /// Maximum number of rows in each table.
    rows: usize,
}

/// Returns the most detailed text that fits on a screen.
pub(super) fn text(overview: &Overview, output: Output) -> String {
    let screen = Screen::new(overview, output);
    let all = screen.problems.len().min(LINES_MAX);
    let layout = |problems, advice, rows| Layout {
        problems,
        advice,
        rows,
    };

    // Drop most table rows first, then the advice of notes, the other rows, the other advice, and
    // problems only at last.
    let with_advice = (ROWS_MIN..LINES_MAX).map(|rows| layout(all, Some(Severity::Note), rows));
    let with_urgent_advice = (0..LINES_MAX).map(|rows| layout(all, Some(Severity::Warning), rows));
    let without_advice = (0..LINES_MAX).map(|rows| layout(all, None, rows));
    let fewer_problems = (1..all).map(|problems| layout(problems, None, 0));

    let mut text = String::new();
    for layout in fewer_problems
        .chain(without_advice)
        .chain(with_urgent_advice)
        .chain(with_advice)
        .rev()
    {
        text = screen.text(layout);
        if text.lines().count() <= LINES_MAX {
            break;
        }
    }
    text
}

/// The parts of the text that don't depend on the [`Layout`].
struct Screen<'a> {
    overview: &'a Overview,
    output: Output,
    checklist: Checklist,
    problems: Vec<Problem<'a>>,
    keys: Vec<&'a Key>,
    applications: Vec<&'a Application>,
}

impl<'a> Screen<'a> {
    fn new(overview: &'a Overview, output: Output) -> Self {
        Self {
            overview,
            output: Output {
                width: output.width.or(Some(PIPE_COLUMNS)),
                ..output
            },
            checklist: overview.checklist(),
            problems: overview.problems(),
            keys: overview
                .keys
                .iter()
                .flat_map(|keys| &keys.described)
                .collect(),
            applications: overview
                .applications
                .iter()
                .flatten()
                .filter(|application| !application.is_admin() || application.needs_attention())
                .collect(),
        }
    }

    fn text(&self, layout: Layout) -> String {
        let keys = select(&self.keys, layout.rows, Key::needs_attention);
        let applications = select(
            &self.applications,
            layout.rows,
            Application::needs_attention,
        );

        let mut paragraphs = vec![self.verdict_and_problems(layout), self.summaries()];
        if !keys.is_empty() {
            let header = ["Key", "Version", "Rotated", "Schedule", "State", "Last use"];
            let rows = keys.into_iter().map(|key| self.key_row(key));
            paragraphs.push(self.output.table(header, rows));
        }
        if !applications.is_empty() {
            let header = ["Application", "Preset", "Keys", "Recent problems"];
            let rows = applications.into_iter().map(application_row);
            paragraphs.push(self.output.table(header, rows));
        }
        paragraphs.join("\n")
    }

    fn verdict_and_problems(&self, layout: Layout) -> String {
        // The labels are as wide as those of the severities.
        const INDENT: &str = "          ";
        let line = |start: &str, text: &str| self.output.wrap(start, &escape_for_display(text));

        let mut text = self.summary_line("", &self.checklist.verdict, /* width */ 0);
        for problem in self.problems.iter().take(layout.problems) {
            let label = severity_label(&self.output, problem.severity);
            text += &line(&format!("{label}  "), &problem.text);
            if Some(problem.severity) <= layout.advice {
                text += &line(INDENT, &format!("Next: {}", problem.action));
            }
        }

        let hidden = self.problems.len() - layout.problems;
        if hidden > 0 {
            let rest = format!("and {hidden} more, which '--html FILE' and '--json' show");
            text += &line(INDENT, &rest);
        }

        // An outage causes many gaps, which must not push its findings off the screen.
        let gaps = self.overview.gaps.iter().map(|gap| &*gap.sentence);
        let gaps = gaps.collect::<Vec<_>>();
        if layout.rows == 0 && gaps.len() > 1 {
            text += &line("not seen  ", &first_names(&gaps, 1));
        } else {
            text.extend(gaps.iter().map(|gap| line("not seen  ", gap)));
        }
        text
    }

    fn summaries(&self) -> String {
        let lines = &self.checklist.lines;
        let width = lines
            .iter()
            .map(|line| line.summary.headline.len())
            .fold(HEADLINE_COLUMNS_MIN, usize::max);
        lines
            .iter()
            .map(|line| self.summary_line(&format!("{:<15}", line.name), &line.summary, width))
            .collect()
    }

    /// Formats `summary` after `start`. A headline shorter than `width` is padded.
    fn summary_line(&self, start: &str, summary: &Summary, width: usize) -> String {
        let style = match summary.status {
            Status::NotApplicable => Style::FAINT,
            Status::Good | Status::NotSeen => Style::BOLD,
            Status::Note => Style::rgb(0x00fe_de00).bold(),
            Status::Problem => Style::rgb(0x00fe_0000).bold(),
        };
        let headline = self.output.paint(style, &summary.headline);
        if summary.details.is_empty() {
            return format!("{start}{headline}\n");
        }

        let start = format!("{start}{}  ", pad(&headline, width));
        let details = escape_for_display(&summary.details);
        self.output.wrap(&start, &details)
    }

    fn key_row(&self, key: &Key) -> [String; 6] {
        let ago = |time| format!("{} ago", self.overview.time.since(time).short());
        let schedule = key.schedule().map(|period| period.short());
        let overdue = if key.rotation_overdue { " overdue" } else { "" };
        [
            key.name.to_string(),
            key.version.to_string(),
            key.rotated_at.map(ago).unwrap_or_default(),
            schedule.unwrap_or_default() + overdue,
            key.state(),
            key.time_since_use(self.overview.time).unwrap_or_default(),
        ]
    }
}

fn application_row(application: &Application) -> [String; 4] {
    [
        application.name.clone(),
        application.preset.unwrap_or_default().to_owned(),
        first_names(&application.patterns(), 2),
        application.troubles(),
    ]
}

/// Returns all `items` if there are at most `rows`, and otherwise the first that need attention.
fn select<'a, T>(items: &[&'a T], rows: usize, needs_attention: fn(&T) -> bool) -> Vec<&'a T> {
    items
        .iter()
        .copied()
        .filter(|item| items.len() <= rows || needs_attention(item))
        .take(rows)
        .collect()
}
