//! `kes ls`, and the helpers that it shares with the `ls` subcommands for keys, policies and
//! identities.

pub(crate) mod args;

use std::future::Future;

use keswick_base::text::printable::escape_for_display;
use keswick_client::ClientError;

use self::args::LsArgs;
use super::args::ListArgs;
use super::connect;
use super::failure::{Failure, OrFailure};
use super::terminal::output::{Output, Style, name_list};

/// Runs `kes ls`. Its error messages have no context prefix and no `--help` hint.
pub(crate) async fn run(args: &LsArgs) -> Result<(), Failure> {
    if args.identity && args.policy {
        let message = "'-p / --policy' and '-i / --identity' must not be used at the same time";
        return Err(Failure::Refused(message.to_owned()));
    }

    let prefix = pattern("kes ls", &args.rest)?.unwrap_or_default();
    let client = connect::connect_with_api_key(&args.connection, args.api_key.as_deref())?.client;
    let (header, names) = if args.identity {
        ("Identity", fetch("", client.list_identities(prefix)).await?)
    } else if args.policy {
        ("Policy", fetch("", client.list_policies(prefix)).await?)
    } else {
        ("Key", fetch("", client.list_keys(prefix)).await?)
    };

    // MinIO KES prints an empty list as `null` in this command.
    if args.json && names.is_empty() {
        return Output::detect().print("null\n");
    }
    show(header, names, args.json, &Output::detect())
}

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

fn show(header: &str, mut names: Vec<String>, json: bool, output: &Output) -> Result<(), Failure> {
    names.sort_unstable();
    if json {
        return output.print_json(&names, false);
    }
    output.print(&name_list(&output.paint(Style::UNDERLINE, header), &names))
}
