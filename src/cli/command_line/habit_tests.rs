//! Checks that all commands spell the same thing in the same way.

use clap::{Arg, Command, CommandFactory as _};

use super::Cli;

/// Commands that contact a server, and whose output is a file's content or a log.
const WITHOUT_RESULT: [&str; 3] = ["kes file encrypt", "kes file decrypt", "kes kubernetes-kms"];

/// Commands that call `prompt_yes_no`.
const WITH_QUESTION: [&str; 14] = [
    "kes kv purge",
    "kes diagnose",
    "kes cluster diagnose",
    "kes key create",
    "kes key import",
    "kes key rm",
    "kes key purge",
    "kes key version disable",
    "kes key version rm",
    "kes key version purge",
    "kes cluster site switch",
    "kes cluster site take-over",
    "kes cluster site rejoin",
    "kes cluster site end-takeover",
];

/// Returns each command that is meant for people, with its path.
fn commands() -> Vec<(String, Command)> {
    let mut all = Vec::new();
    let mut pending = vec![("kes".to_owned(), Cli::command())];
    while let Some((path, command)) = pending.pop() {
        for subcommand in command.get_subcommands() {
            pending.push((
                format!("{path} {}", subcommand.get_name()),
                subcommand.clone(),
            ));
        }
        all.push((path, command));
    }

    all.retain(|(path, _)| path != "kes cluster deploy-step");
    assert!(all.len() > 100);
    all
}

fn flag<'a>(command: &'a Command, long: &str) -> Option<&'a Arg> {
    command
        .get_arguments()
        .find(|arg| arg.get_long() == Some(long))
}

#[test]
fn each_result_from_a_server_is_available_as_json() {
    for (path, command) in commands() {
        if flag(&command, "server").is_some() {
            assert_eq!(
                flag(&command, "json").is_none(),
                WITHOUT_RESULT.contains(&&*path),
                "{path}"
            );
        }
    }
}

#[test]
fn only_yes_skips_a_question() {
    for (path, command) in commands() {
        assert_eq!(
            flag(&command, "yes").is_some(),
            WITH_QUESTION.contains(&&*path),
            "{path}"
        );

        for arg in command.get_arguments().filter(|arg| arg.get_id() != "yes") {
            let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
            assert!(
                !help.contains("confirmation") && !help.contains("without asking"),
                "{path}: {help}"
            );
        }
    }
}

#[test]
fn common_flags_have_their_letter() {
    for (path, command) in commands() {
        for long in ["out", "yes", "force", "quiet"] {
            if let Some(arg) = flag(&command, long) {
                assert_eq!(arg.get_short(), long.chars().next(), "{path} --{long}");
            }
        }
    }
}

#[test]
fn short_and_long_verbs_work_alike() {
    for (path, command) in commands() {
        for verbs in [&["rm", "remove", "delete"][..], &["ls", "list"]] {
            let resolve = |verb| command.find_subcommand(verb).map(Command::get_name);
            for verb in verbs {
                assert_eq!(resolve(verb), resolve(&verbs[0]), "{path} {verb}");
            }
        }
    }
}
