//! Tests of the usage error messages and the flag syntax.

use super::*;
use crate::command_line::Command;
use crate::identity::args::IdentityCommand;
use crate::key::args::KeyCommand;
use crate::terminal::color::When;
use crate::terminal::output::{ColorSupport, Output};

fn read(line: &str) -> Result<Cli, Failure> {
    let arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
    parse(&arguments)
}

fn message(line: &str) -> String {
    match read(line) {
        Ok(_) => "accepted".to_owned(),
        Err(failure) => failure.to_string(),
    }
}

#[test]
fn error_messages_match_pflag() {
    for (line, expected) in [
        (
            "kes bogus",
            "\"bogus\" is not a kes command. See 'kes --help'",
        ),
        (
            "kes stauts",
            "\"stauts\" is not a kes command (did you mean 'status'?). See 'kes --help'",
        ),
        ("kes --bogus", "unknown flag: --bogus. See 'kes --help'"),
        (
            "kes key restore k --hmac",
            "the following required arguments were not provided: --add[=<ADD>]. See 'kes key \
             restore --help'",
        ),
        (
            "kes -k key ls",
            "unknown shorthand flag: 'k' in -k. See 'kes --help'",
        ),
        (
            "kes key -k ls",
            "unknown shorthand flag: 'k' in -k. See 'kes key --help'",
        ),
        (
            "kes key foo",
            "\"foo\" is not a key command. See 'kes key --help'",
        ),
        (
            "kes key lst",
            "\"lst\" is not a key command (did you mean 'list'?). See 'kes key --help'",
        ),
        (
            "kes policy add",
            "\"add\" is not a policy command (did you mean 'kes policy create'?). See 'kes policy \
             --help'",
        ),
        (
            "kes key ls --foo",
            "unknown flag: --foo. See 'kes key ls --help'",
        ),
        (
            "kes key ls --foo=bar",
            "unknown flag: --foo. See 'kes key ls --help'",
        ),
        (
            "kes key ls -x",
            "unknown shorthand flag: 'x' in -x. See 'kes key ls --help'",
        ),
        (
            "kes key ls -kxe",
            "unknown shorthand flag: 'x' in -xe. See 'kes key ls --help'",
        ),
        (
            "kes server --config",
            "flag needs an argument: --config. See 'kes server --help'",
        ),
        (
            "kes key ls -e",
            "flag needs an argument: 'e' in -e. See 'kes key ls --help'",
        ),
        (
            "kes key ls --enclave",
            "flag needs an argument: --enclave. See 'kes key ls --help'",
        ),
        (
            "kes key ls --insecure=foo",
            "invalid argument \"foo\" for \"-k, --insecure\" flag: strconv.ParseBool: parsing \
             \"foo\": invalid syntax. See 'kes key ls --help'",
        ),
        (
            "kes identity new --expiry 10",
            "invalid argument \"10\" for \"--expiry\" flag: time: missing unit in duration \"10\". \
             See 'kes identity new --help'",
        ),
        (
            "kes identity new --expiry foo",
            "invalid argument \"foo\" for \"--expiry\" flag: time: invalid duration \"foo\". See \
             'kes identity new --help'",
        ),
        (
            "kes identity new --ip foo",
            "invalid argument \"foo\" for \"--ip\" flag: invalid string being converted to IP \
             address: foo. See 'kes identity new --help'",
        ),
        (
            "kes status --color foo",
            "invalid argument \"foo\" for \"--color\" flag: invalid color option. See 'kes status \
             --help'",
        ),
        ("kes ls --bogus", "unknown flag: --bogus"),
        ("kes identity --bogus", "unknown flag: --bogus"),
        (
            "kes identity info --bad",
            "unknown flag: --bad. See 'kes identity info --help'",
        ),
        (
            "kes policy info --bad",
            "unknown flag: --bad. See 'kes policy info --help'",
        ),
        (
            "kes server --mlock",
            "unknown flag: --mlock. See 'kes server --help'",
        ),
        (
            "kes log --audit=x",
            "invalid argument \"x\" for \"--audit\" flag: strconv.ParseBool: parsing \"x\": \
             invalid syntax. See 'kes log --help'",
        ),
    ] {
        assert_eq!(message(line), expected, "{line}");
    }
}

#[test]
fn help_is_found_for_every_command() {
    for (line, path) in [
        ("kes -h", "kes"),
        ("kes --help", "kes"),
        ("kes key", "kes key"),
        ("kes policy", "kes policy"),
        ("kes cluster", "kes cluster"),
        ("kes cluster snapshot", "kes cluster snapshot"),
        ("kes cluster root-key -h", "kes cluster root-key"),
        (
            "kes cluster root-key rotate -h",
            "kes cluster root-key rotate",
        ),
        ("kes cluster status --help", "kes cluster status"),
        ("kes key create -h", "kes key create"),
        ("kes policy create -h", "kes policy create"),
        ("kes policy assign --help", "kes policy assign"),
        ("kes identity rm -h", "kes identity rm"),
        ("kes identity -h", "kes identity"),
        ("kes ls -h", "kes ls"),
        ("kes update --help", "kes update"),
    ] {
        assert!(
            matches!(
                read(line),
                Err(Failure::Help(found) | Failure::Incomplete(found)) if found == path
            ),
            "{line}"
        );
        assert!(
            help(path).starts_with(&format!("Usage:\n    {path} ")),
            "{}",
            help(path)
        );
    }
}

#[test]
fn booleans_are_grouped_and_take_values_only_after_an_equals_sign() {
    for (line, expected_flags, expected_rest) in [
        ("kes ls -ki a", &["insecure", "identity"][..], &["a"][..]),
        ("kes ls --json false", &["json"], &["false"]),
        ("kes ls a --json=F -k=T", &["insecure"], &["a"]),
        ("kes ls -k -k=0", &[], &[]),
        ("kes ls -- -k", &[], &["-k"]),
    ] {
        let Ok(Some(Command::Ls(ls))) = read(line).map(|cli| cli.command) else {
            panic!("{line}");
        };

        for (flag, is_set) in [
            ("insecure", ls.connection.insecure),
            ("identity", ls.identity),
            ("json", ls.json),
        ] {
            assert_eq!(is_set, expected_flags.contains(&flag), "{line}: {flag}");
        }
        assert_eq!(ls.rest, expected_rest, "{line}");
    }
}

#[test]
fn flag_values_may_be_attached_or_separate_and_may_look_like_flags() {
    for line in [
        "kes ls -s -x",
        "kes ls -s=-x",
        "kes ls -s-x",
        "kes ls --server -x",
        "kes ls --server=-x",
    ] {
        match read(line).map(|cli| cli.command) {
            Ok(Some(Command::Ls(ls))) => {
                assert_eq!(ls.connection.server.as_deref(), Some("-x"), "{line}");
            }
            Ok(_) => panic!("{line}"),
            Err(failure) => panic!("{line}: {failure}"),
        }
    }
}

#[test]
fn lists_are_repeated_or_separated_by_commas() {
    let Ok(Some(Command::Identity(identity))) =
        read("kes identity new --ip 127.0.0.1,::1 --ip 10.0.0.1 --dns a,b --dns c x")
            .map(|cli| cli.command)
    else {
        panic!("not read");
    };
    let Some(IdentityCommand::New(new)) = identity.command else {
        panic!("not new");
    };
    let ips: Vec<String> = new
        .ip
        .iter()
        .flat_map(|list| &list.0)
        .map(ToString::to_string)
        .collect();
    assert_eq!(ips, ["127.0.0.1", "::1", "10.0.0.1"]);
    assert_eq!(new.dns, ["a,b", "c"]);
    assert_eq!(new.rest, ["x"]);
}

#[test]
fn the_first_argument_of_identity_may_be_a_command() {
    // Returns whether the line has a subcommand, and the other arguments.
    let rest = |line: &str| match read(line).map(|cli| cli.command) {
        Ok(Some(Command::Identity(identity))) => (identity.command.is_some(), identity.rest),
        _ => panic!("{line}"),
    };
    assert_eq!(rest("kes identity"), (false, vec![]));
    assert_eq!(rest("kes identity of x"), (true, vec![]));
    assert_eq!(
        rest("kes identity x new"),
        (false, vec!["x".to_owned(), "new".to_owned()])
    );
}

#[test]
fn an_empty_color_is_auto_and_case_does_not_matter() {
    let color = |line: &str| match read(line).map(|cli| cli.command) {
        Ok(Some(Command::Key {
            command: KeyCommand::Ls(ls),
        })) => ls.list.color.color,
        _ => panic!("{line}"),
    };
    assert_eq!(color("kes key ls --color="), When::Auto);
    assert_eq!(color("kes key ls --color ALWAYS"), When::Always);
    assert_eq!(color("kes key ls"), When::Auto);
}

#[test]
fn help_is_accepted_before_any_command() {
    for (line, command) in [
        ("kes help", "kes"),
        ("kes help cluster", "kes cluster"),
        ("kes key help create", "kes key create"),
        ("kes help key list", "kes key ls"),
        ("kes help identity list", "kes identity ls"),
        ("kes identity help", "kes identity"),
        ("kes init help", "kes init"),
    ] {
        assert!(
            matches!(read(line), Err(Failure::Help(shown)) if shown == command),
            "{line}"
        );
    }
    for line in [
        "kes key create help",
        "kes version",
        "kes keys list",
        "kes key delete a",
        "kes key show a",
    ] {
        assert!(read(line).is_ok(), "{line}");
    }
}

/// Returns the path and definition of every command without subcommands.
fn leaf_commands(path: &str, command: &clap::Command) -> Vec<(String, clap::Command)> {
    let leaves_of = |sub: &clap::Command| leaf_commands(&format!("{path} {}", sub.get_name()), sub);
    if command.has_subcommands() {
        command.get_subcommands().flat_map(leaves_of).collect()
    } else {
        vec![(path.to_owned(), command.clone())]
    }
}

#[test]
fn every_command_has_examples_that_parse() {
    for (path, _) in leaf_commands("kes", &Cli::command()) {
        let help = help(&path);
        let calls = help
            .lines()
            .filter_map(|line| line.strip_prefix("    $ "))
            .filter_map(|line| Some(&line[line.find("kes ")?..]))
            .collect::<Vec<_>>();
        // `kes update` always fails.
        assert!(
            !calls.is_empty() || path == "kes update",
            "{path} has no example"
        );
        for call in calls {
            let call = call.split(['|', '>', '<', ')']).next().unwrap_or_default();
            assert_eq!(message(call.trim()), "accepted", "{call}");
        }
    }
}

#[test]
fn a_flag_is_the_same_in_every_command() {
    for (path, command) in leaf_commands("kes", &Cli::command()) {
        let flag = |name| {
            command
                .get_arguments()
                .find(|arg| arg.get_long() == Some(name) && !arg.is_hide_set())
        };
        assert_eq!(
            flag("insecure").is_some(),
            flag("server").is_some(),
            "{path}"
        );
        assert!(
            flag("force").is_none_or(|force| force.get_short() == Some('f')),
            "{path}"
        );
    }
}

#[test]
fn the_help_of_every_command_fits_80_columns_and_keeps_its_words() {
    let output = |width| Output {
        terminal: true,
        palette: ColorSupport::None,
        width,
    };
    let words = |text: &str| {
        text.replace(" \\\n", " ")
            .split_whitespace()
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };

    let mut pending = vec![("kes".to_owned(), Cli::command())];
    while let Some((path, command)) = pending.pop() {
        for subcommand in command.get_subcommands() {
            pending.push((
                format!("{path} {}", subcommand.get_name()),
                subcommand.clone(),
            ));
        }

        let help = help(&path);
        let wrapped = output(Some(80)).wrap_help(&help);
        assert!(
            wrapped.lines().all(|line| line.chars().count() <= 80),
            "{wrapped}"
        );
        assert_eq!(words(&wrapped), words(&help));
        assert!(output(Some(100)).fits(&output(None).wrap_help(&help)));
    }
}
