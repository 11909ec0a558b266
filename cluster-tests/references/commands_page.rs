//! Renders the help texts, which clap generates, as the page `reference/commands.md` of the manual.
//!
//! Options that many commands describe with the same words appear once, at the top of the page.

use std::collections::{BTreeMap, BTreeSet};

use super::GENERATED_NOTICE;
use crate::harness::server::{TestDirectory, output_within};
use crate::harness::wait::WAIT_TIMEOUT;

/// Number of commands that must have the same option for the page to describe it only once.
const SHARING_COMMANDS_MIN: usize = 10;

/// Help text of one command.
struct CommandHelp {
    /// Full name, such as `kes key create`.
    name: String,
    purpose: String,
    subcommands: Vec<Self>,
    /// All other paragraphs: usage, options, notes and examples.
    paragraphs: Vec<String>,
}

/// One line below the heading `Options:`, without its padding.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct OptionHelp<'a> {
    /// Long flag, such as `--server`.
    name: &'a str,
    /// All flags and the value, such as `-s, --server <HOST[:PORT]>`.
    syntax: &'a str,
    description: &'a str,
}

pub(super) fn render() -> String {
    let program = CommandHelp::read(&TestDirectory::new(), "kes");
    let commands = program.with_all_below();
    let shared = shared_options(&commands);

    let mut page = format!(
        "{GENERATED_NOTICE}\n# Commands\n\n`kes COMMAND --help` prints the same texts, and so does `man` if a package is \
         installed.\n"
    );
    page.push_str(&shared_section(&shared));
    for command in &commands {
        page.push_str(&command.section(&shared));
    }
    page
}

/// Joins each description of an option or a command that continues on further lines.
fn unwrap_descriptions(help: &str) -> String {
    let mut lines = Vec::<String>::new();
    let mut is_list = false;
    for line in help.lines() {
        if !line.starts_with(' ') {
            is_list = line == "Options:" || line.to_lowercase().ends_with("commands:");
        }
        match lines.last_mut() {
            Some(last) if is_list && line.starts_with("       ") => last.extend([" ", line.trim()]),
            _ => lines.push(line.to_owned()),
        }
    }
    lines.join("\n")
}

/// Returns the options that at least [`SHARING_COMMANDS_MIN`] commands describe with the same words.
fn shared_options<'a>(commands: &[&'a CommandHelp]) -> BTreeSet<OptionHelp<'a>> {
    let mut counts = BTreeMap::<_, usize>::new();
    for option in commands.iter().copied().flat_map(CommandHelp::options) {
        *counts.entry(option).or_default() += 1;
    }
    counts.retain(|_, count| *count >= SHARING_COMMANDS_MIN);

    // Commands refer to a shared option only by its name.
    let names: BTreeSet<_> = counts.keys().map(|option| option.name).collect();
    assert_eq!(
        names.len(),
        counts.len(),
        "one of {names:?} has two common descriptions"
    );

    counts.into_keys().collect()
}

fn shared_section(shared: &BTreeSet<OptionHelp<'_>>) -> String {
    let mut text =
        "\n## Shared options\n\nEach command names the shared options that it takes.\n\n\
                    | option | description |\n|---|---|\n"
            .to_owned();
    for option in shared {
        let description = escape(option.description);
        text.push_str(&format!("| `{}` | {description} |\n", option.syntax));
    }
    text
}

impl CommandHelp {
    /// Runs the command `name`, and each command below it, with `--help`.
    fn read(run: &TestDirectory, name: &str) -> Self {
        let args: Vec<_> = name.split(' ').skip(1).chain(["--help"]).collect();
        let output = output_within(&mut run.command(&args), WAIT_TIMEOUT);
        let help = unwrap_descriptions(&String::from_utf8(output.stdout).expect("text"));

        let mut paragraphs: Vec<_> = help.trim_end().split("\n\n").collect();
        let usage = paragraphs[0].strip_prefix("Usage:\n").expect(&help);
        assert!(usage.trim().starts_with(name), "{name}: {help}");
        let purpose = paragraphs.remove(1);

        let lists = paragraphs.extract_if(.., |text| {
            let heading = text.lines().next().unwrap_or_default();
            heading == "Commands:"
                || heading.ends_with(" commands:")
                || heading.starts_with("Other commands,")
        });
        // A line has either a command and its purpose, or only the names of commands.
        let subcommands = lists
            .flat_map(|list| list.lines().skip(1))
            .flat_map(|line| line.trim().split("  ").take(1))
            .flat_map(|words| words.split([',', ' ']))
            .filter(|word| !word.is_empty())
            .map(|word| Self::read(run, &format!("{name} {word}")))
            .collect();

        Self {
            name: name.to_owned(),
            purpose: purpose.to_owned(),
            subcommands,
            paragraphs: paragraphs.into_iter().map(str::to_owned).collect(),
        }
    }

    /// Returns this command, followed by all commands below it.
    fn with_all_below(&self) -> Vec<&Self> {
        let below = self.subcommands.iter().flat_map(Self::with_all_below);
        std::iter::once(self).chain(below).collect()
    }

    /// Returns the options in the order of the help text. Omits `--help`, which every command has.
    fn options(&self) -> impl Iterator<Item = OptionHelp<'_>> {
        self.paragraphs
            .iter()
            .filter_map(|paragraph| paragraph.strip_prefix("Options:\n"))
            .flat_map(str::lines)
            .filter_map(OptionHelp::parse)
            .filter(|option| option.name != "--help")
    }

    /// Returns the section of the page for this command, without the sections of its subcommands.
    fn section(&self, shared: &BTreeSet<OptionHelp<'_>>) -> String {
        let is_nested = self.name.split(' ').count() > 2;
        let level = if is_nested { "###" } else { "##" };
        let mut text = format!("\n{level} {}\n\n{}.\n", self.name, escape(&self.purpose));

        if !self.subcommands.is_empty() {
            text.push_str("\n| command | purpose |\n|---|---|\n");
        }
        for Self { name, purpose, .. } in &self.subcommands {
            let anchor = name.replace(' ', "-");
            text.push_str(&format!("| [{name}](#{anchor}) | {} |\n", escape(purpose)));
        }

        let names: Vec<_> = self
            .options()
            .filter(|option| shared.contains(option))
            .map(|option| format!("`{}`", option.name))
            .collect();
        if !names.is_empty() {
            let names = names.join(", ");
            text.push_str(&format!("\n[Shared options](#shared-options): {names}\n"));
        }

        text.push_str(&format!("\n```text\n{}\n```\n", self.own_text(shared)));
        text
    }

    /// Returns the paragraphs without the lines of `--help` and of the `shared` options.
    fn own_text(&self, shared: &BTreeSet<OptionHelp<'_>>) -> String {
        let is_omitted = |line: &str| {
            OptionHelp::parse(line)
                .is_some_and(|option| option.name == "--help" || shared.contains(&option))
        };

        self.paragraphs
            .iter()
            .map(|paragraph| {
                let lines: Vec<_> = paragraph.lines().filter(|line| !is_omitted(line)).collect();
                lines.join("\n")
            })
            .filter(|paragraph| paragraph != "Options:")
            .collect::<Vec<_>>()
            .join("\n\n")
    }
}

impl<'a> OptionHelp<'a> {
    /// Parses a line of a help text. Returns `None` if it doesn't describe an option.
    fn parse(line: &'a str) -> Option<Self> {
        let (syntax, description) = line.trim().split_once("  ")?;
        let name = syntax
            .split([' ', '['])
            .find(|word| word.starts_with("--"))?;
        syntax.starts_with('-').then_some(Self {
            name,
            syntax,
            description: description.trim(),
        })
    }
}

/// Escapes the characters that Markdown would take for HTML, emphasis or the end of a table cell.
fn escape(text: &str) -> String {
    text.replace('<', "\\<")
        .replace('*', "\\*")
        .replace('|', "\\|")
}
