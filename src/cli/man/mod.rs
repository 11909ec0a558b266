//! `kes man`: generates one manual page per command from the clap definitions.

pub(super) mod args;

use std::fs;
use std::io;
use std::path::Path;

use clap::{Arg, Command, CommandFactory as _};
use keswick_base::version::VERSION;

use super::args::{Cli, ManArgs};
use super::failure::Failure;

/// Heading of the examples in a help text.
const EXAMPLES: &str = "Examples:\n";

/// Writes all manual pages to the directory given in `args`.
pub(super) fn run(args: &ManArgs) -> Result<(), Failure> {
    let [folder] = args.rest.as_slice() else {
        return Err(Failure::usage("kes man", "specify one directory"));
    };
    let mut command = Cli::command();
    command.build();
    write_pages(&command, folder).map_err(|source| Failure::System {
        what: "failed to write the manual pages",
        source,
    })
}

fn write_pages(command: &Command, folder: &Path) -> io::Result<()> {
    for below in visible_subcommands(command) {
        write_pages(below, folder)?;
    }
    fs::write(folder.join(format!("{}.1", name(command))), page(command))
}

fn visible_subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command
        .get_subcommands()
        .filter(|below| !below.is_hide_set())
}

/// Returns the name of the command's page, such as `kes-key-create`.
fn name(command: &Command) -> &str {
    command.get_display_name().unwrap_or("kes")
}

fn about(command: &Command) -> String {
    command
        .get_about()
        .map(ToString::to_string)
        .unwrap_or_default()
}

/// Renders the page of `command` in roff, where a line that starts with a dot is a formatting instruction.
fn page(command: &Command) -> String {
    let name = name(command);
    let title = name.to_uppercase();
    let mut page = format!(".TH {title} 1 \"\" \"Keswick {VERSION}\" Keswick\n");
    let mut section = |title: &str, text: &str| {
        if !text.is_empty() {
            page.push_str(&format!(".SH {title}\n{text}"));
        }
    };
    section(
        "NAME",
        &escape_roff(&format!("{name} - {}", about(command))),
    );

    let usage = command.clone().render_usage().to_string();
    let usage = usage.trim_start_matches("Usage:").lines().map(str::trim);
    section("SYNOPSIS", &preformatted_block(usage));

    let help = command.get_after_help().map(ToString::to_string);
    let help = help.unwrap_or_default();
    let (notes, examples) = help.split_once(EXAMPLES).unwrap_or((&help, ""));
    let notes = notes.trim().split("\n\n").filter(|text| !text.is_empty());
    let notes: String = notes
        .map(|text| match text.contains("\n    ") {
            true => format!(".PP\n{}", preformatted_block(text.lines())),
            false => format!(".PP\n{}", escape_roff(text)),
        })
        .collect();
    let summary = escape_roff(&format!("{}.", about(command)));
    section("DESCRIPTION", &format!("{summary}{notes}"));

    let options = command.get_arguments().filter(|arg| !arg.is_hide_set());
    section("OPTIONS", &options.map(option).collect::<String>());

    let commands = visible_subcommands(command).map(|below| {
        let reference = escape_roff(&format!("{}(1)", self::name(below)));
        format!(".TP\n{reference}{}", escape_roff(&about(below)))
    });
    section("COMMANDS", &commands.collect::<String>());
    section(
        "EXAMPLES",
        &preformatted_block(examples.lines().map(str::trim)),
    );
    page
}

fn option(arg: &Arg) -> String {
    let short = arg.get_short().map(|short| format!("-{short}, "));
    let mut help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let shows_default = arg.get_action().takes_values() && !arg.is_hide_default_value_set();
    if let Some(default) = arg.get_default_values().first().filter(|_| shows_default) {
        help.push_str(&format!(" [default: {}]", default.to_string_lossy()));
    }
    let typed = escape_roff(&format!("{}{arg}", short.unwrap_or_default()));
    format!(".TP\n{typed}{}", escape_roff(&help))
}

/// Renders `lines` as a preformatted block, which `man` doesn't reflow.
fn preformatted_block<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    let text: String = lines.map(escape_roff).collect();
    match text.is_empty() {
        true => text,
        false => format!(".nf\n{text}.fi\n"),
    }
}

/// Escapes `text` for roff, so that no line is parsed as an instruction and hyphens can be copied as ASCII.
fn escape_roff(text: &str) -> String {
    let escaped = text.replace('\\', "\\e").replace('-', "\\-");
    let lines = escaped
        .lines()
        .map(|line| match line.starts_with(['.', '\'']) {
            true => format!("\\&{line}\n"),
            false => format!("{line}\n"),
        });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_a_page() {
        let folder = tempfile::tempdir().expect("a directory");
        let args = ManArgs {
            rest: vec![folder.path().to_owned()],
        };
        assert!(run(&args).is_ok());
        let read = |name: &str| fs::read_to_string(folder.path().join(name));
        let page = read("kes-log-level.1").expect("a page");
        for text in [
            ".SH NAME\nkes\\-log\\-level \\- Show log levels, or change them temporarily\n",
            ".SH SYNOPSIS\n.nf\nkes log level [options] [<module>=<level>...]\n.fi\n",
            ".TP\n\\-k, \\-\\-insecure\nDo not verify the certificate of the server\n",
            ".SH EXAMPLES\n.nf\n$ kes log level\n$ kes log level raft=debug \\-\\-for 10m\n.fi\n",
        ] {
            assert!(page.contains(text), "{text}: {page}");
        }
        assert!(read("kes.1").is_ok_and(|page| page.contains("kes\\-server(1)")));
        assert!(read("kes.1").is_ok_and(|page| page.contains(".nf\nEnvironment:\n")));
    }

    #[test]
    fn roff_instructions_in_text_are_escaped() {
        assert_eq!(escape_roff(".SH\n'a\\b-c"), "\\&.SH\n\\&'a\\eb\\-c\n");
    }
}
