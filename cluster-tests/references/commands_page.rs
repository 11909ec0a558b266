//! Renders the help texts, which clap generates, as the page `reference/commands.md` of the manual.

use super::GENERATED_NOTICE;
use crate::harness::server::{TestDirectory, output_within};
use crate::harness::wait::WAIT_TIMEOUT;

pub(super) fn render() -> String {
    let mut page = format!(
        "{GENERATED_NOTICE}\n# Commands\n\n`kes COMMAND --help` prints the same texts, and so does `man` if a package is \
         installed.\n"
    );
    add_command(&TestDirectory::new(), "kes", &mut page);
    page
}

/// Adds the section of `command`, such as `kes key`, and the sections of its subcommands.
fn add_command(run: &TestDirectory, command: &str, page: &mut String) {
    let args = command
        .split(' ')
        .skip(1)
        .chain(["--help"])
        .collect::<Vec<_>>();
    let output = output_within(&mut run.command(&args), WAIT_TIMEOUT);
    let help = String::from_utf8(output.stdout).expect("text");
    let mut paragraphs = help.trim_end().split("\n\n").collect::<Vec<_>>();
    let usage = paragraphs[0].strip_prefix("Usage:\n").expect(&help);
    assert!(usage.trim().starts_with(command), "{command}: {help}");
    let purpose = paragraphs.remove(1);
    let level = if args.len() > 2 { "###" } else { "##" };
    page.push_str(&format!("\n{level} {command}\n\n{}.\n", escape(purpose)));

    let lists = paragraphs.extract_if(.., |text| {
        text.starts_with("Commands:") || text.contains(" commands:\n  ")
    });
    let subcommands = lists
        .flat_map(|list| list.lines().skip(1))
        .map(|line| {
            let (name, purpose) = line.trim().split_once(' ').expect("a command");
            (format!("{command} {name}"), escape(purpose.trim()))
        })
        .collect::<Vec<_>>();
    if !subcommands.is_empty() {
        page.push_str("\n| command | purpose |\n|---|---|\n");
    }
    for (name, purpose) in &subcommands {
        let anchor = name.replace(' ', "-");
        page.push_str(&format!("| [{name}](#{anchor}) | {purpose} |\n"));
    }

    // Every command has `--help`, so the page leaves it out.
    let rest = paragraphs
        .iter()
        .map(|paragraph| {
            paragraph
                .lines()
                .filter(|line| !line.starts_with("  -h, --help "))
                .collect::<Vec<_>>()
                .join("\n")
        })
        .filter(|paragraph| paragraph != "Options:")
        .collect::<Vec<_>>()
        .join("\n\n");
    page.push_str(&format!("\n```text\n{rest}\n```\n"));
    for (name, _) in &subcommands {
        add_command(run, name, page);
    }
}

/// Escapes the characters that Markdown would take for HTML, emphasis or the end of a table cell.
fn escape(text: &str) -> String {
    text.replace('<', "\\<")
        .replace('*', "\\*")
        .replace('|', "\\|")
}
