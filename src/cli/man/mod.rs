//! `kes man`: generates one manual page per command from the clap definitions.

pub(crate) mod args;

use std::path::Path;
use std::{fs, io};

use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};
use keswick_base::os::files::{FileError, failed};
use keswick_base::version::VERSION;

use self::args::ManArgs;
use super::failure::Failure;

/// Heading of the examples in a help text.
const EXAMPLES: &str = "Examples:\n";

/// Writes the manual pages of `command` to the directory given in `args`, which may be missing.
pub(crate) fn run(args: &ManArgs, mut command: Command) -> Result<(), Failure> {
    let [folder] = args.rest.as_slice() else {
        return Err(Failure::usage("kes man", "specify one directory"));
    };

    command.build();
    fs::create_dir_all(folder).map_err(failed("mkdir", folder))?;
    Ok(write_pages(&command, folder)?)
}

fn write_pages(command: &Command, folder: &Path) -> Result<(), FileError> {
    for subcommand in visible_subcommands(command) {
        write_pages(subcommand, folder)?;
    }

    let path = folder.join(format!("{}.1", name(command)));
    page(command)
        .and_then(|page| fs::write(&path, page))
        .map_err(failed("write", &path))
}

fn visible_subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command
        .get_subcommands()
        .filter(|subcommand| !subcommand.is_hide_set())
}

/// Returns the name of the command's page, such as `kes-key-create`.
fn name(command: &Command) -> &str {
    command.get_display_name().unwrap_or("kes")
}

/// Renders the page of `command`. `clap_mangen` would ignore its usage lines, and reflow its
/// examples.
fn page(command: &Command) -> io::Result<Vec<u8>> {
    let man = Man::new(command.clone())
        .title(name(command).to_uppercase())
        .date("\"\"")
        .source(format!("Keswick {VERSION}"))
        .manual("Keswick");
    let usage = command.clone().render_usage().to_string();
    let usage = usage.trim_start_matches("Usage:").lines().map(str::trim);
    let help = command
        .get_after_help()
        .map(ToString::to_string)
        .unwrap_or_default();
    let (notes, examples) = help.split_once(EXAMPLES).unwrap_or((&help, ""));

    let mut page = Vec::new();
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    preformatted(Roff::new().control("SH", ["SYNOPSIS"]), usage).to_writer(&mut page)?;
    man.render_description_section(&mut page)?;

    let mut paragraphs = Roff::new();
    for text in notes.trim().split_terminator("\n\n") {
        paragraphs.control("PP", []);
        if text.contains("\n    ") {
            preformatted(&mut paragraphs, text.lines())
        } else {
            paragraphs.text([roman(text)])
        };
    }
    paragraphs.to_writer(&mut page)?;

    man.render_options_section(&mut page)?;
    if visible_subcommands(command).next().is_some() {
        man.render_subcommands_section(&mut page)?;
    }
    if !examples.is_empty() {
        let examples = examples.lines().map(str::trim);
        preformatted(Roff::new().control("SH", ["EXAMPLES"]), examples).to_writer(&mut page)?;
    }
    Ok(page)
}

/// Adds `lines` as a block that `man` doesn't reflow.
fn preformatted<'a, 'b>(roff: &'a mut Roff, lines: impl Iterator<Item = &'b str>) -> &'a mut Roff {
    roff.control("nf", []);
    for line in lines {
        roff.text([roman(line)]);
    }
    roff.control("fi", [])
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::command_line::Cli;

    #[test]
    fn every_command_has_a_page() {
        let home = tempfile::tempdir().expect("a directory");
        let folder = home.path().join("man/man1");
        let args = ManArgs {
            rest: vec![folder.clone()],
        };
        assert!(run(&args, Cli::command()).is_ok());
        let read = |name: &str| fs::read_to_string(folder.join(name));
        let page = read("kes-log-level.1").expect("a page");
        for text in [
            ".SH NAME\nkes\\-log\\-level \\- Show log levels, or change them temporarily\n",
            ".SH SYNOPSIS\n.nf\nkes log level [options] [<module>=<level>...]\n.fi\n",
            "\\fB\\-\\-insecure\\fR\nDo not verify the certificate of the server\n",
            ".SH EXAMPLES\n.nf\n$ kes log level\n$ kes log level raft=debug \\-\\-for 10m\n.fi\n",
        ] {
            assert!(page.contains(text), "{text}: {page}");
        }
        assert!(read("kes.1").is_ok_and(|page| page.contains("kes\\-server(1)")));
        assert!(read("kes.1").is_ok_and(|page| page.contains(".nf\nEnvironment:\n")));
    }

    #[test]
    fn roff_instructions_in_text_are_escaped() {
        let text = preformatted(&mut Roff::new(), [".SH", "a-b"].into_iter()).to_roff();
        assert_eq!(text, ".nf\n\\&.SH\na\\-b\n.fi\n");
    }
}
