//! The steps that `kes ls` shares with the `ls` subcommands for keys, policies and identities.

use keswick_base::text::printable::escape_for_display;
use keswick_client::ClientError;

use crate::args::ListArgs;
use crate::failure::{Failure, OrFailure};
use crate::terminal::output::{Output, Style, name_list};

/// Returns the pattern argument of a list command, or `None` if there is no argument.
pub(crate) fn pattern<'a>(command: &str, rest: &'a [String]) -> Result<Option<&'a str>, Failure> {
    match rest {
        [] => Ok(None),
        [pattern] => Ok(Some(pattern)),
        _ => Err(Failure::usage(command, "too many arguments")),
    }
}

/// Waits for a list request to finish. Prints an error on Ctrl-C, which other commands don't do.
pub(crate) async fn fetch(
    context: &str,
    listing: impl Future<Output = Result<Vec<String>, ClientError>>,
) -> Result<Vec<String>, Failure> {
    tokio::select! {
        names = listing => names.or_failure(context),
        _ = tokio::signal::ctrl_c() => {
            Err(Failure::Interrupted { context: Some(context.to_owned()) })
        }
    }
}

/// Prints the names that `kes key ls`, `kes policy ls` or `kes identity ls` found.
pub(crate) fn print(header: &str, mut names: Vec<String>, args: &ListArgs) -> Result<(), Failure> {
    if args.quiet {
        names.sort_unstable();
        return Output::detect().print(
            &names
                .iter()
                .map(|name| format!("{}\n", escape_for_display(name)))
                .collect::<String>(),
        );
    }

    show(
        header,
        names,
        args.json,
        &Output::detect().with_color(args.color.color),
    )
}

/// Prints the `names` sorted, as JSON or below `header`.
pub(crate) fn show(
    header: &str,
    mut names: Vec<String>,
    json: bool,
    output: &Output,
) -> Result<(), Failure> {
    names.sort_unstable();
    if json {
        return output.print_json(&names, false);
    }
    output.print(&name_list(&output.paint(Style::UNDERLINE, header), &names))
}
