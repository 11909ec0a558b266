//! Suggests a command or flag for an unknown word, such as a synonym from another program, or a
//! command that belongs at another level of `kes`.

use std::collections::VecDeque;

use clap::{Command, CommandFactory as _};

use super::Cli;

/// Space-separated words that users try, and the commands that they may stand for. The first
/// command that exists is suggested.
const SYNONYMS: [(&str, &[&str]); 14] = [
    ("backup", &["save"]),
    ("whoami", &["identity info"]),
    (
        "describe get show inspect read",
        &["info", "show", "status", "ls"],
    ),
    ("generate datakey", &["dek", "new"]),
    ("members member nodes peers", &["cluster status"]),
    ("health info", &["status"]),
    ("list", &["ls", "status"]),
    ("ls", &["status", "search"]),
    ("delete remove rm", &["rm", "remove", "revoke"]),
    ("add new create", &["create", "grant", "new", "save"]),
    ("query find grep", &["search"]),
    ("start run serve", &["server"]),
    ("undelete", &["restore"]),
    ("doctor", &["diagnose"]),
];

/// Returns what the unknown `flag` of `command` stands for, if that is spelled very differently.
pub(super) fn meant_flag(command: &str, flag: &str) -> Option<String> {
    let suggestion = match (command, flag) {
        ("kes key edit", "--protect") => "--deletion-allowed false",
        ("kes key edit", "--unprotect") => "--deletion-allowed true",
        _ => return None,
    };
    Some(suggestion.to_owned())
}

/// Returns what `typed`, which is no subcommand of `parent`, probably stands for. If two commands
/// fit, joins them with `' or '`, because the caller puts the result in quotes.
pub(super) fn meant_command(parent: &str, typed: &str) -> Option<String> {
    let paths = command_paths();
    let synonyms = SYNONYMS
        .iter()
        .filter(|(words, _)| words.split(' ').any(|word| word == typed))
        .flat_map(|(_, commands)| commands.iter().copied());

    // Prefer a synonym that is a direct subcommand of `parent`.
    let direct_subcommand = synonyms
        .clone()
        .map(|name| format!("{parent} {name}"))
        .find(|path| paths.contains(path));
    if direct_subcommand.is_some() {
        return direct_subcommand;
    }

    // Otherwise search the lower levels for the word itself, and then for its synonyms. Skip the
    // synonyms of very general words, which would fit several unrelated commands.
    let mut names = vec![typed];
    if !["add", "new", "create"].contains(&typed) {
        names.extend(synonyms);
    }
    names
        .into_iter()
        .find_map(|name| commands_below(parent, name, &paths))
}

/// Returns the paths of all commands, such as `kes key ls`, those with the fewest words first.
fn command_paths() -> Vec<String> {
    let root = Cli::command();
    let mut paths = Vec::new();
    let mut pending = VecDeque::<(_, &Command)>::from([("kes".to_owned(), &root)]);
    while let Some((path, command)) = pending.pop_front() {
        pending.extend(
            command
                .get_subcommands()
                .map(|subcommand| (format!("{path} {}", subcommand.get_name()), subcommand)),
        );
        paths.push(path);
    }
    paths
}

/// Names up to two of the `paths` that are below `parent` and end with `name`. Returns `None` if
/// there is no such command.
fn commands_below(parent: &str, name: &str, paths: &[String]) -> Option<String> {
    let mut matches = paths
        .iter()
        .map(String::as_str)
        .filter(|path| {
            path.starts_with(&format!("{parent} ")) && path.ends_with(&format!(" {name}"))
        })
        .collect::<Vec<_>>();

    // Few users have KV secrets, so those commands come last.
    matches.sort_by_key(|path| path.starts_with("kes kv "));
    // Of neighbors in the same top-level group, such as `kes key`, keep the shorter command.
    matches.dedup_by_key(|path| path.split(' ').nth(1));
    matches.truncate(2);
    (!matches.is_empty()).then(|| matches.join("' or '"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_guess_leads_to_the_command() {
        for (line, meant) in [
            ("kes cluster backup", "kes cluster snapshot save"),
            ("kes snapshot", "kes cluster snapshot"),
            (
                "kes restore",
                "kes key restore' or 'kes cluster snapshot restore",
            ),
            ("kes whoami", "kes identity info"),
            ("kes key describe", "kes key info"),
            ("kes key generate", "kes key dek"),
            ("kes cluster members", "kes cluster status"),
            ("kes access rm", "kes access revoke"),
        ] {
            let (parent, typed) = line.rsplit_once(' ').expect("two words");
            assert_eq!(meant_command(parent, typed).as_deref(), Some(meant));
        }
    }
}
