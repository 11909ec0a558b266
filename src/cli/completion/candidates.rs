//! Finds the candidates for shell completion: commands, flags, their values, and names of keys.
//!
//! As with MinIO KES, the shell runs this program with `COMP_LINE` in the environment, and reads
//! one candidate per line.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{Arg, Command};
use keswick_base::name::is_valid_key_name;
use keswick_client::{Client, ClientError};
use keswick_node::harden;

use crate::args::ConnectionFlags;
use crate::connect;
use crate::runtime::block_on;
use crate::terminal::output::EnvLookup;

/// How long the shell may have to wait for the names of keys.
const KEY_NAMES_TIMEOUT: Duration = Duration::from_millis(1500);

/// The keys whose names a command takes.
#[derive(Clone, Copy)]
enum KeySelection {
    Current,
    Removed,
}

/// Commands that are offered first, in the same order as in MinIO KES.
const MINIO_KES_COMMANDS: [&str; 15] = [
    "server", "key", "policy", "identity", "log", "status", "metric", "create", "import", "info",
    "ls", "rm", "encrypt", "decrypt", "dek",
];

/// Returns the completion candidates for `COMP_LINE`, or `None` if the shell is not requesting
/// completion. `program` builds the definition of all commands.
pub(crate) fn requested_candidates(
    program: fn() -> Command,
    env: EnvLookup<'_>,
) -> Option<Vec<String>> {
    let shell = env("SHELL")?;
    if !(shell.ends_with("bash") || shell.ends_with("zsh")) {
        return None;
    }

    let line = env("COMP_LINE")?;
    // Connect as the typed command would: with its `--insecure` and its `--server`.
    let insecure = line
        .split_whitespace()
        .any(|word| ["-k", "--insecure"].contains(&word));
    Some(candidates(&program(), &line, |selection, prefix| {
        let server = server_flag(&line).map(str::to_owned);
        key_names(&ConnectionFlags { server, insecure }, selection, prefix)
    }))
}

/// Returns the value of `--server` in the command `line`, or `None` if the flag is missing.
fn server_flag(line: &str) -> Option<&str> {
    let mut words = line.split_whitespace();
    while let Some(word) = words.next() {
        if let Some(server) = word.strip_prefix("--server=") {
            return Some(server);
        }
        if ["-s", "--server"].contains(&word) {
            return words.next();
        }
    }
    None
}

/// Returns the candidates that complete or follow the last word of `line`. `key_names` lists the
/// keys with a prefix.
fn candidates(
    root: &Command,
    line: &str,
    key_names: impl Fn(KeySelection, &str) -> Vec<String>,
) -> Vec<String> {
    let mut words: Vec<&str> = line.split_whitespace().skip(1).collect();
    let last_word = if line.ends_with(char::is_whitespace) {
        ""
    } else {
        words.pop().unwrap_or_default()
    };

    // Follow the complete words to the subcommand that is being typed. `path` collects the names of
    // the subcommands, and `argument_count` counts the positional arguments after them.
    let mut command = root;
    let mut path = Vec::new();
    let mut argument_count = 0;
    // The flag whose value is the next word.
    let mut pending_flag = None;
    for word in words {
        if pending_flag.is_some() {
            pending_flag = None;
        } else if word.starts_with('-') {
            pending_flag = flag_with_value(command, word);
        } else if argument_count == 0
            && let Some(next) = command.find_subcommand(word)
        {
            command = next;
            path.push(next.get_name());
        } else {
            argument_count += 1;
        }
    }

    let to_strings = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
    let is_first_argument = argument_count == 0;
    let all_candidates = if let Some(flag) = pending_flag {
        to_strings(flag_values(flag))
    } else if last_word.starts_with('-') {
        flags(command)
    } else if is_first_argument && command.has_subcommands() {
        subcommands(command)
    } else {
        match path.as_slice() {
            ["completion"] if is_first_argument => to_strings(&["bash", "zsh", "fish"]),
            // These commands take the name of a key that doesn't exist yet.
            ["key", "create" | "import"] => Vec::new(),
            ["key", "restore" | "purge"] if is_first_argument => {
                key_names(KeySelection::Removed, last_word)
            }
            // These commands take several keys.
            ["key", "rm" | "rotate" | "disable" | "enable"] => {
                key_names(KeySelection::Current, last_word)
            }
            ["key", ..] | ["file", "encrypt"] if is_first_argument => {
                key_names(KeySelection::Current, last_word)
            }
            _ => Vec::new(),
        }
    };

    all_candidates
        .into_iter()
        .filter(|candidate| candidate.starts_with(last_word))
        .collect()
}

/// Returns the long name of the flag `word`, or `None` if the next word is not its value.
fn flag_with_value<'a>(command: &'a Command, word: &str) -> Option<&'a str> {
    let is_named_by_word = |arg: &&Arg| match word.strip_prefix("--") {
        Some(long) => arg.get_long() == Some(long),
        None => arg
            .get_short()
            .is_some_and(|short| word == format!("-{short}")),
    };

    let flag = command.get_arguments().find(is_named_by_word)?;
    let takes_next_word = flag.get_action().takes_values() && !flag.is_require_equals_set();
    if takes_next_word {
        flag.get_long()
    } else {
        None
    }
}

/// Returns the values to offer for the flag with the long name `flag`.
fn flag_values(flag: &str) -> &'static [&'static str] {
    match flag {
        "check" => &["live", "ready"],
        "color" => &["auto", "always", "never"],
        "preset" => &[
            "admin",
            "backup",
            "encrypt",
            "monitor",
            "object-store",
            "rustfs",
            "sign",
        ],
        "deletion-allowed" => &["true", "false"],
        _ => &[],
    }
}

/// Queries the server for the names of keys. Returns no names after an error, which a shell has no
/// place to show.
fn key_names(flags: &ConnectionFlags, selection: KeySelection, prefix: &str) -> Vec<String> {
    // Protect the memory of this process, which is about to load the user's credentials.
    harden(true);

    let mut names = BTreeSet::new();
    // Ignore the error: `names` then stays empty.
    let _ = block_on(async {
        if let Some(client) = connect::connect_without_prompt(flags)
            && let Ok(Ok(listed)) =
                tokio::time::timeout(KEY_NAMES_TIMEOUT, list(&client, selection, prefix)).await
        {
            names.extend(listed);
        }
        Ok(())
    });

    // The shell inserts a candidate without quoting it, so accept no other text from the server.
    names
        .into_iter()
        .filter(|name| is_valid_key_name(name))
        .collect()
}

async fn list(
    client: &Client,
    selection: KeySelection,
    prefix: &str,
) -> Result<Vec<String>, ClientError> {
    let pattern = format!("{prefix}*");
    match selection {
        KeySelection::Current => client.list_keys(&pattern).await,
        KeySelection::Removed => {
            let removed = client.deleted_keys(&pattern).await?;
            Ok(removed.into_iter().map(|key| key.name).collect())
        }
    }
}

fn flags(command: &Command) -> Vec<String> {
    let visible = command.get_arguments().filter(|arg| !arg.is_hide_set());
    visible
        .filter_map(|arg| arg.get_long().map(|long| format!("--{long}")))
        .collect()
}

fn subcommands(command: &Command) -> Vec<String> {
    let mut names: Vec<String> = command
        .get_subcommands()
        .filter(|command| !command.is_hide_set())
        .map(Command::get_name)
        // `kes update` only explains that this program doesn't update itself.
        .filter(|name| *name != "update")
        .map(str::to_owned)
        .collect();

    names.sort_by_key(|name| {
        MINIO_KES_COMMANDS
            .iter()
            .position(|command| command == name)
            .unwrap_or(MINIO_KES_COMMANDS.len())
    });
    names
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::command_line::Cli;
    use crate::completion::tests::environment;

    fn candidates(line: &str) -> Vec<String> {
        super::candidates(&Cli::command(), line, |selection, _| match selection {
            KeySelection::Current => vec!["current".to_owned()],
            KeySelection::Removed => vec!["removed".to_owned()],
        })
    }

    #[test]
    fn candidates_complete_the_last_word() {
        for (line, expected) in [
            (
                "kes key ",
                &[
                    "create",
                    "import",
                    "info",
                    "ls",
                    "rm",
                    "encrypt",
                    "decrypt",
                    "dek",
                    "import-vault",
                    "rewrap",
                    "hmac",
                    "sign",
                    "verify",
                    "public",
                    "rotate",
                    "disable",
                    "enable",
                    "edit",
                    "version",
                    "restore",
                    "purge",
                ][..],
            ),
            ("kes key c", &["create"]),
            (
                "kes policy ",
                &["create", "info", "ls", "rm", "assign", "show"],
            ),
            ("kes identity r", &["rm"]),
            ("kes policy assign --i", &["--insecure"]),
            (
                "kes cluster snapshot ",
                &["ls", "save", "show", "restore", "merge"],
            ),
            ("kes cluster root-key r", &["rotate"]),
            ("kes cluster join --l", &["--learner"]),
            (
                "kes key create -",
                &[
                    "--if-missing",
                    "--type",
                    "--yes",
                    "--json",
                    "--server",
                    "--insecure",
                ],
            ),
            ("kes status --check ", &["live", "ready"]),
            ("kes access grant app --preset b", &["backup"]),
            ("kes key ls --color n", &["never"]),
            ("kes completion f", &["fish"]),
            ("kes key info -k ", &["current"]),
            ("kes key info current ", &[]),
            ("kes keys delete other c", &["current"]),
            ("kes key version rm ", &["current"]),
            ("kes key restore --as ", &[]),
            ("kes key restore --as new ", &["removed"]),
            ("kes key -k ls --j", &["--json"]),
            ("kes s", &["server", "status", "sidecar"]),
            ("kes nothing ", &[]),
            ("kes key create my-key ", &[]),
        ] {
            assert_eq!(candidates(line), expected, "{line}");
        }

        let commands = candidates("kes ");
        assert_eq!(
            commands[..7],
            [
                "server", "key", "policy", "identity", "log", "status", "metric"
            ]
        );
        assert!(!commands.contains(&"update".to_owned()));
    }

    #[test]
    fn only_shells_with_the_protocol_get_candidates() {
        let complete = |shell, line| {
            requested_candidates(
                Cli::command,
                &environment(&[("SHELL", shell), ("COMP_LINE", line)]),
            )
        };
        assert_eq!(
            complete("/bin/bash", "kes met"),
            Some(vec!["metric".to_owned()])
        );
        assert_eq!(
            complete("/bin/zsh", "kes met"),
            Some(vec!["metric".to_owned()])
        );
        assert_eq!(complete("/bin/fish", "kes met"), None);
        assert_eq!(
            requested_candidates(Cli::command, &environment(&[("SHELL", "/bin/bash")])),
            None
        );
        assert_eq!(
            requested_candidates(Cli::command, &environment(&[("COMP_LINE", "kes ")])),
            None
        );
    }
}
