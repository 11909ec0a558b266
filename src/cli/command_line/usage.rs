//! Parses the command line like Go's spf13/pflag, and reports errors with pflag's wording.
//!
//! clap does the parsing, and only this module handles clap's errors.

use std::error::Error as _;
use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, Command, CommandFactory, FromArgMatches};
use keswick_base::text::quoting::quote;

use super::{Cli, guesses, headings};
use crate::args;
use crate::failure::Failure;

/// Parses `arguments`, which start with the program name.
///
/// # Errors
///
/// [`Failure::Help`] if help is requested, or [`Failure::Usage`] if the arguments are invalid.
pub(crate) fn parse(arguments: &[OsString]) -> Result<Cli, Failure> {
    // These commands would take `help` for an argument: `kes init` would create a cluster in a
    // directory of that name.
    if let [_, command, word] = arguments
        && let Some(command @ ("identity" | "init" | "log")) = command.to_str()
        && word == "help"
    {
        return Err(Failure::Help(format!("kes {command}")));
    }

    apply_pflag_rules(Cli::command())
        .try_get_matches_from(arguments)
        .and_then(|mut matches| Cli::from_arg_matches_mut(&mut matches))
        .map_err(|error| clap_error_to_failure(&error, arguments))
}

/// Returns the help text of `command`, for example `kes key create`.
pub(crate) fn help(command: &str) -> String {
    let mut selected = Cli::command();
    selected.build();
    for name in command.split(' ').skip(1) {
        let Some(next) = selected.find_subcommand(name).cloned() else {
            break;
        };
        selected = next;
    }

    let template = "Usage:\n    {usage}\n\n{about}\n\n{all-args}{after-help}\n";
    let help = selected.help_template(template).render_help();
    format!(
        "{}\n",
        headings::group_commands(command, help.to_string().trim_end())
    )
}

/// Makes `command` and its subcommands parse flags as pflag does.
///
/// Boolean flags take a value only after `=`, and the last occurrence of a flag wins. The argument
/// after a flag that needs a value is always taken as that value.
fn apply_pflag_rules(command: Command) -> Command {
    let command = command
        .args_override_self(true)
        .mut_args(|arg| match arg.get_action() {
            ArgAction::SetTrue => arg
                .action(ArgAction::Set)
                .num_args(0..=1)
                .require_equals(true)
                .default_missing_value("true")
                .default_value("false")
                .value_parser(args::parse_bool),
            ArgAction::Set | ArgAction::Append if arg.get_long().is_some() => {
                arg.allow_hyphen_values(true)
            }
            _ => arg,
        });
    command.mut_subcommands(apply_pflag_rules)
}

/// Converts a clap error to a `Failure` with pflag's wording.
fn clap_error_to_failure(error: &clap::Error, arguments: &[OsString]) -> Failure {
    let (path, command) = selected_command(arguments);
    let message = match error.kind() {
        ErrorKind::DisplayHelp => return Failure::Help(path),
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand => {
            return Failure::Incomplete(path);
        }
        ErrorKind::InvalidSubcommand => {
            let name = context(error, ContextKind::InvalidSubcommand);
            if name == "help" {
                let without_help = arguments
                    .iter()
                    .filter(|argument| *argument != "help")
                    .cloned()
                    .collect::<Vec<_>>();
                return Failure::Help(selected_command(&without_help).0);
            }

            let suggestion = match guesses::meant_command(&path, &name) {
                Some(guess) => format!(" (did you mean '{guess}'?)"),
                None => suggestion(error, ContextKind::SuggestedSubcommand, &name),
            };
            let parent = path.rsplit(' ').next().unwrap_or(&path);
            format!("{} is not a {parent} command{suggestion}", quote(&name))
        }
        ErrorKind::UnknownArgument => {
            let flag = context(error, ContextKind::InvalidArg);
            let guess = guesses::meant_flag(&path, &flag)
                .or_else(|| with_flag_after_command(&flag, arguments));
            let suggestion = match guess {
                Some(guess) => format!(" (did you mean '{guess}'?)"),
                None => suggestion(error, ContextKind::SuggestedArg, &flag),
            };
            unknown_flag(&flag, arguments) + &suggestion
        }
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => {
            invalid_value(error, &command, arguments)
        }
        _ => {
            // Keep only the first paragraph. The others show the usage and suggest `--help`, which
            // the hint does too.
            let text = error.render().to_string();
            let first = text.split("\n\n").next().unwrap_or_default();
            first
                .trim_start_matches("error: ")
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" ")
        }
    };

    Failure::usage(&path, message)
}

/// Returns the path and definition of the subcommand that `arguments` select. Subcommand names must
/// precede any flags.
fn selected_command(arguments: &[OsString]) -> (String, Command) {
    let mut path = "kes".to_owned();
    let mut command = Cli::command();
    for argument in arguments.iter().skip(1) {
        let Some(next) = argument
            .to_str()
            .and_then(|name| command.find_subcommand(name))
        else {
            break;
        };
        path.push(' ');
        path.push_str(next.get_name());
        command = next.clone();
    }
    (path, command)
}

/// Returns the corrected command line if the long `flag` was typed before the command that it
/// belongs to: `kes key ls --json` for `kes --json key ls`. Returns `None` otherwise.
fn with_flag_after_command(flag: &str, arguments: &[OsString]) -> Option<String> {
    let mut path = "kes".to_owned();
    let mut command = &Cli::command();
    for argument in arguments.iter().skip(1) {
        if let Some(next) = command.find_subcommand(argument) {
            path.extend([" ", next.get_name()]);
            command = next;
        }
    }

    let name = flag.strip_prefix("--")?;
    command
        .get_arguments()
        .any(|arg| arg.get_long() == Some(name))
        .then(|| format!("{path} {flag}"))
}

fn context(error: &clap::Error, kind: ContextKind) -> String {
    match error.get(kind) {
        Some(ContextValue::String(text)) => text.clone(),
        _ => String::new(),
    }
}

/// Formats the command or flag that is most similar to the `typed` one. Returns an empty string if
/// none is similar.
fn suggestion(error: &clap::Error, kind: ContextKind, typed: &str) -> String {
    let similar = match error.get(kind) {
        Some(ContextValue::String(name)) => std::slice::from_ref(name),
        Some(ContextValue::Strings(names)) => names,
        _ => &[],
    };

    // Require the same first letter, because clap also finds `migrate` similar to `create`.
    let initial = |word: &str| word.trim_start_matches('-').chars().next();
    similar
        .iter()
        .rfind(|name| initial(name) == initial(typed))
        .map(|name| format!(" (did you mean '{name}'?)"))
        .unwrap_or_default()
}

/// Formats the error for an unknown flag. Like pflag, shows a group of short flags starting at the
/// unknown one.
fn unknown_flag(flag: &str, arguments: &[OsString]) -> String {
    let name = flag.split('=').next().unwrap_or(flag);
    let Some(short) = name.strip_prefix('-').filter(|rest| !rest.starts_with('-')) else {
        return format!("unknown flag: {name}");
    };

    let group = arguments
        .iter()
        .filter_map(|argument| argument.to_str())
        .filter(|argument| argument.starts_with('-') && !argument.starts_with("--"))
        .filter_map(|group| group.find(short).map(|at| &group[at..]))
        .next()
        .unwrap_or(short);
    format!("unknown shorthand flag: '{short}' in -{group}")
}

/// Formats the error for a flag whose value is missing or invalid.
fn invalid_value(error: &clap::Error, command: &Command, arguments: &[OsString]) -> String {
    let flag_text = context(error, ContextKind::InvalidArg);
    let value = context(error, ContextKind::InvalidValue);
    let arg = command
        .get_arguments()
        .find(|arg| is_shown_as(arg, &flag_text));

    // Only an error from the parser of a value has a source. Otherwise the value is missing.
    let Some(source) = error.source() else {
        return missing_value(arg, arguments);
    };

    let names = arg.map_or(flag_text, flag_names);
    format!(
        "invalid argument {} for {} flag: {source}",
        quote(&value),
        quote(&names)
    )
}

/// Returns whether `flag_text` is clap's way to show the flag `arg`: its long name, which a
/// placeholder may follow, as in `--color <WHEN>`.
fn is_shown_as(arg: &Arg, flag_text: &str) -> bool {
    let Some(long) = arg.get_long() else {
        return false;
    };
    let continues_name = |c: char| c.is_alphanumeric() || c == '-';
    flag_text
        .strip_prefix("--")
        .and_then(|text| text.strip_prefix(long))
        .is_some_and(|rest| !rest.starts_with(continues_name))
}

/// Formats the error for the flag `arg`, whose value is missing. Such a flag is the last of the
/// `arguments`, which shows whether the user has typed its long or its short form.
fn missing_value(arg: Option<&Arg>, arguments: &[OsString]) -> String {
    let is_typed_long = arguments
        .last()
        .and_then(|last| last.to_str())
        .is_some_and(|last| last.starts_with("--"));

    match arg.and_then(Arg::get_short) {
        Some(short) if !is_typed_long => format!("flag needs an argument: '{short}' in -{short}"),
        _ => {
            let long = arg.and_then(Arg::get_long).unwrap_or_default();
            format!("flag needs an argument: --{long}")
        }
    }
}

/// Formats the names of a flag: `-k, --insecure`, or `--json` if there is no short form.
fn flag_names(arg: &Arg) -> String {
    let long = arg.get_long().unwrap_or_default();
    match arg.get_short() {
        Some(short) => format!("-{short}, --{long}"),
        None => format!("--{long}"),
    }
}

#[cfg(test)]
mod tests;
